// The watches of a history. Each has a stream of its own to both servers.
package etcdclients

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

type watchPair struct {
	text       string
	request    *pb.WatchCreateRequest
	ours, etcd *watcher
	// The revisions of the store when the watch was created.
	created, compacted int64
}

type watcher struct {
	name      string
	stream    grpc.ClientStream
	close     context.CancelFunc
	responses chan result
	// All events up to this revision have arrived.
	complete int64
	// The events that were not compared yet, and those of an unfinished series of fragments.
	events, partial []*mvccpb.Event
	fragments       int
	canceled        *pb.WatchResponse
	// For each response among those events, the revision in its header by that of its last event.
	boundaries map[int64]int64
}

// watchFrom creates a watch on both servers.
func (h *history) watchFrom(text string) {
	h.check()
	w := &watchPair{text: "Watch " + text, created: h.revision, compacted: h.compacted}
	request := parse("Watch.Watch", "create_request{"+text+"}").(*pb.WatchRequest)
	w.request = request.GetCreateRequest()
	// etcd takes quadratic time to cut fragments, and they are compared as a whole anyway.
	unfragmented := proto.CloneOf(request)
	unfragmented.GetCreateRequest().Fragment = false
	var ours, theirs *pb.WatchResponse
	w.etcd, theirs = h.createWatcher(h.etcd, w.text, unfragmented)
	w.ours, ours = h.createWatcher(h.ours, w.text, request)
	if found := difference("created", theirs, ours); found != "" {
		h.differs(w.text, found)
	}
	h.watches = append(h.watches, w)
}

func (h *history) createWatcher(s side, text string, request *pb.WatchRequest) (*watcher, *pb.WatchResponse) {
	ctx, cancel := context.WithCancel(h.Context())
	w := &watcher{name: s.name + ": " + text, close: cancel, complete: h.revision, boundaries: map[int64]int64{}}
	w.stream = openStream(ctx, s.conn, findMethod("Watch.Watch"))
	// So many that the client never lags.
	w.responses = make(chan result, 1<<14)
	if start := request.GetCreateRequest().StartRevision; start != 0 {
		w.complete = start - 1
	}
	w.stream.SendMsg(request)
	go func() {
		for err := error(nil); err == nil; {
			response := new(pb.WatchResponse)
			err = w.stream.RecvMsg(response)
			w.responses <- result{response, err}
		}
	}()
	created := w.next(h, timeout)
	if created == nil {
		h.differs(w.name, "no response")
	}
	if created.Canceled {
		w.canceled = created
	}
	return w, created
}

// next returns nil if no response arrives in time.
func (w *watcher) next(h *history, wait time.Duration) *pb.WatchResponse {
	select {
	case next := <-w.responses:
		if next.err != nil {
			h.differs(w.name, next.err.Error())
		}
		response := next.response.(*pb.WatchResponse)
		clearOwnNumbers(response.Header)
		return response
	case <-time.After(wait):
		return nil
	}
}

// catchUp receives all events up to a revision, or until the watch is cancelled.
func (w *watcher) catchUp(h *history, revision int64) {
	progress := parse("Watch.Watch", "progress_request{}")
	deadline := time.Now().Add(timeout)
	for asks := true; w.canceled == nil && w.complete < revision; {
		// etcd ignores the request while the watch lags.
		if asks {
			w.stream.SendMsg(progress)
		}
		response := w.next(h, 20*time.Millisecond)
		if asks = response == nil; !asks {
			w.take(h, response)
		} else if time.Now().After(deadline) {
			h.differs(w.name, fmt.Sprintf("no progress from revision %d to %d", w.complete, revision))
		}
	}
}

// take checks what holds however a server groups its events: responses have whole revisions, and
// no event follows a response that has covered its revision.
func (w *watcher) take(h *history, response *pb.WatchResponse) {
	w.partial = append(w.partial, response.Events...)
	switch header := response.Header.GetRevision(); {
	case response.Canceled:
		w.canceled = response
	case response.Fragment:
		w.fragments++
	case len(response.Events) > 0:
		first, last := w.partial[0].Kv.ModRevision, w.partial[len(w.partial)-1].Kv.ModRevision
		if first <= w.complete || last > header {
			h.differs(w.name, fmt.Sprintf("events of revisions %d to %d under a header with %d, after %d was complete",
				first, last, header, w.complete))
		}
		w.events, w.partial, w.complete = append(w.events, w.partial...), nil, last
		w.boundaries[last] = header
	case len(w.partial) > 0:
		h.differs(w.name, "progress between two fragments")
	default:
		w.complete = max(w.complete, header)
	}
}

