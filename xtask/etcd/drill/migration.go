// The steps that the migrations share. A migration stops all members, so the applications do notice
// it. They must recover by themselves.
//
// Only migrations use TLS, and they have no run on etcd for comparison. The outage lasts from the
// first SIGTERM until the members are ready, and then as long again, but at least 45 seconds. Lost
// locks, failovers, relists and a pause of that length are allowed, but no later call may fail. The
// revision must not fall, nor may the term or the index under one cluster ID.

package main

import (
	"crypto/rand"
	"log"
	"os"
	"slices"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "etcdclients/harness"
)

// Patroni may have to wait for its leader lock to expire, and then for its next cycle.
const recoveryTime = (patroniTTLSeconds + 15) * time.Second

// An origin is a release of etcd from which a migration begins, and to which it may return.
type origin struct {
	version string
	server  server
	etcdutl binary
}

var origins = []*origin{
	{"3.5", etcd35, binaryFlag("etcdutl-3.5")},
	{"3.7", etcd37, binaryFlag("etcdutl-3.7")},
}

// registerMigration registers one operation for each origin.
func registerMigration(name string, perform func(*cluster, *origin)) {
	for _, from := range origins {
		register(operation{
			name:    name + "-" + from.version,
			origin:  from,
			perform: func(c *cluster) { perform(c, from) },
		})
	}
}

// switchTo runs a procedure that leaves all members stopped, and starts them with the next server.
func (c *cluster) switchTo(next server, procedure func()) {
	leader, _ := c.leader()
	before := c.status(leader)
	began := time.Now()

	procedure()
	for _, m := range c.members {
		m.server = next
		c.start(m)
	}
	c.waitUntilReady()
	pause := time.Since(began)
	log.Printf("%s is ready, %.1f s after the first stop", next.name, pause.Seconds())

	for _, m := range c.members {
		expectNoDecrease(before, c.status(m))
	}

	// The backoff of gRPC's clients has grown with the pause.
	c.sleep(max(recoveryTime, pause))
	c.outages = append(c.outages, since(began))

	// Another outage may follow, and must not hide an application that has not recovered.
	c.sleep(2 * callTimeout)
}

func expectNoDecrease(before, after *clientv3.StatusResponse) {
	expect := func(what string, before, after uint64) {
		Expect(after >= before, "the %s has fallen from %d to %d", what, before, after)
	}

	// A watch resumes at its revision, whatever the cluster id is.
	expect("revision", uint64(before.Header.Revision), uint64(after.Header.Revision))
	if after.Header.ClusterId == before.Header.ClusterId {
		expect("term", before.RaftTerm, after.RaftTerm)
		expect("index", before.RaftIndex, after.RaftIndex)
	}
}

// stopTogether shuts members down gracefully and concurrently.
func (c *cluster) stopTogether(members []*member) {
	for _, m := range members {
		log.Print("stopping ", m.name)
		c.processes[m.name].Signal(syscall.SIGTERM)
	}

	// The null signal only waits. A second SIGTERM would cut the shutdown short.
	for _, m := range members {
		c.stopProcess(m.name, syscall.Signal(0))
	}
}

// restore replaces each data directory. The new token gives the cluster another id.
func (c *cluster) restore(to *origin, snapshot string, flags ...string) {
	command := []string{
		*to.etcdutl.path, "snapshot", "restore", snapshot, "--initial-cluster-token=" + rand.Text(),
	}

	for _, m := range c.members {
		Check(os.RemoveAll(m.dataDir))
		Must(Run(slices.Concat(command, flags, c.identityFlags(m))...))
	}
}
