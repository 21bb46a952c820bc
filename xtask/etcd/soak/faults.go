// The faults. Each returns a function that ends it.

package main

import (
	"errors"
	"io/fs"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	. "etcdclients/harness"
)

const maxFaultTime = 20 * time.Second

type chaos struct {
	*site
	random *rand.Rand
	counts map[string]int
}

type fault struct {
	name          string
	endsProcesses bool
	inject        func(c *chaos, victim *machine) (heal func())
}

// Two at a time are injected in this order. A replacement is first, because it needs a quorum.
var faults = []fault{
	{"replace", true, (*chaos).replaceMember},
	{"flip", true, (*chaos).flipBits},
	{"fill", false, func(_ *chaos, m *machine) func() { return fill(m) }},
	{"fill-all", false, func(c *chaos, _ *machine) func() { return fill(c.members...) }},
	{"stop", true, func(_ *chaos, m *machine) func() { return stop(syscall.SIGTERM, m) }},
	{"kill", true, func(_ *chaos, m *machine) func() { return stop(syscall.SIGKILL, m) }},
	{"kill-all", true, func(c *chaos, _ *machine) func() { return stop(syscall.SIGKILL, c.members...) }},
	{"kill-archiver", true, func(c *chaos, _ *machine) func() { return stop(syscall.SIGKILL, c.archiver) }},
	{"pause", false, pause},
	{"partition", false, (*chaos).partition},
}

// strike injects one or two faults, and heals them after a while. It returns their names.
func (c *chaos) strike(allowed []fault) string {
	count := min(1+c.random.IntN(2), len(allowed))
	chosen := c.random.Perm(len(allowed))[:count]
	slices.Sort(chosen)
	var (
		names []string
		heals []func()
	)
	for _, place := range chosen {
		fault, victim := allowed[place], c.members[c.random.IntN(len(c.members))]
		log.Printf("injecting %s, with the victim %s", fault.name, victim.name)
		names, heals = append(names, fault.name), append(heals, fault.inject(c, victim))
		c.counts[fault.name]++
	}
	c.sleep(time.Duration(c.random.Int64N(int64(maxFaultTime))))
	for _, heal := range slices.Backward(heals) {
		heal()
	}
	return strings.Join(names, " and ")
}

// failingOr prefers the member with the failing disk. No cluster survives damage on all of them.
func (c *chaos) failingOr(victim *machine) *machine {
	for _, m := range c.members {
		if m.isFailing {
			return m
		}
	}
	return victim
}

func (c *chaos) replaceMember(victim *machine) func() {
	old := c.failingOr(victim)
	c.replace(old)
	if c.random.IntN(2) == 0 {
		old.stop(syscall.SIGKILL)
	}
	return func() {}
}

// flipBits damages some files of the state and the log, and may restart their node.
func (c *chaos) flipBits(victim *machine) func() {
	// Until then, the member that is being replaced may be needed, and may be damaged too.
	c.settle()
	m := c.failingOr(victim)
	m.isFailing = true
	files := Must(filepath.Glob(filepath.Join(m.data(), "state.*")))
	files = append(files, Must(filepath.Glob(filepath.Join(m.data(), "*.raft")))...)
	for range 3 {
		name, place := files[c.random.IntN(len(files))], c.random.Float64()
		// The node may have just removed it.
		if err := flipBit(name, place); !errors.Is(err, fs.ErrNotExist) {
			Check(err)
		}
	}
	if c.random.IntN(2) == 0 {
		return stop(syscall.SIGKILL, m)
	}
	return func() {}
}

// flipBit changes the file at this fraction of its size.
func flipBit(name string, place float64) error {
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	offset, content := int64(place*float64(Must(file.Stat()).Size())), []byte{0}
	if count, _ := file.ReadAt(content, offset); count == 0 {
		return nil
	}
	log.Printf("flipping a bit of byte %d of %s", offset, name)
	content[0] ^= 1 << (offset % 8)
	Must(file.WriteAt(content, offset))
	return file.Sync()
}

// fill takes the last free block of each disk, as another program could.
func fill(machines ...*machine) func() {
	var names []string
	for _, m := range machines {
		file := Must(os.Create(filepath.Join(m.disk(), "ballast")))
		err := syscall.Fallocate(int(file.Fd()), 0, 0, diskBytes)
		Expect(errors.Is(err, syscall.ENOSPC), "cannot fill the disk of %s: %v", m.name, err)
		Check(file.Close())
		names = append(names, file.Name())
	}
	return func() {
		for _, name := range names {
			// Two faults may have filled the same disk.
			Check(os.RemoveAll(name))
		}
	}
}

func stop(signal syscall.Signal, machines ...*machine) func() {
	for _, m := range machines {
		m.signal(signal)
	}
	for _, m := range machines {
		// A second SIGTERM would cut the shutdown short.
		m.stop(syscall.SIGCONT)
	}
	return func() {
		for _, m := range machines {
			m.start()
		}
	}
}

func pause(_ *chaos, victim *machine) func() {
	victim.signal(syscall.SIGSTOP)
	return func() { victim.signal(syscall.SIGCONT) }
}

// partition cuts the victim off from one or all of the other machines. Clients still reach it.
func (c *chaos) partition(victim *machine) func() {
	others := slices.DeleteFunc(slices.Clone(c.members), func(m *machine) bool { return m == victim })
	if c.random.IntN(2) == 0 {
		others = others[:1]
	} else {
		others = append(others, c.spare, c.archiver)
	}
	// With a wrong hardware address, packets vanish without an error.
	for _, m := range others {
		ip("-n %s neigh replace %s dev eth0 lladdr 02:00:00:00:00:ff nud permanent", victim.name, m.host)
	}
	return func() {
		for _, m := range others {
			ip("-n %s neigh delete %s dev eth0", victim.name, m.host)
		}
	}
}
