//! Requests: the frames a client sends after the handshake, pipelined up to the server's limit.

use serde::{Deserialize, Serialize};
use wire::codec::{self, CodecError};
use wire::frame::{HEADER_BYTES, write_frame};

use crate::admin::AdminCall;
use crate::auth::AuthCall;
use crate::error::RpcError;
use crate::keyring::KeyringCall;
use crate::lease::LeaseQuery;
use crate::levels::PRIVILEGE_LEVEL;
use crate::log_command::LogCommand;
use crate::log_feed::{ArchiveProblem, LogCall};
use crate::range::{Consistency, Range, RangeOptions};
use crate::transaction::{Filters, Query};
use crate::watch::{Watch, WatchOptions};
use crate::write_id::WriteId;

/// One request, which is one frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RpcRequest<'a> {
    /// Chosen by the client and echoed back. Should be unique among the connection's open requests.
    pub id: u64,
    /// The time after which the server abandons the request, in milliseconds. Watches ignore it.
    pub timeout_millis: u32,
    /// The operation.
    pub call: Rpc<'a>,
}

/// An operation that a client can request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rpc<'a> {
    /// An encoded [`Write`](crate::Write), or a change of the members or the settings.
    Write(&'a [u8]),
    /// An encoded [`Write`](crate::Write) that is applied at most once, however often it is sent.
    WriteOnce(WriteId, &'a [u8]),
    /// Requests the outcome of a write. If the write has not been applied, it never will be.
    Outcome(WriteId),
    /// Requests the store's logical time, which write IDs need.
    Time,
    /// Reads a key or a key range.
    Range(Range),
    /// Reads with filters. Boxed, because every request moves this enum.
    Query(Box<Query>),
    /// Reads leases.
    Lease(LeaseQuery),
    /// Creates a watch. All of its responses have the ID of this request.
    Watch(Watch),
    /// Requests a progress notification from the watch with this request's ID.
    WatchProgress,
    /// Cancels the watch with this request's ID, if there is one.
    EndWatch,
    /// Requests the status of the node.
    Status,
    /// Requests a chunk of a backup.
    Backup(BackupRequest),
    /// Requests the node's state digests, which nodes compare to detect corruption.
    Digests,
    /// An administrative request.
    Admin(AdminCall),
    /// Executes an encoded [`Command`](crate::Command), and returns the timing of each stage.
    Trace(&'a [u8]),
    /// Wraps another request.
    Forward(Forward<'a>),
    /// Logs in, or reads users and roles.
    Auth(Box<AuthCall>),
    /// Reads committed entries of the log.
    Log(Box<LogCall>),
}

/// A request that reaches the leader through another node.
///
/// A client sends it if it cannot reach the leader itself: the node forwards the request instead of
/// responding with [`RpcError::NotLeader`]. That node sends it to the leader in the same form, and
/// there it is not forwarded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Forward<'a> {
    /// The encoded [`Origin`](crate::Origin) of the request. Only a member may set it.
    pub caller: &'a [u8],
    /// The body of the request's frame. The outer request's ID and timeout override its own.
    pub request: &'a [u8],
}

impl<'a> Forward<'a> {
    /// Wraps the body of a request of an anonymous caller.
    pub const fn new(request: &'a [u8]) -> Self {
        Self { caller: &[], request }
    }

    /// Wraps the body of a request whose caller the forwarding member has identified.
    pub const fn on_behalf_of(caller: &'a [u8], request: &'a [u8]) -> Self {
        Self { caller, request }
    }
}

/// Requests a chunk of a backup. Chunk 0 starts a backup of the node's current state, replacing any
/// other on the connection. The client requests chunks in order, and may pipeline a few. The backup
/// ends with its last chunk, or after 30 seconds without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRequest {
    /// The chunk number.
    pub piece: u64,
    /// The consistency for chunk 0. With [`Consistency::Stale`], even a partitioned node responds.
    pub consistency: Consistency,
}

/// Metadata before the raw bytes. The order of the variants and fields is the wire format.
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
    Extended(Box<ExtendedKind>),
    /// Raw bytes: the command.
    WriteOnce(WriteId),
}

