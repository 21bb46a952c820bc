// The writes that a mirror must follow: puts, deletions, transactions, leases and compactions.
//
// A call may fail, because etcd is killed too. The standby must equal whatever etcd has applied.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// etcd commits a burst together, which takes less CPU time than evenly spaced writes.
	burstInterval      = 100 * time.Millisecond
	compactionInterval = 30 * time.Second
	shortLeaseSeconds  = 5
	longLeaseSeconds   = 1_000_000
)

type load struct {
	client *clientv3.Client
	pods   resource
	// The lease that new keys get.
	lease atomic.Int64
	// The next compaction keeps the history from this revision on.
	nextCompaction int64

	lock sync.Mutex
	// Those of the acknowledged writes.
	latencies samples
}

func setUpLoad(t *trial) *load {
	l := &load{client: t.connectWith(t.security.asRoot()), pods: storePods(t), nextCompaction: 1}
	t.loops = append(t.loops,
		l.sendBursts, repeat(time.Second, l.replaceLease), repeat(compactionInterval, l.compact))
	return l
}

func repeat(interval time.Duration, work call) func(context.Context) {
	return func(working context.Context) {
		for wait(working, interval) {
			_ = work.withTimeout(working)
		}
	}
}

// sendBursts keeps its rate whatever the latency is, until a second's writes are in flight.
func (l *load) sendBursts(working context.Context) {
	var pending sync.WaitGroup
	defer pending.Wait()
	var inFlight atomic.Int64

	began := time.Now()
	for due := 0; wait(working, burstInterval); {
		for ; due < int(time.Since(began).Seconds()*float64(*writeRate)); due++ {
			if inFlight.Load() >= int64(*writeRate) {
				continue
			}

			inFlight.Add(1)
			pending.Go(func() {
				defer inFlight.Add(-1)
				_ = call(l.write).withTimeout(working)
			})
		}
	}
}

func (l *load) write(ctx context.Context) error {
	began := time.Now()
	if _, err := l.client.Do(ctx, l.randomWrite()); err != nil {
		return err
	}

	l.lock.Lock()
	defer l.lock.Unlock()
	l.latencies = append(l.latencies, time.Since(began))
	return nil
}

func (l *load) randomWrite() clientv3.Op {
	number := rand.IntN(l.pods.count)
	key := l.pods.key(number)
	value := string(l.pods.newValue())

	switch percentile := rand.IntN(100); {
	case percentile < 3:
		return clientv3.OpDelete(key)
	case percentile < 4:
		return clientv3.OpDelete(key, clientv3.WithRange(l.pods.key(number+3)))
	case percentile < 7:
		move := []clientv3.Op{clientv3.OpDelete(l.pods.key(number + 1)), clientv3.OpPut(key, value)}
		return clientv3.OpTxn(nil, move, nil)
	case percentile < 12:
		return clientv3.OpPut(key, value, clientv3.WithLease(clientv3.LeaseID(l.lease.Load())))
	default:
		return clientv3.OpPut(key, value)
	}
}

// replaceLease lets some leases expire, revokes some, and leaves some for the last comparison.
func (l *load) replaceLease(ctx context.Context) error {
	ttl := int64(shortLeaseSeconds)
	if rand.IntN(5) == 0 {
		ttl = longLeaseSeconds + rand.Int64N(1000)
	}
	granted, err := l.client.Grant(ctx, ttl)
	if err != nil {
		return err
	}

	previous := clientv3.LeaseID(l.lease.Swap(int64(granted.ID)))
	if rand.IntN(2) == 0 {
		_, err = l.client.Revoke(ctx, previous)
		return err
	}

	// No later write repairs this key if the mirror has missed it.
	_, err = l.client.Put(ctx, fmt.Sprint("/leased/", previous), "", clientv3.WithLease(previous))
	return err
}

// compact keeps the history of one interval, as an API server does.
func (l *load) compact(ctx context.Context) error {
	current, err := currentRevision(ctx, l.client)
	if err != nil {
		return err
	}

	_, err = l.client.Compact(ctx, l.nextCompaction)
	l.nextCompaction = current
	return err
}

// takeLatencies returns the latencies since its last call.
func (l *load) takeLatencies() samples {
	l.lock.Lock()
	defer l.lock.Unlock()

	taken := l.latencies
	l.latencies = nil
	return taken
}
