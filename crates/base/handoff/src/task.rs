//! [`Task`]: work that a sender can do in place of a sleeping thread.
//!
//! Waking a thread costs more than a few microseconds of work. So the thread that *owns* a task
//! leaves it in a [`Slot`] while it sleeps, and a sender may borrow it from there.
//!
//! Invariants:
//! 1. A step begins after each item that is sent, and at each deadline, until the task finishes.
//! 2. No sender waits for another thread's step, or runs more than [`MAX_BORROWED_STEPS`]. Under
//!    load, the task thus stays with its owner, and runs in parallel with the senders.
//! 3. Only the owner drops the task, and sees its panics. A task may join its senders' threads.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{fmt, mem, thread};

use crossbeam_utils::sync::{Parker, Unparker};

/// One step for the sender's own item, and the others for items that arrive meanwhile.
const MAX_BORROWED_STEPS: usize = 3;

/// The consumer of a parker's queues: see [`Parker::run`](crate::Parker::run).
pub trait Task: Any + Send {
    /// Handles queued items, without blocking. Returns when the next step is due if nothing more is
    /// sent, which is now if items are left. Returns `None` if the task has finished.
    fn step(&mut self) -> Option<Instant>;
}

/// The result of a step, or its panic.
type Outcome = thread::Result<Option<Instant>>;

/// Passes a task between its owner and the senders. It is never locked during a step.
#[derive(Default)]
pub(crate) struct Slot(Mutex<State>);

#[derive(Default)]
enum State {
    /// The owner has the task, if there is one.
    #[default]
    Owned,
    /// The owner sleeps, until this time at the latest.
    Idle(Box<dyn Task>, Instant),
    /// A sender runs a step. Other items may have been sent since that began.
    Borrowed { has_new_items: bool },
    /// A sender runs a step, and the owner waits for its end.
    Recalled,
    /// A sender has left the task to the owner, and has woken it.
    Returned(Box<dyn Task>, Outcome),
}

impl Slot {
    /// Runs `task` as its owner, until it finishes.
    pub(crate) fn run(&self, mut task: Box<dyn Task>, parker: &Parker) -> Box<dyn Task> {
        while let Some(due_at) = task.step() {
            if due_at <= Instant::now() {
                continue;
            }

            *self.lock() = State::Idle(task, due_at);
            parker.park_deadline(due_at);

            task = match self.recall(parker) {
                (task, Ok(Some(_))) => task,
                (task, Ok(None)) => return task,
                (_task, Err(panic)) => resume_unwind(panic),
            };
        }
        task
    }

    /// Takes the task back, with the outcome of its latest step.
    fn recall(&self, parker: &Parker) -> (Box<dyn Task>, Outcome) {
        loop {
            let mut state = self.lock();
            match mem::take(&mut *state) {
                State::Idle(task, due_at) => return (task, Ok(Some(due_at))),
                State::Returned(task, outcome) => return (task, outcome),
                State::Owned | State::Borrowed { .. } | State::Recalled => *state = State::Recalled,
            }

            drop(state);
            parker.park();
        }
    }

    /// Causes a step for an item that was just queued, on this thread if the task is idle.
    pub(crate) fn step(&self, owner: &Unparker) {
        let mut state = self.lock();
        match mem::replace(&mut *state, State::Borrowed { has_new_items: false }) {
            State::Idle(task, wakes_at) => {
                drop(state);
                self.run_borrowed(task, wakes_at, owner);
            }
            State::Borrowed { .. } => *state = State::Borrowed { has_new_items: true },
            // The owner's next step is still to begin.
            other @ (State::Recalled | State::Returned(..)) => *state = other,
            State::Owned => {
                *state = State::Owned;
                drop(state);
                owner.unpark();
            }
        }
    }

    fn run_borrowed(&self, mut task: Box<dyn Task>, wakes_at: Instant, owner: &Unparker) {
        for steps in 1.. {
            let outcome = catch_unwind(AssertUnwindSafe(|| task.step()));
            let may_owner_sleep = matches!(outcome, Ok(Some(due_at)) if due_at >= wakes_at);

            let mut state = self.lock();
            match *state {
                State::Borrowed { has_new_items: false } if may_owner_sleep => {
                    *state = State::Idle(task, wakes_at);
                    return;
                }
                State::Borrowed { .. } if may_owner_sleep && steps < MAX_BORROWED_STEPS => {
                    *state = State::Borrowed { has_new_items: false };
                }
                _ => {
                    *state = State::Returned(task, outcome);
                    drop(state);
                    return owner.unpark();
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