/// The kinds that are not on the hot path.
#[derive(Serialize, Deserialize)]
enum ExtendedKind {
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
    Outcome(WriteId),
    /// Raw bytes: none.
    Time,
    /// Raw bytes: none.
    Admin(AdminCall),
    /// Raw bytes: the command.
    Trace,
    /// Raw bytes: the caller, then the request.
    Forward { caller_bytes: u32 },
    /// Raw bytes: none.
    Auth(AuthCall),
    /// Raw bytes: none.
    Log(LogCall),
    /// Raw bytes: none.
    LogWithProblem(LogCall, ArchiveProblem),
}

impl Rpc<'_> {
    /// Returns true if this is a call about users that a node of this protocol version would take
    /// for malformed.
    pub fn is_unknown_to(&self, version: u16) -> bool {
        const PRIVILEGE_VERSION: u16 = 11;

        version < PRIVILEGE_VERSION
            && match self {
                Self::Write(bytes) => LogCommand::feature_level(bytes) >= PRIVILEGE_LEVEL,
                Self::Auth(call) => matches!(
                    **call,
                    AuthCall::Privileges(_)
                        | AuthCall::PreparePassword { .. }
                        | AuthCall::OwnedLeases { .. }
                        | AuthCall::LeaseHolders
                        | AuthCall::Keyring(KeyringCall::IssueFor { .. } | KeyringCall::Renew)
                ),
                _ => false,
            }
    }

    /// Returns the body of a request for this operation, to [`Forward`] it.
    ///
    /// # Errors
    ///
    /// See [`RpcRequest::write`].
    pub fn to_body(&self) -> Result<Vec<u8>, RpcError> {
        let mut frame = Vec::new();
        self.write(0, 0, &mut frame)?;
        Ok(frame.split_off(HEADER_BYTES))
    }

    fn write(&self, id: u64, timeout_millis: u32, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let meta = |kind| Meta { id, timeout_millis, kind };

        // The basic kinds are written directly. All others are wrapped in `Kind::Extended`.
        let (kind, raw): (_, [&[u8]; 2]) = match self {
            Self::Write(command) => return write_frame(out, &meta(Kind::Write), &[command]),
            Self::WriteOnce(write_id, command) => {
                return write_frame(out, &meta(Kind::WriteOnce(*write_id)), &[command]);
            }
            Self::Range(Range { key, range_end, options }) => {
                let kind = Kind::Range { key_bytes: length(key), options: *options };
                return write_frame(out, &meta(kind), &[key, range_end]);
            }
            Self::Status => return write_frame(out, &meta(Kind::Status), &[]),
            Self::Backup(backup) => return write_frame(out, &meta(Kind::Backup(*backup)), &[]),
            Self::Digests => return write_frame(out, &meta(Kind::Digests), &[]),

            Self::Outcome(write_id) => (ExtendedKind::Outcome(*write_id), [&[], &[]]),
            Self::Time => (ExtendedKind::Time, [&[], &[]]),
            Self::Query(query) => {
                let Query { range: Range { key, range_end, options }, filters, .. } = &**query;
                let kind = ExtendedKind::Query {
                    key_bytes: length(key),
                    options: *options,
                    filters: *filters,
                };
                (kind, [key, range_end])
            }
            Self::Lease(query) => (ExtendedKind::Lease(*query), [&[], &[]]),
            Self::Watch(Watch { key, range_end, options }) => {
                let kind = ExtendedKind::Watch { key_bytes: length(key), options: *options };
                (kind, [key, range_end])
            }
            Self::WatchProgress => (ExtendedKind::WatchProgress, [&[], &[]]),
            Self::EndWatch => (ExtendedKind::EndWatch, [&[], &[]]),
            Self::Admin(call) => (ExtendedKind::Admin(*call), [&[], &[]]),
            Self::Auth(call) => (ExtendedKind::Auth((**call).clone()), [&[], &[]]),
            Self::Log(call) => match call.problem {
                Some(problem) => (ExtendedKind::LogWithProblem(**call, problem), [&[], &[]]),
                None => (ExtendedKind::Log(**call), [&[], &[]]),
            },
            Self::Trace(command) => (ExtendedKind::Trace, [command, &[]]),
            Self::Forward(Forward { caller, request }) => {
                (ExtendedKind::Forward { caller_bytes: length(caller) }, [caller, request])
            }
        };

        write_frame(out, &meta(Kind::Extended(Box::new(kind))), &raw)
    }
}

