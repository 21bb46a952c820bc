//! Moves the writer step by step, for a simulator in which nothing may happen by itself.
//!
//! Normally a clock tells the writer thread when to continue. A store that was
//! [opened in steps](crate::Store::open_in_steps) uses no clock:
//!
//! 1. The writer is paused, or has ended, except during [`Steps::step`]. So two threads never run
//!    at the same time, and the result depends only on the order of calls.
//! 2. A step writes all waiting changes, or tries to on a full disk, and collects some garbage.

use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// Moves the writer of one store. Clones move the same one.
#[derive(Clone, Default)]
pub struct Steps(Arc<WriterControl>);

#[derive(Default)]
struct WriterControl {
    state: Mutex<WriterState>,
    changed: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum WriterState {
    #[default]
    Running,
    Paused,
    /// The writer runs without steps, because its store is closing, or it has ended.
    Released,
}

impl Steps {
    /// Runs the writer for one step, and waits until it pauses again. Does nothing after the store
    /// was dropped or its file failed.
    pub fn step(&self) {
        let mut state = self.until(|state| state != WriterState::Running);
        if *state == WriterState::Paused {
            *state = WriterState::Running;
            self.0.changed.notify_all();
            drop(state);
            drop(self.until(|state| state != WriterState::Running));
        }
    }

    /// Pauses the writer until the next step.
    pub(crate) fn pause(&self) {
        let mut state = self.lock();
        if *state == WriterState::Running {
            *state = WriterState::Paused;
            self.0.changed.notify_all();
            drop(state);
            drop(self.until(|state| state != WriterState::Paused));
        }
    }

    /// Ends all pauses, now and later.
    pub(crate) fn release(&self) {
        *self.lock() = WriterState::Released;
        self.0.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, WriterState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn until(&self, is_there: impl Fn(WriterState) -> bool) -> MutexGuard<'_, WriterState> {
        let waited = self.0.changed.wait_while(self.lock(), |state| !is_there(*state));
        waited.unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Steps").field(&*self.lock()).finish()
    }
}
