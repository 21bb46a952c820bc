// The data and the requests of a large Kubernetes cluster, and the busy watchers that follow them.
//
// They go directly to the store, because a real API server would need several cores for this rate.
// The drill's API server compacts the history.

package main

import (
	"context"
	cryptorand "crypto/rand"
	"encoding/base64"
	"errors"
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
	// Outside /registry, where the API server would try to decode the values.
	trafficPrefix = "/traffic/"

	podBytes   = 10_000
	leaseBytes = 500
	nodeCount  = 5000

	writerCount = 50
	// The other writers renew the leases of nodes.
	podWriterCount = 10
	pageSize       = 500
)

// A resource is a fixed set of objects of one size.
type resource struct {
	name              string
	count, valueBytes int
}

func (r resource) prefix() string        { return trafficPrefix + r.name + "/" }
func (r resource) key(number int) string { return fmt.Sprintf("%s%08d", r.prefix(), number) }
func (r resource) randomKey() string     { return r.key(rand.IntN(r.count)) }

// newValue returns random text, so that compression cannot hide the size of the data.
func (r resource) newValue() []byte {
	random := make([]byte, base64.StdEncoding.DecodedLen(r.valueBytes))
	cryptorand.Read(random)
	return base64.StdEncoding.AppendEncode(nil, random)
}

func storePods(t *trial) resource {
	pods := resource{"pods", max(*dataBytes/podBytes, 1), podBytes}
	if *keyCount > 0 {
		pods = resource{"pods", *keyCount, *dataBytes / *keyCount}
	}

	log.Printf("storing %d pods of %d bytes", pods.count, pods.valueBytes)
	fill(t, pods)
	return pods
}

func setUpTraffic(t *trial) {
	pods := storePods(t)
	leases := resource{"leases", nodeCount, leaseBytes}

	record := t.newRecord("background traffic")
	// An API server has a certificate, and no password.
	client := kubernetes.Client{Client: t.connectWith(t.security.asRoot())}
	writes := new(feed)
	interval := writerCount * time.Second / time.Duration(*writeRate)

	for range podWriterCount {
		t.writeEvery(interval, record, updatePod(client, pods, writes))
	}
	for range writerCount - podWriterCount {
		t.writeEvery(interval, record, renewNodeLease(client, leases, writes))
	}
	t.every(time.Second, record, listPage(client, pods))

	startWatchers(t, t.newRecord("busy watchers"), trafficPrefix, writes)
}

func fill(t *trial, r resource) {
	const (
		// etcd keeps thousands of log entries in memory, so they must not be large.
		putsPerTxn   = 10
		txnsInFlight = 16
	)

	for batch := 0; batch < r.count; batch += txnsInFlight * putsPerTxn {
		var puts []clientv3.Op
		for number := batch; number < min(batch+txnsInFlight*putsPerTxn, r.count); number++ {
			puts = append(puts, clientv3.OpPut(r.key(number), string(r.newValue())))
		}

		txns := slices.Collect(slices.Chunk(puts, putsPerTxn))
		t.waitFor("the initial data", func(ctx context.Context) error {
			return commitConcurrently(ctx, t.operator, txns)
		})
	}
}

func commitConcurrently(ctx context.Context, client clientv3.KV, txns [][]clientv3.Op) error {
	var pending sync.WaitGroup
	errs := make([]error, len(txns))
	for index, txn := range txns {
		pending.Go(func() { _, errs[index] = client.Txn(ctx).Then(txn...).Commit() })
	}

	pending.Wait()
	return errors.Join(errs...)
}

// updatePod reads any pod, which a rebooted member does not have in memory, and writes it back.
func updatePod(client kubernetes.Client, pods resource, writes *feed) call {
	return func(ctx context.Context) error {
		key := pods.randomKey()
		pod, err := client.Get(ctx, key, kubernetes.GetOptions{})
		if err != nil {
			return err
		}
		if pod.KV == nil {
			return fmt.Errorf("%s is missing at revision %d", key, pod.Revision)
		}

		// A conflict with another writer is no failure, but has no event either.
		response, err := client.OptimisticPut(ctx, key, pods.newValue(), pod.KV.ModRevision,
			kubernetes.PutOptions{GetOnFailure: true})
		if err == nil && response.Succeeded {
			writes.acknowledge(response.Revision, time.Now())
		}
		return err
	}
}

func renewNodeLease(client kubernetes.Client, leases resource, writes *feed) call {
	return func(ctx context.Context) error {
		return put(ctx, client.KV, leases.randomKey(), string(leases.newValue()), writes)
	}
}

func listPage(client kubernetes.Client, r resource) call {
	return func(ctx context.Context) error {
		options := kubernetes.ListOptions{Limit: pageSize, Continue: r.randomKey()}
		_, err := client.List(ctx, r.prefix(), options)
		return err
	}
}
