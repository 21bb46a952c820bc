// Command load puts load on etcd's API with etcd's own client, for `cargo xtask bench --client go`.
//
// Its flags, workloads and output are those of the lean generator in xtask/peers/etcd, which
// explains them. Only this generator has TLS, and the workloads quiet, fill, control-plane,
// tenants and noisy-tenant.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

var (
	endpoints = flag.String("endpoints", "", "the members, HOST:PORT, separated by commas")
	workload  = flag.String("workload", "",
		"put, get, get-stale, update, create, list, list-paged, quiet, fill, control-plane, "+
			"tenants or noisy-tenant")
	habit = flag.String("habit", "", "of the workload noisy-tenant: "+
		"small-writes, large-writes, lists, watches, new-keys, enlargements or churn")
	connections = flag.Int("connections", 100, "number of connections")
	inFlight    = flag.Int("in-flight", 10, "number of pending requests on each connection")
	total       = flag.Int64("total", 0, "number of requests to measure, instead of --seconds")
	seconds     = flag.Int("seconds", 10, "duration after a second of warm-up")
	valueSize   = flag.Int("value-size", 256, "size of the values of puts and gets")
	keys        = flag.Int("keys", 10_000, "number of keys")
	watchers    = flag.Int("watchers", 0, "number of watchers, beside updates and creates")
	keySize     = flag.Int("key-size", 60, "size of the keys of the workload fill")
	follower    = flag.Bool("follower", false, "start at a follower instead of the leader")
	caFile      = flag.String("cacert", "", "use mutual TLS, and trust the CA in this file")
	certFile    = flag.String("cert", "", "the client's certificate, with --cacert")
	keyFile     = flag.String("key", "", "the client's private key, with --cacert")
)

// Like those of an API server, all requests have a deadline, and so a grpc-timeout header.
const timeout = 30 * time.Second

const retryPause = 200 * time.Millisecond

// A worker executes its next request, and checks the response.
type worker func(context.Context)

func main() {
	flag.Parse()
	log.SetFlags(0)
	log.SetPrefix("load: ")

	members := strings.Split(*endpoints, ",")
	switch *workload {
	case "control-plane":
		serveCommands(members)
		return
	case "noisy-tenant":
		// Authentication is enabled by now, so finding the leader would need a login.
		runNoisyTenant(members)
		return
	}

	members = leaderFirst(members)
	if *follower {
		members = append(members[1:], members[0])
	}

	switch *workload {
	case "put", "get", "get-stale":
		measure(keyWorkers(members[0]))
	case "update", "create":
		measure(writers(members))
	case "list", "list-paged":
		measure(listers(members[0]))
	case "quiet":
		measure([]worker{quietWriter(members)})
	case "fill":
		fillWithKeys(members[0])
	case "tenants":
		runTenants(members)
	default:
		log.Fatalf("there is no workload %q: see --help", *workload)
	}
}

func shareCores() {
	// The generator shares the cores with the servers. Idle Go threads spin in search of work, and
	// a small heap is collected many times a second.
	runtime.GOMAXPROCS(max(1, runtime.GOMAXPROCS(0)/2))
	debug.SetGCPercent(800)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(members ...string) *clientv3.Client {
	return connectWithToken("", members...)
}

func connectWithToken(token string, members ...string) *clientv3.Client {
	// gRPC's default backoff grows to minutes, which would count towards a member's restart.
	reconnect := grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: retryPause, Multiplier: 1, MaxDelay: retryPause},
		MinConnectTimeout: timeout,
	})
	config := clientv3.Config{Logger: zap.NewNop(), DialOptions: []grpc.DialOption{reconnect}}
	config.Token = token

	scheme := ""
	if *caFile != "" {
		scheme = "https://"
		config.TLS = mutualTLS()
	}
	for _, member := range members {
		config.Endpoints = append(config.Endpoints, scheme+member)
	}
	return must(clientv3.New(config))
}

func mutualTLS() *tls.Config {
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(must(os.ReadFile(*caFile))) {
		log.Fatalf("%s contains no certificate", *caFile)
	}

	identity := must(tls.LoadX509KeyPair(*certFile, *keyFile))
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{identity}}
}

// Waits until every member knows the leader, and returns all of them, beginning with that one.
func leaderFirst(members []string) []string {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for place, member := range members {
		client := connect(member)
		status := must(client.Status(ctx, member))
		for status.Leader == 0 {
			time.Sleep(50 * time.Millisecond)
			status = must(client.Status(ctx, member))
		}
		client.Close()
		if status.Leader == status.Header.MemberId {
			members[0], members[place] = member, members[0]
		}
	}
	return members
}

