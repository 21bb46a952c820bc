// A mirror under a steady load: what it costs etcd, and whether it stays equal under faults.
//
// No applications run, because they would only notice that etcd is killed.

package main

import (
	"context"
	"fmt"
	"log"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	. "etcdclients/harness"
)

const (
	maxLag    = time.Second
	markerKey = "/marker"
	// The periods with and without the mirror alternate, so that other load affects both.
	costRounds          = 3
	frequentComparisons = "--compare-every=5m"
)

func init() {
	const claim = "the standby equals etcd, and its lag between faults was below %v"
	registerStandby("mirror", fmt.Sprintf(claim, maxLag), runMirror)
}

type mirrorRun struct {
	standby
	load   *load
	report func(string, ...any)

	lags samples
	// The peak memory of each mirror that was killed, in megabytes.
	peaks []int
}

func runMirror(t *trial, from *origin) {
	t.security = newSecurity(t.dataPath("tls"))
	etcd := from.server
	// etcd's default tokens never expire while they are in use.
	etcd.arguments = []string{
		"--auth-token=jwt,sign-method=HS256,ttl=20s,priv-key=" + t.security.passwordFile(),
	}
	// Fewer garbage collections leave CPU time for six members on a small machine.
	etcd.environment = []string{"GOGC=400"}
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	t.bootstrap(etcd)
	t.enableAuthentication()

	r := &mirrorRun{load: setUpLoad(t), report: t.report}
	t.whileApplicationsWork(func() {
		r.standby = startStandby(t)
		r.measureCost()
		r.injectFaults()
	})
	r.compareEverything()

	// The lag fails the trial last, so that it cannot hide a difference.
	Expect(slices.Max(r.lags) < maxLag, "the lag between faults reached %v", slices.Max(r.lags))
}

// calmTime is the length of a period without faults. In a long run, each has one compaction.
func calmTime() time.Duration {
	return max(min(*faultTime/20, compactionInterval), time.Second)
}

func (r *mirrorRun) killMirror() {
	r.peaks = append(r.peaks, peakMegabytes(r.processes[mirrorProcess]))
	r.stopProcess(mirrorProcess, syscall.SIGKILL)
}

// A cost is what etcd has needed for the load during some periods.
type cost struct {
	elapsed, cpu time.Duration
	latencies    samples
}

func (c cost) String() string {
	return fmt.Sprintf("%.3f cores for %.0f writes/s; latency: %v",
		c.cpu.Seconds()/c.elapsed.Seconds(), float64(len(c.latencies))/c.elapsed.Seconds(),
		c.latencies)
}

func (r *mirrorRun) measureCost() {
	var without, with cost
	var mirrorCPU time.Duration

	for range costRounds {
		r.killMirror()
		r.addPeriod(&without)

		r.startMirror()
		r.waitForRecovery()
		// A new mirror begins with a comparison, which is otherwise rare.
		r.sleep(calmTime() / 3)

		before := cpuTime(r.processes[mirrorProcess])
		r.addPeriod(&with)
		mirrorCPU += cpuTime(r.processes[mirrorProcess]) - before
	}

	r.report("etcd without the mirror: %v", without)
	r.report("etcd with the mirror: %v", with)
	r.report("the mirror itself: %.3f cores", mirrorCPU.Seconds()/with.elapsed.Seconds())
}

func (r *mirrorRun) addPeriod(sum *cost) {
	r.load.takeLatencies()
	began := time.Now()
	before := r.source.cpuTime()

	r.sleep(calmTime())
	sum.elapsed += time.Since(began)
	sum.cpu += r.source.cpuTime() - before
	sum.latencies = append(sum.latencies, r.load.takeLatencies()...)
}

// injectFaults injects every fault at least once, however short the run is.
func (r *mirrorRun) injectFaults() {
	var recoveries samples
	writes := 0
	began := time.Now()

	for turn := 0; turn < len(mirrorFaults) || time.Since(began) < *faultTime; turn++ {
		fault := mirrorFaults[turn%len(mirrorFaults)]
		// One process runs for the whole second half, because a restart would hide a leak.
		if fault.killsMirror && turn >= len(mirrorFaults) && time.Since(began) > *faultTime/2 {
			continue
		}

		recoveries = append(recoveries, r.strikeAndObserve(fault))
		r.compareKeys(r.members[len(recoveries)%memberCount])
		writes += len(r.load.takeLatencies())
	}

	elapsed := time.Since(began)
	r.report("%d faults in %v, with %d acknowledged writes (%.0f/s)",
		len(recoveries), elapsed.Round(time.Second), writes, float64(writes)/elapsed.Seconds())
	r.report("recovery after a fault: %v", recoveries)
	r.report("lag between faults: %v", r.lags)
	r.report("peak memory: %d MB of the last mirror, %d MB of the earlier ones",
		peakMegabytes(r.processes[mirrorProcess]), slices.Max(r.peaks))
}

// strikeAndObserve injects a fault, and measures the lag in the calm period after the recovery.
func (r *mirrorRun) strikeAndObserve(f fault) (recovery time.Duration) {
	log.Print("fault: ", f.name)
	f.strike(r)
	restarted := time.Now()
	r.waitForRecovery()
	recovery = time.Since(restarted)

	var lags samples
	for began := time.Now(); time.Since(began) < calmTime(); time.Sleep(100 * time.Millisecond) {
		lag := r.measureLag()
		if lag >= maxLag {
			log.Print("the lag is too high: ", lag)
		}
		lags = append(lags, lag)
	}
	r.lags = append(r.lags, lags...)

	log.Printf("recovered in %.1f s; peak memory %d MB; lag: %v",
		recovery.Seconds(), peakMegabytes(r.processes[mirrorProcess]), lags)
	return recovery
}

// waitForRecovery defines the end of a fault: all members are ready, and the mirror has caught up.
func (r *mirrorRun) waitForRecovery() {
	r.source.waitUntilReady()
	r.waitUntilReady()

	r.waitFor("the mirror to catch up", func(context.Context) error {
		if lag := r.measureLag(); lag >= maxLag {
			return fmt.Errorf("the lag is %v", lag)
		}
		return nil
	})
	r.waitUntilCurrent()
}

// measureLag returns the time from etcd's acknowledgement of a write until the standby serves it.
func (r *mirrorRun) measureLag() time.Duration {
	var written, mirrored int64
	r.waitFor("a write", func(ctx context.Context) error {
		response, err := r.source.operator.Put(ctx, markerKey, "")
		if err == nil {
			written = response.Header.Revision
		}
		return err
	})
	acknowledged := time.Now()

	for mirrored < written {
		Expect(time.Since(acknowledged) < patience, "the standby stays at revision %d", mirrored)
		r.supervise()
		time.Sleep(10 * time.Millisecond)

		r.waitFor("the standby's revision", func(ctx context.Context) (err error) {
			mirrored, err = currentRevision(ctx, r.operator)
			return err
		})
	}
	return time.Since(acknowledged)
}

// compareEverything needs a source without writes, because leases and users have no revisions.
func (r *mirrorRun) compareEverything() {
	// The short leases must expire, and the mirror must notice that.
	r.sleep(coolDownTime)
	r.waitForRecovery()
	last := r.source.status(r.source.members[0]).Header.Revision

	for _, m := range r.members {
		revision, keys := r.compareKeys(m)
		Expect(revision == last, "%s is at revision %d, and etcd at %d", m.name, revision, last)

		leases := Must(r.compare(m, listLeases))
		users := Must(r.compare(m, listUsers))
		r.report("%s equals etcd at revision %d: %d keys, %d leases, %d users",
			m.name, revision, keys, leases, users)
	}
}
