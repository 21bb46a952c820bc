// A takeover, and the migration back to etcd that keeps all writes.

package main

import (
	"context"
	"io"
	"os"

	. "etcdclients/harness"
)

func init() {
	registerMigration("way-back", migrateBack)
}

func migrateBack(c *cluster, to *origin) {
	takeOver(c)

	c.switchTo(to.server, func() {
		// Without its followers, the leader has every acknowledged write, and commits no more.
		leader, _ := c.leader()
		c.stopTogether(c.except(leader))

		snapshot := c.dataPath("back.db")
		saveSnapshot(c, leader, snapshot)
		c.stop(leader)
		c.restore(to, snapshot)
	})
}

func saveSnapshot(c *cluster, from *member, path string) {
	ctx, cancel := context.WithTimeout(c.ctx, patience)
	defer cancel()
	client := c.connectTo(from)
	defer client.Close()

	snapshot := Must(client.SnapshotWithVersion(ctx)).Snapshot
	defer snapshot.Close()

	file := Must(os.Create(path))
	defer file.Close()
	Must(io.Copy(file, snapshot))
}
