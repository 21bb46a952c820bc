//! [`LogWork`]: executes the requests to a log, without a thread and without a clock.
//!
//! [`LogThread`](crate::thread::LogThread) runs it on a thread; a simulator calls it step by step.

use raft_core::{Entries, LogRead, PersistId, ReadLog, Write};

use crate::error::{ReadError, WriteError};
use crate::room::Room;
use crate::thread::{LogEvent, LogFailure, LogRequest, LogStore};

/// The maximum number of writes that are synced together.
const MAX_BATCH_WRITES: usize = 4096;

/// A batch of this many bytes takes no more writes: 8 MiB.
const MAX_BATCH_BYTES: usize = 8 << 20;

/// Executes log requests in order and reports the results.
///
/// 1. Writes that arrive together are synced together, up to 4096 of them or 8 MiB.
/// 2. Writes for which there is no space wait, and so do all later writes. Reads and compactions
///    continue meanwhile.
/// 3. After a failure, it must not be used any more.
#[derive(Debug)]
pub struct LogWork<S> {
    log: S,
    /// Empty between two calls, unless it waits for space.
    batch: Batch,
    /// The disk space that the last [`LogEvent::Room`] reported.
    reported_room: Room,
}

/// Writes that are not durable yet, in order.
#[derive(Debug, Default)]
struct Batch {
    writes: Vec<Write>,
    size_bytes: usize,
}

impl Batch {
    fn push(&mut self, write: Write) {
        self.size_bytes += write.entries.size_bytes();
        self.writes.push(write);
    }

    fn is_full(&self) -> bool {
        self.writes.len() >= MAX_BATCH_WRITES || self.size_bytes >= MAX_BATCH_BYTES
    }

    /// Removes the first `count` writes, which are durable now. Returns the id of the last of them.
    fn remove_durable(&mut self, count: usize) -> Option<PersistId> {
        let last = self.writes.drain(..count).next_back().map(|write| write.id);
        self.size_bytes = self.writes.iter().map(|write| write.entries.size_bytes()).sum();
        last
    }
}

impl<S: LogStore> LogWork<S> {
    /// Wraps `log`, which is assumed to have ample disk space.
    pub fn new(log: S) -> Self {
        Self { log, batch: Batch::default(), reported_room: Room::Ample }
    }

    /// Returns the most recently reported state of the disk space.
    pub fn reported_room(&self) -> Room {
        self.reported_room
    }

    /// Returns true if the batch is full.
    pub fn is_batch_full(&self) -> bool {
        self.batch.is_full()
    }

    /// Adds `write` to the waiting batch, without checking for space.
    pub fn join(&mut self, write: Write) {
        self.batch.push(write);
    }

    /// Executes `first`. Writes that `next` returns right after it are synced together with it, up
    /// to the batch limits.
    ///
    /// # Errors
    ///
    /// The reason why the log has stopped.
    pub fn serve(
        &mut self,
        first: LogRequest,
        mut next: impl FnMut() -> Option<LogRequest>,
        on_event: &mut impl FnMut(LogEvent),
    ) -> Result<(), LogFailure> {
        let mut next_request = Some(first);
        while let Some(request) = next_request {
            match request {
                // Earlier writes come first: a read must see them.
                LogRequest::Read(wanted) => {
                    self.write(on_event)?;
                    return self.read(wanted, on_event);
                }
                LogRequest::Compact(upto) => {
                    self.write(on_event)?;
                    return self.log.compact(upto).map_err(LogFailure::Write);
                }
                LogRequest::FreeRoom => {
                    self.write(on_event)?;
                    return self.log.free_room().map_err(LogFailure::Write);
                }
                LogRequest::Write(write) => self.batch.push(write),
            }
            next_request = if self.batch.is_full() { None } else { next() };
        }

        self.write(on_event)
    }

    /// Checks whether a full disk has space again. Call it regularly while
    /// [`reported_room`](Self::reported_room) is not ample.
    ///
    /// # Errors
    ///
    /// Like [`serve`](Self::serve).
    pub fn look_for_room(&mut self, on_event: &mut impl FnMut(LogEvent)) -> Result<(), LogFailure> {
        self.log.look_for_room();
        self.write(on_event)
    }

    /// See [`Log::check_files`](crate::Log::check_files).
    ///
    /// # Errors
    ///
    /// Like [`serve`](Self::serve).
    pub fn check_files(&mut self) -> Result<(), LogFailure> {
        self.log.check_files().map_err(LogFailure::Write)
    }

    /// Reports the available disk space if it has changed. Call it after each of the other methods.
    pub fn report_room(&mut self, on_event: &mut impl FnMut(LogEvent)) {
        // A waiting batch means that space is scarce, even if the log could take a smaller write.
        let is_waiting = !self.batch.writes.is_empty();
        let room = if is_waiting { Room::Scarce } else { self.log.room() };

        if room != self.reported_room {
            self.reported_room = room;
            on_event(LogEvent::Room(room));
        }
    }

    /// Returns the log, for calls that need no order with the waiting writes.
    pub fn log_mut(&mut self) -> &mut S {
        &mut self.log
    }

    /// Returns the log. Waiting writes are dropped.
    pub fn into_log(self) -> S {
        self.log
    }

    /// Makes the batch durable, as far as there is space for it.
    fn write(&mut self, on_event: &mut impl FnMut(LogEvent)) -> Result<(), LogFailure> {
        if self.batch.writes.is_empty() {
            return Ok(());
        }

        let written = match self.log.append(&self.batch.writes) {
            Ok(()) => self.batch.writes.len(),
            Err(WriteError::NoSpace { written, .. }) => written,
            Err(error) => return Err(LogFailure::Write(error)),
        };

        if let Some(last) = self.batch.remove_durable(written) {
            on_event(LogEvent::Persisted(last));
        }
        Ok(())
    }

    fn read(
        &mut self,
        wanted: ReadLog,
        on_event: &mut impl FnMut(LogEvent),
    ) -> Result<(), LogFailure> {
        let ReadLog { purpose, first, last, max_bytes } = wanted;
        let entries = match self.log.read(first, last, max_bytes) {
            Ok(entries) => entries,
            // Compaction may have removed the entry since the request was sent. That is no failure:
            // the core gets an empty response, and decides again.
            Err(ReadError::NotInLog { .. }) => Entries::empty(),
            Err(error) => return Err(LogFailure::Read(error)),
        };

        on_event(LogEvent::Read(LogRead { purpose, first, entries }));
        Ok(())
    }
}
