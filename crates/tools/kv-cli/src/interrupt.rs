//! Defers Ctrl-C, SIGTERM and SIGHUP while the process has to clean up before it exits.
//!
//! A command calls [`defer`], and then polls [`is_pending`] or [`check`] where it can stop safely.
//! Afterwards, `main` calls [`take`] and [`terminate_by`], and the prompt reads its next command.

use std::io;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use log::warn;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::{flag, low_level};

use crate::failure::Failure;

/// Whether the next SIGINT or SIGTERM terminates the process immediately.
static SIGNAL_TERMINATES: AtomicBool = AtomicBool::new(true);

/// Whether SIGHUP terminates the process immediately.
static HANGUP_TERMINATES: AtomicBool = AtomicBool::new(true);

/// The deferred signal, or 0.
static PENDING: AtomicUsize = AtomicUsize::new(0);

/// While this guard exists, the first signal is only recorded. A second one terminates the process.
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
    SIGNAL_TERMINATES.store(false, Ordering::SeqCst);
    Deferral(())
}

/// As [`defer`], and also defers SIGHUP, however often it arrives: when a terminal closes, both the
/// kernel and the shell send it.
pub(crate) fn defer_with_hangup() -> Deferral {
    static REGISTERED: Once = Once::new();

    let deferral = defer();
    REGISTERED.call_once(|| {
        if termination_signals().contains(&SIGHUP)
            && let Err(error) = flag::register_conditional_default(SIGHUP, &HANGUP_TERMINATES)
                .and_then(|_| flag::register_usize(SIGHUP, &PENDING, SIGHUP as usize))
        {
            warn!("cannot install a handler for SIGHUP: {error}");
        }
    });

    HANGUP_TERMINATES.store(false, Ordering::SeqCst);
    deferral
}

/// Returns the signals that ask this process to terminate. Under `nohup`, SIGHUP is not among them:
/// a handler would stop it from being ignored, here and in child processes.
pub(crate) fn termination_signals() -> Vec<i32> {
    if platform::ignores_hangup() { vec![SIGINT, SIGTERM] } else { vec![SIGINT, SIGTERM, SIGHUP] }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        HANGUP_TERMINATES.store(true, Ordering::SeqCst);
        SIGNAL_TERMINATES.store(true, Ordering::SeqCst);
    }
}

/// Installs the handlers for one signal.
///
/// The order matters: the conditional default action must see the flag as it was before this signal
/// sets it.
fn register(signal: i32) -> io::Result<()> {
    flag::register_conditional_default(signal, &SIGNAL_TERMINATES)?;
    flag::register(signal, &SIGNAL_TERMINATES)?;
    flag::register_usize(signal, &PENDING, signal.unsigned_abs() as usize)?;
    Ok(())
}

/// Returns whether a deferred signal is pending, until [`take`] removes it.
pub(crate) fn is_pending() -> bool {
    PENDING.load(Ordering::Relaxed) != 0
}

/// Fails if a deferred signal is pending.
pub(crate) fn check() -> Result<(), Failure> {
    if is_pending() { Err(Failure::Interrupted) } else { Ok(()) }
}

/// Removes the deferred signal, and returns its number.
pub(crate) fn take() -> Option<i32> {
    match PENDING.swap(0, Ordering::SeqCst) {
        0 => None,
        signal => i32::try_from(signal).ok(),
    }
}

/// Returns whether the signal asks the process to exit. Ctrl-C stops only the current command.
pub(crate) fn requests_exit(signal: i32) -> bool {
    signal != SIGINT
}

/// Terminates the process with the default action of the signal, so that the parent process sees
/// the cause.
pub(crate) fn terminate_by(signal: i32) {
    // Fails only for an unknown signal.
    let _ = low_level::emulate_default_handler(signal);
}
