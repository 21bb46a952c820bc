// An etcd with the traces of a long life, on which each migration begins.

package main

import (
	"context"
	"fmt"
	"log"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "etcdclients/harness"
)

// A new cluster would not reach this term during a trial.
const agedTerm = 20

func (c *cluster) bootstrapAged(etcd server) {
	c.security = newSecurity(c.dataPath("tls"))
	c.bootstrap(etcd)

	log.Print("ageing the cluster")
	// One replacement ends up in a .snap file, and the other one only in the log.
	replaceLeader(c)
	c.writeAndCompact()
	replaceLeader(c)

	// After it has received a snapshot, etcd 3.7 may not serve until it applies another entry.
	c.waitFor("a write", func(ctx context.Context) error {
		return put(ctx, c.operator, "/aged", "value", new(feed))
	})

	for c.status(c.members[0]).RaftTerm < agedTerm {
		c.moveLeader()
	}
	c.enableAuthentication()
}

// writeAndCompact leaves far more log entries than versions of keys.
func (c *cluster) writeAndCompact() {
	const batchSize = 500
	batch := slices.Repeat([][]clientv3.Op{{clientv3.OpPut("/aged", "value")}}, batchSize)

	for range snapshotCount / batchSize {
		c.waitFor("the old writes", func(ctx context.Context) error {
			return commitConcurrently(ctx, c.operator, batch)
		})
		deletion := Must(c.operator.Delete(c.ctx, "/aged"))
		Must(c.operator.Compact(c.ctx, deletion.Header.Revision))

		// An API server records its compactions here. It panics if it has created the key, and an
		// undo then removes it.
		Must(c.operator.Put(c.ctx, "compact_rev_key", fmt.Sprint(deletion.Header.Revision)))
	}
}

func (c *cluster) moveLeader() {
	c.waitFor("a leader change", func(ctx context.Context) error {
		leader, _ := c.leader()
		client := c.connectTo(leader)
		defer client.Close()

		_, err := client.MoveLeader(ctx, c.status(c.except(leader)[0]).Header.MemberId)
		return err
	})
}
