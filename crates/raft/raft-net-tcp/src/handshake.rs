//! The handshake, with which two nodes agree on the purpose of a connection, the cluster, their ids
//! and the version of the protocol. `docs/internals/formats/peer-protocol.md` specifies every byte.
//!
//! The caller sends a [`Hello`], and the called node returns a [`Reply`]; each is one frame of
//! at most [`MAX_BODY_BYTES`]. Both begin with a [`Preamble`]. A refusal has the same form in every
//! version, so that nodes without a common version can at least report that.
//!
//! Both add a [`Claim`] about their data directory, and a [`Profile`], which can be extended
//! without a new version, as [`Details`] are. The reply has the version of the hello. A refusal of
//! that version names the newest one that the called node knows, with which a caller of a later
//! release can try again.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use raft_core::{Index, NodeId, Position, Term};
use raft_lifecycle::{Caller, Party};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wire::codec::{self, CodecError};
use wire::frame::{FrameError, FrameReader, write_frame};
use wire::transport::Transport;

use crate::directory::{Claim, DirectoryId};
use crate::event::{Refusal, RefusalCode};
use crate::introduction::{Introduction, Profile};

/// The newest version of everything after the preamble, the messages included.
pub(crate) const VERSION: u32 = 3;

/// The versions that this release supports.
const SUPPORTED: RangeInclusive<u32> = 3..=VERSION;

/// Stands between the profile and the [`Details`].
const DETAILS_TAG: [u8; 4] = *b"disc";

/// The largest body of a frame in the handshake.
pub(crate) const MAX_BODY_BYTES: usize = 1024;

/// The longest address for clients.
pub(crate) const MAX_CLIENT_ADDRESS_BYTES: usize = 255;

/// The maximum length of the reason in a refusal.
const MAX_REASON_BYTES: usize = 512;

/// The purpose of a connection. Each has its own magic number, with which both frames of the
/// handshake begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Raft messages, until a node stops or the connection breaks.
    Messages,
    /// One snapshot.
    Snapshot,
    /// One [`Roster`](crate::Roster), for any caller.
    Inquiry,
    /// The application's own protocol, between members.
    Requests,
    /// The same for a caller that is no member yet.
    Join,
}

impl Purpose {
    const ALL: [Self; 5] =
        [Self::Messages, Self::Snapshot, Self::Inquiry, Self::Requests, Self::Join];

    fn magic(self) -> [u8; 8] {
        match self {
            Self::Messages => *b"raft-tcp",
            Self::Snapshot => *b"raft-snp",
            Self::Inquiry => *b"raft-ask",
            Self::Requests => *b"raft-req",
            Self::Join => *b"raft-new",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Preamble {
    magic: [u8; 8],
    version: u32,
}

/// The purpose of a connection, and the version of the protocol on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Protocol {
    pub(crate) purpose: Purpose,
    pub(crate) version: u32,
}

impl Protocol {
    /// Returns the protocol in which this node calls a peer.
    pub(crate) fn newest(purpose: Purpose) -> Self {
        Self { purpose, version: VERSION }
    }
}

/// The first frame of a caller.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) cluster_id: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// Where clients reach the caller; empty if there is no such address.
    pub(crate) client_address: String,
    /// Encoded after the other fields.
    #[serde(skip)]
    pub(crate) claim: Claim,
    /// Encoded after the claim.
    #[serde(skip)]
    pub(crate) profile: Profile,
    /// Encoded after the profile, and only by a network with discovery.
    #[serde(skip)]
    pub(crate) details: Option<Details>,
}

/// What a network with [discovery](crate::discovery) adds to its profile. The order of the fields
/// is the format, and later releases may append fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    /// Where peers reach the sender. The host may be unspecified.
    pub(crate) address: String,
    /// The last entry of the sender's log.
    pub(crate) last: WirePosition,
    /// The data directory with which the sender has met the receiver.
    pub(crate) met_directory: Option<DirectoryId>,
    /// The sender and the peers that it is connected to are a majority.
    pub(crate) reaches_majority: bool,
    /// The hash of the cluster's token.
    pub(crate) token: Option<u64>,
    /// The checksum of the name that the sender has on record for the receiver.
    pub(crate) name_on_record: Option<u32>,
    /// How long a connection to the sender may be silent.
    pub(crate) silence_timeout_millis: Option<u32>,
}

