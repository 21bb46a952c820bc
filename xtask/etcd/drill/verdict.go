// Decides whether the drill has passed.

package main

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

type result struct {
	plan
	rows []row
	// Why the trial could not be completed.
	err error
}

// A row has the totals of one application.
type row struct {
	application string
	calls       int
	// A failed call is in exactly one of these.
	failed, inFlight []outcome
	// The longest wait for a successful call, or for an event.
	longestPause time.Duration

	lostLocks, failovers, relists int
	events, missed, duplicates    int
}

// verdict returns the summary of a drill that has passed, or the reasons why it has failed.
func verdict(results []result) (string, error) {
	var passed, failed []string
	inFlight := 0
	for _, r := range results {
		if !r.store.isJudged {
			continue
		}

		for _, row := range r.rows {
			inFlight += len(row.inFlight)
		}
		if faults := r.faults(); faults != nil {
			failed = append(failed, fmt.Sprintf("%v: %s", r.plan, strings.Join(faults, ", ")))
		} else {
			passed = append(passed, r.plan.String())
		}
	}

	switch {
	case failed != nil:
		return "", errors.New(strings.Join(failed, "; "))
	case passed == nil:
		return "nothing was judged, because etcd runs only for comparison", nil
	default:
		const summary = "%s: no lost lock, failover, relist or missed event, " +
			"and no failed call except %d in flight"
		return fmt.Sprintf(summary, strings.Join(passed, ", "), inFlight), nil
	}
}

func (r result) faults() (faults []string) {
	if r.err != nil {
		return []string{oneLine(r.err)}
	}

	for _, row := range r.rows {
		if noticed := row.faults(); noticed != nil {
			fault := fmt.Sprintf("%s (%s)", row.application, strings.Join(noticed, ", "))
			faults = append(faults, fault)
		}
	}
	return faults
}

func (r row) faults() (faults []string) {
	forbid := func(what string, count int) {
		if count > 0 {
			faults = append(faults, fmt.Sprint(what, ": ", count))
		}
	}

	forbid("failed calls", len(r.failed))
	forbid("lost locks", r.lostLocks)
	forbid("failovers", r.failovers)
	forbid("relists", r.relists)
	forbid("missed events", r.missed)
	forbid("duplicate events", r.duplicates)

	// A watch has no timeout of its own, so its silence fails no call.
	if r.longestPause > callTimeout {
		faults = append(faults, fmt.Sprintf("a pause of %.1f s", r.longestPause.Seconds()))
	}

	// An application that has done nothing cannot have noticed anything.
	if r.calls == 0 && r.events == 0 {
		faults = append(faults, "no activity")
	}
	return faults
}
