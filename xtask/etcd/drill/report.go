// Prints the result of a trial: a table, other figures, the alerts, and then the failed calls.

package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// The maximum number of lines about the failures in one cell of the table.
const maxBursts = 8

func (r result) print(out io.Writer) {
	fmt.Fprintf(out, "\n%v\n\n", r.plan)

	if r.rows != nil {
		r.printTable(out)
	}
	for _, figure := range r.figures {
		fmt.Fprintln(out, figure)
	}
	for _, alert := range r.alerts {
		fmt.Fprintln(out, " ", alert)
	}

	for _, row := range r.rows {
		printFailures(out, row.application+", failed", row.failed)
		printFailures(out, row.application+", in flight at a stopping member", row.inFlight)
		if r.operation.usesStandby {
			printFailures(out, row.application+", during the switch", row.inOutage)
		}
	}
	if r.err != nil {
		fmt.Fprintln(out, "\nThe trial is incomplete:", r.err)
	}
	fmt.Fprintln(out)
}

func (r result) printTable(out io.Writer) {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "application\tcalls\tfailed\tin flight\tin outage\tlongest pause\t"+
		"lost locks\tfailovers\trelists\tevents\tmissed\tduplicate")
	for _, row := range r.rows {
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%.2f s\t%d\t%d\t%d\t%d\t%d\t%d\n", row.application,
			row.calls, len(row.failed), len(row.inFlight), len(row.inOutage),
			row.longestPause.Seconds(),
			row.lostLocks, row.failovers, row.relists, row.events, row.missed, row.duplicates)
	}
	table.Flush()
}

// printFailures gives times in UTC, as the drill's and the members' logs do.
func printFailures(out io.Writer, title string, failures []outcome) {
	if failures == nil {
		return
	}

	fmt.Fprintf(out, "\n%s:\n", title)
	bursts := groupIntoBursts(failures)
	for _, b := range bursts[:min(len(bursts), maxBursts)] {
		fmt.Fprintf(out, "  %s  %d in %.2f s  %s\n",
			b.began.UTC().Format("15:04:05.000"), b.count, b.duration().Seconds(), b.reason)
	}
	if len(bursts) > maxBursts {
		fmt.Fprintf(out, "  and %d more bursts\n", len(bursts)-maxBursts)
	}
}

// A burst is a series of calls that have failed for one reason, at about the same time.
type burst struct {
	period
	reason string
	count  int
}

func groupIntoBursts(failures []outcome) (bursts []*burst) {
	byEnd := func(a, b outcome) int { return a.ended.Compare(b.ended) }
	latest := map[string]*burst{}

	for _, failure := range slices.SortedFunc(slices.Values(failures), byEnd) {
		reason := oneLine(failure.err)
		if failure.address != "" {
			reason = failure.address + ": " + reason
		}

		b := latest[reason]
		if b == nil || failure.began.Sub(b.ended) > callTimeout {
			b = &burst{period: failure.period, reason: reason}
			latest[reason] = b
			bursts = append(bursts, b)
		}
		b.ended = failure.ended
		b.count++
	}
	return bursts
}

func oneLine(err error) string {
	return fmt.Sprintf("%.240s", strings.Join(strings.Fields(err.Error()), " "))
}
