// A process with its own network namespace, memory limit and disk.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	. "etcdclients/harness"
)

const (
	memoryBytes = 512 << 20
	diskBytes   = 2 << 30
)

type machine struct {
	name, host string
	// The directory of its control group.
	group   string
	command []string
	// Nil while it is stopped.
	process *Process
	// Its disk flips bits, so its node may have a reason to exit.
	isFailing bool
}

func newMachine(name string, number int) *machine {
	m := &machine{name: name, host: fmt.Sprint("10.0.0.", number), group: newGroup(name)}
	ip("netns add %s", name)
	ip("link add name %s master site up type veth peer name eth0 netns %[1]s", name)
	ip("-n %s address add %s/24 dev eth0", name, m.host)
	ip("-n %s link set eth0 up", name)
	ip("-n %s link set lo up", name)
	return m
}

func ip(format string, arguments ...any) {
	Must(Run(strings.Fields("ip " + fmt.Sprintf(format, arguments...))...))
}

// newGroup creates a control group below that of this process, of version 1 or 2.
func newGroup(name string) string {
	own := string(Must(os.ReadFile("/proc/self/cgroup")))
	root, limit := "/sys/fs/cgroup/memory", "memory.limit_in_bytes"
	_, parent, isVersion1 := strings.Cut(own, ":memory:")
	if !isVersion1 {
		root, limit = "/sys/fs/cgroup", "memory.max"
		_, parent, _ = strings.Cut(own, "0::")
	}
	parent, _, _ = strings.Cut(parent, "\n")
	group := filepath.Join(root, parent, filepath.Base(*work)+"-"+name)
	Check(os.Mkdir(group, 0o755))
	if err := os.WriteFile(filepath.Join(group, limit), []byte(strconv.Itoa(memoryBytes)), 0); err != nil {
		Check(errors.Join(fmt.Errorf("cannot limit the memory: %w", err), os.Remove(group)))
	}
	return group
}

func (m *machine) disk() string           { return path(m.name) }
func (m *machine) data() string           { return path(m.name, "data") }
func (m *machine) raftAddress() string    { return m.host + ":8080" }
func (m *machine) clientAddress() string  { return m.host + ":9080" }
func (m *machine) metricsAddress() string { return m.host + ":9081" }

// newDisk mounts an empty file system, in place of any earlier one.
func (m *machine) newDisk() {
	image := m.disk() + ".img"
	if err := os.Mkdir(m.disk(), 0o755); errors.Is(err, fs.ErrExist) {
		Must(Run("umount", m.disk()))
		Check(os.Remove(image))
	}
	Must(Run("mkfs.ext4", "-q", "-m0", image, fmt.Sprint(diskBytes>>10, "k")))
	Must(Run("mount", "-o", "loop", image, m.disk()))
	m.isFailing = false
}

func (m *machine) start() {
	if m.process != nil {
		return
	}
	// `ip netns exec` would mount another /sys, in which the node cannot find its memory limit.
	enter := []string{"-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, m.group,
		"nsenter", "--net=/run/netns/" + m.name}
	command := exec.Command("sh", append(enter, m.command...)...)
	m.process = Start(command, path(m.name+".log"))
}

func (m *machine) signal(signal syscall.Signal) {
	if m.process != nil {
		m.process.Signal(signal)
	}
}

func (m *machine) stop(signal syscall.Signal) {
	if m.process == nil {
		return
	}
	Expect(m.process.Stop(signal, patience), "%s ignores the signal %q", m.name, signal)
	m.process = nil
}

// takeExit returns how the process has ended, if it has done so by itself.
func (m *machine) takeExit() *os.ProcessState {
	if m.process == nil {
		return nil
	}
	state := m.process.Exit()
	if state != nil {
		m.process = nil
	}
	return state
}

// close removes what would outlive the namespaces.
func (m *machine) close() {
	m.stop(syscall.SIGKILL)
	if err := os.Remove(m.group); err != nil {
		log.Print(err)
	}
}
