//! Waits for conditions. Tests poll instead of sleeping, so they pass on a machine of any speed.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The timeout of operations that normally take a moment.
pub const TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls until `poll` returns a value. Panics after [`TIMEOUT`].
#[track_caller]
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let Ok(value) = poll_until_timeout(|| poll().ok_or(())) else {
        panic!("waited {TIMEOUT:?} for {what}");
    };
    value
}

/// Polls until `poll` succeeds. Panics with the last error after [`TIMEOUT`].
#[track_caller]
pub fn wait_for_ok<T, E: Debug>(what: &str, poll: impl FnMut() -> Result<T, E>) -> T {
    match poll_until_timeout(poll) {
        Ok(value) => value,
        Err(error) => panic!("waited {TIMEOUT:?} for {what}: {error:?}"),
    }
}

/// Polls until `condition` holds. Panics after [`TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

/// Waits until a counter has grown by `more`. The timeout applies to each increment.
#[track_caller]
pub fn wait_for_more(counter: &AtomicU64, more: u64) {
    let start = counter.load(Ordering::SeqCst);
    for reached in start..start + more {
        wait_until("progress", || counter.load(Ordering::SeqCst) > reached);
    }
}

fn poll_until_timeout<T, E>(mut poll: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = poll();
        if result.is_ok() || Instant::now() >= deadline {
            return result;
        }
        thread::sleep(POLL_INTERVAL);
    }
}
