// Seeded histories whose sizes cross the thresholds at which the server changes its method. Every
// response and event must be that of a real etcd.
//
// A history is a series of rounds. The requests of a round go to our node first, one immediately
// after the other, so that they meet what the one before has left unfinished. Then etcd gets them
// in the same order. Some reads run in the background: etcd gets each at the revision that its
// response names. The seed thus decides all requests, and timing only where those reads fall.
//
// A history has about a thousand requests, and runs at the leader and through a follower. It has
// large deletions, reads beyond a slice and a page, values that must be read from disk, and watches
// of large and compacted revisions. A shorter history runs with the maximum request limits, and
// sends requests on both sides of each. HISTORY_SEEDS selects a seed, or a range such as 100-109.
//
// The comparison ignores cluster ids, member ids, terms, a lease's remaining time and the order of
// its keys, the order of ties in a sort of more than 12 keys, and how streamed pairs and past
// events are grouped into messages. After the creation of a watch, a response must end wherever one
// of etcd's does. Each known difference that is avoided or tolerated has a comment.
//
// This file has the rounds. generator_test.go writes requests, replay_test.go compares responses,
// watches_test.go compares events, and thresholds_test.go counts what was crossed.
//
// No node fails, no lease expires, and there are no users or serializable reads.
package etcdclients

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const defaultSeeds = "1"

// limits are the values of --max-txn-ops and --max-request-bytes on both servers.
type limits struct{ maxTxnOps, maxRequestBytes int }

var (
	// The most operations without feature level 7, so that few transactions fill a space.
	usualLimits  = limits{1365, 3 << 19}
	raisedLimits = limits{16_384, 10 << 20}
)

// requestBytes returns a size that is safely below the limit.
func (l limits) requestBytes() int { return l.maxRequestBytes - 170_000 }

func TestSeededHistoriesHaveTheResponsesAndEventsOfEtcd(t *testing.T) {
	seeds := cmp.Or(os.Getenv("HISTORY_SEEDS"), defaultSeeds)
	from, to, _ := strings.Cut(seeds, "-")
	first, errFirst := strconv.ParseUint(from, 10, 63)
	last, errLast := strconv.ParseUint(cmp.Or(to, from), 10, 63)
	if errFirst != nil || errLast != nil || last < first {
		t.Fatalf("HISTORY_SEEDS is %q: expected a seed or a range, such as 7 or 100-109", seeds)
	}
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			counts := tally{}
			for seed := first; seed <= last; seed++ {
				t.Run(fmt.Sprint(seed), func(t *testing.T) { startHistory(t, seed, role, usualLimits, counts).run() })
			}
			counts.report(t)
		})
	}
}

func TestAHistoryWithRaisedLimitsHasTheResponsesAndEventsOfEtcd(t *testing.T) {
	t.Parallel()
	h := startHistory(t, 1, "follower", raisedLimits, tally{})
	h.play([]round{
		{"the limits", hugeValues, h.playLimits},
		{"huge values", hugeValues, h.playRandom},
		{"many keys", manyKeys, h.playRandom},
		{"the end", fewKeys, h.playLast},
	})
}

type history struct {
	*testing.T
	*generator
	seed       uint64
	role       string
	nodes      []*node
	ours, etcd side
	cacheBytes int
	round      string
	// The requests that etcd has not seen yet, and a description of the latest ones that it has.
	pending []*exchange
	trail   []string
	watches []*watchPair
	// The revision of a compaction that may have overtaken our watches since they were compared.
	racingCompaction int64
	coverage
}

