//! [`Listeners`]: the callbacks that the writer thread reports to.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The listeners of a store. They must not wait for its writer.
#[derive(Default)]
pub(crate) struct Listeners(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    is_short: bool,
    of_space: Vec<Box<dyn Fn(bool) + Send>>,
    of_commits: Vec<Box<dyn Fn(Duration) + Send>>,
}

impl Listeners {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `listener` with whether the disk is short of space: now, and after every change.
    pub(crate) fn on_space(&self, listener: impl Fn(bool) + Send + 'static) {
        let mut registry = self.lock();
        listener(registry.is_short);
        registry.of_space.push(Box::new(listener));
    }

    /// Calls `listener` with the time that each batch takes to become durable.
    pub(crate) fn on_commit(&self, listener: impl Fn(Duration) + Send + 'static) {
        self.lock().of_commits.push(Box::new(listener));
    }

    pub(crate) fn is_short(&self) -> bool {
        self.lock().is_short
    }

    pub(super) fn set_short(&self, is_short: bool) {
        let mut registry = self.lock();
        if registry.is_short != is_short {
            registry.is_short = is_short;
            registry.of_space.iter().for_each(|listener| listener(is_short));
        }
    }

    pub(super) fn committed(&self, took: Duration) {
        self.lock().of_commits.iter().for_each(|listener| listener(took));
    }
}

impl fmt::Debug for Listeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listeners")
    }
}
