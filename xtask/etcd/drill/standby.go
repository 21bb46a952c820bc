// A second cluster, which `kv-cli migrate` makes a standby of the first.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os/exec"
	"slices"
	"strings"
	"time"

	. "etcdclients/harness"
)

const mirrorProcess = "mirror"

var cli = binaryFlag("kv-cli")

// registerStandby registers one operation for each origin.
func registerStandby(name, claim string, run func(*trial, *origin)) {
	for _, from := range origins {
		register(operation{
			name:        name + "-" + from.version,
			origin:      from,
			usesStandby: true,
			run:         func(t *trial) { run(t, from) },
			claim:       claim,
		})
	}
}

type standby struct {
	*cluster
	source *cluster
}

// startStandby returns when the mirror has caught up, and has compared both stores.
func startStandby(t *trial) standby {
	s := standby{&cluster{site: t.site, rack: standbyRack, security: t.security}, t.cluster}
	s.bootstrap(t.store.current)

	began := time.Now()
	s.startMirror()
	s.waitUntilCurrent()
	t.report("first copy and comparison: %.1f s; peak memory of the mirror: %d MB",
		time.Since(began).Seconds(), peakMegabytes(s.processes[mirrorProcess]))
	return s
}

func (c *cluster) endpoints() string { return strings.Join(c.each((*member).clientURL), ",") }

// migrate returns a command line of `kv-cli migrate`.
func (s standby) migrate(action string, flags ...string) []string {
	command := []string{*cli.path, "migrate", action, "--endpoints=" + s.endpoints()}
	return slices.Concat(command, s.security.cliFlags(), flags)
}

// startMigrate starts an action that connects to both clusters. The process gets the action's name.
func (s standby) startMigrate(action string, flags ...string) {
	log.Print("starting the ", action)
	command := s.migrate(action, append(s.security.sourceFlags("nameless"), flags...)...)
	s.startProcess(action, exec.Command(command[0], command[1:]...))
}

func (s standby) startMirror(flags ...string) {
	s.startMigrate(mirrorProcess, append(flags, "--from-etcd="+s.source.endpoints())...)
}

// waitUntilCurrent believes `migrate status`, as an operator would.
func (s standby) waitUntilCurrent() {
	s.waitFor("a current standby", func(context.Context) error {
		output, err := Run(s.migrate("status", "--output=json")...)
		if err != nil {
			return err
		}

		var status struct {
			IsCopying  bool    `json:"is_copying"`
			LagSeconds float64 `json:"lag_seconds"`
			Comparison *struct{ Differences int }
		}
		Check(json.Unmarshal([]byte(output), &status))
		if status.IsCopying || status.LagSeconds > maxLag.Seconds() || status.Comparison == nil {
			return fmt.Errorf("its status is %s", output)
		}

		Expect(status.Comparison.Differences == 0, "the mirror has found differences: %s", output)
		return nil
	})
}
