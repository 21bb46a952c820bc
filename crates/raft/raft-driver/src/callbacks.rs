//! Runs the program's closures on the threads of a node.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Runs a closure that cannot change the node's state. Returns `None` if it panics: the panic hook
/// has reported that, and the thread continues.
pub fn run<T>(callback: impl FnOnce() -> T) -> Option<T> {
    let was_running = IS_RUNNING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(callback));
    IS_RUNNING.set(was_running);
    result.ok()
}

/// Returns true within [`run`], where waiting for a node's threads may deadlock.
pub fn is_running() -> bool {
    IS_RUNNING.get()
}
