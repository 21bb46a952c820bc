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
//! [`cluster`] has the connections, and [`segment`] decides what goes into a segment.

mod cluster;
mod follower;
mod full;
mod reports;
mod segment;
mod upkeep;
mod uploader;

use std::thread;
use std::time::{Duration, Instant};

use kv_connect::ConnectArgs;
use log::{info, warn};
use pacing::{Backoff, LogThrottle};

use self::cluster::Cluster;
use self::follower::{End, Follower, queue};
use self::full::Fulls;
use self::reports::Status;
use self::segment::{CLOCK_TOLERANCE_MILLIS, OpenSegment};
use self::uploader::{Uploaded, Uploader};
use crate::archive::encryption::Keys;
use crate::archive::format::SeriesId;
use crate::archive::series::{Scope, Series};
use crate::archive::{Archive, README};
use crate::args::{self, RunArgs};
use crate::failure::Failure;
use crate::signals;
use crate::time::now_millis;

pub(crate) fn run(mut connect: ConnectArgs, args: &RunArgs) -> Result<(), Failure> {
    let endpoints = args::complete(&mut connect).map_err(Failure::usage)?;
    let mut config = connect.config().map_err(Failure::usage)?;
    config.credentials = connect.credentials().map_err(Failure::usage)?;
    let keys = Keys::for_writing(&args.recipient)?;
    let archive = Archive { storage: args.location.open(true)?, keys };
    signals::catch()?;
    let mut archiver = Archiver {
        args,
        fulls: Fulls::new(archive.clone(), args.full_interval),
        archive,
        cluster: Cluster::new(endpoints, config),
        closed: Vec::new(),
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
    /// The latest series that the cluster's log does not continue.
    closed: Vec<SeriesId>,
    /// Another archiver has won the last race for a segment.
    has_rival: bool,
    has_started: bool,
}

impl Archiver<'_> {
    fn session(&mut self) -> Result<(), Failure> {
        let timeline = self.cluster.discover()?;
        let resumed = self.find_series(timeline)?;
        self.cluster.announce_backup()?;
        self.has_started = true;
        let keep = self.args.keep.map(|it| it.as_millis().try_into().unwrap_or(u64::MAX));
        let id = match &resumed {
            Some(series) => series.id,
            None => SeriesId { timeline, random: random()? },
        };
        let tip = resumed.as_ref().and_then(|series| series.tip);
        // The archiver that is at work keeps the series, so a second one with a shorter --keep
        // prunes nothing.
        let defers = tip.is_some_and(|(_, it)| {
            self.has_rival || it.keep != keep && now_millis() < it.newest.millis + 60_000
        });
        if !self.has_rival {
            let verb = if tip.is_some() { "continuing" } else { "starting" };
            info!("{verb} series {id} in {}", self.archive.storage.url());
        }
        self.fulls.follow(id, resumed.as_ref());

        let status = Status::default();
        let (sender, receiver) = queue();
        let uploader = Uploader {
            archive: &self.archive,
            cluster: &self.cluster,
            series: id,
            segment: OpenSegment::new(tip, keep),
            interval: self.args.interval,
            defers,
            fulls: &mut self.fulls,
            status: &status,
        };
        let follower = Follower::new(&self.cluster, tip.map(|it| it.1), sender, &status, self.args);
        let (end, uploaded) = thread::scope(|scope| {
            let (cluster, archive, status) = (&self.cluster, &self.archive, &status);
            let args = self.args;
            scope.spawn(move || reports::run(cluster, status));
            scope.spawn(move || upkeep::run(archive, id, args, status));
            let follower = scope.spawn(move || follower.run());
            let uploaded = uploader.run(&receiver);
            drop(receiver);
            status.finish();
            (follower.join(), uploaded)
        });
        let had_rival = self.has_rival && status.archived().is_none();
        self.has_rival = uploaded? == Uploaded::LostRace;
        if self.has_rival && !had_rival {
            warn!(
                "another archiver writes series {id}: this one stands by, to take over if it stops"
            );
        }
        if let Ok(End::Closed(why)) = end {
            warn!("series {id} cannot be continued: {why}");
            self.closed.truncate(16);
            self.closed.insert(0, id);
            self.has_rival = false;
            signals::sleep(self.args.interval.min(Duration::from_millis(500)));
        }
        Ok(())
    }

    /// Returns the series to continue, if there is one.
    fn find_series(&self, timeline: u64) -> Result<Option<Series>, Failure> {
        let (archive, url) = (&self.archive, self.archive.storage.url());
        let all =
            archive.series("")?.0.into_iter().map(|id| Series::load(archive, id, Scope::Newest));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        all.sort_by_key(Series::newest_millis);
        if !self.has_started {
            let is_encrypted = all.last().is_some_and(|it| it.key.is_some());
            if is_encrypted && archive.keys.fingerprint.is_none() && !self.args.plaintext {
                return Err(Failure::usage(format!(
                    "the backups in {url} are encrypted: pass --recipient, or --plaintext to go \
                     on without encryption"
                )));
            }
            if all.iter().any(|it| it.id.timeline != timeline) {
                warn!(
                    "{url} also has backups of another cluster, or of this one before a restore: \
                     they are never pruned, and 'kv-backup list' shows them"
                );
            }
        }
        if !archive.storage.rejects_overwrites(README.0, README.1)? {
            warn!("{url} has no conditional writes, so every start begins with a full backup");
            return Ok(None);
        }
        // One key must be enough to restore a series, and its times must not go back.
        let latest = now_millis() + CLOCK_TOLERANCE_MILLIS;
        Ok(all
            .into_iter()
            .rfind(|it| {
                (it.id.timeline, it.key) == (timeline, archive.keys.fingerprint)
                    && it.newest_millis().is_some_and(|millis| millis <= latest)
            })
            .filter(|it| it.tip.is_some() && !self.closed.contains(&it.id)))
    }
}

fn random() -> Result<u32, Failure> {
    getrandom::u32().map_err(|why| Failure::unavailable(format!("no random numbers: {why}")))
}

/// Pauses between attempts, and says why, without flooding the log.
#[derive(Debug)]
struct Retries {
    backoff: Backoff,
    throttle: LogThrottle,
    has_failed: bool,
}

impl Retries {
    fn new() -> Self {
        Self {
            backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(2)),
            throttle: LogThrottle::new(Duration::from_secs(30)),
            has_failed: false,
        }
    }

    fn wait_after(&mut self, failure: &Failure) {
        if self.throttle.is_due((), Instant::now()) && !signals::is_stopping() {
            warn!("{failure}; trying again");
        }
        self.has_failed = true;
        signals::sleep(self.backoff.next_wait());
    }
}
