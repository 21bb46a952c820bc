// The workload tenants: small control planes, each with a user and a prefix of its own.
//
// xtask/bench/src/cluster/tenants owns the servers and judges the results. This workload and that
// of the noisy tenant each print one line of JSON when they are ready. They start at the next line
// of the standard input, and print their report at the one after it.

package main

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The first tenant is the noisy one.
	tenantCount = 100

	password = "tenant"
	// With bcrypt's usual cost, a hundred logins would take longer than the measurement.
	passwordHash = "$2a$04$SON..3qzdBPp/aLAaWsB1enjWbiprbNOSvWw.m57NXQ5YQztiiuwC"

	objectCount = 20
	objectBytes = 2000

	callPeriod  = 500 * time.Millisecond
	listPeriod  = 5 * time.Second
	callTimeout = 5 * time.Second
	// Short enough to expire within a measurement.
	leaseSeconds = 5
)

type tenant struct {
	// The prefix of the objects, and the key that the lease holds.
	prefix, lock string
	client       *clientv3.Client
	tally        *tally
	// The client has given the lease up, because no renewal had a response within the TTL.
	hasGivenUp atomic.Bool
	// The revisions of the last acknowledged write, and of the last event.
	written, seen atomic.Int64
}

type tenantsReport struct {
	Calls      report `json:"calls"`
	LostLeases int    `json:"lost_leases"`
}

func tenantName(number int) string { return fmt.Sprintf("tenant-%02d", number) }

func tenantPrefix(number int) string { return "/tenants/" + tenantName(number) + "/" }

// Prints a result, and waits for the next line of the input. Exits if there is none.
func respondAndWait(input *bufio.Scanner, result any) {
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		log.Fatal(err)
	}
	if !input.Scan() {
		os.Exit(0)
	}
}

func runTenants(members []string) {
	shareCores()
	addUsers(members[0])

	calls := newTally()
	tenants := make([]*tenant, tenantCount-1)
	prepare(len(tenants), func(ctx context.Context, index int) {
		tenants[index] = newTenant(ctx, index+1, members[index%len(members)], calls)
	})

	input := bufio.NewScanner(os.Stdin)
	respondAndWait(input, "ready")

	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, t := range tenants {
		running.Go(func() { t.every(ctx, callPeriod, "write", t.write) })
		running.Go(func() { t.every(ctx, callPeriod, "read", t.read) })
		running.Go(func() { t.every(ctx, listPeriod, "list", t.list) })
	}
	input.Scan()
	stop()
	running.Wait()

	var lost atomic.Int64
	for _, t := range tenants {
		running.Go(func() {
			t.awaitEvents()
			if t.hasLostLease() {
				lost.Add(1)
			}
		})
	}
	running.Wait()
	respondAndWait(input, tenantsReport{Calls: calls.take(), LostLeases: int(lost.Load())})
}

// Gives each tenant a user that may use only its prefix, and enables authentication.
func addUsers(member string) {
	client := connect(member)
	defer client.Close()

	auth := pb.NewAuthClient(client.ActiveConnection())
	hash := base64.StdEncoding.EncodeToString([]byte(passwordHash))
	add := func(ctx context.Context, name string) {
		// etcd ignores a hash when it adds a user, but not when it changes a password.
		must(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, HashedPassword: hash}))
		change := &pb.AuthUserChangePasswordRequest{Name: name, HashedPassword: hash}
		must(auth.UserChangePassword(ctx, change))
		must(client.RoleAdd(ctx, name))
		must(client.UserGrantRole(ctx, name, name))
	}

	prepare(tenantCount, func(ctx context.Context, number int) {
		name, prefix := tenantName(number), tenantPrefix(number)
		add(ctx, name)
		end := clientv3.GetPrefixRangeEnd(prefix)
		right := clientv3.PermissionType(clientv3.PermReadWrite)
		must(client.RoleGrantPermission(ctx, name, prefix, end, right))
	})

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	add(ctx, "root")
	must(client.AuthEnable(ctx))
}

