//! SIGINT and SIGTERM ask the command to stop and clean up. A second SIGINT kills it.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level};

use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The signal that has arrived, or 0.
static SIGNAL: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

pub(crate) fn catch() -> Result<(), Failure> {
    let catch = || {
        // Only a second SIGINT kills, because `timeout` sends SIGTERM twice. Handlers run in the
        // order of registration, so the first SIGINT finds the flag unset.
        let has_arrived = Arc::new(AtomicBool::new(false));
        flag::register_conditional_default(SIGINT, Arc::clone(&has_arrived))?;
        flag::register(SIGINT, has_arrived)?;

        [SIGINT, SIGTERM].into_iter().try_for_each(|signal| {
            let number = signal.unsigned_abs() as usize;
            flag::register_usize(signal, Arc::clone(&SIGNAL), number).map(drop)
        })
    };
    catch().map_err(|why| Failure::unavailable(format!("cannot handle signals: {why}")))
}

/// Also stops when the terminal closes, unless `nohup` has started the process.
pub(crate) fn catch_hangup() -> Result<(), Failure> {
    if platform::ignores_hangup() {
        return Ok(());
    }

    let caught = flag::register_usize(SIGHUP, Arc::clone(&SIGNAL), SIGHUP.unsigned_abs() as usize);
    caught.map(drop).map_err(|why| Failure::unavailable(format!("cannot handle SIGHUP: {why}")))
}

pub(crate) fn is_stopping() -> bool {
    SIGNAL.load(Ordering::Relaxed) != 0
}

/// Fails once a signal has arrived.
pub(crate) fn check() -> Result<(), Failure> {
    if is_stopping() { Err(Failure::unavailable("interrupted by a signal")) } else { Ok(()) }
}

/// Sleeps, but only until a signal arrives.
pub(crate) fn sleep(duration: Duration) {
    sleep_unless(duration, || false);
}

/// As [`sleep`], and only until `is_over` returns true. Returns true if the time has passed.
pub(crate) fn sleep_unless(duration: Duration, is_over: impl Fn() -> bool) -> bool {
    let start = Instant::now();
    while !is_stopping() && !is_over() {
        let Some(rest) = duration.checked_sub(start.elapsed()) else { return true };
        thread::sleep(rest.min(POLL_INTERVAL));
    }
    false
}

/// Terminates the process with the signal that it has caught, so that a shell stops its script.
pub(crate) fn exit_if_interrupted() {
    if let Ok(signal @ 1..) = i32::try_from(SIGNAL.load(Ordering::Relaxed)) {
        let _ = low_level::emulate_default_handler(signal);
    }
}
