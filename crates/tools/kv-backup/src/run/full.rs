//! Full backups: when one is due, and how it is written. The log is archived meanwhile.
//!
//! A snapshot consists of numbered *pieces*, each with its own checksum.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{SendTimeoutError, bounded};
use kv_client::BackupOptions;
use kv_client::kv_proto::Bytes;
use kv_client::kv_proto::log_feed::ProblemCause;
use kv_store::snapshot::Verifier;
use log::{info, warn};
use pacing::Backoff;
use units::size_text;

use super::cluster::{Cluster, of_client};
use super::random;
use crate::archive::format::{Manifest, Moment, Name, SegmentHeader, SeriesId};
use crate::archive::series::{Scope, Series};
use crate::archive::{Archive, OBJECT_BYTES, object_buffer, patiently};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::prune::delete_if;
use crate::signals;
use crate::time::now_millis;

/// A request to the storage delays a restore about as much as this many bytes.
const BYTES_PER_REQUEST: u64 = 64 << 10;

/// A log that costs less than this is replayed in a moment.
const NEGLIGIBLE_BYTES: u64 = 64 << 20;

/// A busy cluster would otherwise be taking a full backup all the time.
const MIN_INTERVAL: Duration = Duration::from_mins(10);

/// If a backup seems to have taken longer to start, the clock has jumped.
const MAX_START_MILLIS: u64 = 600_000;

/// A node gives up a backup after 30 seconds without a request.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Decides whether a full backup is due, from the previous one's size and age, and the cost of the
/// log since. A restore then never replays much more than it loads.
fn is_due(full_bytes: u64, age: Duration, log_bytes: u64, interval: Duration) -> bool {
    age >= interval || age >= MIN_INTERVAL && log_bytes > full_bytes.max(NEGLIGIBLE_BYTES)
}

/// Starts full backups, one at a time. One that is in progress outlasts its session.
#[derive(Debug)]
pub(super) struct Fulls {
    archive: Archive,
    interval: Duration,
    series: Option<SeriesId>,
    /// The newest full backup from which the log is complete.
    base: Option<Manifest>,
    /// The cost of replaying the segments since `base` was started.
    log_bytes: u64,
    running: Option<Running>,
    /// The consecutive failures. After each, another member is asked.
    failures: usize,
    /// Why the backup that is due fails.
    problem: Option<ProblemCause>,
    backoff: Backoff,
    not_before: Instant,
}

#[derive(Debug)]
struct Running {
    series: SeriesId,
    /// The part of `Fulls::log_bytes` that this backup makes unnecessary.
    log_bytes: u64,
    thread: JoinHandle<Result<Manifest, Failure>>,
}

impl Fulls {
    pub(super) fn new(archive: Archive, interval: Duration) -> Self {
        Self {
            archive,
            interval,
            series: None,
            base: None,
            log_bytes: 0,
            running: None,
            failures: 0,
            problem: None,
            backoff: Backoff::new(Duration::from_secs(1), Duration::from_mins(5)),
            not_before: Instant::now(),
        }
    }

    /// Begins a session.
    pub(super) fn follow(&mut self, id: SeriesId, resumed: Option<&Series>) {
        self.series = Some(id);
        self.base = resumed.and_then(Series::base_of_tip);
        let segments = resumed.into_iter().flat_map(|series| series.segments.values());
        self.log_bytes = segments.map(|bytes| bytes + BYTES_PER_REQUEST).sum();
    }

    pub(super) fn note_segment(&mut self, bytes: u64) {
        self.log_bytes += bytes + BYTES_PER_REQUEST;
    }

    /// Returns the full backup from which the newest moment can be restored.
    pub(super) fn base(&self) -> Option<Manifest> {
        self.base
    }

    pub(super) fn problem(&self) -> Option<ProblemCause> {
        self.problem
    }

    pub(super) fn last_number(&self) -> u64 {
        self.base.map_or(0, |it| it.number)
    }