/// What the other side of a handshake has said about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credentials<'a> {
    pub(crate) claim: Claim,
    pub(crate) profile: Profile,
    pub(crate) details: Option<&'a Details>,
}

impl Credentials<'_> {
    /// Returns the other side in the form that the admission rules of `raft-lifecycle` take.
    pub(crate) fn party(&self) -> Party {
        Party {
            timeline: self.profile.timeline,
            is_latecomer: false,
            is_empty: self.details.is_some_and(|it| Position::from(it.last) == Position::ORIGIN),
            token: self.details.and_then(|details| details.token),
            name: None,
            name_on_record: self.details.and_then(|details| details.name_on_record),
            directory: self.claim.directory,
            rejoins: self.claim.rejoins,
            on_record: self.details.and_then(|details| details.met_directory),
        }
    }
}

impl Hello {
    pub(crate) fn credentials(&self) -> Credentials<'_> {
        Credentials { claim: self.claim, profile: self.profile, details: self.details.as_ref() }
    }

    /// Returns the sender as a caller that may know something about the receiver.
    pub(crate) fn caller(&self, purpose: Purpose, remote: IpAddr) -> Option<Caller> {
        let to = match (purpose, &self.details) {
            (Purpose::Messages, _) => Some(NodeId::new(self.to)),
            // Only a restored cluster that looks for its members says who is asking.
            (Purpose::Inquiry, Some(_)) => None,
            _ => return None,
        };

        Some(match &self.details {
            Some(Details { address, last, .. }) => {
                let has_entries = Position::from(*last) != Position::ORIGIN;
                Caller::new(reachable(address, remote), to, has_entries)
            }
            None => Caller::new("", to, true),
        })
    }
}

/// Returns `address`, with `ip` in place of an unspecified host. `0.0.0.0` is where a node listens,
/// never where it is reached.
pub(crate) fn reachable(address: &str, ip: IpAddr) -> String {
    match address.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => {
            SocketAddr::new(ip.to_canonical(), address.port()).to_string()
        }
        _ => address.to_owned(),
    }
}

/// A term and an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WirePosition(u64, u64);

impl From<Position> for WirePosition {
    fn from(at: Position) -> Self {
        Self(at.term.get(), at.index.get())
    }
}

impl From<WirePosition> for Position {
    fn from(WirePosition(term, index): WirePosition) -> Self {
        Self::new(Term::new(term), Index::new(index))
    }
}

/// The encoded form of a [`Reply`]. The order of the variants is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum WireReply {
    /// Has the same form in every version.
    Refused { code: u32, sentence: String },
    /// Allows messages. A [`Claim`] and a [`Profile`] follow.
    Accepted { client_address: String },
}

/// The decoded reply of the called node.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The called node accepts the connection.
    Acceptance(Acceptance),
    /// The called node refuses the connection.
    Refused(Refusal),
}

/// The properties of a node that accepts a connection.
#[derive(Debug)]
pub(crate) struct Acceptance {
    /// Where clients reach the node, if it has such an address.
    pub(crate) client_address: Option<String>,
    pub(crate) claim: Claim,
    pub(crate) profile: Profile,
    pub(crate) details: Option<Details>,
}

/// The properties of this node that do not change while it runs.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) node_id: NodeId,
    pub(crate) cluster_id: u64,
    pub(crate) client_address: String,
    pub(crate) claim: Claim,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// The connection broke.
    #[error("{0}")]
    Io(io::Error),
    #[error("it closed the connection during the handshake")]
    Closed,
    #[error("the handshake timed out after {0:?}")]
    TooSlow(Duration),
    #[error("it does not speak the Raft protocol: {0}")]
    ForeignProtocol(String),
    /// One side has rejected the other's certificate, or its lack of TLS.
    #[error("{0}")]
    Tls(String),
    /// Like `Tls`, with a caller that has asked for the host name which only nodes use.
    #[cfg(feature = "tls")]
    #[error("{0}")]
    Untrusted(String),
    /// The application has served the connection.
    #[cfg(feature = "tls")]
    #[error("it does not speak the Raft protocol")]
    Diverted,
}

