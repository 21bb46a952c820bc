package main

import (
	"errors"
	"strings"
	"testing"
	"time"
)

var (
	errTimeout = errors.New("context deadline exceeded")
	errClosed  = errors.New("rpc error: code = Unavailable desc = error reading from server: EOF")
)

func second(number int64) time.Time { return time.Unix(number, 0) }

func seconds(from, to int64) period { return period{second(from), second(to)} }

func rebootOf(store string, rows ...row) result {
	return result{plan: plan{operations["reboot"], stores[store]}, rows: rows}
}

func TestOnlyEvidenceExcusesAFailedCall(t *testing.T) {
	shutdowns := []shutdown{{"m1", seconds(10, 13)}}

	for name, test := range map[string]struct {
		outcome
		isExcused bool
	}{
		"at the stopping member":   {outcome{seconds(9, 11), "m1", errClosed}, true},
		"left to time out":         {outcome{seconds(9, 11), "m1", errTimeout}, false},
		"at another member":        {outcome{seconds(9, 11), "m2", errClosed}, false},
		"before the signal":        {outcome{seconds(8, 9), "m1", errClosed}, false},
		"long after the signal":    {outcome{seconds(12, 13), "m1", errClosed}, false},
		"after the restart":        {outcome{seconds(13, 18), "m1", errTimeout}, false},
		"on a closed connection":   {outcome{seconds(9, 11), "", errClosed}, true},
		"closed at another time":   {outcome{seconds(13, 14), "", errClosed}, false},
		"merely at the right time": {outcome{seconds(9, 14), "", errTimeout}, false},
	} {
		r := new(record)
		r.newCaller().add(test.outcome)

		if faults := r.summarize(shutdowns).faults(); (faults == nil) != test.isExcused {
			t.Errorf("%s: the faults are %q", name, faults)
		}
	}
}

func TestAPauseSpansFailedCallsButNoIdleTime(t *testing.T) {
	c := new(caller)
	c.add(outcome{period: seconds(0, 1)})
	c.add(outcome{period: seconds(20, 25), err: errTimeout})
	c.add(outcome{period: seconds(26, 27)})
	c.add(outcome{period: seconds(40, 41)})

	if c.longestPause != 7*time.Second {
		t.Errorf("the longest pause is %v", c.longestPause)
	}
}

func TestEveryAcknowledgedWriteNeedsOneEventOrARelist(t *testing.T) {
	writes := new(feed)
	for revision := int64(1); revision <= 7; revision++ {
		writes.acknowledge(revision, second(revision))
	}

	// The watch skips 2, repeats 3, wrongly reports progress past 4, and is silent about 7.
	r := new(record)
	s := r.newSubscriber(writes)
	s.receive(1, second(0))
	s.receive(3, second(4))
	s.receive(3, second(5))
	s.advance(4)
	s.relist(6, second(9))

	sum := r.summarize(nil)
	if sum.missed != 3 || sum.duplicates != 1 || sum.relists != 1 {
		t.Errorf("the totals are %+v", sum)
	}
	if sum.longestPause != 4*time.Second {
		t.Errorf("revision 5 has waited %v for the relist", sum.longestPause)
	}
}

func TestEachFaultFailsQuorateButNotEtcd(t *testing.T) {
	for reason, faulty := range map[string]row{
		"failed calls: 1":     {calls: 1, failed: make([]outcome, 1)},
		"lost locks: 1":       {calls: 1, lostLocks: 1},
		"failovers: 1":        {calls: 1, failovers: 1},
		"missed events: 1":    {events: 1, missed: 1},
		"duplicate events: 1": {events: 1, duplicates: 1},
		"relists: 1":          {events: 1, relists: 1},
		"a pause of 60.0 s":   {events: 1, longestPause: time.Minute},
		"no activity":         {},
	} {
		_, err := verdict([]result{rebootOf("quorate", faulty)})
		if err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s: Quorate's verdict is %v", reason, err)
		}

		if _, err := verdict([]result{rebootOf("etcd", faulty)}); err != nil {
			t.Errorf("%s: etcd's verdict is %v", reason, err)
		}
	}
}

func TestAnIncompleteTrialFails(t *testing.T) {
	incomplete := rebootOf("quorate", row{calls: 1})
	incomplete.err = errors.New("m1 has exited by itself")

	if summary, err := verdict([]result{incomplete}); err == nil {
		t.Error(summary)
	}
}

func TestAnOutageExcusesOnlyWhatEndsWithIt(t *testing.T) {
	seconds := func(from, to int64) period { return period{time.Unix(from, 0), time.Unix(to, 0)} }
	failure := func(from, to int64) []outcome { return []outcome{{period: seconds(from, to)}} }

	for name, test := range map[string]struct {
		row
		passes bool
	}{
		"a failure within it": {row{failed: failure(9, 11)}, true},
		"a recovery":          {row{lostLocks: 1, relists: 1, longestPause: 9 * time.Second}, true},
		"a later failure":     {row{failed: failure(21, 22)}, false},
		"a longer pause":      {row{longestPause: time.Minute}, false},
		"a missed event":      {row{missed: 1}, false},
	} {
		test.calls = 1
		test.excuse([]period{seconds(10, 20)})
		if faults := test.faults(); (faults == nil) != test.passes {
			t.Errorf("%s has the faults %q", name, faults)
		}
	}
}

func TestASwitchExcusesOnlyFailedCalls(t *testing.T) {
	for name, test := range map[string]struct {
		row
		passes bool
	}{
		"a failure within it": {row{failed: []outcome{{period: seconds(10, 11)}}}, true},
		"a short write pause": {row{writePause: maxSwitchPause}, true},
		"a longer one":        {row{writePause: maxSwitchPause + time.Millisecond}, false},
		"a lost lock":         {row{lostLocks: 1}, false},
		"a failover":          {row{failovers: 1}, false},
		"a relist":            {row{relists: 1}, false},
	} {
		test.calls = 1
		test.maxWritePause = maxSwitchPause
		test.excuse([]period{seconds(10, 20)})
		if faults := test.faults(); (faults == nil) != test.passes {
			t.Errorf("%s has the faults %q", name, faults)
		}
	}
}

func TestListingsMayDifferOnlyInTheirOrder(t *testing.T) {
	for actual, isEqual := range map[string]bool{
		"a b": true, "b a": true, "": false, "a": false, "a c": false, "a b c": false,
	} {
		difference := firstDifference([]string{"a", "b"}, strings.Fields(actual))
		if (difference == "") != isEqual {
			t.Errorf("%q has the difference %q", actual, difference)
		}
	}
}

func TestOnlyAFiringCriticalAlertFailsTheDrill(t *testing.T) {
	for _, test := range []struct {
		severity, state string
		fails           bool
	}{
		{"critical", "firing", true},
		{"critical", "pending", false},
		{"warning", "firing", false},
	} {
		r := rebootOf("quorate")
		raised := labels{"alertname": "Down", "severity": test.severity, "alertstate": test.state}
		r.alerts = []alert{{raised, time.Second}}

		if _, err := verdict([]result{r}); (err != nil) != test.fails {
			t.Errorf("%+v: the verdict is %v", test, err)
		}

		var report strings.Builder
		r.print(&report)
		if !strings.Contains(report.String(), test.state+" for 1s: Down") {
			t.Errorf("%+v is missing from the report: %s", test, &report)
		}
	}
}
