// A takeover and its undo, which discards the writes in between.

package main

import (
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	. "etcdclients/harness"
)

func init() {
	registerMigration("undo", undo)
}

func undo(c *cluster, to *origin) {
	takeOver(c)

	c.switchTo(to.server, func() {
		c.stopTogether(c.members)

		snapshot := c.dataPath("undo.db")
		Check(os.Rename(newestRetiredDatabase(c, to), snapshot))
		c.restore(to, snapshot,
			"--skip-hash-check", "--bump-revision=1000000000", "--mark-compacted")
	})
}

func newestRetiredDatabase(c *cluster, of *origin) string {
	revision := func(file string) int64 {
		var status struct{ Revision int64 }
		output := Must(Run(*of.etcdutl.path, "snapshot", "status", file, "--write-out=json"))
		Check(json.Unmarshal([]byte(output), &status))
		return status.Revision
	}

	files := c.each(func(m *member) string {
		return filepath.Join(m.dataDir, "member/before-takeover-1/snap/db")
	})
	return slices.MaxFunc(files, func(a, b string) int {
		return cmp.Compare(revision(a), revision(b))
	})
}
