// Counts how often a history crosses each threshold of the server, judging by its requests and
// responses. A client cannot see which path the server took.
//
// The test fails if a case never occurs. The thresholds are copies of the server's constants, so
// change both together.
package etcdclients

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// The thresholds, each with its name in the Rust source.
const (
	sweptKeys       = 1024      // SWEPT_KEYS
	sliceKeys       = 4096      // SLICE_KEYS
	countedKeys     = 1000      // MIN_KEYS of the remembered counts
	pagePairs       = 10_000    // max_reply_pairs
	pageBytes       = 4 << 20   // max_reply_bytes
	chunkBytes      = 1 << 20   // CHUNK_BYTES of RangeStream
	outcomeBytes    = 2 << 10   // MAX_ANSWER_BYTES of the outcomes
	compactionSteps = 4096      // STEPS_PER_COMPACTION
	uncachedPart    = 16        // LARGEST_PART of the cache
	unwrittenBytes  = 16 << 20  // four times BATCH_BYTES of the value log
	eventPartBytes  = 4 << 10   // PART_BYTES of a watch response
	revisionBytes   = 1 << 20   // MAX_REVISION_BYTES
	scanStepBytes   = 256 << 10 // STEP_BYTES of a watch's scan
)

// A tally has the counts of all seeds, by description.
type tally map[string]int

// reach counts a case that some history must have. Any call registers it.
func (c tally) reach(what string, isReached bool) {
	c[what] += 0
	if isReached {
		c[what]++
	}
}

// tolerate counts a known difference, which need not occur.
func (c tally) tolerate(what string) { c["tolerated: "+what]++ }

func (c tally) report(t *testing.T) {
	if t.Failed() || len(c) == 0 {
		return
	}
	var table strings.Builder
	for _, what := range slices.Sorted(maps.Keys(c)) {
		fmt.Fprintf(&table, "\n%8d  %s", c[what], what)
		if c[what] == 0 {
			t.Errorf("no history has this case: %s", what)
		}
	}
	t.Log(table.String())
}

// coverage is what counting has to remember of one history. It follows the replay.
type coverage struct {
	tally
	replayed int64
	// The size of all successful requests that can put values: now, and by revision.
	written   int
	writtenAt map[int64]int
	// The number of deleted keys, by revision, until it is compacted.
	deletedAt map[int64]int64
	// The number of keys that the previous request has listed for a lease, or has left to a sweep.
	leasedKeys, justSwept int64
	// The revision of the previous read, if it was a page of a long list.
	pagedRevision int64
}

// A shape sums up a response, with those nested in it.
type shape struct {
	deleted, largestDeletion            int64
	readPairs, readBytes, previousPairs int
}

func (s *shape) add(response proto.Message) {
	switch response := response.(type) {
	case *pb.DeleteRangeResponse:
		s.deleted += response.Deleted
		s.previousPairs += len(response.PrevKvs)
		s.largestDeletion = max(s.largestDeletion, response.Deleted)
	case *pb.PutResponse:
		if response.PrevKv != nil {
			s.previousPairs++
		}
	case *pb.RangeResponse:
		s.readPairs += len(response.Kvs)
		for _, pair := range response.Kvs {
			s.readBytes += len(pair.Key) + len(pair.Value)
		}
	case *pb.TxnResponse:
		for _, operation := range response.Responses {
			s.add(chosen(operation))
		}
	}
}