// Returns random letters. Values share no text, so a server gains nothing by compressing them.
func newValue(size int) []byte {
	value := make([]byte, 0, size+7)
	for len(value) < size {
		// Eight letters from the 64 ASCII characters that start at '0'.
		sixBitsEach := rand.Uint64() & 0x3f3f_3f3f_3f3f_3f3f
		value = binary.LittleEndian.AppendUint64(value, sixBitsEach+0x3030_3030_3030_3030)
	}
	return value[:size]
}

// Calls write for each number below count, several at a time.
func prepare(count int, write func(context.Context, int)) {
	const preparers = 64
	var running sync.WaitGroup
	for first := range preparers {
		running.Go(func() {
			for number := first; number < count; number += preparers {
				ctx, cancel := context.WithTimeout(context.Background(), timeout)
				write(ctx, number)
				cancel()
			}
		})
	}
	running.Wait()
}

// Writes each key once, in roughly ascending order.
func fillWithKeys(member string) {
	// etcd keeps thousands of log entries in memory, so large entries would inflate its result.
	const putsPerTxn = 10

	client := connect(member)
	prepare((*keys+putsPerTxn-1)/putsPerTxn, func(ctx context.Context, txn int) {
		var puts []clientv3.Op
		for key := txn * putsPerTxn; key < min(*keys, (txn+1)*putsPerTxn); key++ {
			name := fmt.Sprintf("%0*d", *keySize, key)
			puts = append(puts, clientv3.OpPut(name, string(newValue(*valueSize))))
		}
		must(client.Txn(ctx).Then(puts...).Commit())
	})
}

func keyWorkers(leader string) (workers []worker) {
	name := func(key int) string { return fmt.Sprintf("bench/%010d", key) }
	put := func(ctx context.Context, client *clientv3.Client, key int) {
		must(client.Put(ctx, name(key), string(newValue(*valueSize))))
	}
	var options []clientv3.OpOption
	if *workload == "get-stale" {
		options = append(options, clientv3.WithSerializable())
	}
	if *workload != "put" {
		client := connect(leader)
		prepare(*keys, func(ctx context.Context, key int) { put(ctx, client, key) })
	}
	for range *connections {
		client := connect(leader)
		step := func(ctx context.Context) {
			key := rand.IntN(*keys)
			if *workload == "put" {
				put(ctx, client, key)
			} else if len(must(client.Get(ctx, name(key), options...)).Kvs) != 1 {
				log.Fatalf("key %d is missing", key)
			}
		}
		workers = append(workers, slices.Repeat([]worker{step}, *inFlight)...)
	}
	return workers
}

// Runs the workers in a closed loop, and prints the figures.
func measure(workers []worker) {
	var left atomic.Int64
	left.Store(math.MaxInt64)
	starts, length := time.Now().Add(time.Second), time.Duration(*seconds)*time.Second
	if *total > 0 {
		left.Store(*total)
		starts, length = time.Now(), math.MaxInt64
	}
	var (
		running    sync.WaitGroup
		lock       sync.Mutex
		latencies  []int64
		eachSecond = map[time.Duration]int{}
	)
	for _, step := range workers {
		running.Go(func() {
			for began := time.Now(); began.Sub(starts) < length && left.Add(-1) >= 0; {
				ctx, cancel := context.WithTimeout(context.Background(), timeout)
				step(ctx)
				cancel()
				ended := time.Now()
				if at := ended.Sub(starts); at >= 0 && at < length {
					lock.Lock()
					latencies = append(latencies, ended.Sub(began).Microseconds())
					eachSecond[at/time.Second]++
					lock.Unlock()
				}
				began = ended
			}
		})
	}
	running.Wait()
	length = min(length, time.Since(starts))
	done := len(latencies)
	if done == 0 {
		log.Fatalf("no request has ended within %v: raise --seconds", length)
	}
	slowest := done
	for second := range length / time.Second {
		slowest = min(slowest, eachSecond[second])
	}
	slices.Sort(latencies)
	must(os.Stdout.Write(must(json.Marshal(map[string]any{
		"done": done, "seconds": length.Seconds(), "ops_per_s": float64(done) / length.Seconds(),
		"measured_from_unix_us": starts.UnixMicro(), "slowest_second": slowest,
		"p50_us": latencies[done/2], "p99_us": latencies[done*99/100], "max_us": latencies[done-1],
	}))))
}
