// Clients of a living node, while leaders die.
package etcdclients

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

// A load repeats steps, each in a goroutine of its own.
type load struct {
	*testing.T
	running   sync.WaitGroup
	isStopped atomic.Bool
}

func (l *load) repeat(name string, pause time.Duration, step func(done int64)) {
	l.running.Go(func() {
		var done int64
		var slowest time.Duration
		for ; !l.isStopped.Load() && !l.Failed(); done++ {
			started := time.Now()
			step(done)
			slowest = max(slowest, time.Since(started))
			time.Sleep(pause)
		}
		l.Logf("%s: %d times, at most %v", name, done, slowest.Round(time.Millisecond))
	})
}

func (l *load) stop() {
	l.isStopped.Store(true)
	l.running.Wait()
}

func kills(all int) int {
	if testing.Short() {
		return 4
	}
	return all
}

func TestNoWriteFailsOrCountsTwiceWhileLeadersDie(t *testing.T) {
	ctx, nodes, load := t.Context(), startCluster(t, 3), load{T: t}
	living, kills := nodes[0], kills(24)
	rust := start(t, tool("debug/rust-client"), living.address, fmt.Sprint(5*kills+2))
	// The store keeps no long answer for a write that is repeated.
	for _, size := range []int{1, 3000, 3001} {
		key, value := fmt.Sprint("put of ", size), strings.Repeat("v", size)
		load.repeat(key, 0, func(done int64) {
			put := must(living.Put(ctx, key, value, clientv3.WithPrevKV()))
			assert.Equal(t, done, put.PrevKv.GetVersion())
		})
	}
	load.repeat("transaction", 0, func(done int64) {
		txn := must(living.Txn(ctx).If(clientv3.Compare(clientv3.Version("txn"), "=", done)).
			Then(clientv3.OpPut("txn", strings.Repeat("v", 3000)), clientv3.OpGet("txn")).Commit())
		if assert.True(t, txn.Succeeded) {
			assert.Equal(t, done+1, txn.Responses[1].GetResponseRange().Kvs[0].Version)
		}
	})
	load.repeat("lease", 0, func(int64) {
		lease := must(living.Grant(ctx, 60)).ID
		must(living.KeepAliveOnce(ctx, lease))
		must(living.Revoke(ctx, lease))
	})
	killLeaders(t, nodes, kills)
	load.stop()
	require.Empty(t, must(living.Leases(ctx)).Leases)
	err := rust.Wait()
	t.Log("etcd-client:", rust.said())
	require.NoError(t, err)
}

// A cache follows a prefix with a watch, as an API server does.
type cache struct {
	sync.Mutex
	revision int64
	// The revisions of all changes of each key. That of a deletion is negative.
	changes map[string][]int64
}

func (c *cache) follow(t *testing.T, watch clientv3.WatchChan) {
	for answer := range watch {
		if t.Context().Err() != nil || !assert.NoError(t, answer.Err()) {
			return
		}
		c.Lock()
		for _, event := range answer.Events {
			key, revision := string(event.Kv.Key), event.Kv.ModRevision
			assert.Greater(t, revision, c.revision, "an event comes late or twice")
			assert.Equal(t, c.at(key, revision), event.PrevKv.GetModRevision(), "an event is missing")
			c.revision = revision
			if event.Type == clientv3.EventTypeDelete {
				revision = -revision
			}
			c.changes[key] = append(c.changes[key], revision)
		}
		if answer.IsProgressNotify() {
			c.revision = max(c.revision, answer.Header.Revision)
		}
		c.Unlock()
	}
}

// at returns the revision that a key had at a revision of the store, or 0 if it did not exist.
func (c *cache) at(key string, revision int64) (found int64) {
	for _, change := range c.changes[key] {
		if max(change, -change) <= revision {
			found = max(change, 0)
		}
	}
	return found
}

