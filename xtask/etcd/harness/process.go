// Child processes: commands that run to completion, and servers.

package harness

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// Run returns the standard output of a command.
func Run(arguments ...string) (string, error) {
	output, err := exec.Command(arguments[0], arguments[1:]...).Output()
	if exit, isExit := errors.AsType[*exec.ExitError](err); isExit {
		err = fmt.Errorf("%q: %w: %s%s", arguments, err, output, exit.Stderr)
	}
	return strings.TrimSpace(string(output)), err
}

// A Process runs in the background.
type Process struct {
	command *exec.Cmd
	exited  chan struct{}
}

// Start starts a command, and appends its output to a file.
func Start(command *exec.Cmd, logFile string) *Process {
	output := Must(os.OpenFile(logFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644))
	defer output.Close()
	command.Stdout = output
	command.Stderr = output
	Check(command.Start())

	p := &Process{command, make(chan struct{})}
	go func() {
		// The result is in ProcessState.
		_ = command.Wait()
		close(p.exited)
	}()
	return p
}

func (p *Process) Pid() int { return p.command.Process.Pid }

// Signal has no effect on a process that has exited.
func (p *Process) Signal(signal syscall.Signal) {
	_ = p.command.Process.Signal(signal)
}

// Stop signals the process, even if it is paused, and returns whether it exits in time.
func (p *Process) Stop(signal syscall.Signal, timeout time.Duration) bool {
	p.Signal(signal)
	p.Signal(syscall.SIGCONT)

	select {
	case <-p.exited:
		return true
	case <-time.After(timeout):
		return false
	}
}

// Exit returns how the process has exited, or nil while it runs.
func (p *Process) Exit() *os.ProcessState {
	select {
	case <-p.exited:
		return p.command.ProcessState
	default:
		return nil
	}
}