/// Returns whether `address` is valid in a handshake: short, and without characters that
/// could break a line of output. An empty one is valid, and means that there is none.
pub(crate) fn is_address(address: &str) -> bool {
    address.len() <= MAX_CLIENT_ADDRESS_BYTES
        && !address.chars().any(|c| c.is_whitespace() || c.is_control())
}

/// Returns the address for clients, or `None` if it is empty.
pub(crate) fn non_empty(client_address: String) -> Option<String> {
    Some(client_address).filter(|address| !address.is_empty())
}

impl Identity {
    /// Returns the frame with which this node calls `to`.
    pub(crate) fn hello(
        &self,
        protocol: Protocol,
        to: NodeId,
        profile: Profile,
        details: Option<Details>,
    ) -> Vec<u8> {
        let message = Hello {
            cluster_id: self.cluster_id,
            from: self.node_id.get(),
            to: to.get(),
            client_address: self.client_address.clone(),
            ..Hello::default()
        };
        self.encode_introduced(protocol, message, profile, details)
    }

    /// Returns the frame with which this node accepts a caller.
    pub(crate) fn acceptance(
        &self,
        protocol: Protocol,
        profile: Profile,
        details: Option<Details>,
    ) -> Vec<u8> {
        let message = WireReply::Accepted { client_address: self.client_address.clone() };
        self.encode_introduced(protocol, message, profile, details)
    }

    /// Encodes `message`, followed by what this node says about itself.
    fn encode_introduced(
        &self,
        protocol: Protocol,
        message: impl Serialize,
        profile: Profile,
        details: Option<Details>,
    ) -> Vec<u8> {
        let introduced = (message, self.claim, profile);
        match details {
            Some(details) => encode(protocol, &(introduced, DETAILS_TAG, details)),
            None => encode(protocol, &introduced),
        }
    }

    /// Checks that the caller means this node. An error is the refusal to send.
    pub(crate) fn check_caller(&self, hello: &Hello) -> Result<(), Refusal> {
        let me = self.node_id;
        let from = NodeId::new(hello.from);
        let to = NodeId::new(hello.to);
        let refuse = |code, sentence| Err(Refusal { code, sentence });

        if hello.cluster_id != self.cluster_id {
            let theirs = hello.cluster_id;
            let ours = self.cluster_id;
            return refuse(
                RefusalCode::Cluster,
                format!(
                    "{from} belongs to cluster {theirs:#x}, but {me} to cluster {ours:#x}: start \
                     both with the same members, or correct the address"
                ),
            );
        }

        if to != me {
            return refuse(
                RefusalCode::Receiver,
                format!(
                    "{from} tried to reach {to}, but this is {me}: correct the address of {to}"
                ),
            );
        }

        if from == me {
            return refuse(
                RefusalCode::Sender,
                format!("both ends of the connection are {me}: give each node its own id"),
            );
        }

        if !is_address(&hello.client_address) {
            return refuse(
                RefusalCode::Malformed,
                format!(
                    "the client address of {from} is too long or contains whitespace: correct it"
                ),
            );
        }
        Ok(())
    }
}

/// Returns the hello of a node that has no id.
pub(crate) fn anonymous_hello(protocol: Protocol, cluster_id: u64) -> Vec<u8> {
    encode_anonymous(protocol, &Hello { cluster_id, ..Hello::default() })
}

/// Returns an anonymous inquiry that expects the member `to`.
pub(crate) fn inquiry_for(to: NodeId) -> Vec<u8> {
    let hello = Hello { to: to.get(), ..Hello::default() };
    encode_anonymous(Protocol::newest(Purpose::Inquiry), &hello)
}