// count looks at etcd's response, which is nil for an error. Every case is evaluated for every
// request, so that one is reported even if its method was never called.
func (h *history) count(e *exchange, response proto.Message) {
	var s shape
	s.add(response)
	revision := result{response: response}.revision()
	is := func(method string) bool { return response != nil && e.method == method }
	writes := revision > h.replayed && e.inFlight == nil
	if is("Lease.LeaseRevoke") {
		s.deleted, s.largestDeletion = h.leasedKeys, h.leasedKeys
	}
	if writes {
		h.written += proto.Size(e.request)
		h.writtenAt[revision], h.deletedAt[revision] = h.written, s.deleted
	}
	h.reach("responses", response != nil)
	h.reach("responses: errors", response == nil)
	h.reach("responses: to a write, too long to be kept", writes && proto.Size(response) > outcomeBytes)
	h.reach("responses: to a write, longer than a page", writes && proto.Size(response) > pageBytes)

	isSwept := s.largestDeletion > sweptKeys
	h.reach("sweep: the largest deletion without one", s.largestDeletion == sweptKeys)
	h.reach("sweep: the smallest", s.largestDeletion == sweptKeys+1)
	h.reach("sweep: of a deletion", isSwept && is("KV.DeleteRange"))
	h.reach("sweep: of a transaction", isSwept && is("KV.Txn"))
	h.reach("sweep: of a revocation", isSwept && is("Lease.LeaseRevoke"))
	h.reach("sweep: the next request reads", h.justSwept > 0 && is("KV.Range"))
	h.reach("sweep: the next request writes", h.justSwept > 0 && writes)
	h.reach("sweep: the next request compacts", h.justSwept > 0 && is("KV.Compact"))
	if e.inFlight == nil {
		h.justSwept = 0
		if isSwept {
			h.justSwept = s.largestDeletion
		}
	}

	if lease, is := response.(*pb.LeaseTimeToLiveResponse); is {
		h.leasedKeys = int64(len(lease.Keys))
	}
	h.reach("lease: more keys than a page", is("Lease.LeaseTimeToLive") && h.leasedKeys > pagePairs)

	var removed int64
	if is("KV.Compact") {
		for revision, keys := range h.deletedAt {
			if revision <= e.request.(*pb.CompactionRequest).Revision {
				removed += keys
				delete(h.deletedAt, revision)
			}
		}
	}
	h.reach("compaction: leaves versions to later entries", removed > compactionSteps)

	h.reach("transaction: reads more pairs than a page", is("KV.Txn") && s.readPairs > pagePairs)
	h.reach("transaction: reads more bytes than a page", is("KV.Txn") && s.readBytes > pageBytes)

	// The getters return zeros for other methods.
	request, _ := e.request.(*pb.RangeRequest)
	list, _ := response.(*pb.RangeResponse)
	isOld := request.GetRevision() > 0 && request.GetRevision() < revision
	isSorted := request.GetSortTarget() != pb.RangeRequest_KEY
	isPaged := list != nil && (s.readPairs > pagePairs || s.readBytes > pageBytes)
	h.reach("read: in slices, of the current revision", !isOld && len(list.GetKvs()) > sliceKeys)
	h.reach("read: in slices, of an old revision", isOld && len(list.GetKvs()) > sliceKeys)
	h.reach("read: in slices, sorted", isSorted && list.GetCount() > sliceKeys && s.readPairs > 0)
	h.reach("read: more pairs than a page", is("KV.Range") && s.readPairs > pagePairs)
	h.reach("read: more bytes than a page", is("KV.Range") && s.readBytes > pageBytes)
	h.reach("read: streamed in several chunks", is("KV.RangeStream") && s.readBytes > chunkBytes)
	h.reach("read: in the background", list != nil && e.inFlight != nil)
	h.reach("read: pinned while its revision is compacted", e.isPinned && isPaged && revision < h.compacted)
	h.reach("read: continues a list whose count is remembered",
		isOld && request.GetRevision() == h.pagedRevision)
	if list != nil {
		h.pagedRevision = 0
		if isOld && list.More && list.Count >= countedKeys {
			h.pagedRevision = request.Revision
		}
	}
	h.reach("read: of a value that is only on disk", slices.ContainsFunc(list.GetKvs(), h.isOnDisk))
}

func (h *history) isOnDisk(pair *mvccpb.KeyValue) bool {
	return len(pair.GetValue()) > h.cacheBytes/uncachedPart &&
		h.written-h.writtenAt[pair.ModRevision] > unwrittenBytes
}

func (h *history) countEvents(w *watchPair) {
	bytesAt := map[int64]int{}
	var pastBytes, largestEvent, largestRevision int
	var readsDisk bool
	for _, event := range w.ours.events {
		size, revision := proto.Size(event), event.Kv.ModRevision
		bytesAt[revision] += size
		largestEvent, largestRevision = max(largestEvent, size), max(largestRevision, bytesAt[revision])
		if revision <= w.created {
			pastBytes += size
		}
		readsDisk = readsDisk || h.isOnDisk(event.PrevKv)
	}
	h.tally["events"] += len(w.ours.events)
	h.reach("watch: an event that is a part of its own", largestEvent >= eventPartBytes)
	h.reach("watch: a large revision, whole", largestRevision > revisionBytes && !w.request.Fragment)
	h.reach("watch: a large revision, in fragments", w.ours.fragments > 0)
	h.reach("watch: catches up in several steps", pastBytes > scanStepBytes)
	h.reach("watch: starts at the compacted revision", bytesAt[w.compacted] > 0)
	h.reach("watch: starts below the compacted revision",
		w.request.StartRevision < w.compacted && w.etcd.canceled.GetCompactRevision() > 0)
	h.reach("watch: a previous value that is only on disk", readsDisk)
}