impl<'a> RpcRequest<'a> {
    /// Creates a request.
    pub const fn new(id: u64, timeout_millis: u32, call: Rpc<'a>) -> Self {
        Self { id, timeout_millis, call }
    }

    /// Appends the frame to `out`.
    ///
    /// # Errors
    ///
    /// Fails, and leaves `out` unchanged, if the length of the body does not fit in 32 bits.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        self.call.write(self.id, self.timeout_millis, out)
    }

    /// Decodes a request from the body of a frame. A command inside it is not decoded, so an
    /// invalid command fails by itself and the connection stays usable.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`]. The request's ID is then unknown, so the server sends
    /// [`RpcResponse::Closing`](crate::RpcResponse) and closes the connection.
    pub fn decode(body: &'a [u8]) -> Result<Self, RpcError> {
        let (Meta { id, timeout_millis, kind }, raw): (Meta, _) = codec::decode(body)?;

        let call = match (kind, raw) {
            (Kind::Write, command) => Rpc::Write(command),
            (Kind::WriteOnce(write_id), command) => Rpc::WriteOnce(write_id, command),
            (Kind::Range { key_bytes, options }, raw) => {
                let (key, range_end) = split_key(raw, key_bytes)?;
                Rpc::Range(Range { key, range_end, options })
            }
            (Kind::Extended(kind), raw) => decode_extended(*kind, raw)?,
            (Kind::Status, []) => Rpc::Status,
            (Kind::Backup(backup), []) => Rpc::Backup(backup),
            (Kind::Digests, []) => Rpc::Digests,
            (_, [_, ..]) => return Err(trailing_bytes()),
        };
        Ok(Self { id, timeout_millis, call })
    }
}

/// Not inlined, to keep its code off the hot path of puts and gets.
#[inline(never)]
fn decode_extended(kind: ExtendedKind, raw: &[u8]) -> Result<Rpc<'_>, RpcError> {
    Ok(match (kind, raw) {
        (ExtendedKind::Query { key_bytes, options, filters }, raw) => {
            let (key, range_end) = split_key(raw, key_bytes)?;
            Rpc::Query(Box::new(Query::from(Range { key, range_end, options }).filtered(filters)))
        }
        (ExtendedKind::Watch { key_bytes, options }, raw) => {
            let (key, range_end) = split_key(raw, key_bytes)?;
            Rpc::Watch(Watch { key, range_end, options })
        }
        (ExtendedKind::Trace, command) => Rpc::Trace(command),
        (ExtendedKind::Forward { caller_bytes }, raw) => {
            let parts = raw.split_at_checked(caller_bytes as usize);
            let (caller, request) = parts.ok_or_else(truncated)?;
            Rpc::Forward(Forward { caller, request })
        }
        (ExtendedKind::Auth(call), []) => Rpc::Auth(Box::new(call)),
        (ExtendedKind::Log(call), []) => Rpc::Log(Box::new(call)),
        (ExtendedKind::LogWithProblem(call, problem), []) => {
            Rpc::Log(Box::new(LogCall { problem: Some(problem), ..call }))
        }
        (ExtendedKind::Lease(query), []) => Rpc::Lease(query),
        (ExtendedKind::WatchProgress, []) => Rpc::WatchProgress,
        (ExtendedKind::EndWatch, []) => Rpc::EndWatch,
        (ExtendedKind::Outcome(write_id), []) => Rpc::Outcome(write_id),
        (ExtendedKind::Time, []) => Rpc::Time,
        (ExtendedKind::Admin(call), []) => Rpc::Admin(call),
        (_, [_, ..]) => return Err(trailing_bytes()),
    })
}

fn trailing_bytes() -> RpcError {
    RpcError::malformed("trailing bytes after a request")
}

fn truncated() -> RpcError {
    RpcError::malformed("a truncated request")
}

/// Returns the length of a key. A key of 4 GiB does not fit the body either, and that is reported
/// as an error.
fn length(key: &[u8]) -> u32 {
    u32::try_from(key.len()).unwrap_or(u32::MAX)
}

/// Splits raw bytes into a key and a range end.
fn split_key(raw: &[u8], key_bytes: u32) -> Result<(Vec<u8>, Vec<u8>), RpcError> {
    let (key, range_end) = raw.split_at_checked(key_bytes as usize).ok_or_else(truncated)?;
    Ok((key.to_vec(), range_end.to_vec()))
}
