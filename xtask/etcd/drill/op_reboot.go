// A rolling reboot, as after a kernel update.

package main

import (
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	. "etcdclients/harness"
)

func init() {
	register(operation{name: "reboot", perform: reboot})
}

func reboot(c *cluster) {
	for _, m := range c.members {
		c.stop(m)
		evictFromPageCache(m.dataDir)
		c.sleep(*downtime)

		c.start(m)
		c.settle()
	}
}

func evictFromPageCache(dir string) {
	Check(filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}

		file := Must(os.Open(path))
		defer file.Close()

		// The kernel evicts only clean pages.
		Check(file.Sync())
		return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
	}))
}
