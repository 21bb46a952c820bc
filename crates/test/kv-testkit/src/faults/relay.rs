//! TCP relays in the process of the test, which can hold back what they carry.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kv_proto::FrameReader;

/// Forwards the connections of a local port to another address. Dropping it closes the port.
#[derive(Debug)]
pub struct Relay {
    pub(super) port: u16,
    is_closed: Arc<AtomicBool>,
    accepted: Arc<AtomicU64>,
}

impl Relay {
    /// Forwards everything, like `etcd gateway`.
    pub fn forward(listener: TcpListener, target: String) -> Self {
        Self::listen(listener, target, |caller, node| {
            carry_both_ways(caller, node, || false, || copy(node, caller, || false))
        })
    }

    /// Forwards everything, and lets `change` edit each part of a response as it arrives.
    pub fn rewriting(target: String, change: impl Fn(&mut [u8]) + Clone + Send + 'static) -> Self {
        Self::start(target, move |mut caller, mut node| {
            let mut buffer = vec![0; 64 << 10];
            carry_both_ways(
                caller,
                node,
                || false,
                || {
                    while let count @ 1.. = node.read(&mut buffer)? {
                        change(&mut buffer[..count]);
                        caller.write_all(&buffer[..count])?;
                    }
                    caller.shutdown(Shutdown::Write)
                },
            )
        })
    }

    /// Sends `response` to a caller that begins with `request`, and forwards all others.
    pub fn intercepting(target: String, request: &'static str, response: &'static str) -> Self {
        Self::start(target, move |mut caller, node| {
            let mut first = [0; 1024];
            let count = caller.peek(&mut first)?;
            if !first[..count].starts_with(request.as_bytes()) {
                return carry_both_ways(caller, node, || false, || copy(node, caller, || false));
            }

            // Closing with unread bytes would reset the connection.
            caller.read_exact(&mut first[..count])?;
            caller.write_all(response.as_bytes())
        })
    }

    /// Connects each caller with `target`, and passes both sockets to `carry`, the caller's first.
    pub(super) fn start(
        target: String,
        carry: impl Fn(&TcpStream, &TcpStream) -> io::Result<()> + Clone + Send + 'static,
    ) -> Self {
        Self::listen(TcpListener::bind("127.0.0.1:0").unwrap(), target, carry)
    }

    fn listen(
        listener: TcpListener,
        target: String,
        carry: impl Fn(&TcpStream, &TcpStream) -> io::Result<()> + Clone + Send + 'static,
    ) -> Self {
        let port = listener.local_addr().unwrap().port();
        let relay = Self { port, is_closed: Arc::default(), accepted: Arc::default() };

        let accepted = Arc::clone(&relay.accepted);
        let is_closed = Arc::clone(&relay.is_closed);
        thread::spawn(move || {
            let callers = listener.incoming().take_while(|_| !is_closed.load(Ordering::SeqCst));
            for caller in callers.flatten() {
                accepted.fetch_add(1, Ordering::SeqCst);
                let target = target.clone();
                let carry = carry.clone();
                thread::spawn(move || {
                    let node = TcpStream::connect(target)?;
                    caller.set_nodelay(true)?;
                    node.set_nodelay(true)?;
                    carry(&caller, &node)
                });
            }
        });
        relay
    }

    pub(super) fn accepted_connections(&self) -> u64 {
        self.accepted.load(Ordering::SeqCst)
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(self.address());
    }
}

/// Carries what the caller sends, while `respond` serves the other direction.
pub(super) fn carry_both_ways(
    caller: &TcpStream,
    node: &TcpStream,
    is_cut: impl Fn() -> bool + Send,
    respond: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = copy(caller, node, is_cut);
            node.shutdown(Shutdown::Write)
        });
        let _ = respond();
        caller.shutdown(Shutdown::Both)
    })
}

/// Copies bytes to the end of the stream. As in a real network, neither side is told of a cut, and
/// the bytes that were sent meanwhile arrive after it.
pub(super) fn copy(
    mut from: &TcpStream,
    mut to: &TcpStream,
    is_cut: impl Fn() -> bool,
) -> io::Result<()> {
    let mut buffer = [0; 16_000];
    loop {
        let count = from.read(&mut buffer);
        hold_while(&is_cut);
        match count? {
            0 => return Ok(()),
            count => to.write_all(&buffer[..count])?,
        }
    }
}

pub(super) fn hold_while(is_cut: impl Fn() -> bool) {
    while is_cut() {
        thread::sleep(Duration::from_millis(20));
    }
}

/// Waits for the body of the next frame.
pub(super) fn next_frame(frames: &mut FrameReader, mut from: &TcpStream) -> io::Result<Vec<u8>> {
    loop {
        if let Some(body) = frames.next_frame().map_err(io::Error::other)? {
            return Ok(body.to_vec());
        }
        if frames.fill(&mut from)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

pub(super) fn send_frame(mut to: &TcpStream, body: &[u8]) -> io::Result<()> {
    let mut frame = Vec::new();
    wire::frame::write_frame(&mut frame, &(), &[body]).unwrap();
    to.write_all(&frame)
}
