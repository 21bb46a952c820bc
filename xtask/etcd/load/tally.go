// The delays and failures of a control plane's traffic.

package main

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

type tally struct {
	lock        sync.Mutex
	delays      map[string][]time.Duration
	failures    map[string]int
	wrongEvents int
}

type report struct {
	Delays map[string]summary `json:"delays"`
	// The number of failed or dropped calls, by kind and error.
	Failures      map[string]int `json:"failures"`
	MissingEvents int            `json:"missing_events"`
	// Events that were duplicated, out of order, or without their previous value.
	WrongEvents int `json:"wrong_events"`
}

type summary struct {
	Count     int     `json:"count"`
	P50Millis float64 `json:"p50_ms"`
	P99Millis float64 `json:"p99_ms"`
	MaxMillis float64 `json:"max_ms"`
}

func newTally() *tally {
	return &tally{delays: map[string][]time.Duration{}, failures: map[string]int{}}
}

// Records the delay of a failed call too. Otherwise a timeout would improve the percentiles.
func (t *tally) record(kind string, due time.Time, err error) {
	if err != nil {
		t.fail(kind, err)
	}

	t.lock.Lock()
	defer t.lock.Unlock()
	t.delays[kind] = append(t.delays[kind], time.Since(due))
}

func (t *tally) fail(kind string, err error) {
	t.lock.Lock()
	defer t.lock.Unlock()

	// Long messages end in port numbers, which would make each one unique.
	t.failures[fmt.Sprintf("%s: %.72s", kind, err)]++
}

func (t *tally) addWrongEvent() {
	t.lock.Lock()
	defer t.lock.Unlock()
	t.wrongEvents++
}

// Reports everything since the previous call.
func (t *tally) take() report {
	t.lock.Lock()
	defer t.lock.Unlock()

	taken := report{Delays: map[string]summary{}, Failures: t.failures, WrongEvents: t.wrongEvents}
	for kind, delays := range t.delays {
		slices.Sort(delays)
		count := len(delays)
		millis := func(rank int) float64 { return delays[rank].Seconds() * 1000 }
		taken.Delays[kind] = summary{
			Count:     count,
			P50Millis: millis(count / 2),
			P99Millis: millis(count * 99 / 100),
			MaxMillis: millis(count - 1),
		}
	}

	clear(t.delays)
	t.failures = map[string]int{}
	t.wrongEvents = 0
	return taken
}

type revisionLog struct {
	lock      sync.Mutex
	revisions []int64
}

func (l *revisionLog) add(revision int64) {
	l.lock.Lock()
	defer l.lock.Unlock()
	l.revisions = append(l.revisions, revision)
}

func (l *revisionLog) take() []int64 {
	l.lock.Lock()
	defer l.lock.Unlock()

	taken := l.revisions
	l.revisions = nil
	return taken
}

// Counts the writes without an event. Expiries and failed writes cause additional events.
func countMissing(written, received []int64) (missing int) {
	slices.Sort(received)
	for _, revision := range written {
		if _, found := slices.BinarySearch(received, revision); !found {
			missing++
		}
	}
	return missing
}
