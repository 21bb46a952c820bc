//! `run`: archives the log of a cluster, until a signal arrives.
//!
//! ```text
//! cluster --> follower --queue--> uploader --> segments
//!    |  ^                            `-------> starts full: a full backup, on a thread of its own
//!    |  `--- reports: how far the archive reaches          upkeep: checks and prunes the archive
//! ```
//!
//! A *session* writes one series. It ends when the cluster's log does not continue that series, or
//! when another archiver has written the next segment. The next session reads the archive again, so
//! a crash and a lost race have the same recovery, and an archiver has no state of its own.
//!
//! [`cluster`] and [`login`] make the connections, and [`segment`] decides what a segment has.

mod cluster;
mod follower;
mod full;
mod login;
mod reports;
mod segment;
mod status;
mod upkeep;
mod uploader;

use std::thread;
use std::time::{Duration, Instant};

use kv_connect::ConnectArgs;
use log::{info, warn};
use pacing::{Backoff, LogThrottle};

use self::cluster::Cluster;
use self::follower::{End, Follower, History, compare, queue};
use self::full::Fulls;
use self::segment::{CLOCK_TOLERANCE_MILLIS, OpenSegment};
use self::status::Status;
use self::uploader::{Uploaded, Uploader};
use crate::archive::encryption::Keys;
use crate::archive::format::{SegmentHeader, SeriesId};
use crate::archive::series::{Scope, Series};
use crate::archive::{Archive, README};
use crate::args::{self, RunArgs};
use crate::failure::Failure;
use crate::signals;
use crate::time::now_millis;

pub(crate) fn run(mut connect: ConnectArgs, args: &RunArgs) -> Result<(), Failure> {
    args::complete(&mut connect).map_err(Failure::usage)?;
    let cluster = Cluster::new(connect).map_err(Failure::usage)?;
    let keys = Keys::for_writing(&args.recipient)?;
    let archive = Archive { storage: args.location.open(true)?, keys };
    signals::catch()?;
    let mut archiver = Archiver {
        args,
        fulls: Fulls::new(archive.clone(), args.full_interval),
        archive,
        cluster,
        closed: None,
        keep: args.keep_millis(),
        has_rival: false,
        has_started: false,
    };
    let mut retries = Retries::new();
    while !signals::is_stopping() {
        match archiver.session() {
            Ok(()) => retries = Retries::new(),
            // At the start, a wrong password or bucket is a mistake. Later, it may be repaired.
            Err(failure) if !archiver.has_started && !failure.is_temporary() => {
                return Err(failure);
            }
            Err(failure) if signals::is_stopping() && archiver.has_started => return Err(failure),
            Err(failure) => retries.wait_after(&failure),
        }
    }
    archiver.fulls.wait();
    info!("stopped");
    Ok(())
}

struct Archiver<'a> {
    args: &'a RunArgs,
    archive: Archive,
    cluster: Cluster,
    fulls: Fulls,
    /// The latest series that cannot be continued.
    closed: Option<SeriesId>,
    /// `--keep` in milliseconds, or the longer one of an archiver that this one has stood by for.
    keep: Option<u64>,
    /// Another archiver has won the last race for a segment.
    has_rival: bool,
    has_started: bool,
}

/// Where a session begins.
struct Start {
    id: SeriesId,
    /// `None` for a new series.
    series: Option<Series>,
    /// The number and the header of its last segment: see [`OpenSegment::after`].
    tip: (u64, SegmentHeader),
}