// list returns all keys at a revision, or nil if the cache has not reached it.
func (c *cache) list(revision int64) map[string]int64 {
	c.Lock()
	defer c.Unlock()
	if c.revision < revision {
		return nil
	}
	all := map[string]int64{}
	for key := range c.changes {
		if found := c.at(key, revision); found != 0 {
			all[key] = found
		}
	}
	return all
}

func listInPages(t *testing.T, store kubernetes.Interface, prefix string) (map[string]int64, int64) {
	all, options := map[string]int64{}, kubernetes.ListOptions{Limit: 7}
	for {
		page := must(store.List(t.Context(), prefix, options))
		if options.Revision == 0 {
			options.Revision = page.Revision
		}
		for _, pair := range page.Kvs {
			all[string(pair.Key)], options.Continue = pair.ModRevision, string(pair.Key)+"\x00"
		}
		if page.Count == int64(len(page.Kvs)) {
			return all, options.Revision
		}
	}
}

func TestTheWayOfKubernetesWorksWhileLeadersDie(t *testing.T) {
	ctx, nodes, load := t.Context(), startCluster(t, 3), load{T: t}
	living := nodes[0]
	store := kubernetes.Client{Client: living.Client}
	var idle []clientv3.WatchChan
	for range 300 {
		idle = append(idle, connect(t, living.address).Watch(clientv3.WithRequireLeader(ctx), "end"))
	}
	// All watches share a stream. Its node dies as well, and the client goes on with another one.
	watcher := connect(t, nodes[1].address, nodes[2].address)
	for _, prefix := range []string{"/pods/", "/events/", "/quiet/"} {
		cached := &cache{changes: map[string][]int64{}}
		go cached.follow(t, watcher.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(1),
			clientv3.WithPrevKV(), clientv3.WithProgressNotify()))
		load.repeat("list "+prefix, 200*time.Millisecond, func(int64) {
			listed, revision := listInPages(t, store, prefix)
			assert.Eventually(t, func() bool {
				watcher.RequestProgress(ctx)
				return cached.list(revision) != nil
			}, timeout, 100*time.Millisecond)
			assert.Equal(t, listed, cached.list(revision))
		})
	}
	for range 4 {
		// Often outdated, so that many transactions fail and return the object.
		known := map[string]int64{}
		load.repeat("update", 5*time.Millisecond, func(done int64) {
			key := fmt.Sprint("/pods/", rand.IntN(30))
			put := must(store.OptimisticPut(ctx, key, make([]byte, 4000), known[key],
				kubernetes.PutOptions{GetOnFailure: true}))
			if put.Succeeded {
				known[key] = put.Revision
				return
			}
			assert.NotEqual(t, known[key], put.KV.GetModRevision())
			known[key] = put.KV.GetModRevision()
			if done%5 == 0 {
				must(store.OptimisticDelete(ctx, key, known[key], kubernetes.DeleteOptions{}))
			}
		})
	}
	load.repeat("event", time.Second, func(done int64) {
		leased := kubernetes.PutOptions{LeaseID: must(living.Grant(ctx, 5)).ID}
		put := must(store.OptimisticPut(ctx, fmt.Sprint("/events/", done), nil, 0, leased))
		assert.True(t, put.Succeeded)
	})
	var noted int64
	load.repeat("compaction", 10*time.Second, func(done int64) {
		const key = "compact_rev_key"
		txn := must(living.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "=", done)).
			Then(clientv3.OpPut(key, fmt.Sprint(noted))).Else(clientv3.OpGet(key)).Commit())
		if assert.True(t, txn.Succeeded) && noted > 0 {
			must(living.Compact(ctx, noted))
		}
		noted = txn.Header.Revision
	})
	killLeaders(t, nodes, kills(12))
	load.stop()
	must(living.Put(ctx, "end", ""))
	for _, watch := range idle {
		answer := <-watch
		require.Len(t, answer.Events, 1, "an election has ended a watch: %v", answer.Err())
	}
}
