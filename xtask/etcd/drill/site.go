// The processes, goroutines and files of one trial, which all end with it.

package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	. "etcdclients/harness"
)

const (
	// Anything that takes longer than this would need an operator.
	patience     = 3 * time.Minute
	pollInterval = 250 * time.Millisecond
)

type site struct {
	// The first failure of the drill itself, on any goroutine, cancels this and is its cause.
	ctx   context.Context
	abort context.CancelCauseFunc

	dir   string
	tasks sync.WaitGroup
	// The processes that should be running, by name. Only the trial's own goroutine uses them.
	processes map[string]*Process
}

func newSite(ctx context.Context, dir string) *site {
	ctx, abort := context.WithCancelCause(ctx)
	s := &site{ctx: ctx, abort: abort, dir: dir, processes: map[string]*Process{}}
	Check(os.MkdirAll(s.dataPath(""), 0o755))
	return s
}

// close leaves only the logs.
func (s *site) close() {
	s.abort(nil)
	for name := range s.processes {
		s.stopProcess(name, syscall.SIGKILL)
	}

	s.tasks.Wait()
	Check(os.RemoveAll(s.dataPath("")))
}

func (s *site) dataPath(name string) string { return filepath.Join(s.dir, "data", name) }
func (s *site) logFile(name string) string  { return filepath.Join(s.dir, name+".log") }

// spawn runs a task in the background. The task must return when the context is cancelled.
func (s *site) spawn(task func()) {
	s.tasks.Go(func() { Guard(s.abort, task) })
}

func (s *site) startProcess(name string, command *exec.Cmd) {
	s.processes[name] = Start(command, s.logFile(name))
}

func (s *site) stopProcess(name string, signal syscall.Signal) {
	hasExited := s.processes[name].Stop(signal, patience)
	Expect(hasExited, "%s ignores the signal %q", name, signal)
	delete(s.processes, name)
}

// sleep ends the trial if a goroutine fails or a process exits meanwhile.
func (s *site) sleep(duration time.Duration) {
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(pollInterval) {
		s.supervise()
	}
}

func (s *site) supervise() {
	Check(context.Cause(s.ctx))
	for name, process := range s.processes {
		exit := process.Exit()
		Expect(exit == nil, "%s has exited by itself: %v", name, exit)
	}
}

// waitFor retries a call until it succeeds.
func (s *site) waitFor(what string, attempt call) {
	for deadline := time.Now().Add(patience); ; s.sleep(pollInterval) {
		err := attempt.withTimeout(s.ctx)
		if err == nil {
			return
		}
		Expect(time.Now().Before(deadline), "waited %v for %s: %v", patience, what, err)
	}
}

// wait returns false if the context is cancelled before the duration has passed.
func wait(ctx context.Context, duration time.Duration) bool {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