    /// Collects a backup that has finished, and starts one that is due. `segment` is the last that
    /// was written: it has no entry that the backup will lack.
    pub(super) fn poll(&mut self, cluster: &Cluster, segment: u64, header: &SegmentHeader) {
        if let Some(running) = self.running.take_if(|it| it.thread.is_finished()) {
            self.collect(running);
        }

        // A backup from before an unproven segment may not fit the entries after that segment.
        self.base.take_if(|base| base.segment < header.unproven);
        let is_due = self.base.is_none_or(|base| {
            let age = header.watched_millis.saturating_sub(base.watched_millis);
            is_due(base.bytes, Duration::from_millis(age), self.log_bytes, self.interval)
        });
        if !is_due {
            // Another archiver may have taken the backup.
            self.problem = None;
        }

        let may_start = self.running.is_none()
            && Instant::now() >= self.not_before
            && segment >= header.unproven
            && !signals::is_stopping();
        if is_due
            && may_start
            && let Some(series) = self.series
        {
            let archive = self.archive.clone();
            let cluster = cluster.skipping(self.failures);
            let watched_millis = header.watched_millis;
            let moment = header.newest;
            let full = Manifest { moment, segment, watched_millis, ..Manifest::default() };

            let thread = thread::spawn(move || take(&archive, &cluster, series, full));
            self.running = Some(Running { series, log_bytes: self.log_bytes, thread });
        }
    }

    /// Waits for a backup in progress, which a signal aborts.
    pub(super) fn wait(&mut self) {
        if let Some(running) = self.running.take() {
            self.collect(running);
        }
    }

    fn collect(&mut self, Running { series, log_bytes, thread }: Running) {
        match thread.join().unwrap_or_else(|_| Err(Failure::unavailable("its thread has failed"))) {
            Ok(full) if Some(series) == self.series => {
                self.base = Some(full);
                self.log_bytes = self.log_bytes.saturating_sub(log_bytes);
                self.backoff.reset();
                self.failures = 0;
                self.problem = None;
            }
            // The backup belongs to the series of an earlier session.
            Ok(_) => {}
            Err(_) if signals::is_stopping() => {}
            Err(failure) => {
                self.failures += 1;
                // The restart of a member fails one attempt, and the next may outlast
                // `backup-max-age`. That must raise no alert.
                self.problem = (self.failures > 1).then_some(failure.cause);

                let pause = self.backoff.next_wait();
                warn!("the full backup failed: {failure}; trying again in {pause:.0?}");
                self.not_before = Instant::now() + pause;
            }
        }
    }
}

/// Writes the parts of a full backup, and then its manifest.
fn take(
    archive: &Archive,
    cluster: &Cluster,
    series: SeriesId,
    begun: Manifest,
) -> Result<Manifest, Failure> {
    let number = Series::load(archive, series, Scope::Newest)?.next_full();
    let mut full = Manifest { number, attempt: random()?, ..begun };
    let start = Instant::now();

    let delete_attempts = |matches: &dyn Fn(u32) -> bool| {
        let is_part = |name| match name {
            Name::Part { full, attempt, .. } => full == number && matches(attempt),
            _ => false,
        };
        // What stays is deleted after the next success, or by a pruning.
        let _ = delete_if(archive, &series.fulls(), is_part);
    };

    let written = write_parts(archive, cluster, series, &mut full);
    if let Err(failure) = written.and_then(|()| check_log(archive, series, full)) {
        delete_attempts(&|attempt| attempt == full.attempt);
        return Err(failure);
    }

    // If the request fails, the manifest may exist all the same, so the parts must stay.
    let name = series.manifest(number);
    let object = archive.seal(&name, full, Vec::new())?;
    if !patiently(|| archive.storage.create(&name, &object))? {
        // Another archiver has completed the same number first. Use its backup.
        delete_attempts(&|attempt| attempt == full.attempt);
        let other = archive.header(&name)?.ok_or_else(|| crate::archive::missing(&name))?;
        return Ok(other.content);
    }

    let size = size_text(full.bytes);
    let revision = full.moment.revision;
    let took = start.elapsed();
    info!("full backup {number} is complete: revision {revision}, {size} in {took:.1?}");
    delete_attempts(&|attempt| attempt != full.attempt);
    Ok(full)
}

/// Fails if another archiver has pruned the backup's segment while this one was paused. The
/// manifest would make an intact series look incomplete.
fn check_log(archive: &Archive, series: SeriesId, full: Manifest) -> Result<(), Failure> {
    let name = series.segment(full.segment);
    let found = patiently(|| archive.storage.get(&name, Some(1)))?;
    found.map(drop).ok_or_else(|| crate::archive::missing(&name))
}

