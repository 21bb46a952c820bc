// The steady traffic of a control plane.
//
// Writes form an open loop: each is due at a time that does not depend on any response, and its
// delay and that of its events count from then. Reads are a background load at fixed intervals.

package main

import (
	"context"
	"errors"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

const (
	// Bounds the generator's memory while the store is overloaded or down.
	maxPendingWrites = 20_000
	// After this time, an API server fails a read that waits for its cache.
	cacheTimeout = 3 * time.Second
)

type schedule struct {
	// Writes per second.
	Rate float64
	// The relative shares of leases, pods, events and nodes.
	Mix []int
	// The TTL of events, and the interval of compactions.
	CycleSeconds int64 `json:"cycle_seconds"`
	Compacts     bool
}

type traffic struct {
	plane    *controlPlane
	stopping chan struct{}
	running  sync.WaitGroup
	// The time of the stop.
	end atomic.Pointer[time.Time]
	// The number of periodic calls.
	callers int
	// The lease of new events.
	eventLease atomic.Int64
	// The number of writes of each resource, and the last pod among them.
	turns   map[*resource]int
	lastPod *object
}

func startTraffic(plane *controlPlane, s schedule) *traffic {
	t := &traffic{plane: plane, stopping: make(chan struct{}), turns: map[*resource]int{}}
	cycle := time.Duration(s.CycleSeconds) * time.Second

	grant := func(ctx context.Context) error {
		// The minimum keeps the lease alive for writes that are still pending at the next grant.
		lease, err := plane.client.Grant(ctx, max(s.CycleSeconds, 10))
		if err == nil {
			t.eventLease.Store(int64(lease.ID))
		}
		return err
	}
	retry(timeout, grant)
	t.every(cycle/6, "grant", timeout, grant)

	if s.Compacts {
		t.every(cycle, "compaction", timeout, plane.compactor())
	}
	t.startReads()
	t.running.Go(func() { t.offerWrites(s) })
	return t
}

// Waits for pending calls and for their events, and reports on the traffic.
func (t *traffic) stop() report {
	t.end.Store(new(time.Now()))
	close(t.stopping)
	t.running.Wait()

	missing := 0
	for _, r := range t.plane.resources() {
		written := r.written.take()
		if len(written) == 0 {
			continue
		}
		for _, c := range r.caches {
			c.drain(slices.Max(written))
			missing += countMissing(written, c.received.take())
		}
	}

	result := t.plane.tally.take()
	result.MissingEvents = missing
	return result
}

// Yields the due time and the resource index of each write. Independent clients form a Poisson
// process. The seed is fixed, so that all systems get the same bursts.
func (s schedule) arrivals(start time.Time) iter.Seq2[time.Time, int] {
	var shares []int
	for index, share := range s.Mix {
		shares = append(shares, slices.Repeat([]int{index}, share)...)
	}

	return func(yield func(time.Time, int) bool) {
		random := rand.New(rand.NewPCG(0, 0))
		for due := start; yield(due, shares[random.IntN(len(shares))]); {
			due = due.Add(time.Duration(random.ExpFloat64() / s.Rate * float64(time.Second)))
		}
	}
}

func (t *traffic) offerWrites(s schedule) {
	// Goroutines are reused, because growing a new stack through gRPC's layers is expensive.
	idle := make(chan func())
	defer close(idle)

	resources := t.plane.resources()
	workers := 0
	for due, index := range s.arrivals(time.Now()) {
		time.Sleep(time.Until(due))

		// A generator that is late still offers every write that was due before the stop.
		if end := t.end.Load(); end != nil && due.After(*end) {
			return
		}
		t.plane.tally.record("dispatch", due, nil)

		next := t.nextChange(resources[index], due)
		write := func() { t.write(resources[index], next) }
		select {
		case idle <- write:
			continue
		default:
		}

		if workers == maxPendingWrites {
			t.plane.tally.fail("write", errors.New("dropped, because too many are pending"))
			continue
		}
		workers++
		t.running.Go(func() {
			write()
			for write := range idle {
				write()
			}
		})
	}
}

func (t *traffic) nextChange(r *resource, due time.Time) change {
	turn := t.turns[r]
	t.turns[r]++

	switch r {
	case t.plane.events:
		event := &object{}
		r.rename(event)
		return change{object: event, due: due, lease: clientv3.LeaseID(t.eventLease.Load())}
	case t.plane.pods:
		// Two writes in ten replace a pod: the first to run deletes it, and the other creates one.
		if turn%10 != 1 {
			t.lastPod = &r.objects[rand.IntN(len(r.objects))]
		}
		return change{object: t.lastPod, due: due, deletes: turn%10 < 2}
	default:
		return change{object: &r.objects[turn%len(r.objects)], due: due}
	}
}

func (t *traffic) write(r *resource, c change) {
	ctx, cancel := context.WithDeadline(context.Background(), c.due.Add(timeout))
	defer cancel()

	err := r.write(ctx, c)
	r.tally.record("write", c.due, err)
	if r == t.plane.leases {
		r.tally.record("small write", c.due, nil)
	}
}

func (t *traffic) startReads() {
	for _, r := range t.plane.resources() {
		for _, c := range r.caches {
			t.every(500*time.Millisecond, "consistent read", cacheTimeout, c.consistentRead)
		}
		t.every(10*time.Second, "count", timeout, func(ctx context.Context) error {
			_, err := r.client.Count(ctx, r.prefix, kubernetes.CountOptions{})
			return err
		})
	}

	pods := t.plane.pods
	t.every(50*time.Millisecond, "get", timeout, func(ctx context.Context) error {
		key := pods.key(&pods.objects[rand.IntN(len(pods.objects))])
		_, err := pods.client.Get(ctx, key, kubernetes.GetOptions{})
		return err
	})
	t.every(2*time.Second, "list", timeout, func(ctx context.Context) error {
		options := kubernetes.ListOptions{Limit: pageObjects}
		_, err := pods.client.List(ctx, pods.namespace(rand.Uint64()), options)
		return err
	})
}

// Makes one call at a time, and skips those that become due meanwhile.
func (t *traffic) every(period time.Duration, kind string, limit time.Duration, call call) {
	// Callers with the same period start at different times, which are the same in every run.
	t.callers++
	_, phase := math.Modf(float64(t.callers) * math.Phi)
	timer := time.NewTimer(time.Duration(phase * float64(period)))

	t.running.Go(func() {
		for t.end.Load() == nil {
			select {
			case <-t.stopping:
				return
			case <-timer.C:
			}
			timer.Reset(period)

			began := time.Now()
			ctx, cancel := context.WithTimeout(context.Background(), limit)
			t.plane.tally.record(kind, began, call(ctx))
			cancel()
		}
	})
}
