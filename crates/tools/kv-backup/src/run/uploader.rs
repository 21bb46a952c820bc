//! [`Uploader`]: writes the queued batches as segments, and starts full backups between them.
//!
//! One upload is in flight at a time, which bounds the write rate that a distant storage can
//! follow.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use kv_client::kv_proto::log_feed::ArchiveTask;
use log::info;
use object_store::PutPayload;

use super::Retries;
use super::cluster::Cluster;
use super::follower::Queue;
use super::full::Fulls;
use super::segment::{OpenSegment, Received};
use super::status::Status;
use crate::archive::Archive;
use crate::archive::format::SeriesId;
use crate::failure::Failure;
use crate::signals;

/// An idle cluster gets a segment after this many intervals, which proves that nothing has changed.
const IDLE_INTERVALS: u32 = 5;

/// Returns the silence after which another archiver may take over.
pub(super) fn takeover_time(interval: Duration) -> Duration {
    interval * (IDLE_INTERVALS + 1)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Uploaded {
    All,
    /// Another archiver has written the next segment.
    LostRace,
}

pub(super) struct Uploader<'a> {
    pub(super) archive: &'a Archive,
    pub(super) cluster: &'a Cluster,
    pub(super) series: SeriesId,
    pub(super) segment: OpenSegment,
    pub(super) interval: Duration,
    /// Whether to wait first, for as long as an active archiver could take for the next segment.
    pub(super) defers: bool,
    pub(super) fulls: &'a mut Fulls,
    pub(super) status: &'a Status,
}

impl Uploader<'_> {
    /// Runs until the follower has finished and its last batch is written. Fails only if a signal
    /// arrives while the storage is failing.
    pub(super) fn run(mut self, queue: &Queue<Receiver<Received>>) -> Result<Uploaded, Failure> {
        if self.defers {
            // The other archiver may also have gone on to another series.
            let before = self.archive.series();
            signals::sleep(takeover_time(self.interval));
            if self.archive.series() != before {
                return Ok(Uploaded::LostRace);
            }
        }

        let mut written_at: Option<Instant> = None;
        let mut held = None;
        let mut is_last = false;
        while !is_last && !self.status.is_finished() {
            is_last = self.fill_segment(queue, &mut held) == Err(RecvTimeoutError::Disconnected);

            let intervals = if self.segment.has_entries() { 1 } else { IDLE_INTERVALS };
            let is_due = written_at.is_none_or(|at| at.elapsed() >= self.interval * intervals);
            let must_close = is_last || held.is_some() || self.segment.is_full();
            if !self.segment.is_empty() && (is_due || must_close) {
                // A standby must not take over only to stop.
                if written_at.is_none() && self.defers && signals::is_stopping() {
                    break;
                }

                let previous = written_at.replace(Instant::now());
                if !self.write(previous)? {
                    return Ok(Uploaded::LostRace);
                }
                if previous.is_none() && self.defers {
                    info!("no other archiver writes series {}: taking over", self.series);
                }
            }

            // An archiver that has written nothing may be standing by.
            if written_at.is_some() && !is_last {
                self.fulls.poll(self.cluster, self.segment.number - 1, &self.segment.header);
                self.status.health.set(ArchiveTask::FullBackup, self.fulls.problem());
                if let Some(at) = self.segment.current_at
                    && !self.segment.has_entries()
                {
                    self.status.note(&self.segment.header, at, self.fulls.base());
                }
            }
        }
        Ok(Uploaded::All)
    }

    /// Moves batches into the open segment. Returns the queue's error if the queue runs empty.
    ///
    /// An unproven batch must begin a segment, so that the header before names the last proven
    /// moment. Such a batch waits in `held` until the open segment is written.
    fn fill_segment(
        &mut self,
        queue: &Queue<Receiver<Received>>,
        held: &mut Option<Received>,
    ) -> Result<(), RecvTimeoutError> {
        // Only the first batch is awaited. After an outage, many more are already queued.
        let mut timeout = self.interval / 10;
        while !self.segment.is_full() {
            let received = match held.take() {
                Some(received) => received,
                None => queue.channel.recv_timeout(std::mem::take(&mut timeout))?,
            };
            if received.is_unproven && !self.segment.is_empty() {
                *held = Some(received);
                break;
            }

            queue.release(&received);
            self.segment.add(received);
        }
        Ok(())
    }

    /// Makes one attempt at a segment. Returns false if another archiver has written that number.
    fn create(
        &self,
        number: u64,
        object: &PutPayload,
        previous_at: Option<Instant>,
    ) -> Result<bool, Failure> {
        // This process may also be paused during the request, so the check is repeated after it.
        Ok(!self.is_overtaken(number, previous_at)?
            && self.archive.storage.create(&self.series.segment(number), object)?
            && !self.is_overtaken(number, previous_at)?)
    }

    /// After a long pause, another archiver may have written segment `number` and pruned it again.
    fn is_overtaken(&self, number: u64, previous_at: Option<Instant>) -> Result<bool, Failure> {
        // The first segment of a session follows a wait of any length, as a standby.
        let is_prompt = previous_at.is_some_and(|at| at.elapsed() <= takeover_time(self.interval));
        if number == 1 || is_prompt {
            return Ok(false);
        }

        match self.archive.storage.get(&self.series.segment(number - 1), Some(1)) {
            Ok(previous) => Ok(previous.is_none()),
            Err(failure) if failure.is_damage() => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Writes the open segment, however long that takes. Returns false if another archiver has.
    fn write(&mut self, previous_at: Option<Instant>) -> Result<bool, Failure> {
        let number = self.segment.number;
        let name = self.series.segment(number);
        self.segment.header.full = self.segment.header.full.max(self.fulls.last_number());
        let object = self.archive.seal(&name, self.segment.header, self.segment.close())?;

        let mut retries = Retries::new();
        loop {
            let is_last_attempt = signals::is_stopping();
            let result = self.create(number, &object, previous_at);
            match self.status.health.track(ArchiveTask::Upload, result) {
                Ok(is_created) => {
                    if retries.has_failed {
                        info!("writing to {} again", self.archive.storage.url());
                    }
                    self.fulls.note_segment(object.content_length() as u64);
                    return Ok(is_created);
                }
                Err(failure) if is_last_attempt => {
                    let text = format!("the last writes are not archived: {failure}");
                    return Err(Failure::new(failure.code, text));
                }
                Err(failure) => retries.wait_after(&failure),
            }
        }
    }
}
