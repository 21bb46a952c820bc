// A rolling upgrade from the previous release. Further rounds are rolling restarts.

package main

func init() {
	register(operation{name: "upgrade", startsOnPrevious: true, perform: upgrade})
}

func upgrade(c *cluster) {
	for _, m := range c.members {
		c.stop(m)
		m.server = c.store.current

		c.start(m)
		c.settle()
	}
}
