//! The native protocol of Quorate: requests, responses and log commands, and their encoding.
//!
//! A client sends an [`Rpc`] in an [`RpcRequest`], and receives an [`RpcResponse`] with either an
//! [`RpcReply`] or an [`RpcError`]. [`hello`] is the handshake that comes first.
//!
//! | modules | contents |
//! | --- | --- |
//! | [`command`], [`transaction`], [`lease`], [`import`] | writes; [`mod@write`] is any of them |
//! | [`range`], [`span`], [`watch`] | reads and watches, and the keys that they select |
//! | [`write_id`], [`retry`] | exactly-once writes, and the retry policy of every client |
//! | [`admin`], [`members`], [`settings`], [`quota`] | cluster administration |
//! | [`auth`], [`keyring`] | users, roles and permissions; certificate authorities |
//! | [`log_command`] | what the Raft log holds; `levels` has the table of feature levels |
//! | [`ids`], [`limits`], [`exit`] | revisions and lease IDs, size limits, exit codes |
//! | [`old_data`] | the form of errors that old outcomes and digests contain |
//!
//! One rule shapes every format here: **the codec of `wire` encodes the metadata, and the raw keys
//! and values follow.** A write request contains exactly the bytes of the [`Command`], so a server
//! validates that slice and appends it to the log unchanged.
//!
//! Node IDs, cluster IDs, terms and log indexes belong to Raft. Here they are only for display, so
//! they are plain `u64`. [`Revision`] and [`LeaseId`] belong to the data model and have types.
//!
//! **This API is unstable**, apart from the types that `kv-client` exports at its root.
//!
//! What this crate does not do: it opens no socket, knows no Raft, and stores nothing.

#![warn(missing_docs, clippy::missing_errors_doc)]

pub mod admin;
mod alarms;
pub mod audit;
pub mod auth;
mod caller;
pub mod certificates;
pub mod command;
pub mod error;
pub mod exit;
pub mod hello;
pub mod ids;
pub mod import;
pub mod keyring;
pub mod lease;
#[doc(hidden)]
pub mod levels;
pub mod limits;
pub mod log_command;
pub mod log_feed;
pub mod members;
pub mod old_data;
pub mod profile;
pub mod quota;
pub mod range;
pub mod reply;
pub mod request;
pub mod response;
pub mod retry;
pub mod settings;
pub mod span;
pub mod standby;
mod table;
pub mod transaction;
pub mod watch;
pub mod write;
pub mod write_id;

pub use admin::{AdminCall, AdminReply};
pub use alarms::{AlarmCommand, Alarms};
pub use caller::{Caller, Origin, Principal, Proof, Source};
pub use command::{Command, Compact, Delete, LeaseChange, Put};
pub use error::{Feature, LimitKind, Outcome, Part, RpcError};
pub use exit::ExitCode;
pub use hello::{
    ClientHello, MAX_HELLO_BYTES, OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION, ServerHello, Welcome,
};
pub use ids::{LeaseId, Revision};
pub use import::{Import, ImportedChange, ImportedPut};
pub use lease::{LeaseCommand, LeaseQuery, LeaseReply};
pub use limits::Limits;
pub use log_command::{ClusterCommand, FEATURE_LEVEL, LogCommand, LogCommandError, TIMELINE_LEVEL};
pub use members::{MemberCommand, MemberRecord, MemberRecords, NewMember, Wanted};
pub use profile::{MemberProfile, MemberProfiles};
pub use range::{Consistency, Direction, Range, RangeOptions, SortBy};
pub use reply::{
    BackupPiece, Bytes, CompactReply, DeleteReply, Difference, DigestsReply, DiskState, Header,
    KeyValue, Member, NodeStatus, PutReply, RangeReply, Role, RpcReply, Sending, StateDigest,
    StatusReply,
};
pub use request::{BackupRequest, Forward, Rpc, RpcRequest};
pub use response::{RpcResponse, RpcResult};
pub use settings::{ClusterSettings, Setting, SettingsChange};
pub use span::{Span, prefix_end};
pub use transaction::{
    Compare, Filters, Operation, OperationReply, Operator, Query, Target, Transaction,
    TransactionReply,
};
pub use watch::{Event, EventKind, Watch, WatchEnd, WatchOptions, WatchReply};
/// Reads the frames of this protocol from a stream.
pub use wire::frame::{FrameError, FrameReader, HEADER_BYTES};
pub use write::Write;
pub use write_id::{WriteId, WriteOutcome};
