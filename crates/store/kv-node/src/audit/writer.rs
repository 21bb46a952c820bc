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
use super::{AuditLog, line};

/// Where the lines of an audit log are kept, for each timeline.
pub trait AuditFiles {
    /// Returns the timeline and the index of the last intact record.
    fn last_recorded(&self) -> Option<(u64, u64)>;

    /// Appends whole lines, or nothing. All files together stay near `max_bytes`.
    fn append(&mut self, timeline: u64, lines: &[u8], max_bytes: u64) -> io::Result<()>;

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
}

impl<F: AuditFiles> AuditWriter<F> {
    /// Lets `log` continue where the files end. Must be called before anything is applied.
    pub fn new(log: AuditLog, files: F, node: u64) -> Self {
        let last = files.last_recorded();
        let taken_index = last.map_or(0, |(_, index)| index);
        log.with_buffer(|buffer| {
            buffer.node = node;
            buffer.recorded_index = taken_index;
            buffer.timeline = last.map(|(timeline, _)| timeline);
        });
        Self { log, files, spare: Vec::new(), taken_index, lost_since: None }
    }

    /// Returns a channel that has a message when the buffer has got its first line.
    pub fn wakeups(&self) -> Receiver<()> {
        self.log.wake.1.clone()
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

    /// Writes the buffered records, and returns the next page of a search.
    pub fn page(&mut self, query: &AuditQuery) -> Result<AuditPage, RpcError> {
        let (timeline, recorded_index) = self.write();
        let slice = match timeline {
            Some(id) => self.files.read_before(id, query.after),
            None => Ok(None),
        };
        let slice = slice.map_err(|why| RpcError::Internal {
            reason: format!("cannot read the audit log: {why}"),
        })?;

        let mut page = slice.map_or_default(|slice| search(query, &slice));
        page.recorded_index = recorded_index;
        Ok(page)
    }
}
