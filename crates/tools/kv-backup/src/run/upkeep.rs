//! [`Upkeep`]: checks now and then that the newest moment can be read back, and prunes.

use std::time::{Duration, Instant};

use kv_client::kv_proto::log_feed::{ArchiveTask, ProblemCause};
use log::warn;
use pacing::{Backoff, LogThrottle};
use serde::de::IgnoredAny;

use super::cluster::Cluster;
use super::rivals;
use super::status::Status;
use crate::archive::format::{Manifest, SeriesId};
use crate::archive::series::{Scope, Series};
use crate::archive::{Archive, abandoned};
use crate::failure::Failure;
use crate::prune::Pruner;
use crate::retention::{Confirmations, Keep};
use crate::signals;

/// The time between two quick looks, and between two listings of the series, in upload intervals.
const INTERVALS_PER_LOOK: u32 = 5;
const INTERVALS_PER_LISTING: u32 = 150;

const WARNING_PAUSE: Duration = Duration::from_secs(30);

/// Why the upkeep has ended its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    LostObjects,
    /// Another archiver has begun this series.
    Superseded(SeriesId),
    RetentionConfirmed,
}

pub(super) struct Upkeep<'a> {
    pub(super) archive: &'a Archive,
    pub(super) cluster: &'a Cluster,
    pub(super) id: SeriesId,
    pub(super) interval: Duration,
    pub(super) keep: Keep,
    /// A `--keep` that awaits its confirmation.
    pub(super) unconfirmed: Option<Keep>,
    pub(super) status: &'a Status,
}

impl Upkeep<'_> {
    /// Runs until the session ends, or ends the session because of a change.
    pub(super) fn run(&self) -> Option<Change> {
        let look_pause = self.interval * INTERVALS_PER_LOOK;
        let tenth_of_keep = Duration::from_millis(self.keep.millis().unwrap_or(u64::MAX) / 10);
        let listing_pause = tenth_of_keep.clamp(look_pause, self.interval * INTERVALS_PER_LISTING);

        let mut pruner = self.keep.millis().map(|keep| Pruner::new(self.archive.clone(), keep));
        let mut backoff = Backoff::new(look_pause, listing_pause);
        let mut next_listing = Instant::now();
        let mut next_cleaning = Instant::now();
        let mut throttle = LogThrottle::with_max_keys(WARNING_PAUSE, 2);

        while self.status.sleep(look_pause) {
            // An archiver that stands by must not prune.
            if !self.status.has_written() {
                continue;
            }

            if Instant::now() >= next_cleaning {
                abandoned::remove(self.archive, self.id.timeline);
                next_cleaning = Instant::now() + abandoned::MIN_AGE;
            }

            let is_due = Instant::now() >= next_listing && self.status.base().is_some();
            let result = match self.look() {
                Ok(None) if is_due || self.is_base_in_doubt() => {
                    next_listing = Instant::now() + listing_pause;
                    self.check_and_prune(pruner.as_mut()).inspect(|_| backoff.reset())
                }
                Ok(change) => Ok(change),
                Err(failure) => Err((ArchiveTask::Read, failure)),
            };

            match result {
                Ok(Some(change)) => {
                    self.status.finish();
                    return Some(change);
                }
                Ok(None) => {}
                Err(_) if signals::is_stopping() => {}
                Err((task, failure)) => {
                    self.status.health.set(task, Some(failure.cause));
                    if throttle.is_due(task.name(), Instant::now()) {
                        warn!("cannot check or prune the archive: {failure}");
                    }

                    // The backup is not fresh until a complete check has succeeded, so a wait would
                    // prolong an outage. Only a pruning backs off, because it lists the whole log.
                    next_listing = Instant::now();
                    if task == ArchiveTask::Prune {
                        next_listing += backoff.next_wait();
                    }
                }
            }
        }
        None
    }

    /// Looks for what another archiver or the operator has done.
    fn look(&self) -> Result<Option<Change>, Failure> {
        if let Some(later) = rivals::successor(self.archive, self.cluster, self.id)? {
            return Ok(Some(Change::Superseded(later)));
        }

        let cause = self.unconfirmed.map(|_| ProblemCause::Unconfirmed);
        self.status.health.set(ArchiveTask::Retention, cause);

        let confirmations = Confirmations::of(self.archive, self.id.timeline);
        let confirmed = self
            .unconfirmed
            .filter(|keep| confirmations.allow(*keep, self.status.watched_millis()));
        Ok(confirmed.map(|_| Change::RetentionConfirmed))
    }

    /// Probes the base's manifest, because a directory that was emptied or unmounted accepts new
    /// segments without any error.
    fn is_base_in_doubt(&self) -> bool {
        self.status.base().is_some_and(|base| {
            let manifest = self.archive.storage.get(&self.id.manifest(base.number), Some(1));
            !matches!(manifest, Ok(Some(_)))
        })
    }

    /// Records each task that works, and returns the first that fails.
    fn check_and_prune(
        &self,
        pruner: Option<&mut Pruner>,
    ) -> Result<Option<Change>, (ArchiveTask, Failure)> {
        let health = &self.status.health;

        // A `prune` command may delete objects between two requests of the first attempt.
        let loaded = match self.load_if_complete() {
            Ok(None) => self.load_if_complete(),
            loaded => loaded,
        };
        let loaded = loaded.map_err(|failure| (ArchiveTask::Read, failure))?;
        health.set(ArchiveTask::Read, None);
        let Some(series) = loaded else { return Ok(Some(Change::LostObjects)) };

        if let Some(pruner) = pruner {
            pruner.prune(&series).map_err(|failure| (ArchiveTask::Prune, failure))?;
        }
        health.set(ArchiveTask::Prune, None);
        Ok(None)
    }

    /// Returns the series, unless an object that its newest moment needs is missing.
    fn load_if_complete(&self) -> Result<Option<Series>, Failure> {
        let series = Series::load(self.archive, self.id, Scope::Newest)?;
        let Some(full) = series.base_of_log() else { return Ok(None) };
        Ok(self.has_parts(full)?.then_some(series))
    }

    /// Checks that the parts exist. Finding damaged content is the task of `verify`.
    fn has_parts(&self, full: Manifest) -> Result<bool, Failure> {
        let parts = self.archive.storage.list(&self.id.parts(full.number, full.attempt), None)?;
        if parts.iter().map(|it| it.bytes).sum::<u64>() < full.bytes {
            return Ok(false);
        }

        // A lifecycle rule may move only the large objects to cold storage, which no listing shows.
        let first = self.id.part(full.number, full.attempt, 0);
        Ok(self.archive.header::<IgnoredAny>(&first)?.is_some())
    }
}
