// Checks that memory, descriptors and disk use have stopped growing.
//
// Disk use follows the rate of writes, so keep other load on the machine steady. With glibc's
// defaults, resident memory follows the largest bursts, so the processes use one arena and a fixed
// mmap threshold. An empty GLIBC_TUNABLES restores the defaults.
//
// The check misses a leak of less than about 5 MiB an hour. To find a slower one, compare heap
// profiles by call site. These structures grow slowly in such a profile, but are bounded:
//
//   - the log writer's buffer, by the largest batch or 4 MiB;
//   - finished tasks of lease renewals, at 256 for each HTTP thread;
//   - the sample for `kv-cli top`, after an hour;
//   - login tokens, after auth-token-ttl;
//   - the times of revisions, at a calculated 2 MiB after about nine hours of writes.

package main

import (
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	. "etcdclients/harness"
)

// Disk use rises and falls with every compaction and pruning, so only frequent samples average out.
const sampleInterval = 2 * time.Second

// How much a mean may grow from one period to the next.
const maxGrowthPercent = 5

// A sample has the values of all processes, by their descriptions.
type sample map[string]int64

// A sampler collects the samples of one period.
type sampler struct {
	samples []sample
	due     time.Time
}

func (s *sampler) poll(site *site) {
	if time.Now().Before(s.due) {
		return
	}
	s.due = time.Now().Add(sampleInterval)

	measured, isComplete := site.measure()
	if !isComplete {
		return
	}
	// A failure is explained by the course of the figures, which the means hide.
	if len(s.samples)%10 == 0 {
		log.Print(measured)
	}
	s.samples = append(s.samples, measured)
}

// measure returns false if a process has just exited. The supervisor judges that exit.
func (s *site) measure() (sample, bool) {
	measured := sample{}
	for _, m := range append([]*machine{s.archiver}, s.members...) {
		process := fmt.Sprint("/proc/", m.process.Pid())
		status, _ := os.ReadFile(process + "/status")
		_, memory, isRunning := strings.Cut(string(status), "RssAnon:")
		descriptors, err := os.ReadDir(process + "/fd")
		if !isRunning || err != nil {
			return nil, false
		}
		measured[m.name+" memory KiB"] = firstNumber(memory)
		measured[m.name+" descriptors"] = int64(len(descriptors))

		dir := m.data()
		if m == s.archiver {
			dir = path("archive")
		}
		// du fails if a file vanishes meanwhile, but still prints the sum.
		size, _ := Run("du", "-sk", dir)
		measured[m.name+" disk KiB"] = firstNumber(size)
	}
	return measured, true
}

func firstNumber(text string) int64 {
	return Must(strconv.ParseInt(strings.Fields(text)[0], 10, 64))
}

// findGrowth returns the resources whose mean grew too much between two periods with the same faults.
func findGrowth(earlier, later []sample) []string {
	var growing []string
	for _, name := range slices.Sorted(maps.Keys(earlier[0])) {
		before := mean(earlier, name)
		after := mean(later, name)
		log.Printf("%s: %d, then %d", name, before, after)

		// Rounded up, so that a process with few descriptors may have one more.
		allowed := (before*maxGrowthPercent + 99) / 100
		if after > before+allowed {
			growing = append(growing, name)
		}
	}
	return growing
}

func mean(samples []sample, name string) int64 {
	var sum int64
	for _, sample := range samples {
		sum += sample[name]
	}
	return sum / int64(len(samples))
}
