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
		freeze := []string{*cli.path, "migrate", "freeze", "--endpoints=" + c.endpoints()}
		Must(Run(append(freeze, c.security.cliFlags()...)...))

		snapshot := c.dataPath("back.db")
		saveSnapshot(c, c.members[0], snapshot)
		c.stopTogether(c.members)
		c.restore(to, snapshot, "--bump-revision=1", "--mark-compacted")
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
