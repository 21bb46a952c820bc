// Command soak runs a secure cluster for hours, under Kubernetes' traffic and random faults.
// `cargo xtask soak` starts it in namespaces of its own.
//
// Three nodes and kv-backup each have a network namespace and 512 MiB of memory, and each node has
// an ext4 disk of 2 GiB. Clients update 4000 objects 200 times a second, list and watch them,
// compact every minute, and renew leases or let them expire. One or two faults at a time last for
// up to 20 seconds. The cluster then has two minutes to recover, and no healthy node may exit.
//
// A run first injects each fault once. With the default duration, these periods follow:
//
//   - Minutes 0 to 60 fill the caches and buffers, under pauses, partitions and full disks.
//   - Minutes 60 to 80 and 80 to 100 have the same faults. Growth of the live heap, descriptors or
//     disk use between these two is a leak. A shorter run skips this comparison.
//   - Minutes 100 to 140 add kills, flipped bits and member replacements.
//
// Full disks make the nodes cut their logs, so the soak does not test log retention. After a
// failure, the logs and disks are kept.
//
// It fails if an acknowledged write, a watch event or a live lease is lost, if the cluster does not
// recover from a fault by itself, if the backup cannot be restored, or if a process leaks or has
// too much resident memory (see bounds.go). The processes run with the allocator's shipped settings.
//
// A killed process loses nothing that it has written to the kernel, so this does not test
// fdatasync. Nor does it disturb clocks.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	. "etcdclients/harness"
)

var (
	serverBinary = flag.String("server", "", "the path of kv-server")
	cliBinary    = flag.String("cli", "", "the path of kv-cli")
	backupBinary = flag.String("backup", "", "the path of kv-backup")
	work         = flag.String("dir", "", "an empty directory for disks, logs and the archive")
	duration     = flag.Duration("duration", 0, "for how long faults are injected")
	seed         = flag.Uint64("seed", 0, "determines the faults, but not their timing")
)

// Anything that takes longer than this would need an operator.
const patience = 2 * time.Minute

// A run consists of periods of equal length, in this order.
const (
	warmUpPeriods   = 3
	comparedPeriods = 2
	// Only these periods include the faults that end processes.
	crashPeriods = 2

	allPeriods = warmUpPeriods + comparedPeriods + crashPeriods
)

// The check for growth needs a warm-up of an hour. A node keeps tokens and a sample of its requests
// for that long, and its buffers grow until they have seen their largest burst.
const minDuration = time.Hour / warmUpPeriods * allPeriods

// The first failure on any goroutine cancels the run, and is its cause.
var running, abort = context.WithCancelCause(context.Background())

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime | log.LUTC)
	log.SetOutput(os.Stdout)
	if os.Getpid() != 1 {
		log.Fatal("this mounts disks and changes the network: start it with 'cargo xtask soak'")
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() { abort(errors.New((<-signals).String())) }()

	warnIfShort()
	Guard(abort, soak)
	if cause := context.Cause(running); cause != nil {
		log.Fatal("FAILED: ", cause)
	}
	log.Print("ok: nothing was lost, and nobody had to intervene")
	warnIfShort()
}

func warnIfShort() {
	if *duration < minDuration {
		log.Printf("growth is not checked: that needs --duration %.0fm", minDuration.Minutes())
	}
}

func soak() {
	site := new(site)
	defer site.close()
	site.found()
	traffic := startTraffic(site)
	chaos := &chaos{site, rand.New(rand.NewPCG(*seed, 2)), map[string]int{}}
	period := *duration / allPeriods

	// A leak may begin only after a restart or a change of members, so each fault occurs once before
	// the measurement. In reverse order, the last fault replaces the member with the damaged disk.
	for _, single := range slices.Backward(faults) {
		strikeAndRecover(chaos, traffic, []fault{single})
	}

	violations := checkResources(chaos, traffic, period)

	chaos.random = rand.New(rand.NewPCG(*seed, 0))
	disturb(chaos, traffic, faults, crashPeriods*period)

	revision := traffic.finish(site)
	site.waitFor("equal states on all nodes", site.compareStates)
	checkBackup(site, revision)
	log.Printf("faults: %v; exits that the supervisor has handled: %d", chaos.counts, site.exits)

	// These fail the run last, so that they cannot hide a loss of data.
	Expect(violations == nil, "resources are out of bounds: %q", violations)
}

// checkResources runs the periods without restarts. It returns the violations of the bounds.
func checkResources(chaos *chaos, traffic *traffic, period time.Duration) (violations []string) {
	// A restart would hide a leak.
	survivable := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.endsProcesses })

	var periods [warmUpPeriods + comparedPeriods]samples
	for number := range periods {
		// The faults decide how much is written and buffered, so each period gets the same ones.
		chaos.random = rand.New(rand.NewPCG(*seed, 1))
		chaos.sampler = &sampler{samples: samples{}}
		disturb(chaos, traffic, survivable, period)

		periods[number] = chaos.sampler.samples
		periods[number].logMeans(chaos.measured())
		violations = append(violations, findExcess(periods[number])...)
	}
	chaos.sampler = nil

	if *duration < minDuration {
		return violations
	}
	return append(violations, findLeaks(periods[warmUpPeriods], periods[warmUpPeriods+1])...)
}

// disturb injects faults for this long, and waits for the recovery from each.
func disturb(chaos *chaos, traffic *traffic, allowed []fault, length time.Duration) {
	for start := time.Now(); time.Since(start) < length; {
		strikeAndRecover(chaos, traffic, allowed)
	}
}

func strikeAndRecover(chaos *chaos, traffic *traffic, allowed []fault) {
	names := chaos.strike(allowed)
	healed := time.Now()

	chaos.settle()
	traffic.waitForProgress(chaos.site)
	log.Printf("%s: recovered in %.1f s, longest pause of writes %.1f s", names,
		time.Since(healed).Seconds(), traffic.takeLongestPause().Seconds())

	chaos.sleep(5 * time.Second)
}

// checkBackup relies on kv-backup, which compares each replay with the digests of the cluster.
func checkBackup(site *site, revision int64) {
	site.archiver.stop(syscall.SIGTERM)
	log.Print(Must(Run(*backupBinary, "verify", path("archive"), "--identity", path("key"))))
	var restored struct{ Revision int64 }
	Check(json.Unmarshal([]byte(Must(Run(*backupBinary, "restore", path("archive"), "--json",
		"--identity", path("key"), "--output", path("restored")))), &restored))
	Expect(restored.Revision == revision, "the backup ends at %d, not %d", restored.Revision, revision)
}

func path(names ...string) string {
	return filepath.Join(append([]string{*work}, names...)...)
}