// Returns a token, which all connections of a tenant share.
func logIn(ctx context.Context, number int, member string) string {
	client := connect(member)
	defer client.Close()
	return must(client.Authenticate(ctx, tenantName(number), password)).Token
}

// Returns a tenant that has its objects, its watch and its lease.
func newTenant(ctx context.Context, number int, member string, calls *tally) *tenant {
	client := connectWithToken(logIn(ctx, number, member), member)
	own := tenantPrefix(number)
	t := &tenant{prefix: own + "objects/", lock: own + "lock", client: client, tally: calls}

	var puts []clientv3.Op
	for object := range objectCount {
		puts = append(puts, clientv3.OpPut(t.object(object), string(newValue(objectBytes))))
	}
	revision := must(client.Txn(ctx).Then(puts...).Commit()).Header.Revision
	go t.follow(revision + 1)

	lease := must(client.Grant(ctx, leaseSeconds)).ID
	renewals := must(client.KeepAlive(context.Background(), lease))
	go func() {
		for range renewals {
		}
		t.hasGivenUp.Store(true)
	}()
	must(client.Put(ctx, t.lock, "", clientv3.WithLease(lease)))
	return t
}

func (t *tenant) object(number int) string { return t.prefix + strconv.Itoa(number) }

// Makes calls on a schedule that slow responses do not delay, and waits for the last of them.
func (t *tenant) every(ctx context.Context, period time.Duration, kind string, call call) {
	var running sync.WaitGroup
	defer running.Wait()

	for due := time.Now().Add(rand.N(period)); ; due = due.Add(period) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(due)):
		}

		running.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
			defer cancel()
			t.tally.record(kind, due, call(ctx))
		})
	}
}

// Updates an object. Its value begins with the time, from which the delay of its event follows.
func (t *tenant) write(ctx context.Context) error {
	value := fmt.Sprintf("%020d%s", time.Since(epoch), newValue(objectBytes-20))
	response, err := t.client.Put(ctx, t.object(rand.IntN(objectCount)), value)
	if err == nil {
		t.written.Store(response.Header.Revision)
	}
	return err
}

func (t *tenant) read(ctx context.Context) error {
	return t.expect(ctx, 1, t.object(rand.IntN(objectCount)))
}

func (t *tenant) list(ctx context.Context) error {
	return t.expect(ctx, objectCount, t.prefix, clientv3.WithPrefix())
}

func (t *tenant) expect(ctx context.Context, n int, key string, options ...clientv3.OpOption) error {
	response, err := t.client.Get(ctx, key, options...)
	if err == nil && len(response.Kvs) != n {
		return errors.New("an object is missing")
	}
	return err
}

func (t *tenant) follow(start int64) {
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(start)}
	reason := errors.New("the watch has ended")
	for response := range t.client.Watch(context.Background(), t.prefix, options...) {
		if err := response.Err(); err != nil {
			reason = err
		}
		for _, event := range response.Events {
			sent := must(strconv.ParseInt(string(event.Kv.Value[:20]), 10, 64))
			t.tally.record("event", epoch.Add(time.Duration(sent)), nil)
			t.seen.Store(event.Kv.ModRevision)
		}
	}
	t.tally.fail("watch", reason)
}

// Without this wait, a watch that has stalled would improve the percentiles.
func (t *tenant) awaitEvents() {
	deadline := time.Now().Add(callTimeout)
	for t.seen.Load() < t.written.Load() {
		if time.Now().After(deadline) {
			t.tally.fail("watch", errors.New("an event has not arrived"))
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (t *tenant) hasLostLease() bool {
	if t.hasGivenUp.Load() {
		return true
	}

	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	response, err := t.client.Get(ctx, t.lock)
	if err != nil {
		t.tally.fail("lease", err)
	}
	return err == nil && len(response.Kvs) == 0
}
