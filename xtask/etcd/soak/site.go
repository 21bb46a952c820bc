// The cluster, its archiver, and a supervisor that restarts them as systemd would.

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	. "etcdclients/harness"
)

const password = "correct horse"

// A full backup includes the history, which doubles between two compactions. With a whole number of
// minutes, backups would drift slowly through that cycle, and the archive would seem to grow.
const fullInterval = "97s"

type site struct {
	// Every machine, also while the site is being built.
	all     []*machine
	members []*machine
	// The machine that will replace a member, or that of the member that was replaced.
	spare *machine
	// The new member, until its replacement is complete.
	joining  *machine
	archiver *machine
	exits    int
	// Set while the use of resources is measured.
	sampler *sampler
}

func (s *site) found() {
	Must(Run("mount", "-t", "tmpfs", "run", "/run"))
	ip("link set lo up")
	ip("link add name site address 02:00:00:00:00:01 up type bridge")
	ip("address add 10.0.0.254/24 dev site")
	for place, name := range []string{"m1", "m2", "m3", "m4", "archiver"} {
		s.all = append(s.all, newMachine(name, place+1))
	}
	s.spare, s.archiver = s.all[3], s.all[4]

	s.add(s.all[0], "--secure")
	Must(Run(*serverBinary, "resolve", s.all[0].data(), "--bootstrap"))
	s.waitFor("root's credentials", func() error {
		_, err := Run(*cliBinary, "--credentials", path("m1/data/credentials"),
			"cert", "client", "root", "--out", path("root"))
		return err
	})
	for _, m := range s.all[1:3] {
		s.add(m, s.joinFlags()...)
		s.settle()
	}

	// The audit log must fill during the warm-up, or its growth would look like a leak.
	Must(s.cli("config", "set", "audit-size", "1MiB"))

	Check(os.WriteFile(path("password"), []byte(password), 0o600))
	Must(s.cli("role", "add", "apiserver"))
	Must(s.cli("role", "grant", "apiserver", "readwrite", registry, "--prefix"))
	Must(s.cli("user", "add", "apiserver", "--role", "apiserver", "--new-password-file", path("password")))
	Must(s.cli("cert", "client", "apiserver", "--out", path("apiserver")))

	Check(os.Mkdir(path("archive"), 0o755))
	// kv-backup has no metrics, but can log the size of its heap.
	s.archiver.command = []string{"env", "RUST_LOG=warn,kv_backup=info,allocator=trace",
		*backupBinary, "run", path("archive"),
		"--credentials", path("root"), "--endpoints", strings.Join(s.endpoints(), ","),
		"--recipient", Must(Run(*backupBinary, "keygen", path("key"))),
		"--keep", "5min", "--full-interval", fullInterval}
	s.archiver.start()
}

func (s *site) close() {
	for _, m := range s.all {
		m.close()
	}
}

func (s *site) add(m *machine, flags ...string) {
	m.newDisk()
	m.command = append([]string{*serverBinary, "--bind", m.raftAddress(), "--data-dir", m.data(),
		"--metrics-bind", m.metricsAddress()}, flags...)
	m.start()
	s.members = append(s.members, m)
}

func (s *site) joinFlags() []string {
	var addresses []string
	for _, m := range s.members {
		addresses = append(addresses, m.raftAddress())
	}
	return []string{"--join", strings.Join(addresses, ","), "--join-token", Must(s.cli("join-token"))}
}

// replace starts a node on the spare machine, which takes the place of old.
func (s *site) replace(old *machine) {
	flags := append(s.joinFlags(), "--replace", Must(s.listed())[old.raftAddress()][0])
	s.spare.stop(syscall.SIGKILL)
	s.members = slices.DeleteFunc(s.members, func(m *machine) bool { return m == old })
	s.add(s.spare, flags...)
	s.joining, s.spare = s.spare, old
}

// endpoints includes the spare machine, so that no client needs another list later.
func (s *site) endpoints() (addresses []string) {
	for _, m := range s.all[:4] {
		addresses = append(addresses, m.clientAddress())
	}
	return addresses
}

func (s *site) cli(arguments ...string) (string, error) {
	var addresses []string
	for _, m := range s.members {
		addresses = append(addresses, m.clientAddress())
	}
	return cliAt(strings.Join(addresses, ","), arguments...)
}

func cliAt(endpoints string, arguments ...string) (string, error) {
	root := []string{*cliBinary, "--credentials", path("root"), "--endpoints", endpoints, "--timeout", "10s"}
	return Run(append(root, arguments...)...)
}

// listed returns the columns of `member list` by Raft addresses.
func (s *site) listed() (map[string][]string, error) {
	list, err := s.cli("member", "list")
	rows := map[string][]string{}
	for line := range strings.Lines(list) {
		columns := strings.Fields(line)
		rows[columns[1]] = columns
	}
	return rows, err
}

// settle waits until exactly the members vote, and each of them serves linearizable reads.
func (s *site) settle() {
	s.waitFor("a healthy cluster", func() error {
		rows, err := s.listed()
		for _, m := range s.members {
			if len(rows) != len(s.members) || !slices.Contains(rows[m.raftAddress()], "voter") {
				return errors.Join(err, fmt.Errorf("the members are %v", rows))
			}
			if _, err := cliAt(m.clientAddress(), "list", registry, "--count-only"); err != nil {
				return err
			}
		}
		_, err = s.cli("status")
		return err
	})
	s.joining = nil
}

func (s *site) compareStates() error {
	var status struct {
		Nodes []struct {
			Digest string `json:"state_digest"`
		}
	}
	text, err := s.cli("status", "-o", "json")
	if err != nil {
		return err
	}
	Check(json.Unmarshal([]byte(text), &status))
	if digests := slices.Compact(status.Nodes); len(digests) != 1 || digests[0].Digest == "" {
		return errors.New(text)
	}
	return nil
}

// sleep supervises the processes meanwhile, and ends the run if another goroutine has failed.
func (s *site) sleep(duration time.Duration) {
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		Check(context.Cause(running))
		for _, m := range s.all {
			state := m.takeExit()
			if state == nil {
				continue
			}
			// A signal is a panic or the OOM killer. A new node may find no space to start.
			hasReason := m == s.spare || m == s.joining || m.isFailing
			Expect(state.Exited() && hasReason, "%s has ended by itself: %v", m.name, state)
			if m != s.spare {
				log.Printf("%s has ended, and is restarted: %v", m.name, state)
				s.exits++
				time.Sleep(time.Second)
				m.start()
			}
		}

		if s.sampler != nil {
			s.sampler.poll(s)
		}
	}
}

func (s *site) waitFor(what string, attempt func() error) {
	for deadline := time.Now().Add(patience); ; s.sleep(200 * time.Millisecond) {
		err := attempt()
		if err == nil {
			return
		}
		Expect(time.Now().Before(deadline), "waited %v for %s: %v", patience, what, err)
	}
}
