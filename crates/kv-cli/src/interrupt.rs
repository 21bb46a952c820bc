//! Defers Ctrl-C and SIGTERM while the program has to clean up before it exits.

use std::io;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use log::warn;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::{flag, low_level};

/// Whether the next signal ends the program at once.
static ENDS_PROGRAM: AtomicBool = AtomicBool::new(true);

/// The deferred signal, or 0.
static PENDING: AtomicUsize = AtomicUsize::new(0);

/// While this guard exists, the first signal is only recorded. A second one ends the program.
#[derive(Debug)]
pub(crate) struct Deferral(());

/// Defers signals from now on, and discards an earlier one.
pub(crate) fn defer() -> Deferral {
    static REGISTERED: Once = Once::new();
    REGISTERED.call_once(|| {
        if let Err(error) = [SIGINT, SIGTERM].into_iter().try_for_each(register) {
            warn!(
                "cannot install signal handlers, so Ctrl-C will exit without cleaning up: {error}"
            );
        }
    });
    PENDING.store(0, Ordering::SeqCst);
    ENDS_PROGRAM.store(false, Ordering::SeqCst);
    Deferral(())
}

impl Drop for Deferral {
    fn drop(&mut self) {
        ENDS_PROGRAM.store(true, Ordering::SeqCst);
    }
}

/// The order matters: the conditional default action must see the flag as it was before this signal
/// sets it.
fn register(signal: i32) -> io::Result<()> {
    flag::register_conditional_default(signal, &ENDS_PROGRAM)?;
    flag::register(signal, &ENDS_PROGRAM)?;
    flag::register_usize(signal, &PENDING, signal.unsigned_abs() as usize)?;
    Ok(())
}

/// Returns whether a deferred signal is pending, until [`take`] removes it.
pub(crate) fn is_pending() -> bool {
    PENDING.load(Ordering::Relaxed) != 0
}

/// Removes and returns the deferred signal.
pub(crate) fn take() -> Option<i32> {
    i32::try_from(PENDING.swap(0, Ordering::SeqCst)).ok().filter(|signal| *signal != 0)
}

/// Returns whether the signal asks the program to end, and not only the current command.
pub(crate) fn is_final(signal: i32) -> bool {
    signal == SIGTERM
}

/// Ends the program with the default action of the signal, so that the parent process sees the
/// cause.
pub(crate) fn end_by(signal: i32) {
    // Fails only for an unknown signal.
    let _ = low_level::emulate_default_handler(signal);
}
