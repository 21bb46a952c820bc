//! Tests what a `TimedReader` counts as silence.

use std::io::{self, ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;
use std::{thread, vec};

use wire::timed::TimedReader;
use wire::transport::Transport;

const TIMEOUT: Duration = Duration::from_millis(20);

/// The number of this error on Linux and macOS.
const EINTR: i32 = 4;

#[derive(Clone, Copy, Debug)]
enum Step {
    SignalAfter(Duration),
    PartialRecord,
    Byte(u8),
}

/// A transport that plays its steps, and then ends.
#[derive(Debug)]
struct Scripted {
    socket: TcpStream,
    steps: Mutex<vec::IntoIter<Step>>,
}

impl Transport for Scripted {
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
        let step = self.steps.lock().expect("no panic").next();
        match step {
            Some(Step::SignalAfter(delay)) => {
                thread::sleep(delay);
                Err(io::Error::from_raw_os_error(EINTR))
            }
            Some(Step::PartialRecord) => Err(ErrorKind::Interrupted.into()),
            Some(Step::Byte(byte)) => [byte].as_slice().read(buffer),
            None => Ok(0),
        }
    }

    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send(bytes)
    }

    fn send_now(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.send_now(bytes)
    }
}

fn read_all(steps: Vec<Step>) -> Result<Vec<u8>, ErrorKind> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound socket");
    let socket = TcpStream::connect(address).expect("a listener");
    let stream = Scripted { socket, steps: Mutex::new(steps.into_iter()) };

    let mut bytes = Vec::new();
    let read = TimedReader::new(&stream, TIMEOUT).read_to_end(&mut bytes);
    read.map(|_| bytes).map_err(|error| error.kind())
}

#[test]
fn signals_do_not_restart_the_timeout() {
    let steps = vec![Step::SignalAfter(TIMEOUT / 2); 10];

    assert_eq!(read_all(steps), Err(ErrorKind::TimedOut));
}

#[test]
fn a_partial_record_between_signals_restarts_the_timeout() {
    let mut steps = [Step::SignalAfter(TIMEOUT / 2), Step::PartialRecord].repeat(10);
    steps.push(Step::Byte(7));

    assert_eq!(read_all(steps), Ok(vec![7]));
}

#[test]
fn a_process_that_was_stopped_beyond_the_timeout_reads_once_more() {
    let steps = vec![Step::SignalAfter(2 * TIMEOUT), Step::Byte(7)];

    assert_eq!(read_all(steps), Ok(vec![7]));
}
