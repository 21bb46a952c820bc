// Distributions of times, and the resources that a process has used.

package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	. "etcdclients/harness"
)

type samples []time.Duration

func (s samples) String() string {
	if len(s) == 0 {
		return "no samples"
	}

	sorted := slices.Sorted(slices.Values(s))
	millis := func(percent int) float64 { return sorted[(len(s)-1)*percent/100].Seconds() * 1000 }
	return fmt.Sprintf("median %.1f ms, p99 %.1f ms, maximum %.1f ms (%d samples)",
		millis(50), millis(99), millis(100), len(s))
}

// procFields returns the fields that follow a marker in one of a process's files in /proc.
func procFields(p *Process, file, marker string) []string {
	text := Must(os.ReadFile(fmt.Sprintf("/proc/%d/%s", p.Pid(), file)))
	_, rest, isFound := strings.Cut(string(text), marker)
	Expect(isFound, "process %d has exited", p.Pid())
	return strings.Fields(rest)
}

// peakMegabytes returns the maximum resident memory so far.
func peakMegabytes(p *Process) int {
	kibibytes := Must(strconv.Atoi(procFields(p, "status", "VmHWM:")[0]))
	return kibibytes * 1024 / 1_000_000
}

func cpuTime(p *Process) time.Duration {
	const tick = 10 * time.Millisecond

	fields := procFields(p, "stat", ") ")
	user := Must(strconv.Atoi(fields[11]))
	system := Must(strconv.Atoi(fields[12]))
	return time.Duration(user+system) * tick
}

func (c *cluster) cpuTime() (sum time.Duration) {
	for _, m := range c.members {
		sum += cpuTime(c.processes[m.name])
	}
	return sum
}
