// Command drill asks whether applications notice an operation on their store, such as a rolling
// reboot. `cargo xtask drill` starts it in namespaces of its own, and has the flags' defaults.
//
// A trial is one operation on a new cluster of Quorate or of etcd. The operation (op_*.go) acts on
// the cluster as an operator would. The applications (app_*.go) know nothing about it: they keep
// working, and each writes what it notices in a record. The verdict follows from those records.
//
// Quorate runs with etcd's flags, and with no option of its own. Every application knows all three
// endpoints. A call has a timeout of five seconds, and only the retries of its client library. The
// next member is stopped five seconds after all members pass /readyz. Use an otherwise idle
// machine, because a lack of CPU time also makes calls time out.
//
// The report has these columns. Only Quorate is judged, and any count fails it unless noted.
//
//   - failed: failed calls, except those in the next two columns.
//   - in flight (allowed): failed calls that were pending at a member during its shutdown, and
//     began at most a second after its SIGTERM. The error must say that the server has stopped or
//     closed the connection, and a known gRPC peer must be that member.
//   - in outage (allowed): failed calls during a migration; see migration.go.
//   - longest pause (up to five seconds): the longest that a caller waited for a success, or a
//     watcher for the event of an acknowledged write.
//   - lost locks: sessions that expired or lost their key, and a recreated leader key of Patroni.
//   - failovers: promotions of a PostgreSQL server, counted by its timeline.
//   - relists: watches that could not resume, including those of the API server's watch caches.
//   - missed: acknowledged writes that a watcher learned of neither by an event nor by a relist.
//   - duplicate: events that arrived twice or out of order.
//
// With --alerts, the report also lists every alert that was pending or firing; see alerts.go.
//
// The operations include reboot, replace and upgrade. The migrations takeover, way-back and undo
// have etcd's version as a suffix, as in takeover-3.5 or undo-3.7. So do mirror, dry-run and
// switch, which use a standby. To add an operation, copy op_upgrade.go.
//
// Everything runs on one machine. A member that is down refuses connections, whereas a machine that
// is down would drop the packets.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	. "etcdclients/harness"
)

var (
	operationNames = flag.String("operations", "", "the operations, with commas; empty for all")
	storeNames     = flag.String("stores", "", "quorate, etcd or both, with a comma")
	dataBytes      = flag.Int("data-bytes", 0, "the total size of the stored pods")
	keyCount       = flag.Int("keys", 0, "the number of stored pods; 0 for pods of the usual size")
	writeRate      = flag.Int("rate", 0, "the writes per second of the background traffic")
	rounds         = flag.Int("rounds", 0, "how often each operation is performed")
	downtime       = flag.Duration("downtime", 0, "for how long a rebooting member is down")
	faultTime      = flag.Duration("duration", 0, "for how long a mirror runs under faults")

	patroniBinary = flag.String("patroni", "", "the path of patroni")
	postgresDir   = flag.String("postgres", "", "the directory of PostgreSQL's binaries")
	listsBinaries = flag.Bool("list-binaries", false, "only list the binaries that are needed")
	keepsLogs     = flag.Bool("keep-logs", false, "keep the logs of a drill that passes")
)

// The absolute paths of Prometheus' rule files.
var alertRules []string

func main() {
	flag.Func("alert-rules", "a rule file for Prometheus; repeatable", func(path string) error {
		alertRules = append(alertRules, path)
		return nil
	})
	flag.Parse()
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)

	Guard(fail, func() {
		plans := selectPlans()
		if *listsBinaries {
			listBinaries(plans)
		} else {
			drill(plans)
		}
	})
}

func fail(cause error) {
	fmt.Println("FAIL:", cause)
	os.Exit(1)
}

// A plan says what a trial does.
type plan struct {
	operation operation
	store     store
}

func (p plan) String() string { return p.operation.name + " on " + p.store.name }

func (p plan) isMonitored() bool { return alertRules != nil && !p.operation.isMigration() }

func (p plan) initialServer() server {
	if p.operation.isMigration() {
		return p.operation.origin.server
	}
	if p.operation.startsOnPrevious {
		return p.store.previous
	}
	return p.store.current
}

func selectPlans() (plans []plan) {
	for _, operation := range selectOperations(*operationNames) {
		for name := range strings.SplitSeq(*storeNames, ",") {
			store, exists := stores[name]
			Expect(exists, "there is no store %q: use quorate or etcd", name)

			// etcd has no counterpart of a migration.
			if store.isJudged || !operation.isMigration() {
				plans = append(plans, plan{operation, store})
			}
		}
	}
	return plans
}

// listBinaries tells the launcher what to build, so that it need not know the operations.
func listBinaries(plans []plan) {
	for _, plan := range plans {
		fmt.Println(plan.initialServer().name)
		fmt.Println(plan.store.current.name)
		if plan.operation.isMigration() {
			fmt.Println(cli.name)
		}
		if plan.operation.isMigration() && !plan.operation.usesStandby {
			fmt.Println(plan.operation.origin.etcdutl.name)
		}
	}
}

func drill(plans []plan) {
	Expect(os.Getpid() == 1, "this needs its own network: start it with 'cargo xtask drill'")
	Must(Run("ip", "link", "set", "lo", "up"))
	work := newWorkDirectory()

	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer cancel()

	var results []result
	for _, plan := range plans {
		result := runTrial(ctx, plan, work)
		Check(context.Cause(ctx))

		result.print(os.Stdout)
		results = append(results, result)
	}

	summary, err := verdict(results)
	isIncomplete := slices.ContainsFunc(results, func(r result) bool { return r.err != nil })
	if err != nil || isIncomplete || *keepsLogs {
		fmt.Println("The logs are kept in", work)
	} else {
		Check(os.RemoveAll(work))
	}

	Check(err)
	fmt.Println("ok:", summary)
}

func newWorkDirectory() string {
	var fileSystem unix.Statfs_t
	Check(unix.Statfs(os.TempDir(), &fileSystem))
	Expect(fileSystem.Type != unix.TMPFS_MAGIC,
		"%s is in memory, so no start would be cold: set TMPDIR to a disk", os.TempDir())

	// PostgreSQL runs as another user.
	work := Must(os.MkdirTemp("", "kv-drill-"))
	Check(os.Chmod(work, 0o755))

	log.Print("the logs are in ", work)
	return work
}
