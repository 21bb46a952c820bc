// One operation on one store, from the bootstrap to the result.

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"time"

	. "etcdclients/harness"
)

const (
	// A call that fails before the operation shows that the machine is overloaded.
	warmUpTime = 10 * time.Second
	// A lease that is no longer renewed must have the time to expire. Patroni's is the longest.
	coolDownTime = patroniTTLSeconds * time.Second
	// An event is missed if it has not arrived this long after the last write.
	deliveryTimeout = 30 * time.Second
)

// Each of these sets an application up, and schedules its work with trial.every.
var applications = []func(*trial){
	setUpTraffic,
	setUpQuietWatchers,
	setUpNewClients,
	setUpKubernetes,
	setUpPatroni,
	setUpLockHolders,
}

type trial struct {
	*cluster
	records []*record
	// The applications' work. Each loop runs until its context is cancelled.
	loops []func(context.Context)
	// These complete the records after the loops have finished.
	finalChecks []func()
	// If set, a caller waits at most this long after a failure, instead of its whole interval.
	retryDelay time.Duration
	// If set, an outage excuses only failed calls, and no write may wait for longer than this.
	maxWritePause time.Duration
	// The lines that the report has in addition to the records.
	figures []string
	// The rule files of a monitored trial, and the alerts that they have raised.
	alertRules []string
	alerts     []alert
}

func runTrial(ctx context.Context, plan plan, work string) result {
	site := newSite(ctx, filepath.Join(work, plan.operation.name+"-"+plan.store.current.name))
	t := &trial{cluster: &cluster{site: site, store: plan.store, rack: mainRack}}
	if plan.isMonitored() {
		t.alertRules = alertRules
	}

	Guard(t.abort, func() { t.run(plan) })
	result := result{plan: plan, figures: t.figures, alerts: t.alerts, err: context.Cause(t.ctx)}
	t.close()

	for _, record := range t.records {
		row := record.summarize(t.shutdowns)
		row.excuse(t.outages)
		row.maxWritePause = t.maxWritePause
		result.rows = append(result.rows, row)
	}
	return result
}

func (t *trial) run(plan plan) {
	log.Printf("%v: setting up", plan)
	if plan.operation.run != nil {
		plan.operation.run(t)
		return
	}

	if plan.operation.isMigration() {
		t.bootstrapAged(plan.initialServer())
	} else {
		t.bootstrap(plan.initialServer())
	}

	t.underApplications(func() {
		for round := range *rounds {
			log.Printf("%v: round %d of %d", plan, round+1, *rounds)
			plan.operation.perform(t.cluster)
		}
	})
}

// underApplications sets the applications up, and records what they notice of a task.
func (t *trial) underApplications(task func()) {
	for _, setUp := range applications {
		setUp(t)
	}

	t.whileApplicationsWork(func() {
		t.monitor(func() {
			t.sleep(warmUpTime)
			task()
			t.sleep(coolDownTime)
		})
	})

	t.waitForEvents()
	for _, check := range t.finalChecks {
		check()
	}
}

func (t *trial) whileApplicationsWork(task func()) {
	var loops sync.WaitGroup
	defer loops.Wait()
	working, stop := context.WithCancel(t.ctx)
	defer stop()

	for _, loop := range t.loops {
		loops.Go(func() { Guard(t.abort, func() { loop(working) }) })
	}
	task()
}

func (t *trial) waitForEvents() {
	deadline := time.Now().Add(deliveryTimeout)
	for slices.ContainsFunc(t.records, (*record).lacksEvents) && time.Now().Before(deadline) {
		t.sleep(time.Second)
	}
}

// newRecord adds a row to the report.
func (t *trial) newRecord(application string) *record {
	r := &record{application: application}
	t.records = append(t.records, r)
	return r
}

func (t *trial) report(format string, arguments ...any) {
	figure := fmt.Sprintf(format, arguments...)
	log.Print(figure)
	t.figures = append(t.figures, figure)
}

// every schedules a caller that repeats one call, and records the outcomes.
func (t *trial) every(interval time.Duration, r *record, work call) {
	t.schedule(interval, r.newCaller(), work)
}

// writeEvery is like every, for a call that writes.
func (t *trial) writeEvery(interval time.Duration, r *record, work call) {
	caller := r.newCaller()
	caller.isWriter = true
	t.schedule(interval, caller, work)
}

func (t *trial) schedule(interval time.Duration, caller *caller, work call) {
	t.loops = append(t.loops, func(working context.Context) {
		// Callers that start together would send their requests in bursts.
		for delay := rand.N(interval); wait(working, delay); {
			outcome := work.observe(t.ctx)
			if t.ctx.Err() != nil {
				// The drill has cancelled the call, which says nothing about the store.
				return
			}

			caller.add(outcome)
			delay = interval - outcome.duration()
			if outcome.err != nil && t.retryDelay > 0 {
				delay = min(delay, t.retryDelay)
			}
		}
	})
}
