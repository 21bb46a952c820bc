//! [`Offer`]: what a member has to take over, and how the members tell each other.
//!
//! They use their Raft ports, with the same TLS, before a node runs there. The request is one that
//! etcd answers too, so that a member which still runs etcd gives itself away.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use etcd_file::WalSummary;
use log::debug;
use wire::transport::Transport;
use wire_tls::PeerTls;

const REQUEST: &[u8] = b"GET /version HTTP/1.0\r\nQuorate-Takeover: 1\r\n\r\n";

/// The first word of a response. The numbers of an [`Offer`] follow.
const RESPONSE: &str = "offer";

const MAX_RESPONSE_BYTES: u64 = 4096;

/// The time limit for each step of a request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two checks for a caller.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// The state of one stopped etcd member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) wal: WalSummary,
    /// What etcd calls the consistent index.
    pub(super) applied_index: u64,
    pub(super) revision: u64,
}

/// What runs at the address of a member.
pub(super) enum Response {
    Offer(Offer),
    Etcd,
}

impl Offer {
    fn encode(&self) -> String {
        let Self { wal, applied_index, revision } = *self;
        let WalSummary { member_id, cluster_id, last_unapplied, is_closed } = wal;
        let is_closed = u8::from(is_closed);
        format!(
            "{RESPONSE} {cluster_id} {member_id} {applied_index} {revision} {last_unapplied} \
             {is_closed}\n"
        )
    }

    fn decode(text: &str) -> Option<Self> {
        // Without the end of the line, a number may have lost digits.
        let words = text.strip_prefix(RESPONSE)?.strip_suffix('\n')?.split_whitespace();
        let numbers: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let &[cluster_id, member_id, applied_index, revision, last_unapplied, closed] =
            numbers.first_chunk()?;
        let wal = WalSummary { member_id, cluster_id, last_unapplied, is_closed: closed == 1 };
        Some(Self { wal, applied_index, revision })
    }
}

/// Asks whatever listens at `address`.
pub(super) fn ask(address: &str, tls: Option<&PeerTls>) -> io::Result<Response> {
    let mut socket = Err(ErrorKind::NotFound.into());
    for resolved in addresses::resolve(address, TIMEOUT)? {
        socket = socket.or_else(|_: io::Error| TcpStream::connect_timeout(&resolved, TIMEOUT));
    }
    let socket = Arc::new(socket?);
    let stream: Arc<dyn Transport> = match tls {
        Some(tls) => tls.client().connect(socket, address, TIMEOUT)?,
        None => socket,
    };
    stream.socket().set_read_timeout(Some(TIMEOUT))?;
    (&*stream).write_all(REQUEST)?;
    let mut response = Vec::new();
    let read = (&*stream).take(MAX_RESPONSE_BYTES).read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response);
    if response.contains("\"etcdserver\"") {
        return Ok(Response::Etcd);
    }
    let other = || read.err().unwrap_or_else(|| io::Error::other("unexpected response"));
    Offer::decode(&response).map(Response::Offer).ok_or_else(other)
}

/// Responds with an offer until it is dropped. Then the port is free.
pub(super) struct Offering {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Offering {
    pub(super) fn start(
        listener: TcpListener,
        offer: Offer,
        tls: Option<PeerTls>,
    ) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let is_over = Arc::new(AtomicBool::new(false));
        let must_stop = Arc::clone(&is_over);
        let serve = move || {
            while !must_stop.load(Ordering::Relaxed) {
                let Ok((socket, caller)) = listener.accept() else {
                    thread::sleep(ACCEPT_PAUSE);
                    continue;
                };
                if let Err(why) = respond(socket, &offer, tls.as_ref()) {
                    debug!("{caller} did not ask for this member's state: {why}");
                }
            }
        };
        let thread = thread::Builder::new().name("takeover".into()).spawn(serve)?;
        Ok(Self { is_over, thread: Some(thread) })
    }
}

impl Drop for Offering {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn respond(socket: TcpStream, offer: &Offer, tls: Option<&PeerTls>) -> io::Result<()> {
    // Callers are served in turn, so a silent one must leave time for the next.
    let timeout = TIMEOUT / 2;
    socket.set_nonblocking(false)?;
    let stream: Arc<dyn Transport> = match tls {
        Some(tls) => tls.server().accept(Arc::new(socket))?.complete(timeout)?,
        None => Arc::new(socket),
    };
    stream.socket().set_read_timeout(Some(timeout))?;
    // Byte by byte, because a running node or an etcd may send less, and then wait.
    for expected in REQUEST {
        let mut byte = [0];
        (&*stream).read_exact(&mut byte)?;
        if byte != [*expected] {
            return Err(io::Error::other("unexpected request"));
        }
    }
    (&*stream).write_all(offer.encode().as_bytes())?;
    stream.end_sending()
}
