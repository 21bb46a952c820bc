// The objects of a control plane, and the requests that write them.

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

const (
	namespaces  = 500
	podsPerNode = 30
	minNodes    = 5000
	// An API server attaches at most this many events to one of etcd's leases.
	eventsPerLease = 1000
)

// What a store contains before the traffic starts.
type content struct {
	Pods int
	// The size of all values together, which determines that of a pod. Zero keeps the default.
	DataBytes int `json:"data_bytes"`
	// The share of the pods that also have an obsolete version.
	HistoryPercent int `json:"history_percent"`
	// The size of the transactions that write the objects.
	BatchBytes int `json:"batch_bytes"`
}

// A kind of object. As in an API server, each has its own client.
type resource struct {
	prefix    string
	meanBytes int
	client    kubernetes.Client
	tally     *tally
	objects   []object
	lastID    atomic.Uint64
	caches    []*cache
	// The acknowledged writes, for each of which every cache must get an event.
	written revisionLog
}

type object struct {
	// Held during a write, so that writes do not conflict.
	sync.Mutex
	id atomic.Uint64
	// Zero if the object does not exist.
	revision int64
	// Whether a failed write may have changed the revision.
	isUncertain bool
}

func (p *controlPlane) newResource(name string, meanBytes int) *resource {
	return &resource{
		prefix:    "/registry/" + name + "/",
		meanBytes: meanBytes,
		client:    connectAsKubernetes(p.members...),
		tally:     p.tally,
	}
}

func (r *resource) namespace(number uint64) string {
	return fmt.Sprintf("%steam-%03d/", r.prefix, number%namespaces)
}

// Keys are scattered, so a list does not read the values in the order in which they were written.
func (r *resource) key(o *object) string {
	hash := o.id.Load() * 0x9e37_79b9_7f4a_7c15
	return fmt.Sprintf("%sbackend-%016x", r.namespace(hash>>32), hash)
}

// Values carry times as offsets from this one, which keeps them on the monotonic clock.
var epoch = time.Now()

// Returns a value within 30 % of the mean size. It begins with the time when its write was due.
func (r *resource) value(due time.Time) []byte {
	value := newValue(r.meanBytes * (700 + rand.IntN(601)) / 1000)
	binary.LittleEndian.PutUint64(value, uint64(due.Sub(epoch)))
	return value
}

func dueTime(value []byte) time.Time {
	return epoch.Add(time.Duration(binary.LittleEndian.Uint64(value)))
}

// Creates the pods, an event for each, and the nodes with their leases.
func (p *controlPlane) fill(c content) {
	nodes := max(minNodes, c.Pods/podsPerNode)
	if c.DataBytes > 0 {
		otherBytes := nodes*(p.nodes.meanBytes+p.leases.meanBytes) + c.Pods*p.events.meanBytes
		p.pods.meanBytes = (c.DataBytes - otherBytes) / c.Pods
	}
	if p.pods.meanBytes < 100 || p.pods.meanBytes > 500_000 {
		log.Fatalf("a pod would have %d bytes, not 100 to 500,000: change --data or --pods",
			p.pods.meanBytes)
	}

	// These events outlast the run. Those that the traffic creates expire.
	const ttlSeconds = 7 * 24 * 3600
	leases := make([]clientv3.LeaseID, c.Pods/eventsPerLease+1)
	prepare(len(leases), func(ctx context.Context, number int) {
		leases[number] = must(p.client.Grant(ctx, ttlSeconds)).ID
	})

	p.pods.putAll(p.pods.allocate(c.Pods), c.BatchBytes, nil)
	p.pods.putAll(rand.Perm(c.Pods)[:c.Pods*c.HistoryPercent/100], c.BatchBytes, nil)
	p.nodes.putAll(p.nodes.allocate(nodes), c.BatchBytes, nil)
	p.leases.putAll(p.leases.allocate(nodes), c.BatchBytes, nil)
	p.events.putAll(p.events.allocate(c.Pods), c.BatchBytes, leases)
}

// Names the initial objects, and returns their indices.
func (r *resource) allocate(count int) (indices []int) {
	r.objects = make([]object, count)
	for index := range r.objects {
		r.rename(&r.objects[index])
		indices = append(indices, index)
	}
	return indices
}

func (r *resource) rename(o *object) {
	o.id.Store(r.lastID.Add(1))
}

func (r *resource) putAll(indices []int, batchBytes int, leases []clientv3.LeaseID) {
	const maxTxnOps = 128
	size := min(max(1, batchBytes/r.meanBytes), maxTxnOps)

	prepare((len(indices)+size-1)/size, func(_ context.Context, number int) {
		batch := indices[number*size : min(len(indices), (number+1)*size)]

		var puts []clientv3.Op
		for _, index := range batch {
			lease := clientv3.NoLease
			if leases != nil {
				lease = leases[index/eventsPerLease]
			}
			put := clientv3.OpPut(r.key(&r.objects[index]), "", clientv3.WithLease(lease))
			put.WithValueBytes(r.value(epoch))
			puts = append(puts, put)
		}

		// An overloaded store may reject a batch or time out, which must not end a long fill.
		retry(10*timeout, func(ctx context.Context) error {
			response, err := r.client.Txn(ctx).Then(puts...).Commit()
			if err != nil {
				return err
			}
			for _, index := range batch {
				r.objects[index].revision = response.Header.Revision
			}
			return nil
		})
	})
}

// One write. It creates the object if that does not exist, and otherwise updates or deletes it.
type change struct {
	object  *object
	due     time.Time
	lease   clientv3.LeaseID
	deletes bool
}

var errConflict = errors.New("the object does not have the revision of its last write")

func (r *resource) write(ctx context.Context, c change) error {
	c.object.Lock()
	defer c.object.Unlock()

	err := r.compareAndSwap(ctx, c)
	if err == errConflict && c.object.isUncertain {
		err = r.compareAndSwap(ctx, c)
	}
	c.object.isUncertain = err != nil
	return err
}

func (r *resource) compareAndSwap(ctx context.Context, c change) (err error) {
	o := c.object
	deletes := c.deletes && o.revision > 0

	var response kubernetes.PutResponse
	if deletes {
		var deleted kubernetes.DeleteResponse
		options := kubernetes.DeleteOptions{GetOnFailure: true}
		deleted, err = r.client.OptimisticDelete(ctx, r.key(o), o.revision, options)
		response = kubernetes.PutResponse(deleted)
	} else {
		options := kubernetes.PutOptions{LeaseID: c.lease}
		options.GetOnFailure = o.revision > 0 || o.isUncertain
		response, err = r.client.OptimisticPut(ctx, r.key(o), r.value(c.due), o.revision, options)
	}
	if err != nil {
		return err
	}
	if !response.Succeeded {
		o.revision = response.KV.GetModRevision()
		return errConflict
	}

	r.written.add(response.Revision)
	o.revision = response.Revision
	if deletes {
		o.revision = 0
		r.rename(o)
	}
	return nil
}
