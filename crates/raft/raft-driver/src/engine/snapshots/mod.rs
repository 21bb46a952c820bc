//! Snapshots: the state of the leader, sent to a follower that needs entries which the leader's log
//! no longer has.
//!
//! ```text
//!  leader                                    follower
//!  loop: SendSnapshot                        network thread: SnapshotReceiver writes the
//!    -> apply thread: a view of the state      pieces to a file beside the state, and verifies it
//!       -> sending thread: pieces --TCP-->     -> loop: the message that announced the snapshot
//!                                                 -> apply thread: replaces the state
//!  loop: SnapshotSent  <------- done --------------- loop: SnapshotInstalled
//! ```
//!
//! # Invariants
//!
//! 1. The apply thread replaces the state, in order with the applied entries, and in one step: a
//!    crash leaves the old state or the new one. If it leaves the new one and the log does not have
//!    its position yet, the core empties the log at the next start.
//! 2. A snapshot is only installed if it is complete and the core has ordered it.
//! 3. The sender gets "done" only after the state is in place and durable.
//! 4. There is at most one incomplete snapshot. If a crash leaves one, the next start removes it.
//! 5. A snapshot for which the disk has no space costs the node nothing: its file is removed, both
//!    sides log the reason, and another snapshot is accepted after a pause.
//! 6. A snapshot shows the state at its durable position. The log is never compacted beyond that,
//!    so a snapshot always reaches the beginning of its sender's log.

mod backoff;
mod guarded;
mod receiver;

pub use backoff::SnapshotBackoff;
pub(crate) use guarded::Guarded;
pub(crate) use receiver::SnapshotReceiver;
