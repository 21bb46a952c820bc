// What one application has noticed.

package main

import (
	"slices"
	"sync/atomic"
	"time"
)

type record struct {
	application string
	callers     []*caller
	subscribers []*subscriber

	lostLocks, failovers, relists atomic.Int64
}

func (r *record) newCaller() *caller {
	c := new(caller)
	r.callers = append(r.callers, c)
	return c
}

func (r *record) newSubscriber(f *feed) *subscriber {
	s := &subscriber{feed: f, received: map[int64]time.Time{}}
	r.subscribers = append(r.subscribers, s)
	return s
}

func (r *record) lacksEvents() bool {
	return slices.ContainsFunc(r.subscribers, func(s *subscriber) bool {
		return s.compare().missed > 0
	})
}

// forgetRelists leaves the relists so far out of the total.
func (r *record) forgetRelists() {
	for _, s := range r.subscribers {
		r.relists.Add(-int64(s.compare().relists))
	}
}

// writePauses must not run concurrently with the callers.
func (r *record) writePauses() (pauses []period) {
	for _, c := range r.callers {
		if c.isWriter {
			pauses = append(pauses, c.pauses...)
		}
	}
	return pauses
}

// summarize must not run concurrently with the callers.
func (r *record) summarize(shutdowns []shutdown) row {
	sum := row{
		application: r.application,
		lostLocks:   int(r.lostLocks.Load()),
		failovers:   int(r.failovers.Load()),
		relists:     int(r.relists.Load()),
	}

	for _, c := range r.callers {
		sum.calls += c.calls
		sum.longestPause = max(sum.longestPause, c.longestPause)
		if c.isWriter {
			sum.writePause = max(sum.writePause, c.longestPause)
		}

		for _, failure := range c.failures {
			if slices.ContainsFunc(shutdowns, failure.wasInFlightAt) {
				sum.inFlight = append(sum.inFlight, failure)
			} else {
				sum.failed = append(sum.failed, failure)
			}
		}
	}

	for _, s := range r.subscribers {
		delivery := s.compare()
		sum.events += delivery.events
		sum.missed += delivery.missed
		sum.duplicates += delivery.duplicates
		sum.relists += delivery.relists
		sum.longestPause = max(sum.longestPause, delivery.longestDelay)
	}
	return sum
}

// A caller makes one call at a time. Pauses are measured for each caller, because the progress of
// others would hide one that hangs at a single member.
type caller struct {
	isWriter bool
	calls    int
	failures []outcome

	// A pause lasts from the start of a call until that call or a later one succeeds.
	pause        period
	isFailing    bool
	longestPause time.Duration
	// Every pause that has ended.
	pauses []period
}

func (c *caller) add(o outcome) {
	if !c.isFailing {
		c.pause.began = o.began
	}
	c.pause.ended = o.ended
	c.longestPause = max(c.longestPause, c.pause.duration())

	c.calls++
	c.isFailing = o.err != nil
	if c.isFailing {
		c.failures = append(c.failures, o)
	} else {
		c.pauses = append(c.pauses, c.pause)
	}
}
