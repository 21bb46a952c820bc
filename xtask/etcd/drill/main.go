// Command drill asks whether applications notice an operation on their store, such as a rolling
// reboot. `cargo xtask drill` starts it in namespaces of its own, and has the flags' defaults.
//
// A trial is one operation on a new cluster of Quorate or of etcd. The operation (op_*.go) acts on
// the cluster as an operator would. The applications (app_*.go) know nothing about it: they keep
// working, and each writes what it notices in a record. The verdict follows from those records.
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
	writeRate      = flag.Int("rate", 0, "the writes per second of the background traffic")
	rounds         = flag.Int("rounds", 0, "how often each operation is performed")
	downtime       = flag.Duration("downtime", 0, "for how long a rebooting member is down")

	patroniBinary = flag.String("patroni", "", "the path of patroni")
	postgresDir   = flag.String("postgres", "", "the directory of PostgreSQL's binaries")
	listsBinaries = flag.Bool("list-binaries", false, "only list the binaries that are needed")
	keepsLogs     = flag.Bool("keep-logs", false, "keep the logs of a drill that passes")
)

func main() {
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