func startHistory(t *testing.T, seed uint64, role string, limits limits, counts tally) *history {
	h := &history{T: t, seed: seed, role: role, cacheBytes: []int{8 << 20, 1 << 20}[seed%2]}
	h.generator = &generator{Rand: rand.New(rand.NewPCG(seed, 0)), limits: limits, revision: 1}
	h.coverage = coverage{tally: counts, replayed: 1, writtenAt: map[int64]int{}, deletedAt: map[int64]int64{}}
	// An election would leave the outcome of a write unknown, so a busy machine must hold none.
	h.nodes = startCluster(t, 3, "--set",
		fmt.Sprintf("max-txn-ops=%d,max-request-bytes=%d", h.maxTxnOps, h.maxRequestBytes),
		"--heartbeat-interval=100ms", "--election-timeout-min=2s", "--election-timeout-max=4s",
		"--cache-size", fmt.Sprintf("%dMiB", h.cacheBytes>>20))
	h.ours = newSide(t, "ours", h.nodes[0])
	// etcd abandons a request after 5 s and two election timeouts. On a busy machine, its largest
	// deletion takes longer than the default of 7 s.
	etcd := startEtcd(t, t.TempDir(), "--max-txn-ops", fmt.Sprint(h.maxTxnOps),
		"--max-request-bytes", fmt.Sprint(h.maxRequestBytes), "--election-timeout=10000")
	// etcd rejects the pings of this client once it is idle.
	etcd.Close()
	h.etcd = newSide(t, "etcd", etcd)
	longest := strings.Repeat(`compare{key:"a"}`, h.maxTxnOps)
	waitFor(t, "max-txn-ops", func() bool {
		return h.ours.send(t, "KV.Txn", parse("KV.Txn", longest)).receive().err == nil
	})
	return h
}

type round struct {
	name  string
	space space
	play  func()
}

func (h *history) run() {
	// Every history has all rounds, so that any seed crosses every threshold.
	rounds := []round{
		{"few keys", fewKeys, h.playDense},
		{"few keys", fewKeys, h.playDense},
		{"few keys", fewKeys, h.playDense},
		{"many keys", manyKeys, h.playRandom},
		{"medium values", mediumValues, h.playRandom},
		{"large values", largeValues, h.playRandom},
		{"lists of many keys", manyKeys, h.playLists},
		{"lists of medium values", mediumValues, h.playLists},
		{"lists of large values", largeValues, h.playLists},
		{"the smallest sweep", manyKeys, h.playSmallestSweep},
		{"a deletion of many keys", manyKeys, h.playDeletion},
		{"a deletion of medium values", mediumValues, h.playDeletion},
		{"a revocation", manyKeys, h.playRevocation},
		{"a compaction after a deletion", longSweep, h.playCompaction},
		{"watches of the past", mediumValues, h.playPastWatches},
	}
	h.Shuffle(len(rounds), func(i, j int) { rounds[i], rounds[j] = rounds[j], rounds[i] })
	// The first values are old by the end.
	rounds = append([]round{{"the first values", largeValues, h.playFirst}}, rounds...)
	h.play(append(rounds, round{"the end", fewKeys, h.playLast}))
}

func (h *history) play(rounds []round) {
	for i, round := range rounds {
		h.round, h.space = fmt.Sprintf("round %d (%s)", i, round.name), round.space
		h.takeRole()
		h.do("Lease.LeaseGrant", fmt.Sprint("TTL:100000 ID:", sharedLease))
		h.watchFrom(h.watch())
		round.play()
		h.check()
		// Some watches last for several rounds.
		h.cancelWatches(func() bool { return h.IntN(3) > 0 })
	}
}

// takeRole makes the first node, which gets all requests, the leader or a follower.
func (h *history) takeRole() {
	waitFor(h.T, "a "+h.role, func() bool {
		current := leader(h.T, h.nodes)
		hasRole := (current == h.nodes[0]) == (h.role == "leader")
		if !hasRole {
			number := map[string]uint64{"leader": 1, "follower": 2}[h.role]
			current.MoveLeader(h.Context(), memberID(h.T, current, number))
		}
		return hasRole
	})
}

func (h *history) fill(first, end, lease int) {
	for _, transaction := range h.fills(first, end, lease) {
		require.NoError(h, h.do("KV.Txn", transaction).err, "seed %d, %s", h.seed, h.round)
	}
}

func (h *history) randomRequests(count int) {
	for range count {
		if h.IntN(8) == 0 {
			h.background("KV.Range", h.read())
		}
		h.do(h.request())
	}
}

// compact lets the watches catch up first. Otherwise either server may cancel them.
func (h *history) compact(request string) {
	h.check()
	h.do("KV.Compact", request+h.sometimes("physical:true"))
}

// compactImmediately does not let our watches catch up, because they would wait for sweeps.
func (h *history) compactImmediately() {
	h.do("KV.Compact", h.at(h.revision))
	h.racingCompaction = h.compacted
}

