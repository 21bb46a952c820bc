// Decides whether the drill has passed.

package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

type result struct {
	plan
	rows    []row
	figures []string
	alerts  []alert
	// Why the trial could not be completed.
	err error
}

// A row has the totals of one application.
type row struct {
	application string
	calls       int
	// A failed call is in exactly one of these.
	failed, inFlight, inOutage []outcome
	// The total length of the planned outages.
	outageTime time.Duration
	// The longest wait for a successful call, or for an event.
	longestPause time.Duration
	// The longest wait for a successful write, and the trial's limit for it, if any.
	writePause, maxWritePause time.Duration

	lostLocks, failovers, relists int
	events, missed, duplicates    int
}

// excuse sets the calls apart that have failed in a planned outage.
func (r *row) excuse(outages []period) {
	for _, outage := range outages {
		r.outageTime += outage.duration()
	}

	var unexcused []outcome
	for _, failure := range r.failed {
		if slices.ContainsFunc(outages, failure.overlaps) {
			r.inOutage = append(r.inOutage, failure)
		} else {
			unexcused = append(unexcused, failure)
		}
	}
	r.failed = unexcused
}

// verdict returns the summary of a drill that has passed, or the reasons why it has failed.
func verdict(results []result) (string, error) {
	var unnoticed, recovered, claims, failed []string
	inFlight := 0
	for _, r := range results {
		if !r.store.isJudged {
			continue
		}

		switch faults := r.faults(); {
		case faults != nil:
			failed = append(failed, fmt.Sprintf("%v: %s", r.plan, strings.Join(faults, ", ")))
		case r.operation.claim != "":
			claims = append(claims, fmt.Sprintf("%v: %s", r.plan, r.operation.claim))
		case r.operation.isMigration():
			recovered = append(recovered, r.plan.String())
		default:
			unnoticed = append(unnoticed, r.plan.String())
			for _, row := range r.rows {
				inFlight += len(row.inFlight)
			}
		}
	}
	if failed != nil {
		return "", errors.New(strings.Join(failed, "; "))
	}

	var parts []string
	if unnoticed != nil {
		const summary = "%s: no lost lock, failover, relist or missed event, " +
			"and no failed call except %d in flight"
		parts = append(parts, fmt.Sprintf(summary, strings.Join(unnoticed, ", "), inFlight))
	}
	if unnoticed != nil && alertRules != nil {
		parts = append(parts, "no critical alert has fired")
	}
	if recovered != nil {
		const summary = "%s: every application has recovered without a restart or a missed event"
		parts = append(parts, fmt.Sprintf(summary, strings.Join(recovered, ", ")))
	}
	parts = append(parts, claims...)
	if parts == nil {
		return "nothing was judged, because etcd runs only for comparison", nil
	}
	return strings.Join(parts, "; "), nil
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
	for _, name := range pages(r.alerts) {
		faults = append(faults, "paged by "+name)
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
	// These are the ways in which an application recovers from a long outage.
	if r.outageTime == 0 || r.maxWritePause > 0 {
		forbid("lost locks", r.lostLocks)
		forbid("failovers", r.failovers)
		forbid("relists", r.relists)
	}
	forbid("missed events", r.missed)
	forbid("duplicate events", r.duplicates)

	// A watch has no timeout of its own, so its silence fails no call.
	if r.longestPause > r.outageTime+callTimeout {
		faults = append(faults, fmt.Sprintf("a pause of %.1f s", r.longestPause.Seconds()))
	}
	if r.maxWritePause > 0 && r.writePause > r.maxWritePause {
		faults = append(faults, fmt.Sprintf("a write pause of %.2f s", r.writePause.Seconds()))
	}

	// An application that has done nothing cannot have noticed anything.
	if r.calls == 0 && r.events == 0 {
		faults = append(faults, "no activity")
	}
	return faults
}
