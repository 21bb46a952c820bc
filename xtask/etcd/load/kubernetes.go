// The requests of Kubernetes' API servers.

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

const (
	prefix        = "/registry/pods/"
	minValueBytes = 4000
	maxValueBytes = 20_000
	pageObjects   = 500
)

// Returns the client that Kubernetes itself uses.
func connectAsKubernetes(members ...string) kubernetes.Client {
	return kubernetes.Client{Client: connect(members...)}
}

// Stores an object that has this revision, or 0 if it is new. Returns its new revision.
func store(ctx context.Context, client kubernetes.Client, number int, revision int64) int64 {
	key := fmt.Sprintf("%steam-%03d-production-workloads/checkout-service-backend-7c9d5b6f48-%010d",
		prefix, number*37%100, number)
	value := newValue(minValueBytes + rand.IntN(maxValueBytes-minValueBytes))
	options := kubernetes.PutOptions{GetOnFailure: revision > 0}
	response := must(client.OptimisticPut(ctx, key, value, revision, options))
	if !response.Succeeded {
		log.Fatalf("object %d does not have revision %d", number, revision)
	}
	return response.Revision
}

// Creates the first objects, and returns their revisions.
func fill(leader string, count int) []int64 {
	client, revisions := connectAsKubernetes(leader), make([]int64, count)
	prepare(count, func(ctx context.Context, number int) {
		revisions[number] = store(ctx, client, number, 0)
	})
	return revisions
}

func writers(members []string) (workers []worker) {
	count, start := *connections**inFlight, int64(0)
	var revisions []int64
	if *workload == "update" {
		revisions = fill(members[0], max(*keys, count))
		start = slices.Max(revisions) + 1
	}
	for number := range *watchers {
		watch(members[number%len(members)], start)
	}
	for connection := range *connections {
		client := connectAsKubernetes(members[connection%len(members)])
		for range *inFlight {
			// No two writers share an object, so there are no conflicts.
			first, number := len(workers), len(workers)
			workers = append(workers, func(ctx context.Context) {
				revision := new(int64)
				if revisions != nil {
					if number >= len(revisions) {
						number = first
					}
					revision = &revisions[number]
				}
				*revision = store(ctx, client, number, *revision)
				number += count
				select {
				case <-arrive(*revision):
				case <-ctx.Done():
					log.Fatalf("a watcher lacks the event of revision %d", *revision)
				}
			})
		}
	}
	return workers
}

// Returns a worker that updates a small object once a second, at each member in turn. An idle
// control plane renews its leases in this way.
func quietWriter(members []string) worker {
	const key = "/registry/leases/kube-system/kube-scheduler"

	var clients []kubernetes.Client
	for _, member := range members {
		clients = append(clients, connectAsKubernetes(member))
	}

	// An earlier run may have created the object.
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var revision int64
	if object := must(clients[0].Get(ctx, key, kubernetes.GetOptions{})).KV; object != nil {
		revision = object.ModRevision
	}

	ticks := time.Tick(time.Second)
	turn := 0
	return func(ctx context.Context) {
		<-ticks
		turn++

		client := clients[turn%len(clients)]
		options := kubernetes.PutOptions{GetOnFailure: revision > 0}
		response := must(client.OptimisticPut(ctx, key, newValue(*valueSize), revision, options))
		if !response.Succeeded {
			log.Fatalf("%s does not have revision %d", key, revision)
		}
		revision = response.Revision
	}
}

// Starts a watcher, which checks that no event is missing or out of order.
func watch(member string, start int64) {
	responses := connect(member).Watch(clientv3.WithRequireLeader(context.Background()), prefix,
		clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(start),
		clientv3.WithCreatedNotify())
	<-responses
	go func() {
		var last int64
		for response := range responses {
			for _, event := range must(response.Events, response.Err()) {
				revision := event.Kv.ModRevision
				if last != 0 && revision != last+1 || (event.PrevKv != nil) != (start > 0) {
					log.Fatalf("the event of revision %d is wrong", revision)
				}
				last = revision
				arrive(revision)
			}
		}
		log.Fatal("a watch has ended")
	}()
}

// A write that has not reached its writer and all watchers yet.
type delivery struct {
	arrivals int
	done     chan struct{}
}

var (
	deliveries     = map[int64]*delivery{}
	deliveriesLock sync.Mutex
)

// Notes that a write has reached one of them. The channel closes when it has reached all.
func arrive(revision int64) <-chan struct{} {
	deliveriesLock.Lock()
	defer deliveriesLock.Unlock()
	pending := deliveries[revision]
	if pending == nil {
		pending = &delivery{done: make(chan struct{})}
		deliveries[revision] = pending
	}
	if pending.arrivals++; pending.arrivals > *watchers {
		delete(deliveries, revision)
		close(pending.done)
	}
	return pending.done
}

func listers(leader string) (workers []worker) {
	fill(leader, *keys)
	for range *connections {
		client := connectAsKubernetes(leader)
		workers = append(workers, func(ctx context.Context) {
			var options kubernetes.ListOptions
			if *workload == "list-paged" {
				options.Limit = pageObjects
			}
			for listed := 0; listed < *keys; {
				page := must(client.List(ctx, prefix, options))
				if int(page.Count) != *keys-listed || len(page.Kvs) == 0 {
					log.Fatalf("%d objects follow the first %d of %d", page.Count, listed, *keys)
				}
				listed += len(page.Kvs)
				options.Continue = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
				options.Revision = page.Revision
			}
		})
	}
	return workers
}
