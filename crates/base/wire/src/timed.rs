//! [`TimedReader`]: reads whose timeout is independent of signals.

use std::io::{self, ErrorKind, Read};
use std::time::{Duration, Instant};

use crate::transport::Transport;

/// A socket rejects a timeout of zero.
const SHORTEST_WAIT: Duration = Duration::from_micros(1);

/// Reads from a blocking transport, and fails once its socket has been silent for a timeout.
///
/// Linux interrupts a read with a timeout for every handled signal, even with `SA_RESTART`, and
/// when a stopped process continues. A plain retry would start the whole timeout again. Here,
/// signals neither end the wait nor extend it.
///
/// A read fails with `Interrupted` only if bytes have arrived that cannot be decoded yet. The
/// caller can then check a deadline of its own, and read again.
#[derive(Debug)]
#[non_exhaustive]
pub struct TimedReader<'a> {
    stream: &'a dyn Transport,
    timeout: Duration,
}

impl<'a> TimedReader<'a> {
    /// Creates a reader. Every read overwrites the read timeout of the socket.
    pub fn new(stream: &'a dyn Transport, timeout: Duration) -> Self {
        Self { stream, timeout }
    }
}

impl Read for TimedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let began = Instant::now();
        let mut left = self.timeout;

        loop {
            // With no time left, read once more: bytes may have arrived while this process was
            // stopped.
            self.stream.socket().set_read_timeout(Some(left.max(SHORTEST_WAIT)))?;
            match self.stream.receive_step(buffer) {
                Err(error) if is_signal(&error) => {}
                result => return result,
            }

            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            left = self.timeout.saturating_sub(began.elapsed());
        }
    }
}

/// A transport also reports a partial record as `Interrupted`, but without an error number.
fn is_signal(error: &io::Error) -> bool {
    error.kind() == ErrorKind::Interrupted && error.raw_os_error().is_some()
}
