// Package harness has what the soak and the drill share: failure handling, and child processes.
//
// Both are scripts in which almost every step can fail, and any failure ends the run. So a failure
// unwinds its goroutine, as it does in a test, and they import this package with a dot.
package harness

import (
	"context"
	"fmt"
)

// A failure unwinds its goroutine up to Guard.
type failure struct{ error }

// Guard runs a task, and passes its failure to abort.
func Guard(abort context.CancelCauseFunc, task func()) {
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case failure:
			abort(cause.error)
		default:
			panic(cause)
		}
	}()
	task()
}

// Check fails the task if there is an error.
func Check(err error) {
	if err != nil {
		panic(failure{err})
	}
}

// Must returns the value, or fails the task.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Expect fails the task with a message unless a condition holds.
func Expect(holds bool, format string, arguments ...any) {
	if !holds {
		Check(fmt.Errorf(format, arguments...))
	}
}
