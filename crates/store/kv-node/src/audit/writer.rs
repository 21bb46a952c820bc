//! [`AuditWriter`]: moves the buffered records to the files, and serves searches.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::io;

use crossbeam_channel::Receiver;
use kv_proto::RpcError;
use kv_proto::audit::{AuditCursor, AuditPage, AuditQuery};
use log::{info, warn};
use raft_core::Time;

use super::search::search;
use super::{AuditLog, Patch, PendingPatch, line};

/// The bits of a cursor's offset that are a position. The others are the writer's `generation`.
/// The console's JavaScript has 53 bits for both.
const OFFSET_BITS: u32 = 36;

/// Where the lines of an audit log are kept, for each timeline.
pub trait AuditFiles {
    /// Returns the timeline and the index of the last intact record.
    fn last_recorded(&self) -> Option<(u64, u64)>;

    /// Appends whole lines, or nothing. All files together stay near `max_bytes`.
    fn append(&mut self, timeline: u64, lines: &[u8], max_bytes: u64) -> io::Result<()>;

    /// Applies a patch, within the same size. Returns whether any line may have moved.
    fn merge(&mut self, timeline: u64, patch: Patch, max_bytes: u64) -> io::Result<bool>;

    /// Returns some lines before `end`, or the last ones. `None` if there are no more.
    fn read_before(&self, timeline: u64, end: Option<AuditCursor>) -> io::Result<Option<Slice>>;
}

/// Whole lines, and the position of the first.
#[derive(Debug)]
pub struct Slice {
    pub lines: Vec<u8>,
    pub start: AuditCursor,
}

/// The side of the audit log that waits for the disk.
#[derive(Debug)]
pub struct AuditWriter<F> {
    log: AuditLog,
    files: F,
    /// Is swapped with the buffer's lines, so that neither is allocated again.
    spare: Vec<u8>,
    /// The index that was recorded when the buffer was last taken.
    taken_index: u64,
    /// The first entry whose lines could not be written, until a write succeeds.
    lost_since: Option<u64>,
    /// Counts the merges that have moved lines. An earlier cursor would skip records.
    generation: u16,
}

impl<F: AuditFiles> AuditWriter<F> {
    /// Lets `log` continue where the files end. Must be called before anything is applied.
    pub fn new(log: AuditLog, files: F, node: u64) -> Self {
        let last = files.last_recorded();
        let taken_index = last.map_or(0, |(_, index)| index);
        log.with_buffer(|buffer| {
            buffer.node = node;
            buffer.began_empty = last.is_none();
            buffer.recorded_index = taken_index;
            buffer.timeline = last.map(|(timeline, _)| timeline);
        });
        Self { log, files, spare: Vec::new(), taken_index, lost_since: None, generation: 0 }
    }

    /// Returns a channel that has a message when the buffer has got its first line.
    pub fn wakeups(&self) -> Receiver<()> {
        self.log.wake.1.clone()
    }

    /// Returns the channel of the patches to [`merge`](Self::merge).
    pub fn patches(&self) -> Receiver<PendingPatch> {
        self.log.patches.1.clone()
    }

    /// Returns when a [`write`](Self::write) is due even without new lines.
    pub fn due_at(&self) -> Option<Time> {
        self.log.lock().budgets.ends_at()
    }

    /// Writes the last records of a node that stops.
    pub fn close(&mut self) {
        // This line tells the next start that the entries since the last record are not missing.
        self.log.with_buffer(|buffer| {
            buffer.end_period();
            if buffer.has_space() {
                buffer.push(&buffer.local_record("stop"));
            }
        });
        self.write();
    }

    /// Moves the buffer to the files. Returns the timeline, and the index that is recorded.
    pub fn write(&mut self) -> (Option<u64>, u64) {
        // Take the lines, and release the lock before the disk is touched.
        let mut buffer = self.log.lock();
        if buffer.budgets.ends_at().is_some_and(|at| at <= buffer.clock.now()) {
            buffer.end_period();
        }
        self.spare.clear();
        std::mem::swap(&mut self.spare, &mut buffer.lines);
        let node = buffer.node;
        let timeline = buffer.timeline;
        let index = buffer.recorded_index;
        let max_bytes = buffer.max_file_bytes;
        let time = buffer.time();
        drop(buffer);

        let has_work = !self.spare.is_empty() || self.lost_since.is_some();
        let Some(id) = timeline.filter(|_| has_work) else { return (timeline, index) };

        let before = std::mem::replace(&mut self.taken_index, index);
        if let Some(first) = self.lost_since {
            let mut gap = Vec::new();
            // If only local events are lost, the gap consists of the entry that they followed.
            line::write(&line::gap(time, node, first.min(before)..=before), &mut gap);
            self.spare.splice(..0, gap);
        }

        // The record of the command that stops the recording must not delete the files.
        let max_bytes = if max_bytes == 0 { u64::MAX } else { max_bytes };
        match self.files.append(id, &self.spare, max_bytes) {
            Ok(()) if self.lost_since.take().is_some() => info!("the audit log is written again"),
            Err(why) if self.lost_since.is_none() => {
                warn!("cannot write the audit log, which will have a gap: {why}");
                self.lost_since = Some(before + 1);
            }
            _ => {}
        }
        (timeline, index)
    }

    /// Writes the buffered records, and merges those of another member into the files.
    pub fn merge(&mut self, patch: Patch) -> io::Result<()> {
        let (timeline, _) = self.write();
        let max_bytes = self.log.lock().max_file_bytes;

        // After a restart, a copied line at the end would hide the gap that is yet to be marked.
        let is_writing = max_bytes > 0 && self.lost_since.is_none();
        let Some(timeline) = timeline.filter(|_| is_writing) else {
            return Err(io::Error::other("the audit log is not being written"));
        };

        let has_moved = self.files.merge(timeline, patch, max_bytes);
        if !matches!(has_moved, Ok(false)) {
            self.generation = self.generation.wrapping_add(1);
        }
        has_moved.map(drop)
    }

    /// Writes the buffered records, and returns the next page of a search.
    pub fn page(&mut self, query: &AuditQuery) -> Result<AuditPage, RpcError> {
        let stamp = u64::from(self.generation) << OFFSET_BITS;
        let toggle_stamp = |AuditCursor(number, offset)| AuditCursor(number, offset ^ stamp);
        let after = query.after.map(toggle_stamp);
        if after.is_some_and(|AuditCursor(_, offset)| offset >> OFFSET_BITS != 0) {
            let why = "the audit log has received records of another member: search it again";
            return Err(RpcError::invalid(why));
        }

        let (timeline, recorded_index) = self.write();
        let slice = match timeline {
            Some(id) => self.files.read_before(id, after),
            None => Ok(None),
        };
        let slice = slice.map_err(|why| RpcError::Internal {
            reason: format!("cannot read the audit log: {why}"),
        })?;

        let mut page = slice.map_or_default(|slice| search(query, &slice));
        page.next = page.next.map(toggle_stamp);
        page.recorded_index = if self.log.lock().is_copying { 0 } else { recorded_index };
        Ok(page)
    }
}
