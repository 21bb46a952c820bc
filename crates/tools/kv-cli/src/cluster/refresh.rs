//! Reruns a command every second, for `status --watch` and `top --watch`.

use std::io::{self, IsTerminal, Write};
use std::thread;
use std::time::{Duration, Instant};

use crate::failure::Failure;
use crate::interrupt;
use crate::output::written;

const INTERVAL: Duration = Duration::from_secs(1);

/// The interval between two checks for a signal.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Moves to the top left corner of the terminal and clears it.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

/// Prints a result every second until Ctrl-C. On a terminal, each one replaces the one before. A
/// failure is reported, and the loop continues: the cluster may recover.
pub(crate) fn every_second(
    out: &mut impl Write,
    mut print: impl FnMut(&mut Vec<u8>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let _deferral = interrupt::defer();
    let is_terminal = io::stdout().is_terminal();

    loop {
        let next = Instant::now() + INTERVAL;

        // The page is buffered, so that the last one stays visible while a node is slow to respond.
        let mut page = if is_terminal { CLEAR.to_vec() } else { Vec::new() };
        let result = print(&mut page);
        written(out.write_all(&page).and_then(|()| out.flush()))?;
        if let Err(failure) = result {
            failure.report();
        }

        while Instant::now() < next && !interrupt::is_pending() {
            thread::sleep(CHECK_INTERVAL);
        }
        if interrupt::is_pending() {
            // A signal is the normal way to stop the command.
            return Ok(());
        }
    }
}
