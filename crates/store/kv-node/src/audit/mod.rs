//! The audit log: who changed what, from where and when, as JSON lines in the data directory.
//!
//! Changes are derived from the applied entries (`entries`), so all nodes record the same ones.
//! Logins, denials and backups are known only to their node (`local`). Both append to a buffer,
//! which `writer` moves to the files and `search`es. `retention` says which old records stay.
//! When the members change, `copier` lets a node `copy` what it lacks, and `patch` its files.
//!
//! Invariants:
//! 1. Nothing waits for the disk, and no failure here affects a request.
//! 2. Every entry is recorded at most once, although a node applies some again after a restart.
//! 3. Entries that cannot be recorded, and records that are dropped, are marked as a gap.
//! 4. Lines are in the order of their indexes.
//!
//! In the replicated state, the records would be part of every snapshot and digest, and a full disk
//! would stop writes. Local files may have gaps instead, which the other nodes fill. A hash chain
//! would prove nothing, because the owner of the disk can recompute it.
//!
//! A cluster without users has no audit log. Its entries carry no origin.

mod copier;
mod copy;
mod entries;
mod line;
mod local;
mod patch;
mod retention;
mod search;
mod writer;

use std::borrow::Cow;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crossbeam_channel::{Receiver, Sender, bounded};
use kv_proto::Setting;
use kv_proto::audit::AuditRecord;

pub use self::copier::{AuditCopier, MemberView};
pub use self::copy::CopyHost;
pub(crate) use self::entries::EntryRecorder;
use self::local::Budgets;
pub use self::local::Client;
pub use self::patch::Patch;
pub use self::retention::thin_out;
pub use self::writer::{AuditFiles, AuditWriter, Slice};
use crate::clock::SharedClock;

/// Beyond this size the disk is not keeping up, and records are dropped.
const MAX_BUFFER_BYTES: usize = 16 << 20;

/// Administrative records may exceed that size by this much.
const RESERVE_BYTES: usize = 4 << 20;

/// A handle to a node's audit log. Clones share it. It records nothing until the apply thread has
/// seen a user.
#[derive(Clone, Debug)]
pub struct AuditLog {
    buffer: Arc<Mutex<Buffer>>,
    /// Tells the thread that the buffer is no longer empty.
    wake: (Sender<()>, Receiver<()>),
    /// Tells the copier that the members have changed.
    member_changes: (Sender<()>, Receiver<()>),
    patches: (Sender<PendingPatch>, Receiver<PendingPatch>),
}

/// A patch for the [`AuditWriter`], and the channel for its result.
pub type PendingPatch = (Patch, Sender<io::Result<()>>);

/// The lines that are not in a file yet.
#[derive(Debug)]
struct Buffer {
    clock: SharedClock,
    node: u64,
    /// The timeline that the indexes belong to. A recovered cluster reuses indexes.
    timeline: Option<u64>,
    /// Every entry up to this one is recorded, needs no record, or is marked as missing.
    recorded_index: u64,
    /// The cluster has or had users, and the state is that of `timeline`.
    is_active: bool,
    /// The files had no record at the start.
    began_empty: bool,
    /// This node is a new member that has yet to copy the records of the others.
    is_copying: bool,
    /// The setting `audit-size`.
    max_file_bytes: u64,
    lines: Vec<u8>,
    budgets: Budgets,
}

impl AuditLog {
    pub(crate) fn new(clock: SharedClock) -> Self {
        let buffer = Buffer {
            clock,
            node: 0,
            timeline: None,
            recorded_index: 0,
            is_active: false,
            began_empty: false,
            is_copying: false,
            max_file_bytes: Setting::AuditSize.default_value().unwrap_or_default(),
            lines: Vec::new(),
            budgets: Budgets::default(),
        };
        let buffer = Arc::new(Mutex::new(buffer));
        Self { buffer, wake: bounded(1), member_changes: bounded(1), patches: bounded(1) }
    }

    /// Returns a channel that has a message when the members have changed.
    pub fn member_changes(&self) -> Receiver<()> {
        self.member_changes.1.clone()
    }

    pub(crate) fn note_member_change(&self) {
        let _ = self.member_changes.0.try_send(());
    }

    /// Passes a patch to the writer. The returned channel is disconnected if its queue is full.
    pub fn submit(&self, patch: Patch) -> Receiver<io::Result<()>> {
        let (sender, result) = bounded(1);
        let _ = self.patches.0.try_send((patch, sender));
        result
    }

    /// Sets the maximum size of all files. Zero stops the recording.
    pub(crate) fn set_size(&self, max_bytes: u64) {
        self.lock().max_file_bytes = max_bytes;
    }

    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `append`, and wakes the thread if it has added the first line.
    fn with_buffer(&self, append: impl FnOnce(&mut Buffer)) {
        let mut buffer = self.lock();
        let was_empty = buffer.lines.is_empty();
        append(&mut buffer);
        if was_empty && !buffer.lines.is_empty() {
            let _ = self.wake.0.try_send(());
        }
    }
}

impl Buffer {
    const fn is_recording(&self) -> bool {
        self.is_active && self.max_file_bytes > 0
    }

    /// Returns whether the log is recording, and can take an ordinary record.
    fn has_space(&self) -> bool {
        self.is_recording() && self.lines.len() < MAX_BUFFER_BYTES
    }

    /// Returns whether the log is recording, and can take an administrative record.
    fn has_reserve(&self) -> bool {
        self.is_recording() && self.lines.len() < MAX_BUFFER_BYTES + RESERVE_BYTES
    }

    fn time(&self) -> Cow<'static, str> {
        line::time(self.clock.unix_millis()).into()
    }

    fn push(&mut self, record: &AuditRecord<'_>) {
        line::write(record, &mut self.lines);
    }

    /// Marks every entry up to `index` that is not recorded yet as missing.
    fn skip_to(&mut self, index: u64) {
        if index > self.recorded_index {
            self.push(&line::gap(self.time(), self.node, self.recorded_index + 1..=index));
            self.recorded_index = index;
        }
    }
}