func (h *history) revoke(lease int) {
	h.do("Lease.LeaseTimeToLive", fmt.Sprint("keys:true ID:", lease))
	h.do("Lease.LeaseRevoke", fmt.Sprint("ID:", lease))
}

func (h *history) at(revision int64) string { return fmt.Sprint("revision:", revision, " ") }

func (h *history) playFirst() {
	h.space = space{"0/", 2, []int{1_000_000}}
	h.fill(0, h.keys, 0)
}

// playLimits sends requests on both sides of each limit.
func (h *history) playLimits() {
	h.watchFrom(h.all() + "prev_kv:true")
	put := func(bytes int) error {
		return h.do("KV.Put", fmt.Sprintf("key:%q prev_kv:true value:%q", h.name(0), strings.Repeat("v", bytes))).err
	}
	require.NoError(h, put(h.maxRequestBytes-100))
	require.NoError(h, put(h.maxRequestBytes-101))
	require.Error(h, put(h.maxRequestBytes+1))
	require.Error(h, put(h.maxRequestBytes+1<<20))

	var full strings.Builder
	for i := range h.maxTxnOps {
		key := fmt.Sprintf("key:%q", longSweep.name(i))
		fmt.Fprintf(&full, "compare{%[1]s} success{request_put{%[1]s}} failure{request_range{%[1]s}} ", key)
	}
	// The first transaction creates the keys, and the second one reads them.
	require.NoError(h, h.do("KV.Txn", full.String()).err)
	require.NoError(h, h.do("KV.Txn", full.String()).err)
	require.Error(h, h.do("KV.Txn", full.String()+`compare{key:"a"}`).err)
}

func (h *history) playLast() {
	const everything = `key:"\0" range_end:"\0" `
	h.watchFrom(everything + "prev_kv:true")
	h.do("KV.Range", everything)
	h.do("KV.DeleteRange", everything+"prev_kv:true")
	h.do("KV.Range", everything)
}

func (h *history) playDense() {
	h.randomRequests(100)
	h.compact(h.past("revision"))
	h.watchFrom(h.watch())
	h.randomRequests(100)
	h.revoke(sharedLease)
	h.randomRequests(20)
}

func (h *history) playRandom() {
	for range 2 {
		first := h.IntN(h.keys / 2)
		h.fill(first, first+1+h.IntN(h.keys-first), pick(h.generator, 0, sharedLease))
		h.randomRequests(12)
		h.watchFrom(h.watch())
	}
}

// playLists reads a full space in every way, while it changes and after it has changed.
func (h *history) playLists() {
	h.fill(0, h.keys, 0)
	full := h.revision
	h.do("KV.Range", h.all()+fmt.Sprint("sort_order:", h.IntN(3), " sort_target:", 1+h.IntN(4)))
	h.do("KV.RangeStream", h.all())
	h.do("KV.Txn", "success{request_range{"+h.all()+pick(h.generator, "", h.order())+"}}")
	h.do("KV.Txn", "success{request_range{"+h.all()+h.at(full)+fmt.Sprint("limit:", h.keys-1)+"}}")

	// In pages as Kubernetes does, with writes in between.
	limit := h.keys/6 + h.IntN(h.keys/6)
	isDescending := h.IntN(3) == 0
	for first, end := 0, h.keys; first < end; {
		page := h.between(first, end) + h.at(full) + fmt.Sprint("limit:", limit)
		if isDescending {
			page, end = page+" sort_order:DESCEND", end-limit
		} else {
			first += limit
		}
		h.do("KV.Range", page)
		h.do("KV.Put", h.put(h.requestBytes()))
		h.do("KV.DeleteRange", h.key())
	}

	// The client reads these responses only after their revision is compacted.
	h.check()
	h.pinned("KV.Range", h.all()+h.at(full))
	h.pinned("KV.RangeStream", h.all())
	h.background("KV.Range", h.all()+h.at(full)+h.order()+h.limit())
	h.do("KV.DeleteRange", h.between(h.IntN(h.keys/2), h.keys))
	h.do("KV.Put", h.key())
	h.compactImmediately()
	h.do("KV.Range", h.all()+h.at(full))
}

