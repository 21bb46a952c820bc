// Compares the events that a watcher has received with the writes that were acknowledged.
//
// The comparison happens afterwards, because an event can overtake the response to its write. A
// write that has failed may or may not have an event.

package main

import (
	"slices"
	"sync"
	"time"
)

// A feed has the acknowledged writes to some keys. Each changes one key, so its revision
// identifies its event.
type feed struct {
	// Also protects the subscribers.
	lock   sync.Mutex
	writes []write
}

type write struct {
	revision     int64
	acknowledged time.Time
}

func (f *feed) acknowledge(revision int64, at time.Time) {
	f.lock.Lock()
	defer f.lock.Unlock()
	f.writes = append(f.writes, write{revision, at})
}

// A subscriber has what one watcher has received of a feed.
type subscriber struct {
	feed *feed
	// The watch resumes after this revision. Only the watcher's goroutine uses it.
	revision int64

	received map[int64]time.Time
	// Includes events that arrive out of order.
	duplicates int
	relists    []relist
}

// A relist replaces the events of a range of revisions.
type relist struct {
	after, upTo int64
	at          time.Time
}

func (s *subscriber) receive(revision int64, at time.Time) {
	s.feed.lock.Lock()
	defer s.feed.lock.Unlock()

	if revision <= s.revision {
		s.duplicates++
		return
	}
	s.received[revision] = at
	s.revision = revision
}

// advance notes the store's promise that all events up to a revision have been sent.
func (s *subscriber) advance(revision int64) {
	s.revision = max(s.revision, revision)
}

// relist notes that the watch could not resume, and continues after a list at this revision.
func (s *subscriber) relist(revision int64, at time.Time) {
	s.feed.lock.Lock()
	defer s.feed.lock.Unlock()

	s.relists = append(s.relists, relist{s.revision, revision, at})
	s.revision = revision
}

type delivery struct {
	events, missed, duplicates, relists int
	longestDelay                        time.Duration
}

func (s *subscriber) compare() delivery {
	s.feed.lock.Lock()
	defer s.feed.lock.Unlock()

	d := delivery{events: len(s.received), duplicates: s.duplicates, relists: len(s.relists)}
	for _, write := range s.feed.writes {
		if at, hasArrived := s.arrival(write.revision); hasArrived {
			d.longestDelay = max(d.longestDelay, at.Sub(write.acknowledged))
		} else {
			d.missed++
		}
	}
	return d
}

// arrival returns when the watcher learned of a write, from a relist or from its event.
func (s *subscriber) arrival(revision int64) (at time.Time, hasArrived bool) {
	covers := func(r relist) bool { return r.after < revision && revision <= r.upTo }
	if index := slices.IndexFunc(s.relists, covers); index >= 0 {
		return s.relists[index].at, true
	}

	at, hasArrived = s.received[revision]
	return at, hasArrived
}
