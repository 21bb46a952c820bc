//! [`Reception`]: serves the Raft port of a node that has no network yet.
//!
//! It responds to inquiries, so that other nodes need not guess from silence. It admits nobody, and
//! notes who calls: members keep calling one that is gone.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raft_lifecycle::{Caller, Response};
use wire::frame::FrameReader;
use wire::transport::Transport;

use crate::handshake::{self, HandshakeError, Purpose};
use crate::inbound_connections::MAX_UNIDENTIFIED;
use crate::inquiry::write_response;
use crate::security::Security;
use crate::sync::lock;

/// The pause between two checks for a caller.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);

/// The time for each step of a caller.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum length of an HTTP request.
const MAX_REQUEST_BYTES: usize = 4096;

/// Serves a listener until it is dropped. The listener stays open.
#[doc(hidden)]
#[derive(Debug)]
pub struct Reception {
    state: Arc<ReceptionState>,
    thread: Option<JoinHandle<()>>,
}

/// What a reception shares with the threads that serve its connections.
#[derive(Debug)]
struct ReceptionState {
    security: Security,
    response: Mutex<Response>,
    /// The response to HTTP requests.
    page: Mutex<String>,
    callers: Mutex<Vec<Caller>>,
    /// The last node that has failed in TLS, after it had asked for the server name of the nodes.
    untrusted_caller: Mutex<Option<IpAddr>>,
    is_closed: AtomicBool,
}

impl Reception {
    /// Starts to give this response to every inquiry.
    ///
    /// # Errors
    ///
    /// If the listener fails, or no thread can be started.
    pub fn start(
        listener: &TcpListener,
        security: Security,
        response: Response,
    ) -> io::Result<Self> {
        let listener = listener.try_clone()?;
        listener.set_nonblocking(true)?;

        let state = Arc::new(ReceptionState {
            security,
            response: Mutex::new(response),
            page: Mutex::default(),
            callers: Mutex::default(),
            untrusted_caller: Mutex::default(),
            is_closed: AtomicBool::new(false),
        });

        let thread = thread::Builder::new().name("raft-net-wait".into()).spawn({
            let state = Arc::clone(&state);
            move || accept(&state, &listener)
        })?;
        Ok(Self { state, thread: Some(thread) })
    }

    /// Changes the response.
    pub fn respond_with(&self, response: Response) {
        *lock(&self.state.response) = response;
    }

    /// Responds to HTTP requests with this text. Other stores speak HTTP on their peer ports, so
    /// such a request tells them apart from a node.
    pub fn respond_to_http_with(&self, page: String) {
        *lock(&self.state.page) = page;
    }

    /// Returns the nodes that have called since the last time.
    pub fn take_callers(&self) -> Vec<Caller> {
        std::mem::take(&mut lock(&self.state.callers))
    }

    /// Returns a node that has called since the last time, and whose certificates do not match.
    pub fn take_untrusted_caller(&self) -> Option<IpAddr> {
        lock(&self.state.untrusted_caller).take()
    }
}

impl Drop for Reception {
    fn drop(&mut self) {
        self.state.is_closed.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}

impl ReceptionState {
    fn note(&self, caller: Caller) {
        let mut callers = lock(&self.callers);
        if callers.len() < MAX_UNIDENTIFIED && !callers.contains(&caller) {
            callers.push(caller);
        }
    }
}

fn accept(state: &Arc<ReceptionState>, listener: &TcpListener) {
    while !state.is_closed.load(Ordering::Relaxed) {
        let Ok((stream, remote)) = listener.accept() else {
            thread::park_timeout(ACCEPT_PAUSE);
            continue;
        };

        // Each connection has a thread, so that a silent caller does not block the others. The
        // threads are counted by their references to the state.
        if Arc::strong_count(state) <= MAX_UNIDENTIFIED {
            let state = Arc::clone(state);
            // A caller that is not served tries again.
            let _ = thread::Builder::new().spawn(move || serve(&state, stream, remote.ip()));
        }
    }

    // A failure is harmless: a network that takes over the listener sets the mode itself.
    let _ = listener.set_nonblocking(false);
}

fn serve(state: &ReceptionState, stream: TcpStream, remote: IpAddr) -> Result<(), HandshakeError> {
    stream.set_nonblocking(false)?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let secured = state.security.accept(Arc::new(stream), TIMEOUT);
    #[cfg(feature = "tls")]
    if matches!(secured, Err(HandshakeError::Untrusted(_))) {
        *lock(&state.untrusted_caller) = Some(remote);
    }
    let stream = secured?.stream;

    let mut frames = FrameReader::new(handshake::MAX_BODY_BYTES);
    let body = match handshake::read_frame(&*stream, &mut frames, TIMEOUT) {
        Err(_) if frames.unread().starts_with(b"GET ") => {
            return Ok(serve_http(state, &*stream, frames.unread().to_vec())?);
        }
        // Perhaps a member of a secure cluster, whose certificates were on this node's volume.
        Err(HandshakeError::Tls(why)) if frames.unread().starts_with(&handshake::TLS_RECORD) => {
            state.note(Caller::secured(remote.to_string()));
            return Err(HandshakeError::Tls(why));
        }
        body => body?,
    };

    let (protocol, Ok(hello)) = handshake::read_hello(&body)? else { return Ok(()) };
    if let Some(caller) = hello.caller(protocol.purpose, remote) {
        state.note(caller);
    }
    if protocol.purpose == Purpose::Inquiry {
        let response = lock(&state.response).clone();
        write_response(&*stream, response)?;
    }
    Ok(())
}

fn serve_http(
    state: &ReceptionState,
    mut stream: &dyn Transport,
    mut request: Vec<u8>,
) -> io::Result<()> {
    // Closing a socket with unread input would reset the connection.
    while !request.ends_with(b"\r\n\r\n") && request.len() < MAX_REQUEST_BYTES {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        request.extend(byte);
    }

    let page = lock(&state.page).clone();
    stream.write_all(page.as_bytes())?;
    stream.end_sending()
}
