//! Tests a connection whose reads are interrupted. Linux interrupts a read with a timeout for every
//! handled signal, even with `SA_RESTART`, and when a stopped process continues.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::kv_proto::Rpc;
use kv_client::{Connection, ConnectionError, Deadline};
use wire::transport::Transport;

use crate::fake::Fake;

const LONG: Duration = Duration::from_mins(1);

/// A socket whose next reads each fail with `Interrupted` after `interval`.
#[derive(Debug)]
struct Signalled {
    socket: TcpStream,
    interval: Duration,
    pending_signals: AtomicUsize,
}

impl Transport for Signalled {
    fn socket(&self) -> &TcpStream {
        &self.socket
    }

    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pending_signals.load(Ordering::SeqCst) == 0 {
            return self.socket.receive(buffer);
        }

        self.pending_signals.fetch_sub(1, Ordering::SeqCst);
        thread::sleep(self.interval);
        Err(ErrorKind::Interrupted.into())
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send(bytes)
    }

    fn send_now(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send_now(bytes)
    }
}

/// Waits `timeout` for a response that the client can read only after all `signals`.
fn wait(timeout: Duration, signals: usize, interval: Duration) -> Result<(), ConnectionError> {
    let server = Fake::store();
    let socket = TcpStream::connect(&server.address)?;
    let stream = Arc::new(Signalled { socket, interval, pending_signals: AtomicUsize::new(0) });

    let patience = Deadline::after(LONG);
    let mut connection = Connection::over(stream.clone(), &patience)?;
    connection.queue(Rpc::Time, &patience)?;
    connection.flush(&patience)?;

    // The response has arrived before the timeout starts, so the server's speed does not matter.
    stream.socket.set_read_timeout(None)?;
    stream.socket.peek(&mut [0])?;

    stream.pending_signals.store(signals, Ordering::SeqCst);
    connection.next_response(&Deadline::after(timeout)).map(drop)
}

#[test]
fn regular_signals_do_not_extend_a_deadline() {
    let waited = wait(Duration::from_millis(50), 100, Duration::from_millis(10));

    assert_eq!(waited, Err(ConnectionError::TimedOut));
}

#[test]
fn signals_do_not_end_a_wait_before_its_deadline() {
    assert_eq!(wait(LONG, 5, Duration::from_millis(10)), Ok(()));
}

#[test]
fn a_process_that_was_stopped_beyond_its_deadline_reads_the_response_that_has_arrived() {
    assert_eq!(wait(Duration::from_secs(2), 1, Duration::from_millis(2100)), Ok(()));
}
