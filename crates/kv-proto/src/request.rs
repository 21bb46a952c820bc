//! Requests: the frames that a client sends after the handshake. Up to the server's limit, a client
//! may send more of them before it has the answers.

use serde::{Deserialize, Serialize};
use wire::codec::{self, CodecError};
use wire::frame::write_frame;

use crate::admin::AdminCall;
use crate::error::Error;
use crate::identity::Identity;
use crate::lease::LeaseQuery;
use crate::range::{Consistency, Range, RangeOptions};
use crate::transaction::{Filters, Query};
use crate::watch::{Watch, WatchOptions};

/// One request: one frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// Chosen by the client and repeated in the answer. It should differ from the ids of all
    /// unanswered requests.
    pub id: u64,
    /// How long the client waits, in milliseconds. After that time the server gives up the request
    /// and answers with an error.
    pub timeout_millis: u32,
    /// The operation.
    pub call: Call<'a>,
}

/// Operation that a client can request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call<'a> {
    /// Writes. Contains the undecoded bytes of a [`Command`](crate::Command).
    Write(&'a [u8]),
    /// Reads.
    Range(Range),
    /// Requests the status of the node.
    Status,
    /// Requests a piece of a backup of the whole store.
    Backup(BackupRequest),
    /// Requests the digests of the node's state. Nodes send this to each other.
    Digests,
}

/// One request of any protocol version: one frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AnyRequest<'a> {
    /// As [`Request::id`].
    pub id: u64,
    /// As [`Request::timeout_millis`]. A watch ends only when it is cancelled.
    pub timeout_millis: u32,
    /// The operation.
    pub call: AnyCall<'a>,
}

