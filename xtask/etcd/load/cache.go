// An API server's watch cache for one resource. It checks and times the events, and stores none.

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"google.golang.org/grpc"
)

// How often an API server requests progress while a read waits for its cache.
const progressPeriod = 100 * time.Millisecond

type cache struct {
	resource *resource
	// The cache has all events up to this revision.
	revision atomic.Int64
	// Wakes the one caller of await.
	advanced chan struct{}
	received revisionLog

	streamLock sync.Mutex
	stream     pb.Watch_WatchClient
}

func startCache(r *resource, member string, revision int64) *cache {
	c := &cache{resource: r, advanced: make(chan struct{}, 1)}
	c.revision.Store(revision)

	// The client's own watcher would pass each response through two more goroutines, and would hide
	// a broken stream.
	client := pb.NewWatchClient(connect(member).ActiveConnection())
	go func() {
		for {
			r.tally.fail("watch", c.follow(client))
			time.Sleep(retryPause)
		}
	}()
	return c
}

// Receives events until the stream fails.
func (c *cache) follow(client pb.WatchClient) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	stream, err := client.Watch(ctx, grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return err
	}

	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key:            []byte(c.resource.prefix),
		RangeEnd:       []byte(clientv3.GetPrefixRangeEnd(c.resource.prefix)),
		StartRevision:  c.revision.Load() + 1,
		PrevKv:         true,
		ProgressNotify: true,
	}}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: create}); err != nil {
		return err
	}

	c.streamLock.Lock()
	c.stream = stream
	c.streamLock.Unlock()

	for {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if err := c.receive(response); err != nil {
			return err
		}
	}
}

func (c *cache) receive(response *pb.WatchResponse) error {
	switch {
	case response.CompactRevision > 0:
		// The skipped events will count as missing.
		c.advance(response.CompactRevision)
		return errors.New("overtaken by a compaction")
	case response.Canceled:
		return fmt.Errorf("canceled: %s", response.CancelReason)
	case response.Created:
		// Earlier events may still follow, so this header is no progress notification.
	case len(response.Events) == 0:
		c.advance(response.Header.Revision)
	default:
		c.receiveEvents(response.Events)
	}
	return nil
}

func (c *cache) receiveEvents(events []*mvccpb.Event) {
	// Only the deletions of an expired lease share a revision, and they arrive in one response.
	earliest := c.revision.Load() + 1
	for _, event := range events {
		revision := event.Kv.ModRevision
		isCreation := event.Kv.CreateRevision == revision
		if revision < earliest || isCreation != (event.PrevKv == nil) {
			c.resource.tally.addWrongEvent()
		}
		c.received.add(revision)

		earliest = revision
		if event.Type == mvccpb.Event_PUT {
			earliest++
			c.resource.tally.record("event", dueTime(event.Kv.Value), nil)
		}
	}
	c.advance(events[len(events)-1].Kv.ModRevision)
}

func (c *cache) advance(revision int64) {
	c.revision.Store(max(revision, c.revision.Load()))
	select {
	case c.advanced <- struct{}{}:
	default:
	}
}

// Asks the store for its revision, and waits until the cache could serve a list at that revision.
func (c *cache) consistentRead(ctx context.Context) error {
	response, err := c.resource.client.Get(ctx, c.resource.prefix, kubernetes.GetOptions{})
	if err != nil {
		return err
	}
	return c.await(ctx, response.Revision)
}

// Waits for a revision as long as the cache advances, so that a backlog does not count as missing.
func (c *cache) drain(revision int64) {
	for {
		before := c.revision.Load()
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		err := c.await(ctx, revision)
		cancel()

		if err == nil || c.revision.Load() == before {
			return
		}
	}
}

func (c *cache) await(ctx context.Context, revision int64) error {
	progress := time.NewTimer(0)
	defer progress.Stop()

	for c.revision.Load() < revision {
		select {
		case <-c.advanced:
		case <-progress.C:
			c.requestProgress()
			progress.Reset(progressPeriod)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (c *cache) requestProgress() {
	c.streamLock.Lock()
	defer c.streamLock.Unlock()

	if c.stream != nil {
		// The receiving side reports a broken stream.
		request := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
		_ = c.stream.Send(&pb.WatchRequest{RequestUnion: request})
	}
}
