//! The replicated state machine: an ordered map of keys with a history of their values.
//!
//! A [`Store`] applies the committed log, entry by entry, and answers reads. It is the same on
//! every replica because only the log changes it: it reads no clock, uses no random numbers, and
//! iterates over nothing without a fixed order. Its own clock, which ends leases, advances by ticks
//! in the log.
//!
//! # How it is built
//!
//! Every write creates a new *revision* of the whole store. The versions before it stay readable
//! for a while, so that a client can read page by page at one revision while writes go on.
//!
//! ```text
//!                  mvcc, in memory                       value_log, on disk
//!   key  ->  KeyId  ->  History: the latest Version  ->  record number  ->  value
//!                          `-> Links: the older ones  ->  record number  ->  value and metadata
//! ```
//!
//! Keys are in memory and take about a hundred bytes each besides their own. Values are on disk;
//! the latest and the most read ones are in memory as well. A thread writes the files in the
//! background: the Raft log is durable already, and its end is applied again after a restart. So
//! applying waits for the disk only when unwritten changes would take too much memory.
//!
//! The modules share these terms:
//!
//! * A *record* is one put or deletion of a key in the value log. `seq` is its sequence number in
//!   that log, and `sub` is its index among the changes of its revision.
//! * A *link* leads from a record to the previous record of the same key.
//! * The *timed tables* are the clock, the leases and the outcomes of writes. The *journal* stores
//!   their changes on disk.
//!
//! Where to read:
//!
//! * `store`: [`Store`], which applies entries. `error`: what can go wrong with its files.
//! * `apply`: what each command does. `changes`: what a change of a key does. `sweep`: the same
//!   for large deletions, in the background.
//! * `auth`: users and roles, and the function that permits or denies an operation.
//! * `quotas`: limits by prefix, and the usage of each prefix.
//! * `feed`: the changes in order, for watches. `change_search`: those of certain keys.
//! * `read`: ranges, and the [`PendingRange`] whose values are still to be read from the disk.
//!   A [`Scan`] finds the pairs of a long read in slices.
//! * `mvcc`: the keys and their versions, in memory.
//! * `value_log`: the values and everything that a restart needs, on disk.
//! * [`old_data`]: what only the data of earlier releases needs.
//! * `tables`: replicated tables besides the keys: the members of the cluster, the clock, the
//!   leases.
//! * [`damaged`]: what is left of a state with damaged files, and how it makes way for another.
//!   [`salvage`]: saves its intact keys if there is no other.
//! * [`snapshot`]: the whole store in pieces, for another node or for a backup. `redaction` keeps
//!   the signing keys out of backups and archived entries.
//! * `digest`: one number to compare replicas. `codec`: varints. `invariants`: checks for tests.
//!
//! # Invariants
//!
//! 1. Every command that changes something raises the revision by one, and nothing else raises it.
//!    The exceptions are an import, which adopts the revisions of another store, and a restored
//!    cluster, which starts above all revisions that the original can have had.
//! 2. A command that fails changes only the applied index and the digest.
//! 3. The versions of a key have strictly ascending revisions, and the first is a put.
//! 4. A read at a revision that is not compacted returns what a read returned when that revision
//!    was the current one.
//! 5. The compacted revision never falls, and never exceeds the current revision.
//! 6. Every record after the compacted revision is in the value log, and has a link in
//!    `mvcc::links`.
//! 7. A store that was closed and opened again answers and behaves exactly as it did at its durable
//!    position.
//!
//! # Adding a command
//!
//! 1. **Specify it.** Decide what it does to a missing key, what it returns and how it fails. Add
//!    these rules to the tests of the data model in `crates/store/kv-store/tests`.
//! 2. **Define it in `kv-proto`.** A write is a variant of `Write`; any other operation is a
//!    variant of `Rpc`. Add its encoding, its validation, an `RpcReply` and typed `RpcError`
//!    variants. The error of a write is replicated, so it must not contain prose. Pin the bytes
//!    with a golden test, and describe them in `docs/internals/formats`.
//! 3. **Give a write a new feature level** in `levels.rs`. Older nodes cannot apply it, so a leader
//!    raises the level before it proposes the write. The leader reads that level from the envelope,
//!    and the envelope of a write ID always names level 3: if the write can have an ID, check its
//!    own level in `replica/mod.rs`. A changed rule for an existing command goes into `Rules`.
//! 4. **Tell the retry policy** what a duplicate does: `Write::can_have_id` and `Retry::new`.
//! 5. **Apply it in `kv-store/src/apply`.** The code must be deterministic (no clock, randomness or
//!    unordered map), and must validate the command again.
//! 6. **Admit it in `kv-node/src/admission`.** The server does not compile until the operation has
//!    an access right and a route. Add the maximum size of its response to `reply/size.rs`. A read
//!    also needs a `Query` in `replica/request.rs`, and its handler in `apply/queries.rs`. Say
//!    which users may call it in `kv-store/src/auth/decide.rs`, and for a read in
//!    `StateMachine::authorize`.
//! 7. **Serve it in `kv-gateway`** if etcd's API has it: a method in the service's file under
//!    `etcd/services/`, a route in `etcd/entry/router.rs`, and etcd's wording for each new error in
//!    `etcd/basics/status.rs`.
//! 8. **Expose it**: a method in `kv-client/src/session.rs`, wrapped by `Client`, `AsyncKv` and
//!    `Kv`, and a command in `kv-cli/src/args/commands.rs`.
//!
//! The Raft crates do not change: to them, a command is bytes.
//!
//! # What it does not do
//!
//! It does not know Raft, and opens no socket. No answer depends on a clock; only the pauses
//! between two writes of the file do. It does not continue after an error of the disk.
//!
//! This crate is internal: its API may change in any release.

mod apply;
mod auth;
mod change_search;
mod changed_keys;
mod changes;
mod codec;
pub mod damaged;
mod digest;
mod error;
mod feed;
mod invariants;
mod mvcc;
mod observer;
pub mod old_data;
mod quotas;
mod read;
mod redaction;
pub mod salvage;
pub mod snapshot;
mod store;
mod sweep;
mod tables;
mod value_log;

pub use apply::{AlarmClearing, LeaseCounts, without_pairs};
pub use auth::{Auth, Need, SharedAuth};
pub use change_search::ChangeSearch;
pub use changed_keys::ChangedKey;
pub use error::StoreError;
pub use feed::{Change, Changes, Feed, FeedError, FeedPosition, Lookup, Previous, PreviousPairs};
pub use mvcc::pins::{Pin, Pins};
pub use mvcc::retention::Retention;
pub use observer::SizeChange;
pub use quotas::QuotaTable;
pub use read::Pinning;
pub use read::browse::{Browser, KeySummary, LeaseSummary};
pub use read::pending::PendingRange;
pub use read::scan::{SLICE_KEYS, Scan, ScanStep, StartedRead};
pub use redaction::redact;
pub use store::{AHEAD, Applied, Options, Stats, Store};
pub use tables::cluster::{ClusterState, ImportState, Timeline};
pub use tables::revision_time::RevisionTime;
pub use tables::timed::Clock;
pub use value_log::{
    DRAFT_FILE, Defragmentation, MANIFEST_FILE, Position, ReadAhead, ScrubProgress, StateDisk,
    Steps, is_state_file, limit_open_segments,
};
