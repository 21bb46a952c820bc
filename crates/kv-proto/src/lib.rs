//! Protocol of the key-value store: requests, answers and log commands, and their encoding.
//!
//! Reading order: [`ids`] and [`limits`] are small basic types. [`span`] defines the keys that a
//! request selects. [`command`], [`transaction`], [`lease`] and [`import`] are the writes,
//! [`mod@write`] is any of them, and [`identity`] makes it safe to repeat one. [`range`] is a read,
//! and [`watch`] reports changes. [`admin`] has the requests of operators, [`settings`] what they
//! set. [`log_command`] is what the log holds. [`reply`] is a successful answer, [`error`] a failed
//! one. [`hello`], [`request`] and [`response`] are the frames. [`exit`] maps errors to exit codes.
//! `rejection` has the error sentences that are replicated, and therefore frozen.
//!
//! One rule shapes every format here: **the codec of `wire` encodes the metadata, and the raw keys
//! and values follow.** A write request contains exactly the bytes of the [`Command`], so a server
//! validates that slice and appends it to the log unchanged.
//!
//! Node ids, cluster ids, terms and log indexes belong to Raft. Here they are only for display, so
//! they are plain `u64`. [`Revision`] and [`LeaseId`] belong to the data model and have types.
//!
//! What this crate does not do: it opens no socket, knows no Raft, and stores nothing.

pub mod admin;
pub mod command;
pub mod error;
pub mod exit;
pub mod hello;
pub mod identity;
pub mod ids;
pub mod import;
pub mod lease;
pub mod limits;
pub mod log_command;
pub mod members;
pub mod range;
#[doc(hidden)]
pub mod rejection;
pub mod reply;
pub mod request;
pub mod response;
pub mod settings;
pub mod span;
pub mod transaction;
pub mod watch;
pub mod write;

pub use admin::{AdminCall, AdminReply};
pub use command::{Command, Compact, Delete, LeaseChange, Put};
pub use error::{Error, Outcome, Part};
pub use exit::ExitCode;
pub use hello::{
    ClientHello, MAX_HELLO_BYTES, OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION, ServerHello,
    TIMELINE_SINCE_VERSION, Welcome,
};
pub use identity::{Identity, WriteOutcome};
pub use ids::{LeaseId, Revision};
pub use import::{Import, ImportedChange, ImportedPut};
pub use lease::{LeaseCommand, LeaseQuery, LeaseReply};
pub use limits::Limits;
pub use log_command::{ClusterCommand, FEATURE_LEVEL, LogCommand, LogCommandError, TIMELINE_LEVEL};
pub use members::{MemberCommand, MemberRecord, MemberRecords, NewMember, Wanted};
pub use range::{Consistency, Direction, Range, RangeOptions, SortBy};
pub use reply::{
    AnyReply, BackupPiece, Bytes, CompactReply, DeleteReply, Difference, DigestsReply, DiskState,
    Header, KeyValue, Member, NodeStatus, PutReply, RangeReply, Reply, Role, Sending, StateDigest,
    StatusReply,
};
pub use request::{AnyCall, AnyRequest, BackupRequest, Call, Forward, Request};
pub use response::{AnyResponse, Response};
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
