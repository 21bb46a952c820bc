//! [`Uploader`]: writes the queued batches as segments, and starts full backups between them.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use log::info;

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
    /// Whether to wait until another archiver that is running must have written the next segment.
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
            signals::sleep(self.takeover_time());
            if self.archive.series() != before {
                return Ok(Uploaded::LostRace);
            }
        }
        let (mut written_at, mut is_last) = (None::<Instant>, false);
        let mut held = None;
        while !is_last {
            if self.status.is_finished() {
                break;
            }
            let mut timeout = self.interval / 10;
            // After an outage, many batches share a segment.
            while !self.segment.is_full() {
                let receive = || queue.channel.recv_timeout(std::mem::take(&mut timeout));
                match held.take().map_or_else(receive, Ok) {
                    // The header of the segment before a doubt names the last proven moment.
                    Ok(received) if received.is_unproven && !self.segment.is_empty() => {
                        held = Some(received);
                        break;
                    }
                    Ok(received) => {
                        queue.release(&received);
                        self.segment.add(received);
                    }
                    Err(error) => {
                        is_last = error == RecvTimeoutError::Disconnected;
                        break;
                    }
                }
            }
            let intervals = if self.segment.has_entries() { 1 } else { IDLE_INTERVALS };
            let is_due = written_at.is_none_or(|at| at.elapsed() >= self.interval * intervals);
            if !self.segment.is_empty()
                && (is_due || is_last || held.is_some() || self.segment.is_full())
            {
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
                if let (Some(at), false) = (self.segment.current_at, self.segment.has_entries()) {
                    self.status.note(self.segment.header.end.index, at, self.fulls.base());
                }
            }
        }
        Ok(Uploaded::All)
    }

    /// Returns the silence after which another archiver may take over.
    fn takeover_time(&self) -> Duration {
        self.interval * (IDLE_INTERVALS + 1)
    }

    /// Writes the open segment, however long that takes. Returns false if another archiver has.
    fn write(&mut self, previous_at: Option<Instant>) -> Result<bool, Failure> {
        let number = self.segment.number;
        let (name, since) = (self.series.segment(number), previous_at.unwrap_or_else(Instant::now));
        self.segment.header.full = self.segment.header.full.max(self.fulls.last_number());
        let object = self.archive.seal(&name, self.segment.header, self.segment.close())?;
        let mut retries = Retries::new();
        loop {
            let is_last_attempt = signals::is_stopping();
            let (storage, previous) = (&self.archive.storage, self.series.segment(number - 1));
            // After a long pause, the other archiver's segment may have been pruned already.
            let may_be_pruned = number > 1 && since.elapsed() > self.takeover_time();
            let result = match may_be_pruned.then(|| storage.get(&previous, Some(1))) {
                Some(Ok(None)) => Ok(false),
                Some(Err(failure)) if !failure.is_damage() => Err(failure),
                _ => storage.create(&name, &object),
            };
            match result {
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
