// The bounds on memory, descriptors and disk use. Each applies to the mean of a period.
//
// Disk use follows the rate of writes, so keep other load on the machine steady.
//
// To find a leak that is too slow for these bounds, compare heap profiles by call site. These
// structures grow slowly in such a profile, but are bounded:
//
//   - the log writer's buffer, by the largest batch or 4 MiB;
//   - finished tasks of lease renewals, at 256 for each HTTP thread;
//   - the sample for `kv-cli top`, after an hour;
//   - login tokens, after auth-token-ttl;
//   - the times of revisions, at a calculated 2 MiB after about nine hours of writes.

package main

import (
	"fmt"
	"slices"
)

const (
	// A period has up to 240,000 writes, so leaking the smallest allocation with each of them exceeds
	// this. The margin is for the buffers of a fault, whose size depends on which node leads.
	maxHeapGrowthKiB = 1536

	// A node has about 18 MiB in use. This allows as much again for partly used pages, and the rest
	// for stacks and for bursts that have just ended. A node that keeps its freed memory has about
	// 100 MiB. The control group bounds the peaks.
	maxResidentKiB = 64 << 10

	// For descriptors and disk use, which vary with the timing of faults and compactions.
	maxGrowthPercent = 5
)

// findExcess describes the processes that have too much resident memory in a period.
func findExcess(period samples) (failures []string) {
	for series := range period {
		if mean := period.mean(series); series.resource == resident && mean > maxResidentKiB {
			failures = append(failures, fmt.Sprintf("%v is %d, above %d", series, mean, maxResidentKiB))
		}
	}
	slices.Sort(failures)
	return failures
}

// findLeaks describes what has grown too much between two periods with the same faults.
func findLeaks(earlier, later samples) (failures []string) {
	for series := range earlier {
		before := earlier.mean(series)
		after := later.mean(series)
		if isLeak(series.resource, before, after) {
			failures = append(failures, fmt.Sprintf("%v grew from %d to %d", series, before, after))
		}
	}
	slices.Sort(failures)
	return failures
}

func isLeak(resource resource, before, after int64) bool {
	switch resource {
	case heap:
		return after-before > maxHeapGrowthKiB
	case resident:
		// It also follows the layout of the heap.
		return false
	default:
		// Rounded up, so that a process with few descriptors may have one more.
		return after-before > (before*maxGrowthPercent+99)/100
	}
}
