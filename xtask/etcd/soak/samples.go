// Measures the memory, descriptors and disk use of the processes.

package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	. "etcdclients/harness"
)

// Disk use rises and falls with every compaction and pruning, so only frequent samples average out.
const sampleInterval = 2 * time.Second

type resource string

const (
	heap        resource = "heap KiB"
	resident    resource = "resident KiB"
	descriptors resource = "descriptors"
	disk        resource = "disk KiB"
)

// A series is one resource of one process.
type series struct {
	process  string
	resource resource
}

func (s series) String() string { return s.process + " " + string(s.resource) }

// The samples of one period.
type samples map[series][]int64

func (s samples) mean(series series) int64 {
	values := s[series]
	Expect(len(values) > 0, "%v has no samples", series)

	var sum int64
	for _, value := range values {
		sum += value
	}
	return sum / int64(len(values))
}

// logMeans ends the run if a resource has no samples, because it would then pass every bound.
func (s samples) logMeans(machines []*machine) {
	for _, m := range machines {
		means := map[resource]int64{}
		for _, resource := range []resource{heap, resident, descriptors, disk} {
			means[resource] = s.mean(series{m.name, resource})
		}
		log.Printf("means of %s: %v", m.name, means)
	}
}

type sampler struct {
	samples samples
	polls   int
	due     time.Time
}

func (s *sampler) poll(site *site) {
	if time.Now().Before(s.due) {
		return
	}

	for _, m := range site.measured() {
		values := site.measure(m)
		for resource, value := range values {
			series := series{m.name, resource}
			s.samples[series] = append(s.samples[series], value)
		}
		// A failure is explained by the course of the figures, which the means hide.
		if s.polls%10 == 0 {
			log.Printf("%s: %v", m.name, values)
		}
	}

	s.polls++
	s.due = time.Now().Add(sampleInterval)
}

func (s *site) measured() []*machine {
	return append([]*machine{s.archiver}, s.members...)
}

// measure returns nothing if the process has just exited. The supervisor judges that exit.
func (s *site) measure(m *machine) map[resource]int64 {
	process := fmt.Sprint("/proc/", m.process.Pid())
	status, _ := os.ReadFile(process + "/status")
	_, memory, isRunning := strings.Cut(string(status), "RssAnon:")
	files, err := os.ReadDir(process + "/fd")
	if !isRunning || err != nil {
		return nil
	}
	values := map[resource]int64{resident: firstNumber(memory), descriptors: int64(len(files))}

	var report, label string
	if m == s.archiver {
		values[disk] = diskKiB(path("archive"))
		report, label = string(Must(os.ReadFile(path(m.name+".log")))), "live heap: "
	} else {
		values[disk] = diskKiB(m.data())
		report, label = metrics(m), "\nkv_heap_bytes "
	}

	if at := strings.LastIndex(report, label); at >= 0 {
		values[heap] = firstNumber(report[at+len(label):]) >> 10
	}
	return values
}

// metrics returns nothing if the node is paused or unreachable.
func metrics(m *machine) string {
	client := http.Client{Timeout: 500 * time.Millisecond}
	response, err := client.Get("http://" + m.metricsAddress() + "/metrics")
	if err != nil {
		return ""
	}
	defer response.Body.Close()

	page, err := io.ReadAll(response.Body)
	if err != nil {
		return ""
	}
	return string(page)
}

func diskKiB(dir string) int64 {
	// du fails if a file vanishes meanwhile, but still prints the sum.
	size, _ := Run("du", "-sk", dir)
	return firstNumber(size)
}

func firstNumber(text string) int64 {
	return Must(strconv.ParseInt(strings.Fields(text)[0], 10, 64))
}
