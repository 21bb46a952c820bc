// The workload noisy-tenant: the one tenant that takes what it can, beside the workload tenants.

package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A client that is rejected pauses this long, as a controller with a short backoff does.
const rejectionPause = 50 * time.Millisecond

// All lists in flight have this size together, which etcd holds in memory several times.
const listedBytes = 600_000_000

type noisyTenant struct {
	clients []*clientv3.Client
	tally   *tally
	// Closed when the measurement begins.
	started chan struct{}
}

// A step is one call of a worker.
type step func(ctx context.Context, client *clientv3.Client, worker, round int) error

func runNoisyTenant(members []string) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	token := logIn(ctx, 0, members[0])

	n := &noisyTenant{tally: newTally(), started: make(chan struct{})}
	n.clients = make([]*clientv3.Client, *connections)
	prepare(len(n.clients), func(ctx context.Context, index int) {
		n.clients[index] = connectWithToken(token, members[index%len(members)])
		must(n.clients[index].Get(ctx, noisyKey(0)))
	})
	n.adopt(*habit)

	input := bufio.NewScanner(os.Stdin)
	respondAndWait(input, "ready")
	close(n.started)

	input.Scan()
	respondAndWait(input, n.tally.take())
}

func noisyKey(number int) string { return fmt.Sprintf("%s%d", tenantPrefix(0), number) }

func (n *noisyTenant) adopt(habit string) {
	// Values are different parts of this, so that the generator spends no time on them.
	letters := string(newValue(4 << 20))
	put := func(ctx context.Context, client *clientv3.Client, key, round, bytes int) error {
		start := (key*7919 + round*104_729) % (len(letters) - bytes)
		_, err := client.Put(ctx, noisyKey(key), letters[start:start+bytes])
		return err
	}

	switch habit {
	case "small-writes":
		n.repeat(3000, func(ctx context.Context, client *clientv3.Client, worker, round int) error {
			return put(ctx, client, worker, round, 2000)
		})
	case "large-writes":
		n.repeat(240, func(ctx context.Context, client *clientv3.Client, worker, round int) error {
			return put(ctx, client, worker%20, round+worker, 500_000)
		})
	case "lists":
		const bytes = 25_000
		prepare(min(400, listedBytes/bytes/len(n.clients)), func(ctx context.Context, key int) {
			must(key, put(ctx, n.clients[0], key, 0, bytes))
		})
		n.repeat(1, func(ctx context.Context, client *clientv3.Client, _, _ int) error {
			_, err := client.Get(ctx, tenantPrefix(0), clientv3.WithPrefix())
			return err
		})
	case "watches":
		n.watch(600)
		go n.work(0, func(ctx context.Context, client *clientv3.Client, _, round int) error {
			time.Sleep(20 * time.Millisecond)
			return put(ctx, client, 0, round, 50_000)
		})
	case "new-keys":
		n.repeat(1, func(ctx context.Context, client *clientv3.Client, worker, round int) error {
			return put(ctx, client, round*len(n.clients)+worker, round, 50_000)
		})
	case "enlargements":
		n.repeat(1000, func(ctx context.Context, client *clientv3.Client, worker, round int) error {
			return put(ctx, client, worker, round, min(2000+200*round, 1_000_000))
		})
	case "churn":
		n.repeat(1, func(ctx context.Context, client *clientv3.Client, worker, round int) error {
			return put(ctx, client, worker%40, round+worker, 50_000)
		})
	default:
		log.Fatalf("there is no habit %q: see --help", habit)
	}
}

// Keeps this many calls in flight, and at least one on each connection.
func (n *noisyTenant) repeat(inFlight int, step step) {
	for worker := range max(inFlight, len(n.clients)) {
		go n.work(worker, step)
	}
}

func (n *noisyTenant) work(worker int, step step) {
	<-n.started
	for round := 0; ; round++ {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		began := time.Now()
		err := step(ctx, n.clients[worker%len(n.clients)], worker, round)
		cancel()

		n.tally.record("call", began, err)
		if err != nil {
			time.Sleep(rejectionPause)
		}
	}
}

// Opens this many watches of one key, and at least one on each connection.
func (n *noisyTenant) watch(count int) {
	prepare(max(count, len(n.clients)), func(_ context.Context, number int) {
		client := n.clients[number%len(n.clients)]
		options := []clientv3.OpOption{clientv3.WithPrevKV(), clientv3.WithCreatedNotify()}
		responses := client.Watch(context.Background(), noisyKey(0), options...)
		created := <-responses
		must(number, created.Err())

		go func() {
			for range responses {
			}
		}()
	})
}
