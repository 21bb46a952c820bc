// A switch to a standby. The applications keep their addresses, through `etcd gateway`.
//
// Unlike in the other migrations, they must also keep their locks and watches. The API server
// and one ledger log in with certificates, and the others with passwords.

package main

import (
	_ "embed"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	. "etcdclients/harness"
)

const maxSwitchPause = 2 * time.Second

//go:embed stop_source.sh
var stopSourceScript []byte

func init() {
	const claim = "writes paused for at most %v, with no lost write or lock, failover, relist, " +
		"missed event or restart"
	registerStandby("switch", fmt.Sprintf(claim, maxSwitchPause), runSwitch)
}

func runSwitch(t *trial, from *origin) {
	t.maxWritePause = maxSwitchPause
	// Otherwise the pause of a caller would mostly consist of its own interval.
	t.retryDelay = 100 * time.Millisecond

	t.bootstrapAged(from.server)
	setUpLedgers(t)

	t.underApplications(func() {
		// A member of etcd may reject a new watch because it has not yet applied the login.
		for _, record := range t.records {
			record.forgetRelists()
		}

		s := startStandby(t)
		t.sleep(warmUpTime)
		t.report("kv-cli: %s", s.switchOver(from))
	})
	reportWritePauses(t)
}

// reportWritePauses tells the pause of the switch from those of an overloaded machine.
func reportWritePauses(t *trial) {
	var atSwitch, otherwise time.Duration
	for _, record := range t.records {
		for _, pause := range record.writePauses() {
			if slices.ContainsFunc(t.outages, pause.overlaps) {
				atSwitch = max(atSwitch, pause.duration())
			} else {
				otherwise = max(otherwise, pause.duration())
			}
		}
	}

	t.report("longest pause of any writer: %.2f s at the switch, %.2f s at other times",
		atSwitch.Seconds(), otherwise.Seconds())
}

// switchOver returns the last line of the command's output.
func (s standby) switchOver(from *origin) string {
	before := s.source.status(s.source.members[0])
	began := time.Now()

	s.startMigrate("switch", "--stop-source="+s.stopSourceCommand(from))
	output := s.expectSuccess("switch")
	log.Printf("the switch has taken %.2f s, with its checks", time.Since(began).Seconds())
	s.source.outages = append(s.source.outages, period{began, time.Now().Add(maxSwitchPause)})

	s.expectSuccess(mirrorProcess)
	for _, m := range s.source.members {
		s.stopProcess(m.name, syscall.Signal(0))
	}
	for _, m := range s.source.members {
		expectNoDecrease(before, s.source.status(m))
	}
	return output[strings.LastIndex(output, "\n")+1:]
}

// expectSuccess waits for a process to exit by itself, and returns its output.
func (s *site) expectSuccess(name string) string {
	process := s.processes[name]
	Expect(process.Stop(syscall.Signal(0), patience), "the %s does not exit", name)
	delete(s.processes, name)

	output := Must(os.ReadFile(s.logFile(name)))
	Expect(process.Exit().Success(), "the %s has failed: %v: %s", name, process.Exit(), output)
	return strings.TrimSpace(string(output))
}

// stopSourceCommand returns a shell command. The gateways that it starts exit with the site.
func (s standby) stopSourceCommand(from *origin) string {
	script := s.dataPath("stop_source.sh")
	Check(os.WriteFile(script, stopSourceScript, 0o644))

	pidFile := s.dataPath("gateways.pid")
	Check(os.WriteFile(pidFile, nil, 0o644))
	s.spawn(func() {
		<-s.ctx.Done()
		killOrphans(pidFile)
	})

	addresses := strings.Join(s.each((*member).clientAddress), ",")
	words := []string{"sh", script, *from.server.path, addresses, pidFile, s.logFile("gateways")}
	for _, m := range s.source.members {
		words = append(words, fmt.Sprint(s.processes[m.name].Pid(), "=", m.clientAddress()))
	}

	for index, word := range words {
		words[index] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return strings.Join(words, " ")
}

// killOrphans can wait for the processes because the drill, as process 1, has inherited them.
func killOrphans(pidFile string) {
	for pid := range strings.FieldsSeq(string(Must(os.ReadFile(pidFile)))) {
		process := Must(os.FindProcess(Must(strconv.Atoi(pid))))
		if process.Kill() == nil {
			_, _ = process.Wait()
		}
	}
}