func (h *history) compareWatches() {
	for _, w := range h.watches {
		w.etcd.catchUp(h, h.revision)
		w.ours.catchUp(h, h.revision)
		h.excuseRacingCompaction(w)
		h.compareWatch(w)
	}
	h.racingCompaction = 0
	h.watches = slices.DeleteFunc(h.watches, func(w *watchPair) bool {
		if w.ours.canceled != nil {
			w.etcd.close()
			w.ours.close()
		}
		return w.ours.canceled != nil
	})
}

// excuseRacingCompaction allows for a known difference: our watches wait for a sweep, so that a
// compaction directly after a large deletion can overtake them. They are then cancelled. The
// events that do arrive must still be those of etcd.
func (h *history) excuseRacingCompaction(w *watchPair) {
	compacted := w.ours.canceled.GetCompactRevision()
	if w.etcd.canceled == nil && w.ours.complete+1 < compacted && compacted <= h.racingCompaction {
		h.tolerate("a compaction cancels a watch that was up to date")
		w.etcd.canceled = w.ours.canceled
		w.etcd.events = slices.DeleteFunc(w.etcd.events, func(event *mvccpb.Event) bool {
			return event.Kv.ModRevision > w.ours.complete
		})
	}
	// etcd has this race too, but the replay lets its watches catch up before a compaction.
	lacksPairs := false
	for i := range min(len(w.etcd.events), len(w.ours.events)) {
		theirs, ours := w.etcd.events[i], w.ours.events[i]
		if theirs.Kv.ModRevision <= h.racingCompaction && theirs.PrevKv != nil && ours.PrevKv == nil {
			theirs.PrevKv, lacksPairs = nil, true
		}
	}
	if lacksPairs {
		h.tolerate("a compaction takes previous pairs from a watch that was up to date")
	}
}

func (h *history) compareWatch(w *watchPair) {
	theirs, ours := &pb.WatchResponse{Events: w.etcd.events}, &pb.WatchResponse{Events: w.ours.events}
	if w.ours.fragments > 0 && !w.request.Fragment {
		h.differs(w.text, "fragments that were not requested")
	}
	if found := difference("canceled", w.etcd.canceled, w.ours.canceled); found != "" {
		h.differs(w.text, found)
	}
	if found := difference("watch", theirs, ours); found != "" {
		h.differs(w.text, found)
	}
	h.compareBoundaries(w)
	h.countEvents(w)
	w.etcd.events, w.ours.events, w.ours.fragments = nil, nil, 0
}

// compareBoundaries requires one of our responses to end wherever one of etcd's does. Ours may end
// in more places, because etcd merges revisions while a watch lags. Either server may divide the
// revisions before the creation of the watch as it likes.
func (h *history) compareBoundaries(w *watchPair) {
	for last, theirs := range w.etcd.boundaries {
		// A racing compaction may have cancelled our watch earlier.
		if last <= w.created || last > w.ours.complete {
			continue
		}

		ours, exists := w.ours.boundaries[last]
		if !exists {
			h.differs(w.text, fmt.Sprintf("only etcd ends a response after revision %d", last))
		}
		if theirs == last && ours != last {
			h.differs(w.text, fmt.Sprintf("the header for revision %d has revision %d", last, ours))
		}
	}

	clear(w.etcd.boundaries)
	clear(w.ours.boundaries)
}

func (h *history) cancelWatches(isChosen func() bool) {
	cancel := parse("Watch.Watch", "cancel_request{}")
	for _, w := range h.watches {
		if isChosen() {
			for _, side := range []*watcher{w.etcd, w.ours} {
				side.stream.SendMsg(cancel)
				side.catchUp(h, h.revision+1)
			}
		}
	}
	h.compareWatches()
}
