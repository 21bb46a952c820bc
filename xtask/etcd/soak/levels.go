// Checks that memory, descriptors and disk use have stopped growing.

package main

import (
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
)

// With fewer samples, one full disk or one pruning would decide.
const minSamples = 20

// How much a median may grow between the two halves of the samples.
const maxGrowthPercent = 5

// A sample has the values of all processes, by their descriptions.
type sample map[string]int64

func (s *site) measure() sample {
	measured := sample{}
	for _, m := range append([]*machine{s.archiver}, s.members...) {
		process, dir := fmt.Sprint("/proc/", m.process.Process.Pid), m.data()
		if m == s.archiver {
			dir = path("archive")
		}
		_, memory, _ := strings.Cut(string(must(os.ReadFile(process+"/status"))), "RssAnon:")
		measured[m.name+" memory KiB"] = firstNumber(memory)
		measured[m.name+" descriptors"] = int64(len(must(os.ReadDir(process + "/fd"))))
		// It fails if a file vanishes meanwhile, but still prints the sum.
		size, _ := run("du", "-sk", dir)
		measured[m.name+" disk KiB"] = firstNumber(size)
	}
	// A failure is explained by the course of the figures, which the medians hide.
	log.Print(measured)
	return measured
}

func firstNumber(text string) int64 {
	return must(strconv.ParseInt(strings.Fields(text)[0], 10, 64))
}

// checkLevels compares the medians of the two halves of the samples.
func checkLevels(samples []sample) {
	if len(samples) < minSamples {
		log.Print("the run is too short to tell whether the use of resources is level")
		return
	}
	var growing []string
	for _, name := range slices.Sorted(maps.Keys(samples[0])) {
		before, after := median(samples[:len(samples)/2], name), median(samples[len(samples)/2:], name)
		log.Printf("%s: %d, then %d", name, before, after)
		// Rounded up, so that a process with few descriptors may have one more.
		allowed := (before*maxGrowthPercent + 99) / 100
		if after > before+allowed {
			growing = append(growing, name)
		}
	}
	expect(growing == nil, "these still grow: %q", growing)
}

func median(samples []sample, name string) int64 {
	var values []int64
	for _, sample := range samples {
		values = append(values, sample[name])
	}
	slices.Sort(values)
	return values[len(values)/2]
}
