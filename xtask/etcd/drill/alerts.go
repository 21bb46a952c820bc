// Would an operation page anybody? An alert pages if it fires with the severity "critical".
//
// Most rules wait for longer than a trial takes. So if a critical alert is pending at the end, the
// applications keep working until it has either fired or resolved. Migrations are not monitored,
// because they have a planned outage.

package main

import (
	"context"
	"fmt"
	"log"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	. "etcdclients/harness"
)

const (
	pagingSeverity = "critical"
	longPollTime   = 500 * time.Millisecond
)

// An alert is a series of ALERTS, which exists while a rule is pending or firing for some labels.
type alert struct {
	labels labels
	// From the number of evaluations, some of which Prometheus skips on an overloaded machine.
	duration time.Duration
}

func (a alert) pages() bool {
	return a.labels["severity"] == pagingSeverity && a.labels["alertstate"] == "firing"
}

func (a alert) String() string {
	line := fmt.Sprintf("%s, %s for %v: %s",
		a.labels["severity"], a.labels["alertstate"], a.duration, a.labels["alertname"])

	var details []string
	for name, value := range a.labels {
		if !slices.Contains([]string{"severity", "alertstate", "alertname", "job"}, name) {
			details = append(details, " "+name+"="+value)
		}
	}
	slices.Sort(details)
	return line + strings.Join(details, "")
}

// pages returns the names of the alerts that would have paged somebody.
func pages(alerts []alert) (names []string) {
	for _, a := range alerts {
		if a.pages() {
			names = append(names, a.labels["alertname"])
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// monitor runs a task, and records the alerts that it raises if the trial has rules.
func (t *trial) monitor(task func()) {
	if t.alertRules == nil {
		task()
		return
	}

	p := startPrometheus(t.cluster, t.alertRules)

	// Prometheus silently accepts a file that is missing or empty.
	counts := p.rulesPerFile()
	for _, file := range t.alertRules {
		Expect(counts[file] > 0, "Prometheus has found no alerting rule in %s", file)
		t.report("Prometheus evaluates %d alerting rules of %s", counts[file], file)
	}

	client := etcdserverpb.NewWatchClient(t.connect().ActiveConnection())
	t.spawn(func() {
		for wait(t.ctx, pollInterval) {
			longPoll(t.ctx, client)
		}
	})

	task()

	p.waitForScrapes()
	p.waitForPendingPages()
	p.expectHealthyRules()
	t.alerts = p.alertsSinceStart()
}

// longPoll keeps a watch stream open until its deadline. No other application does, because etcd's
// Go client hides the deadline of a watch from the server, unlike clients in other languages.
func longPoll(ctx context.Context, client etcdserverpb.WatchClient) {
	ctx = announcedDeadline{ctx, time.Now().Add(longPollTime)}

	// Only the server's count of the result matters.
	if stream, err := client.Watch(ctx); err == nil {
		_, _ = stream.Recv()
	}
}

// An announcedDeadline leaves it to the server to end the call. On loopback, the client's own
// cancellation would usually arrive first.
type announcedDeadline struct {
	context.Context
	deadline time.Time
}

func (a announcedDeadline) Deadline() (time.Time, bool) { return a.deadline, true }

// waitForPendingPages waits for the critical alerts that are pending now. It ignores later ones,
// so it takes at most as long as the longest `for` of a rule.
func (p prometheus) waitForPendingPages() {
	// The value of ALERTS_FOR_STATE is the time at which the alert became pending.
	undecided := fmt.Sprintf(`ALERTS{severity=%q, alertstate="pending"}
		and ignoring (alertstate) ALERTS_FOR_STATE <= %d`, pagingSeverity, time.Now().Unix())

	for _, pending := range p.query(undecided) {
		log.Print("waiting until this alert fires or resolves: ", pending.Metric)
	}
	for len(p.query(undecided)) > 0 {
		p.sleep(scrapeInterval)
	}
}

func (p prometheus) alertsSinceStart() (alerts []alert) {
	window := time.Since(p.started)
	evaluations := p.query(fmt.Sprintf("count_over_time(ALERTS[%.0fs])", window.Seconds()))

	for _, count := range evaluations {
		alerts = append(alerts, alert{count.Metric, time.Duration(count.number()) * scrapeInterval})
	}
	slices.SortFunc(alerts, func(a, b alert) int { return strings.Compare(a.String(), b.String()) })
	return alerts
}
