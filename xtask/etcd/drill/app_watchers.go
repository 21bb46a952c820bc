// Watchers with etcd's client, which resumes a watch at another member by itself.

package main

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	watcherCount = 3

	quietKey = "/quiet/configuration"
	// Long enough that a watch often resumes from a progress notification, and not from an event.
	quietInterval = 12 * time.Second
)

func setUpQuietWatchers(t *trial) {
	record := t.newRecord("quiet watchers")
	client := t.connect()
	writes := new(feed)

	startWatchers(t, record, quietKey, writes)
	t.writeEvery(quietInterval, record, func(ctx context.Context) error {
		return put(ctx, client, quietKey, "changed", writes)
	})
}

// put makes a write whose event the subscribers of a feed must receive.
func put(ctx context.Context, client clientv3.KV, key, value string, writes *feed) error {
	response, err := client.Put(ctx, key, value)
	if err == nil {
		writes.acknowledge(response.Header.Revision, time.Now())
	}
	return err
}

func startWatchers(t *trial, r *record, prefix string, writes *feed) {
	for range watcherCount {
		follow(t, prefixSource{t.connect(), prefix}, r.newSubscriber(writes))
	}
}

// A prefixSource is the keys with one prefix.
type prefixSource struct {
	client *clientv3.Client
	prefix string
}

func (p prefixSource) list(ctx context.Context) (int64, error) {
	response, err := p.client.Get(ctx, p.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

// watch has the options of an API server's watch cache. Like that, it never resumes a watch that
// the client has given up, as it does after a compaction or at a member without a leader.
func (p prefixSource) watch(ctx context.Context, s *subscriber) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()

	responses := p.client.Watch(ctx, p.prefix, clientv3.WithRev(s.revision+1),
		clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify())
	for response := range responses {
		if err := response.Err(); err != nil {
			return err
		}

		if response.IsProgressNotify() {
			s.advance(response.Header.Revision)
		}
		for _, event := range response.Events {
			s.receive(event.Kv.ModRevision, time.Now())
		}
	}
	return nil
}
