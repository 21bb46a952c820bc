// Operations on a control plane's whole store: relists, compactions and replacements.

package main

import (
	"context"
	"errors"
	"log"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// An operation that takes longer is considered stuck.
const operationTimeout = time.Hour

type call func(context.Context) error

// Retries an idempotent call, and exits if it has not succeeded within the limit.
func retry(limit time.Duration, attempt call) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()

	first := attempt(ctx)
	for err := first; err != nil; err = attempt(ctx) {
		if ctx.Err() != nil || errors.Is(err, rpctypes.ErrNoSpace) {
			log.Fatalf("%v (the first attempt: %v)", err, first)
		}
		time.Sleep(retryPause)
	}
}

// Streams all resources concurrently, as an API server does when it starts.
func (p *controlPlane) relist(member string) {
	ctx, cancel := context.WithTimeout(context.Background(), operationTimeout)
	defer cancel()

	var running sync.WaitGroup
	for _, r := range p.resources() {
		running.Go(func() {
			client := connect(member)
			defer client.Close()

			var listed, count int64
			for chunk := range must(client.GetStream(ctx, r.prefix, clientv3.WithPrefix())) {
				listed += int64(len(must(chunk.GetKvs(), chunk.Err())))
				count = chunk.Count
			}
			if listed != count || listed == 0 {
				log.Fatalf("the list of %s has %d of %d objects", r.prefix, listed, count)
			}
		})
	}
	running.Wait()
}

// Returns a call that compacts up to the revision of its previous call, as an API server does.
func (p *controlPlane) compactor() call {
	revision := p.oldestCache()
	return func(ctx context.Context) error {
		marker, err := p.client.Put(ctx, "compact_rev_key", "")
		if err != nil {
			return err
		}

		_, err = p.client.Compact(ctx, revision)
		revision = marker.Header.Revision
		return err
	}
}

// Compacts all history that no cache needs.
func (p *controlPlane) compactAll() {
	ctx, cancel := context.WithTimeout(context.Background(), operationTimeout)
	defer cancel()
	must(p.client.Compact(ctx, p.oldestCache(), clientv3.WithCompactPhysical()))
}

func (p *controlPlane) oldestCache() int64 {
	var revisions []int64
	for _, r := range p.resources() {
		for _, c := range r.caches {
			revisions = append(revisions, c.revision.Load())
		}
	}
	return slices.Min(revisions)
}

// Removes a stopped member, and adds a new one with the same address.
func (p *controlPlane) replaceMember(peerURL string) {
	retry(timeout, func(ctx context.Context) error {
		list, err := p.client.MemberList(ctx)
		if err != nil {
			return err
		}

		for _, member := range list.Members {
			if slices.Contains(member.PeerURLs, peerURL) {
				if _, err := p.client.MemberRemove(ctx, member.ID); err != nil {
					return err
				}
			}
		}
		_, err = p.client.MemberAdd(ctx, []string{peerURL})
		return err
	})
}

// Waits until a member serves a linearizable read, for which it must have caught up.
func awaitMember(member string) {
	client := connect(member)
	defer client.Close()

	retry(operationTimeout, func(ctx context.Context) error {
		_, err := client.Get(ctx, "/")
		return err
	})
}
