//! Tests that a connection keeps its deadline while signals or partial TLS records interrupt reads.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::kv_proto::Rpc;
use kv_client::{Connection, ConnectionError, Deadline};
use rustix::io::Errno;
use wire::transport::Transport;

use crate::fake::Fake;

const LONG: Duration = Duration::from_mins(1);
const INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Cause {
    Signal,
    PartialRecord,
}

/// A socket whose next reads are each interrupted after [`INTERVAL`].
#[derive(Debug)]
struct Interrupted {
    socket: TcpStream,
    cause: Cause,
    pending: AtomicUsize,
}

impl Transport for Interrupted {
    fn socket(&self) -> &TcpStream {
        &self.socket
    }

    fn receive(&self, buffer: &mut [u8]) -> io::Result<usize> {
        // Like TLS, this waits for the whole record.
        loop {
            match self.receive_step(buffer) {
                Err(error) if error.raw_os_error().is_none() => {}
                result => return result,
            }
        }
    }

    fn receive_step(&self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pending.load(Ordering::SeqCst) == 0 {
            return self.socket.receive(buffer);
        }

        self.pending.fetch_sub(1, Ordering::SeqCst);
        thread::sleep(INTERVAL);
        match self.cause {
            Cause::Signal => Err(Errno::INTR.into()),
            Cause::PartialRecord => Err(ErrorKind::Interrupted.into()),
        }
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send(bytes)
    }

    fn send_now(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send_now(bytes)
    }
}

/// Waits `timeout` for a response that the client can read only after `count` interruptions.
fn wait(timeout: Duration, count: usize, cause: Cause) -> Result<(), ConnectionError> {
    let server = Fake::store();
    let socket = TcpStream::connect(&server.address)?;
    let stream = Arc::new(Interrupted { socket, cause, pending: AtomicUsize::new(0) });

    let patience = Deadline::after(LONG);
    let mut connection = Connection::over(stream.clone(), &patience)?;
    connection.queue(Rpc::Time, &patience)?;
    connection.flush(&patience)?;

    stream.pending.store(count, Ordering::SeqCst);
    connection.next_response(&Deadline::after(timeout)).map(drop)
}

#[test]
fn regular_signals_do_not_extend_a_deadline() {
    assert_eq!(wait(5 * INTERVAL, 100, Cause::Signal), Err(ConnectionError::TimedOut));
}

#[test]
fn a_slow_record_does_not_extend_a_deadline() {
    assert_eq!(wait(5 * INTERVAL, 100, Cause::PartialRecord), Err(ConnectionError::TimedOut));
}

#[test]
fn no_interruption_ends_a_wait_before_its_deadline() {
    assert_eq!(wait(LONG, 5, Cause::Signal), Ok(()));
    assert_eq!(wait(LONG, 5, Cause::PartialRecord), Ok(()));
}