impl Archiver<'_> {
    fn session(&mut self) -> Result<(), Failure> {
        let timeline = self.cluster.discover()?;
        let Start { id, series, tip: (number, tip) } = self.find_start(timeline)?;
        let is_new = series.is_none();
        if self.has_rival
            && !is_new
            && self.keep.is_some_and(|own| own < tip.keep.unwrap_or(u64::MAX))
        {
            warn!("the other archiver keeps more than --keep, so this one does too");
            self.keep = tip.keep;
        }
        let keep = self.keep;
        if is_new || !self.has_rival {
            self.cluster.announce_backup()?;
            let verb = if is_new { "starting" } else { "continuing" };
            info!("{verb} series {id} in {}", self.archive.storage.url());
        }
        self.has_started = true;
        self.fulls.follow(id, series.as_ref());
        // The archiver that is at work keeps the series, so a second one with a shorter --keep
        // prunes nothing.
        let may_be_active = tip.keep != keep && now_millis() < tip.newest.millis + 60_000;
        let defers = !is_new && (self.has_rival || may_be_active);

        let (status, (sender, receiver)) = (Status::default(), queue());
        let uploader = Uploader {
            archive: &self.archive,
            cluster: &self.cluster,
            series: id,
            segment: OpenSegment::after(number, SegmentHeader { keep, ..tip }),
            interval: self.args.interval,
            defers,
            fulls: &mut self.fulls,
            status: &status,
        };
        let resumed = Some(tip).filter(|_| !is_new);
        let follower = Follower::new(&self.cluster, resumed, sender, &status, self.args);
        let (result, end, has_lost_objects) = thread::scope(|scope| {
            let (cluster, archive, status, args) =
                (&self.cluster, &self.archive, &status, self.args);
            scope.spawn(move || reports::run(cluster, status));
            let upkeep = scope.spawn(move || upkeep::run(archive, id, args.interval, keep, status));
            let follower = scope.spawn(move || follower.run());
            let result = uploader.run(&receiver);
            drop(receiver);
            status.finish();
            (result, follower.join(), upkeep.join().unwrap_or(false))
        });
        let had_rival = self.has_rival && status.archived().is_none();
        self.has_rival = result? == Uploaded::LostRace;
        let why = match end {
            Ok(End::Closed(why)) => why,
            _ if has_lost_objects => "objects of it have disappeared from the storage",
            _ if self.has_rival && !had_rival => {
                warn!("another archiver writes series {id}: this one stands by, to take over");
                return Ok(());
            }
            _ => return Ok(()),
        };
        warn!("series {id} cannot be continued: {why}");
        (self.closed, self.has_rival) = (Some(id), false);
        signals::sleep(self.args.interval.min(Duration::from_millis(500)));
        Ok(())
    }

    fn find_start(&self, timeline: u64) -> Result<Start, Failure> {
        let (archive, key) = (&self.archive, self.archive.keys.fingerprint);
        let all =
            archive.series()?.0.into_iter().map(|id| Series::load(archive, id, Scope::Newest));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        // Another archiver may be about to write the first segment of an empty one.
        all.retain(|it| !it.is_empty() || it.has_leftovers);
        let is_exclusive = archive.storage.rejects_overwrites(README.0, README.1)?;
        if !self.has_started {
            self.check_archive(&all, timeline, is_exclusive)?;
        }
        all.retain(|it| it.id.timeline == timeline);
        let closed = self.closed.filter(|id| id.timeline == timeline);
        // One key must be enough to restore a series, and its times must not go back.
        let last = all.last().filter(|it| it.key == key && Some(it.id) > closed);
        let latest = now_millis() + CLOCK_TOLERANCE_MILLIS;
        if let Some(series) = last.filter(|_| is_exclusive)
            && let Some(tip) = series.tip.filter(|(_, header)| header.newest.millis <= latest)
        {
            return Ok(Start { id: series.id, series: Some(series.clone()), tip });
        }
        // Archivers that start together choose the same number, and race for its first segment.
        // Where the storage would let both win, they must not.
        let highest = all.iter().map(|it| it.id).chain(closed).max().map_or(0, |id| id.number);
        let step = 1 + if is_exclusive { 0 } else { random()? % 4096 };
        let id = SeriesId { timeline, number: highest.saturating_add(step) };
        Ok(Start { id, series: None, tip: (0, self.inherit(id, &all)?) })
    }

    /// Returns what a new series must know of the earlier ones of its timeline.
    fn inherit(&self, id: SeriesId, earlier: &[Series]) -> Result<SegmentHeader, Failure> {
        let mut header = SegmentHeader::default();
        let headers = || earlier.iter().filter_map(|it| it.last_readable);
        let Some(previous) = headers().next_back() else { return Ok(header) };
        header.watched_millis = headers().map(|it| it.watched_millis).max().unwrap_or(0);
        (header.unproven_series, header.fork) = (previous.unproven_series, previous.fork);
        match compare(&self.cluster, &previous)? {
            History::Same => {}
            History::Unknown => header.unproven_series = id.number,
            History::Different => (header.unproven_series, header.fork) = (id.number, id.number),
        }
        Ok(header)
    }

    /// Looks for signs that the operator has another archive in mind.
    fn check_archive(
        &self,
        all: &[Series],
        timeline: u64,
        is_exclusive: bool,
    ) -> Result<(), Failure> {
        let url = self.archive.storage.url();
        let newest = all.iter().max_by_key(|it| it.newest_millis());
        let is_plaintext = self.archive.keys.fingerprint.is_none();
        if newest.is_some_and(|it| it.key.is_some()) && is_plaintext && !self.args.plaintext {
            return Err(Failure::usage(format!(
                "the backups in {url} are encrypted: pass --recipient, or --plaintext to go on \
                 without encryption"
            )));
        }
        if all.iter().any(|it| it.id.timeline != timeline) {
            warn!(
                "{url} also has backups of another cluster, or of this one before a restore: they \
                 are never pruned, and 'kv-backup list' shows them"
            );
        }
        if !is_exclusive {
            warn!("{url} has no conditional writes, so every start begins with a full backup");
        }
        Ok(())
    }
}

fn random() -> Result<u32, Failure> {
    getrandom::u32().map_err(|why| Failure::unavailable(format!("no random numbers: {why}")))
}

/// Pauses between attempts, and says why, without flooding the log.
#[derive(Debug)]
struct Retries {
    backoff: Backoff,
    /// By the message without its numbers, so that a new cause is logged immediately.
    throttle: LogThrottle<String>,
    has_failed: bool,
}

impl Retries {
    fn new() -> Self {
        Self {
            backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(2)),
            throttle: LogThrottle::with_max_keys(Duration::from_secs(30), 16),
            has_failed: false,
        }
    }

    fn wait_after(&mut self, failure: &Failure) {
        let cause = failure.text.replace(|it: char| it.is_ascii_digit(), "");
        if self.throttle.is_due(cause, Instant::now()) && !signals::is_stopping() {
            warn!("{failure}; trying again");
        }
        self.has_failed = true;
        signals::sleep(self.backoff.next_wait());
    }
}
