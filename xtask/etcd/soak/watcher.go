// Watchers, which mirror all keys as the watch cache of an API server does.

package main

import (
	"context"
	"maps"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"

	. "etcdclients/harness"
)

// The revision of the last change of each key.
type revisions map[string]int64

// listAt reads all keys in pages, and checks their values. Revision 0 is the current one.
func listAt(client kubernetes.Client, revision int64) (revisions, int64, error) {
	all, options := revisions{}, kubernetes.ListOptions{Limit: 500, Revision: revision}
	for {
		page, err := request(func(ctx context.Context) (kubernetes.ListResponse, error) {
			return client.List(ctx, registry, options)
		})
		if err != nil {
			return nil, 0, err
		}
		if options.Revision == 0 {
			options.Revision = page.Revision
		}
		for _, pair := range page.Kvs {
			checkValue(pair)
			all[string(pair.Key)] = pair.ModRevision
			options.Continue = string(pair.Key) + "\x00"
		}
		if int(page.Count) == len(page.Kvs) {
			return all, options.Revision, nil
		}
	}
}

type watcher struct {
	client kubernetes.Client
	// Nil until it has listed the keys.
	mirror revisions
	// That of the mirror, and the last one at which it was found equal to a list.
	revision, compared atomic.Int64
	events, relists    atomic.Int64
}

func (w *watcher) run() {
	for ; running.Err() == nil; time.Sleep(200 * time.Millisecond) {
		if w.mirror != nil {
			w.watch()
		} else if mirror, revision, err := listAt(w.client, 0); err == nil {
			w.mirror = mirror
			w.revision.Store(revision)
		}
	}
}

// watch returns when the watch has ended, as it does on a node without a leader.
func (w *watcher) watch() {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(running))
	defer cancel()
	responses := w.client.Watch(ctx, registry, clientv3.WithPrefix(), clientv3.WithPrevKV(),
		clientv3.WithRev(w.revision.Load()+1))
	for due := time.Tick(20 * time.Second); ; {
		select {
		case <-due:
			w.compare()
		case response, isOpen := <-responses:
			// A full disk shortens the history, and the watcher is told so.
			if response.CompactRevision > 0 {
				w.mirror = nil
				w.relists.Add(1)
			}
			if !isOpen || response.Err() != nil {
				return
			}
			for _, event := range response.Events {
				w.apply(event)
			}
		}
	}
}

func (w *watcher) apply(event *clientv3.Event) {
	key, revision, last := string(event.Kv.Key), event.Kv.ModRevision, w.revision.Load()
	known, exists := w.mirror[key]
	Expect(revision == last+1 || revision == last && known < last, "revision %d follows %d in a watch", revision, last)
	Expect(exists != event.IsCreate(), "%s is created twice or never, at revision %d", key, revision)
	// A compaction may have removed it.
	if previous := event.PrevKv; previous != nil {
		checkValue(previous)
		Expect(previous.ModRevision == known, "%s has the wrong predecessor at revision %d", key, revision)
	}
	if event.Type == mvccpb.DELETE {
		delete(w.mirror, key)
	} else {
		checkValue(event.Kv)
		w.mirror[key] = revision
	}
	w.revision.Store(revision)
	w.events.Add(1)
}

// compare finds a missing event even within a revision.
func (w *watcher) compare() {
	if stored, revision, err := listAt(w.client, w.revision.Load()); err == nil {
		Expect(maps.Equal(stored, w.mirror), "the events up to revision %d do not add up to its keys", revision)
		w.compared.Store(revision)
	}
}