fn encode_anonymous(protocol: Protocol, hello: &Hello) -> Vec<u8> {
    let profile = Profile::of_new_run(Introduction::default());
    encode(protocol, &(hello, Claim::default(), profile))
}

/// Returns the frame with which this node refuses a caller.
pub(crate) fn refusal_frame(protocol: Protocol, refusal: &Refusal) -> Vec<u8> {
    let code = refusal.code.into();
    let sentence = refusal.sentence.clone();
    encode(protocol, &WireReply::Refused { code, sentence })
}

/// Returns a frame with the preamble of `protocol` and this message.
pub(crate) fn encode(protocol: Protocol, message: &impl Serialize) -> Vec<u8> {
    let preamble = Preamble { magic: protocol.purpose.magic(), version: protocol.version };
    let mut frame = Vec::new();
    // This cannot fail: messages are far below the limit of the codec, because long addresses are
    // refused. An empty frame would make the handshake fail.
    if write_frame(&mut frame, &(preamble, message), &[]).is_err() {
        frame.clear();
    }
    frame
}

/// Decodes the hello of a caller. An inner error is the refusal to send to it, in the returned
/// protocol. An outer error means that the caller does not speak the protocol.
pub(crate) fn read_hello(
    body: &[u8],
) -> Result<(Protocol, Result<Hello, Refusal>), HandshakeError> {
    let (purpose, version, rest) = read_preamble(body)?;
    if !SUPPORTED.contains(&version) {
        let refusal = Refusal {
            code: RefusalCode::Version,
            sentence: format!(
                "the connecting node speaks version {version} of the Raft protocol, but this node \
                 version {VERSION}: run the same release on both"
            ),
        };
        return Ok((Protocol::newest(purpose), Err(refusal)));
    }

    let hello = decode_hello(rest).map_err(|error| Refusal {
        code: RefusalCode::Malformed,
        sentence: format!("the handshake is malformed: {error}; run the same release on both"),
    });
    Ok((Protocol { purpose, version }, hello))
}

fn decode_hello(bytes: &[u8]) -> Result<Hello, CodecError> {
    let ((hello, claim, profile), rest) = codec::decode(bytes)?;
    Ok(Hello { claim, profile, details: read_details(rest), ..hello })
}

/// Decodes the reply to a hello that was sent in `protocol`.
pub(crate) fn read_reply(protocol: Protocol, body: &[u8]) -> Result<Reply, HandshakeError> {
    let (purpose, version, rest) = read_preamble(body)?;
    if purpose != protocol.purpose {
        return Err(other_reply(rest));
    }

    let (reply, rest) = codec::decode(rest).map_err(|error| malformed(&error))?;
    match reply {
        WireReply::Refused { code, sentence } => {
            read_refusal(code, sentence, rest).map(Reply::Refused)
        }
        WireReply::Accepted { .. } if version != protocol.version => {
            Err(malformed(&"a reply in a different protocol version"))
        }
        WireReply::Accepted { client_address } if is_address(&client_address) => {
            let ((claim, profile), rest) =
                codec::decode(rest).map_err(|error| malformed(&error))?;
            Ok(Reply::Acceptance(Acceptance {
                client_address: non_empty(client_address),
                claim,
                profile,
                details: read_details(rest),
            }))
        }
        WireReply::Accepted { .. } => Err(malformed(&"an invalid client address")),
    }
}

fn read_refusal(code: u32, sentence: String, rest: &[u8]) -> Result<Refusal, HandshakeError> {
    if sentence.len() > MAX_REASON_BYTES || !rest.is_empty() {
        return Err(malformed(&"an oversized rejection message"));
    }
    Ok(Refusal { code: RefusalCode::from(code), sentence })
}

/// Decodes the bytes after a profile. Unknown or invalid bytes are ignored, because later releases
/// may append fields.
fn read_details(rest: &[u8]) -> Option<Details> {
    let (details, _): (Details, _) = codec::decode(rest.strip_prefix(&DETAILS_TAG)?).ok()?;
    is_address(&details.address).then_some(details)
}