/// Operation that a client can request, of any protocol version.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnyCall<'a> {
    /// One that protocol version 3 has, or any [`Write`](crate::Write).
    Call(Call<'a>),
    /// Reads, with filters. Boxed, because every request moves this enum.
    Query(Box<Query>),
    /// Writes, as [`Call::Write`]. Copies of it are applied at most once.
    Write(Identity, &'a [u8]),
    /// Asks what became of a write with an identity. It is not applied any more after this: if it
    /// was not, the answer is [`WriteOutcome::NotApplied`](crate::WriteOutcome::NotApplied).
    Outcome(Identity),
    /// Asks for the time of the store's clock, which identities need.
    Time,
    /// Asks about leases.
    Lease(LeaseQuery),
    /// Reports changes. The answers have the id of this request, until the last one.
    Watch(Watch),
    /// Asks for the progress of the watch whose request had the same id. It is reported as soon as
    /// the watch has reported everything up to the current revision.
    WatchProgress,
    /// Ends the watch whose request had the same id. Has no effect if there is none.
    EndWatch,
    /// Requests something of an operator.
    Admin(AdminCall),
    /// As [`Call::Write`], but the answer is the way of the write through the cluster. Contains the
    /// bytes of a [`Command`](crate::Command).
    Trace(&'a [u8]),
    /// Contains another request. Since protocol version 6.
    Forward(Forward<'a>),
}

/// A request that reaches the leader through another node.
///
/// A client sends it if it cannot reach the leader itself: the node forwards the request instead of
/// responding with [`Error::NotLeader`]. That node sends it to the leader in the same form, and
/// there it is not forwarded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Forward<'a> {
    /// The original caller, as the forwarding node has identified it. Empty for an anonymous one,
    /// which is the only kind so far.
    pub caller: &'a [u8],
    /// The body of the request's frame. The id and the timeout of the outer request replace those
    /// in it.
    pub request: &'a [u8],
}

impl<'a> Forward<'a> {
    /// Wraps the body of a request of an anonymous caller.
    pub const fn new(request: &'a [u8]) -> Self {
        Self { caller: &[], request }
    }
}

/// Requests a piece of a backup.
///
/// Piece 0 starts a backup of the node's current state. A connection has at most one backup. The
/// client requests the pieces in order, and may request a few in advance. The backup ends with its
/// last piece, after half a minute without a request, or when piece 0 is requested again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRequest {
    /// The number of the piece.
    pub piece: u64,
    /// Required freshness of the state, evaluated for piece 0. With [`Consistency::Stale`], a node
    /// answers even if it has no contact with the others.
    pub consistency: Consistency,
}

/// Metadata before the raw bytes. The order of the variants and fields is the format.
#[derive(Serialize, Deserialize)]
struct Meta {
    id: u64,
    timeout_millis: u32,
    kind: Kind,
}

#[derive(Serialize, Deserialize)]
enum Kind {
    /// Raw bytes: the command.
    Write,
    /// Raw bytes: the key, then the range end.
    Range { key_bytes: u32, options: RangeOptions },
    /// Raw bytes: none.
    Status,
    /// Raw bytes: none.
    Backup(BackupRequest),
    /// Raw bytes: none.
    Digests,
    /// Boxed, because every put and get moves this enum.
    Later(Box<LaterKind>),
    /// Raw bytes: the command.
    Identified(Identity),
}

/// The kinds since protocol version 5.
#[derive(Serialize, Deserialize)]
enum LaterKind {
    /// Raw bytes: the key, then the range end.
    Query { key_bytes: u32, options: RangeOptions, filters: Filters },
    /// Raw bytes: none.
    Lease(LeaseQuery),
    /// Raw bytes: the key, then the range end.
    Watch { key_bytes: u32, options: WatchOptions },
    /// Raw bytes: none.
    WatchProgress,
    /// Raw bytes: none.
    EndWatch,
    /// Raw bytes: none.
    Outcome(Identity),
    /// Raw bytes: none.
    Time,
    /// Raw bytes: none.
    Admin(AdminCall),
    /// Raw bytes: the command.
    Trace,
    /// Raw bytes: the caller, then the request.
    Forward { caller_bytes: u32 },
}

impl<'a> AnyRequest<'a> {
    /// Creates a request.
    pub const fn new(id: u64, timeout_millis: u32, call: AnyCall<'a>) -> Self {
        Self { id, timeout_millis, call }
    }

    /// Appends the frame to `out`.
    ///
    /// # Errors
    ///
    /// As [`Request::write`].
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let (kind, raw): (_, [&[u8]; 2]) = match &self.call {
            AnyCall::Call(call) => return write(self.id, self.timeout_millis, call, out),
            AnyCall::Write(identity, command) => {
                let kind = Kind::Identified(*identity);
                let meta = Meta { id: self.id, timeout_millis: self.timeout_millis, kind };
                return write_frame(out, &meta, &[command]);
            }
            AnyCall::Outcome(identity) => (LaterKind::Outcome(*identity), [&[], &[]]),
            AnyCall::Time => (LaterKind::Time, [&[], &[]]),
            AnyCall::Query(query) => {
                let Query { range, filters } = &**query;
                let key_bytes = length(&range.key);
                let kind =
                    LaterKind::Query { key_bytes, options: range.options, filters: *filters };
                (kind, [&range.key, &range.range_end])
            }
            AnyCall::Lease(query) => (LaterKind::Lease(*query), [&[], &[]]),
            AnyCall::Watch(Watch { key, range_end, options }) => {
                (LaterKind::Watch { key_bytes: length(key), options: *options }, [key, range_end])
            }
            AnyCall::WatchProgress => (LaterKind::WatchProgress, [&[], &[]]),
            AnyCall::EndWatch => (LaterKind::EndWatch, [&[], &[]]),
            AnyCall::Admin(call) => (LaterKind::Admin(*call), [&[], &[]]),
            AnyCall::Trace(command) => (LaterKind::Trace, [command, &[]]),
            AnyCall::Forward(Forward { caller, request }) => {
                (LaterKind::Forward { caller_bytes: length(caller) }, [caller, request])
            }
        };
        let kind = Kind::Later(Box::new(kind));
        write_frame(out, &Meta { id: self.id, timeout_millis: self.timeout_millis, kind }, &raw)
    }

    /// Decodes a request from the body of a frame.
    ///
    /// # Errors
    ///
    /// As [`Request::decode`].
    pub fn decode(body: &'a [u8]) -> Result<Self, Error> {
        let (Meta { id, timeout_millis, kind }, raw): (Meta, _) = codec::decode(body)?;
        let call = match kind {
            Kind::Later(kind) => later_call(*kind, raw)?,
            Kind::Identified(identity) => AnyCall::Write(identity, raw),
            kind => AnyCall::Call(call(kind, raw)?),
        };
        Ok(Self { id, timeout_millis, call })
    }
}

