package main

import (
	"slices"
	"testing"

	. "etcdclients/harness"
)

const (
	samplesPerPeriod = 600
	writesPerSample  = 400
)

// heapOf returns a period of a node whose heap rises by 6 MiB between two compactions.
func heapOf(period, leakedBytesPerWrite int64) samples {
	var values []int64
	for at := period * samplesPerPeriod; at < (period+1)*samplesPerPeriod; at++ {
		leakedKiB := at * writesPerSample * leakedBytesPerWrite >> 10
		values = append(values, 15_000+at%31*200+leakedKiB)
	}
	return samples{{"m1", heap}: values}
}

func TestALeakOfEightBytesPerWriteFails(t *testing.T) {
	if failures := findLeaks(heapOf(3, 8), heapOf(4, 8)); len(failures) != 1 {
		t.Errorf("got %q", failures)
	}
}

func TestCompactionsAndABurstAreNoLeak(t *testing.T) {
	later := heapOf(4, 0)
	for at := range 10 {
		later[series{"m1", heap}][at] += 50 << 10
	}
	if failures := findLeaks(heapOf(3, 0), later); failures != nil {
		t.Errorf("got %q", failures)
	}
}

func TestDescriptorsAndDiskUseLeakButResidentMemoryDoesNot(t *testing.T) {
	for _, c := range []struct {
		resource      resource
		before, after int64
		want          bool
	}{
		{descriptors, 10, 11, false},
		{descriptors, 10, 12, true},
		{disk, 1000, 1050, false},
		{disk, 1000, 1051, true},
		{resident, 30_000, 40_000, false},
	} {
		if isLeak(c.resource, c.before, c.after) != c.want {
			t.Errorf("%+v", c)
		}
	}
}

func TestResidentMemoryFailsIfItStaysAfterABurst(t *testing.T) {
	failures := findExcess(samples{
		{"m1", resident}: {40_000, 100_000, 40_000, 40_000},
		{"m2", resident}: {40_000, 100_000, 100_000, 100_000},
		{"m2", disk}:     {500_000},
	})
	if !slices.Equal(failures, []string{"m2 resident KiB is 85000, above 65536"}) {
		t.Errorf("got %q", failures)
	}
}

func TestANodeThatDoesNotReportItsHeapFails(t *testing.T) {
	period := samples{{"m1", resident}: {1}, {"m1", descriptors}: {1}, {"m1", disk}: {1}}

	var failure error
	Guard(func(cause error) { failure = cause }, func() { period.logMeans([]*machine{{name: "m1"}}) })
	if failure == nil {
		t.Error("it passed")
	}
}
