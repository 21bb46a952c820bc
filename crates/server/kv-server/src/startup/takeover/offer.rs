//! [`Offer`]: what a member has to take over, and how the members tell each other.
//!
//! They use their Raft ports, with the same TLS, before a node runs there. The request is one that
//! etcd responds to as well, which reveals a member that still runs etcd.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use etcd_file::{HighWater, WalSummary};
use wire::transport::Transport;
use wire_tls::PeerTls;

const REQUEST: &[u8] = b"GET /version HTTP/1.0\r\nQuorate-Takeover: 1\r\n\r\n";

/// The first word of a response. The numbers of an [`Offer`] follow.
const RESPONSE: &str = "offer";

const MAX_RESPONSE_BYTES: u64 = 4096;

/// The time limit for each step of a request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// The state of one stopped etcd member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) wal: WalSummary,
    /// What etcd calls the consistent index.
    pub(super) applied_index: u64,
    pub(super) revision: u64,
    /// Identifies the snapshot from which several members were restored; otherwise 0.
    pub(super) fingerprint: u32,
    /// The member is about to convert its database, or is converting it.
    pub(super) claims: bool,
}

/// What runs at the address of a member.
pub(super) enum Response {
    Offer(Offer),
    Etcd,
}

impl Offer {
    pub(super) fn encode(&self) -> String {
        let Self { wal, applied_index, revision, fingerprint, claims } = *self;
        let WalSummary { member_id, cluster_id, last_unapplied, is_closed, is_restored, .. } = wal;
        let HighWater { term, index } = wal.high_water;
        let [is_closed, is_restored, claims] = [is_closed, is_restored, claims].map(u8::from);
        format!(
            "{RESPONSE} {cluster_id} {member_id} {applied_index} {revision} {last_unapplied} \
             {is_closed} {is_restored} {fingerprint} {claims} {term} {index}\n"
        )
    }

    fn decode(text: &str) -> Option<Self> {
        // Without the end of the line, a number may have lost digits.
        let words = text.strip_prefix(RESPONSE)?.strip_suffix('\n')?.split_whitespace();
        let numbers: Vec<u64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;

        // Later releases may append numbers.
        let (&[cluster_id, member_id, applied_index, revision, last_unapplied, closed], rest) =
            numbers.split_first_chunk()?;
        let &[restored, fingerprint, claims, term, index] = rest.first_chunk()?;
        let high_water = HighWater { term, index };

        let [is_closed, is_restored, claims] = [closed, restored, claims].map(|it| it == 1);
        let wal = WalSummary {
            member_id,
            cluster_id,
            last_unapplied,
            is_closed,
            is_restored,
            high_water,
        };
        Some(Self {
            wal,
            applied_index,
            revision,
            fingerprint: fingerprint.try_into().ok()?,
            claims,
        })
    }
}

/// Requests the offer of the member at `address`.
pub(super) fn ask(address: &str, tls: Option<&PeerTls>) -> io::Result<Response> {
    // Use the first resolved address that accepts a connection.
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
    // A read error does not matter if the offer has arrived completely.
    match Offer::decode(&response) {
        Some(offer) => Ok(Response::Offer(offer)),
        None => Err(read.err().unwrap_or_else(|| io::Error::other("unexpected response"))),
    }
}