/// Decodes a frame that [`encode`] has made for this purpose. Also returns the bytes that follow.
pub(crate) fn read_message<T: DeserializeOwned>(
    purpose: Purpose,
    body: &[u8],
) -> Result<(T, &[u8]), HandshakeError> {
    let (found, _, rest) = read_preamble(body)?;
    if found != purpose {
        return Err(other_reply(rest));
    }
    codec::decode(rest).map_err(|error| malformed(&error))
}

/// Tells a caller without TLS that this node requires it. The hello of a stranger is not decoded,
/// so the refusal has the same purpose whatever that was.
#[cfg(feature = "tls")]
pub(crate) fn refuse_plaintext(stream: &dyn Transport, timeout: Duration) {
    // A socket that is closed with unread input is reset, and the refusal could be lost.
    let _ = read_frame(stream, &mut FrameReader::new(MAX_BODY_BYTES), timeout);
    let sentence = "it requires TLS: give this node a peer certificate".to_owned();
    let refusal = Refusal { code: RefusalCode::Malformed, sentence };
    let _ = stream.send_now(&refusal_frame(Protocol::newest(Purpose::Messages), &refusal));
}

/// Explains a reply with another purpose than the hello's. Only a node that requires TLS sends one.
fn other_reply(rest: &[u8]) -> HandshakeError {
    match codec::decode_all(rest) {
        Ok(WireReply::Refused { sentence, .. }) => HandshakeError::Tls(sentence),
        _ => malformed(&"a reply to a different request"),
    }
}

fn malformed(what: &dyn fmt::Display) -> HandshakeError {
    HandshakeError::ForeignProtocol(what.to_string())
}

fn read_preamble(body: &[u8]) -> Result<(Purpose, u32, &[u8]), HandshakeError> {
    if let Ok((Preamble { magic, version }, rest)) = codec::decode(body)
        && let Some(purpose) = Purpose::ALL.into_iter().find(|it| it.magic() == magic)
    {
        return Ok((purpose, version, rest));
    }
    let unknown = "the first bytes are not a node's handshake; clients must use the client port";
    Err(HandshakeError::ForeignProtocol(unknown.into()))
}

/// The first bytes of a TLS handshake.
pub(crate) const TLS_RECORD: [u8; 2] = [22, 3];

/// Reads one frame within `timeout`, and returns its body. The timeout covers the whole frame, so
/// that a slow sender cannot extend it with single bytes.
pub(crate) fn read_frame(
    mut stream: &dyn Transport,
    frames: &mut FrameReader,
    timeout: Duration,
) -> Result<Vec<u8>, HandshakeError> {
    let deadline = Instant::now() + timeout;
    loop {
        let is_tls = frames.unread().starts_with(&TLS_RECORD);
        match frames.next_frame() {
            Ok(Some(body)) => return Ok(body.to_vec()),
            Ok(None) => {}
            Err(_) if is_tls => {
                let why = "it uses TLS, but this node does not: give this node a peer certificate";
                return Err(HandshakeError::Tls(why.into()));
            }
            Err(error) => return Err(error.into()),
        }

        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(HandshakeError::TooSlow(timeout));
        }
        stream.socket().set_read_timeout(Some(left))?;
        match frames.fill(&mut stream) {
            Ok(0) => return Err(HandshakeError::Closed),
            Ok(_) => {}
            Err(error) if is_interruption(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns whether the error is a timeout or an interrupted call, after which the connection still
/// works.
pub(crate) fn is_interruption(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    matches!(error.kind(), Interrupted | TimedOut | WouldBlock)
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        // A plain socket never reports this kind.
        if error.kind() == io::ErrorKind::InvalidData {
            return Self::Tls(error.to_string());
        }
        Self::Io(error)
    }
}

impl From<FrameError> for HandshakeError {
    fn from(error: FrameError) -> Self {
        Self::ForeignProtocol(error.to_string())
    }
}