/// Copies a backup from a member, and completes `full`.
fn write_parts(
    archive: &Archive,
    cluster: &Cluster,
    series: SeriesId,
    full: &mut Manifest,
) -> Result<(), Failure> {
    // While a clock that was set back repeats a period, the times of the log stand still. An
    // earlier time would offer this backup for moments before its writes.
    let earliest_millis = now_millis().max(full.moment.millis);
    let backup = cluster.first(|address| {
        cluster.client(address)?.backup(BackupOptions::default()).map_err(|it| of_client(&it))
    })?;
    let millis = now_millis().max(earliest_millis);
    let address = backup.address().to_owned();
    info!("taking full backup {} from {address}", full.number);

    let invalid = |why| Failure::unavailable(format!("{address} sent an invalid backup: {why}"));
    let mut progress = Progress::logged(format!("full backup {}", full.number));
    let mut verifier = Verifier::default();
    let pieces = backup.map(|piece| {
        signals::check()?;
        let piece = piece.map_err(|it| of_client(&it))?;
        verifier.take(&piece.bytes).map_err(invalid)?;
        progress.show(piece.done, piece.total);
        Ok(piece.bytes)
    });

    // The pieces are compressed already.
    in_parts(pieces, KEEP_ALIVE, |part| {
        let name = series.part(full.number, full.attempt, full.parts);
        let object = archive.seal(&name, (), part)?;
        if !patiently(|| archive.storage.create(&name, &object))? {
            return Err(Failure::unavailable(format!("{name} exists")));
        }

        full.parts += 1;
        full.bytes += object.content_length() as u64;
        Ok(())
    })?;

    let summary = verifier.finish().map_err(invalid)?;
    if summary.timeline != Some(series.timeline) {
        return Err(Failure::unavailable(format!("{address} belongs to another cluster")));
    }

    // The backup is later than the header, and must not count as old before its time.
    full.watched_millis += millis.saturating_sub(full.moment.millis).min(MAX_START_MILLIS);
    full.moment = Moment { millis, revision: summary.revision, index: summary.position.index };
    Ok(())
}

/// Joins pieces into parts, and writes those on another thread. While that is busy with a slow
/// storage, one more piece is taken after each `keep_alive`.
fn in_parts(
    pieces: impl Iterator<Item = Result<Bytes, Failure>>,
    keep_alive: Duration,
    write: impl FnMut(Vec<u8>) -> Result<(), Failure> + Send,
) -> Result<(), Failure> {
    thread::scope(|scope| {
        let (sender, parts) = bounded(0);
        let writer = scope.spawn(move || parts.into_iter().try_for_each(write));

        let mut part = object_buffer();
        for piece in pieces {
            part.extend_from_slice(&piece?);
            if part.len() >= OBJECT_BYTES {
                let complete = std::mem::replace(&mut part, object_buffer());
                match sender.send_timeout(complete, keep_alive) {
                    Ok(()) => {}
                    Err(SendTimeoutError::Timeout(unsent)) => part = unsent,
                    Err(SendTimeoutError::Disconnected(_)) => break,
                }
            }
        }

        if !part.is_empty() {
            // If this fails, the writer has the reason.
            let _ = sender.send(part);
        }
        drop(sender);
        writer.join().unwrap_or_else(|_| Err(Failure::unavailable("a thread has failed")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_still_requested_while_an_upload_hangs() {
        let (all_taken, wait) = bounded(1);
        let pieces = (0..5).map(|number| {
            if number == 4 {
                all_taken.send(()).unwrap();
            }
            Ok(vec![number; OBJECT_BYTES].into())
        });

        let mut written = Vec::new();
        let result = in_parts(pieces, Duration::from_millis(1), |part| {
            if written.is_empty() {
                wait.recv_timeout(Duration::from_secs(30)).expect("the node is left waiting");
            }
            written.extend(part.into_iter().step_by(OBJECT_BYTES));
            Ok(())
        });

        assert_eq!((result, written), (Ok(()), vec![0, 1, 2, 3, 4]));
    }

    #[test]
    fn a_full_backup_is_due_when_the_log_costs_more_but_not_all_the_time() {
        let due = |full_mib: u64, minutes, log_mib: u64| {
            is_due(
                full_mib << 20,
                Duration::from_mins(minutes),
                log_mib << 20,
                Duration::from_hours(24),
            )
        };

        assert!(due(1000, 10, 1001) && due(1, 10, 65) && due(1000, 24 * 60, 0));
        assert!(!due(1000, 600, 999) && !due(1, 600, 64) && !due(1, 9, 100_000));
    }
}
