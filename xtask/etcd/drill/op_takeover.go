// A takeover in place. Further rounds restart all members together.

package main

func init() {
	registerMigration("takeover", func(c *cluster, _ *origin) { takeOver(c) })
}

func takeOver(c *cluster) {
	c.switchTo(c.store.current, func() { c.stopTogether(c.members) })
}