impl<'a> Request<'a> {
    /// Appends the frame to `out`.
    ///
    /// # Errors
    ///
    /// If the length of the body does not fit 32 bits. `out` is unchanged then.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        write(self.id, self.timeout_millis, &self.call, out)
    }

    /// Decodes a request from the body of a frame. Does not decode a command inside it: an invalid
    /// command fails alone, and the connection stays usable.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`]. The id of the request is unknown then, so the server answers with
    /// [`Response::Closing`](crate::Response) and closes the connection.
    pub fn decode(body: &'a [u8]) -> Result<Self, Error> {
        let (Meta { id, timeout_millis, kind }, raw): (Meta, _) = codec::decode(body)?;
        Ok(Self { id, timeout_millis, call: call(kind, raw)? })
    }
}

fn write(
    id: u64,
    timeout_millis: u32,
    call: &Call<'_>,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let meta = |kind| Meta { id, timeout_millis, kind };
    match call {
        Call::Write(command) => write_frame(out, &meta(Kind::Write), &[command]),
        Call::Range(range) => {
            let kind = Kind::Range { key_bytes: length(&range.key), options: range.options };
            write_frame(out, &meta(kind), &[&range.key, &range.range_end])
        }
        Call::Status => write_frame(out, &meta(Kind::Status), &[]),
        Call::Backup(backup) => write_frame(out, &meta(Kind::Backup(*backup)), &[]),
        Call::Digests => write_frame(out, &meta(Kind::Digests), &[]),
    }
}

fn call(kind: Kind, raw: &[u8]) -> Result<Call<'_>, Error> {
    match (kind, raw) {
        (Kind::Write, command) => Ok(Call::Write(command)),
        (Kind::Range { key_bytes, options }, raw) => {
            let (key, range_end) = split_key(raw, key_bytes)?;
            Ok(Call::Range(Range { key, range_end, options }))
        }
        (Kind::Status, []) => Ok(Call::Status),
        (Kind::Backup(backup), []) => Ok(Call::Backup(backup)),
        (Kind::Digests, []) => Ok(Call::Digests),
        (Kind::Later(_) | Kind::Identified(_), _) => {
            Err(Error::malformed("a request of a later version"))
        }
        (_, [_, ..]) => Err(unexpected_bytes()),
    }
}

/// Kept apart, so that puts and gets do not carry its code.
#[inline(never)]
fn later_call(kind: LaterKind, raw: &[u8]) -> Result<AnyCall<'_>, Error> {
    match (kind, raw) {
        (LaterKind::Query { key_bytes, options, filters }, raw) => {
            let (key, range_end) = split_key(raw, key_bytes)?;
            let range = Range { key, range_end, options };
            Ok(AnyCall::Query(Box::new(Query { range, filters })))
        }
        (LaterKind::Watch { key_bytes, options }, raw) => {
            let (key, range_end) = split_key(raw, key_bytes)?;
            Ok(AnyCall::Watch(Watch { key, range_end, options }))
        }
        (LaterKind::Trace, command) => Ok(AnyCall::Trace(command)),
        (LaterKind::Forward { caller_bytes }, raw) => {
            let (caller, request) = raw
                .split_at_checked(caller_bytes as usize)
                .ok_or_else(|| Error::malformed("a forwarded request shorter than its caller"))?;
            Ok(AnyCall::Forward(Forward { caller, request }))
        }
        (LaterKind::Lease(query), []) => Ok(AnyCall::Lease(query)),
        (LaterKind::WatchProgress, []) => Ok(AnyCall::WatchProgress),
        (LaterKind::EndWatch, []) => Ok(AnyCall::EndWatch),
        (LaterKind::Outcome(identity), []) => Ok(AnyCall::Outcome(identity)),
        (LaterKind::Time, []) => Ok(AnyCall::Time),
        (LaterKind::Admin(call), []) => Ok(AnyCall::Admin(call)),
        (_, [_, ..]) => Err(unexpected_bytes()),
    }
}

fn unexpected_bytes() -> Error {
    Error::malformed("bytes behind a request that has none")
}

/// Returns the length of a key. A key of 4 GiB does not fit the body either, and that is reported
/// as an error.
fn length(key: &[u8]) -> u32 {
    u32::try_from(key.len()).unwrap_or(u32::MAX)
}

/// Splits raw bytes into a key and a range end.
fn split_key(raw: &[u8], key_bytes: u32) -> Result<(Vec<u8>, Vec<u8>), Error> {
    let (key, range_end) = raw
        .split_at_checked(key_bytes as usize)
        .ok_or_else(|| Error::malformed("a range shorter than its key"))?;
    Ok((key.to_vec(), range_end.to_vec()))
}