// afterDeletion sends requests that look at keys which a sweep may not have reached yet.
func (h *history) afterDeletion(first, end int) {
	deleted := h.revision
	last := fmt.Sprintf("key:%q ", h.name(end-1-h.IntN(10)))
	requests := [][2]string{
		{"KV.Put", last + "prev_kv:true " + h.value(h.requestBytes())},
		{"KV.Range", h.all() + h.limit()},
		{"KV.Range", last + h.at(deleted-1)},
		{"KV.Txn", "compare{" + h.between(first, end) + "target:CREATE} " +
			"success{request_put{" + last + "}} failure{request_delete_range{" + h.all() + "}}"},
		{"KV.DeleteRange", h.span()},
	}
	h.background("KV.Range", h.all()+h.at(deleted-1)+h.limit())
	for _, i := range h.Perm(len(requests)) {
		h.do(requests[i][0], requests[i][1])
	}
	h.randomRequests(3)
}

func (h *history) playSmallestSweep() {
	for _, count := range []int{sweptKeys, sweptKeys + 1} {
		first := h.IntN(h.keys - count)
		h.fill(first, first+count, 0)
		h.do("KV.DeleteRange", h.between(first, first+count)+h.sometimes("prev_kv:true"))
		h.afterDeletion(first, first+count)
	}
}

// playDeletion deletes half of a space alone, and then the rest in a transaction.
func (h *history) playDeletion() {
	h.fill(0, h.keys, pick(h.generator, 0, sharedLease))
	h.watchFrom(h.all() + "prev_kv:true fragment:true")
	h.watchFrom(h.all() + "prev_kv:true")
	half := h.keys / 2
	h.do("KV.DeleteRange", h.between(0, half)+h.sometimes("prev_kv:true"))
	h.do("KV.Range", h.all()+h.limit())
	h.do("KV.Txn", "success{request_put{key:"+strconv.Quote(h.name(h.IntN(half)))+"}} "+
		"success{request_delete_range{"+h.between(half, h.keys)+h.sometimes("prev_kv:true")+"}} "+
		"success{request_range{"+h.read()+"}}")
	h.afterDeletion(half, h.keys)
	h.do("Lease.LeaseTimeToLive", fmt.Sprint("keys:true ID:", sharedLease))
}

// playRevocation revokes a lease whose keys alternate with others, and grants its id again.
func (h *history) playRevocation() {
	const lease = sharedLease + 1
	grant := fmt.Sprint("TTL:100000 ID:", lease)
	h.do("Lease.LeaseGrant", grant)
	h.fill(0, h.keys, lease)
	for range 10 {
		h.do("KV.Put", h.put(h.requestBytes()))
	}
	h.watchFrom(h.all() + h.sometimes("prev_kv:true"))
	h.revoke(lease)
	h.do("KV.Put", fmt.Sprintf("key:%q prev_kv:true", h.name(h.keys-1)))
	h.do("Lease.LeaseGrant", grant)
	h.do("KV.Put", h.key()+fmt.Sprint("lease:", lease))
	h.afterDeletion(0, h.keys)
	h.revoke(lease)
}

func (h *history) playCompaction() {
	h.fill(0, h.keys, 0)
	h.watchFrom(h.all())
	h.watchFrom(h.all() + "prev_kv:true")
	h.do("KV.DeleteRange", h.all())
	h.compactImmediately()
	if h.IntN(2) == 0 {
		// This compaction passes the deletion, whose events may not have been sent.
		h.do("KV.Put", h.key())
		h.compactImmediately()
	}
	h.afterDeletion(0, h.keys)
	h.watchFrom(h.all() + "prev_kv:true start_" + h.at(h.compacted))
	h.watchFrom(h.all() + "start_" + h.at(h.compacted-1))
}

func (h *history) playPastWatches() {
	start := h.revision + 1
	h.fill(0, h.keys, 0)
	h.do("KV.DeleteRange", h.all()+"prev_kv:true")
	h.randomRequests(6)
	h.watchFrom(h.all() + "prev_kv:true start_" + h.at(start) + h.oneOf("", "fragment:true"))
	h.watchFrom(h.span() + "start_" + h.at(start))
	// These events follow while the watches catch up.
	h.randomRequests(6)
}
