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
//! [`health`] has the verdict that is reported, and [`rivals`] the rules for several series.
//! [`history`] decides whether the cluster continues a series.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

mod cluster;
mod endpoints_file;
mod follower;
mod full;
mod health;
mod history;
mod login;
mod reports;
mod rivals;
mod segment;
mod status;
mod upkeep;
mod uploader;

use std::thread;
use std::time::{Duration, Instant};

use kv_client::kv_proto::log_feed::ArchiveTask;
use kv_connect::ConnectArgs;
use log::{info, warn};
use pacing::{Backoff, LogThrottle};

use self::cluster::Cluster;
use self::follower::{End, Follower, queue};
use self::full::Fulls;
use self::health::Health;
use self::history::{History, compare, warn_of_doubt};
use self::segment::{CLOCK_TOLERANCE_MILLIS, OpenSegment};
use self::status::Status;
use self::upkeep::{Change, Upkeep};
use self::uploader::{Uploaded, Uploader, takeover_time};
use crate::archive::encryption::Keys;
use crate::archive::format::{SegmentHeader, SeriesId};
use crate::archive::series::{Scope, Series};
use crate::archive::{Archive, README};
use crate::args::{self, RunArgs};
use crate::failure::Failure;
use crate::retention::{Confirmations, Keep};
use crate::signals;
use crate::time::now_millis;

/// The maximum of [`Archiver::patience`], in takeover times.
const MAX_PATIENCE: u32 = 16;

pub(crate) fn run(mut connect: ConnectArgs, args: &RunArgs) -> Result<(), Failure> {
    // To clap, a variable that is false would conflict too.
    if args.plaintext && !args.recipient.is_empty() {
        return Err(Failure::usage("--plaintext contradicts --recipient: remove one of them"));
    }

    args::complete(&mut connect).map_err(Failure::usage)?;
    let cluster = Cluster::new(connect).map_err(Failure::usage)?;
    let keys = Keys::for_writing(&args.recipient)?;
    args.location.check()?;
    signals::catch()?;

    // The announcement precedes the first access to the storage, which may fail or hang for ever.
    // If the cluster is down, or the archiver may yet be rejected, a session makes it instead.
    if cluster.discover().is_ok() && is_exposed(args, &cluster) == Ok(false) {
        let _ = cluster.announce();
    }

    let health = Health::default();
    let result = reports::during(&cluster, &health, || {
        let storage = health.track(ArchiveTask::Open, args.location.open_or_create())?;
        Archiver::new(args, Archive { storage, keys }, cluster.clone(), health.clone()).run()
    });

    if result.is_err() && !signals::is_stopping() {
        reports::send_last(&cluster, &health);
    }
    result
}

/// Returns true if the archive would reveal what the cluster protects, without the operator's
/// consent.
fn is_exposed(args: &RunArgs, cluster: &Cluster) -> Result<bool, Failure> {
    Ok(args.recipient.is_empty() && !args.plaintext && cluster.is_protected()?)
}

struct Archiver<'a> {
    args: &'a RunArgs,
    archive: Archive,
    cluster: Cluster,
    fulls: Fulls,
    /// The latest series that cannot be continued.
    closed: Option<SeriesId>,
    health: Health,
    /// The retention in force: `--keep`, or the archive's longer one.
    keep: Keep,
    /// Another archiver has won the last race for a segment, or writes a later series.
    has_rival: bool,
    /// For how long a series that this archiver cannot continue must be silent before a takeover.
    patience: Duration,
    has_started: bool,
}

/// Where a session begins.
struct Start {
    id: SeriesId,
    /// `None` for a new series.
    series: Option<Series>,
    /// The number and the header of the series' last segment: see [`OpenSegment::after`].
    tip: (u64, SegmentHeader),
}

impl<'a> Archiver<'a> {
    fn new(args: &'a RunArgs, archive: Archive, cluster: Cluster, health: Health) -> Self {
        Self {
            args,
            fulls: Fulls::new(archive.clone(), args.full_interval),
            archive,
            cluster,
            closed: None,
            health,
            keep: args.keep(),
            has_rival: false,
            patience: takeover_time(args.interval),
            has_started: false,
        }
    }

    fn run(mut self) -> Result<(), Failure> {
        let mut retries = Retries::new();
        while !signals::is_stopping() {
            match self.session() {
                Ok(()) => retries = Retries::new(),
                // At the start, a wrong password or bucket is a mistake. Later, it may be repaired.
                Err(failure) if !self.has_started && !failure.is_temporary() => {
                    return Err(failure);
                }
                Err(failure) if signals::is_stopping() && self.has_started => return Err(failure),
                Err(failure) => retries.wait_after(&failure),
            }
        }

        self.fulls.wait();
        info!("stopped");
        Ok(())
    }

    fn session(&mut self) -> Result<(), Failure> {
        let timeline = self.cluster.discover()?;
        self.check_exposure()?;
        self.cluster.announce()?;

        let start = self.health.track(ArchiveTask::Open, self.find_start(timeline))?;
        let Some(Start { id, series, tip: (number, tip) }) = start else {
            // The series grows, so this archiver may be able to continue from its new end.
            self.closed = None;
            return Ok(());
        };

        let is_new = series.is_none();
        if is_new || !self.has_rival {
            let verb = if is_new { "starting" } else { "continuing" };
            info!("{verb} series {id} in {}", self.archive.storage.url());
        }
        self.has_started = true;
        self.choose_retention(id, &tip);
        self.fulls.follow(id, series.as_ref());

        // The archiver that is at work keeps the series, so a second one with a shorter --keep
        // prunes nothing.
        let keep = self.keep.millis();
        let may_be_active = tip.keep != keep && now_millis() < tip.newest.millis + 60_000;
        let defers = !is_new && (self.has_rival || may_be_active);

        let status = Status::new(self.health.clone());
        let (sender, receiver) = queue();
        let resumed = (!is_new).then_some(tip);
        let follower = Follower::new(&self.cluster, resumed, sender, &status, self.args);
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
        let upkeep = Upkeep {
            archive: &self.archive,
            cluster: &self.cluster,
            id,
            interval: self.args.interval,
            keep: self.keep,
            unconfirmed: Some(self.args.keep()).filter(|wanted| *wanted != self.keep),
            status: &status,
        };

        let (result, end, change) = thread::scope(|scope| {
            let upkeep = scope.spawn(|| upkeep.run());
            let follower = scope.spawn(|| follower.run());
            let result = uploader.run(&receiver);
            drop(receiver);
            status.finish();
            (result, follower.join(), upkeep.join().unwrap_or(None))
        });

        self.health.end_session();
        self.has_rival &= !status.has_written();
        match (result?, end, change) {
            (_, _, Some(Change::Superseded(later))) => self.give_way(later),
            (_, Ok(End::Closed(why)), _) => self.close(id, why),
            (_, _, Some(Change::LostObjects)) => {
                self.close(id, "objects of it have disappeared from the storage");
            }
            (Uploaded::LostRace, ..) => self.stand_by(id),
            (Uploaded::All, ..) => {}
        }
        Ok(())
    }

    /// Rejects a new archive that would be exposed. An existing one continues, because a backup
    /// must survive an upgrade and a restore, and `doctor` fails instead.
    fn check_exposure(&self) -> Result<(), Failure> {
        let is_exposed = is_exposed(self.args, &self.cluster)?;
        self.health.set_exposed(is_exposed);
        if !is_exposed || self.has_started {
            return Ok(());
        }

        let remedy = "pass --recipient with a key from 'kv-backup keygen', or --plaintext if \
                      everyone who can read the storage may read all data";
        let listed = self.archive.series().inspect_err(|_| {
            // The nodes report a storage that fails only if they expect a backup.
            let _ = self.cluster.announce();
        });
        let (series, _) = self.health.track(ArchiveTask::Open, listed)?;
        if series.is_empty() {
            let url = self.archive.storage.url();
            return Err(Failure::usage(format!(
                "the cluster has TLS or users, but {url} would not be encrypted: {remedy}"
            )));
        }

        warn!("the cluster has TLS or users, but this archiver does not encrypt: {remedy}");
        Ok(())
    }

    fn stand_by(&mut self, id: SeriesId) {
        if !self.has_rival {
            warn!("another archiver writes series {id}: this one stands by, to take over");
        }
        self.has_rival = true;
        self.health.stand_by();
    }

    fn give_way(&mut self, later: SeriesId) {
        // With slow uploads, two archivers would otherwise take each other for dead in turn.
        let max_patience = takeover_time(self.args.interval) * MAX_PATIENCE;
        self.patience = max_patience.min(self.patience * 2);
        self.stand_by(later);
    }

    fn close(&mut self, id: SeriesId, why: &str) {
        warn!("series {id} cannot be continued: {why}");
        self.closed = Some(id);
        signals::sleep(self.args.interval.min(Duration::from_millis(500)));
    }

    /// Weighs `--keep` against the retention that `tip` records.
    fn choose_retention(&mut self, id: SeriesId, tip: &SegmentHeader) {
        let wanted = self.args.keep();
        let recorded = Keep::from_millis(tip.keep);
        let confirmations = Confirmations::of(&self.archive, id.timeline);
        if wanted > recorded && !self.has_rival {
            confirmations.withdraw();
        }

        if wanted < recorded.max(self.keep) && confirmations.allow(wanted, tip.watched_millis) {
            self.keep = wanted;
        } else if self.keep.needs_confirmation(recorded) {
            self.keep = recorded;
            warn!(
                "--keep means {wanted}, but the archive keeps {recorded}, which stays in force. \
                 Correct --keep if that is a mistake: a month is 1month. To delete the older \
                 backups and confirm the value, run this, and then again without --dry-run: \
                 kv-backup prune {} --series {id} --keep {} --dry-run",
                flags::shell_path(self.archive.storage.url()),
                wanted.to_string().replace(' ', ""),
            );
        } else if self.keep < recorded && self.has_rival {
            self.keep = recorded;
            warn!("the other archiver keeps more than --keep, so this one does too");
        }
    }

    /// Returns `None` while another archiver writes a series that this one cannot continue.
    fn find_start(&self, timeline: u64) -> Result<Option<Start>, Failure> {
        let archive = &self.archive;
        let key = archive.keys.fingerprint;

        let (ids, _) = archive.series()?;
        let all = ids.into_iter().map(|id| Series::load(archive, id, Scope::Newest));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        // Another archiver may be about to write the first segment of an empty series.
        all.retain(|it| !it.is_empty() || it.has_leftovers);

        let is_exclusive = archive.storage.rejects_overwrites(README.0, README.1)?;
        if !self.has_started {
            self.check_archive(&all, timeline, is_exclusive)?;
        }

        all.retain(|it| it.id.timeline == timeline);
        let closed = self.closed.filter(|id| id.timeline == timeline);

        // Continue the last series if possible. One key must be enough to restore a series, and
        // its times must not go back.
        let last = all.last().filter(|it| it.key == key && Some(it.id) > closed);
        let latest = now_millis() + CLOCK_TOLERANCE_MILLIS;
        if is_exclusive
            && let Some(series) = last
            && let Some(tip) = series.tip.filter(|(_, header)| header.newest.millis <= latest)
        {
            return Ok(Some(Start { id: series.id, series: Some(series.clone()), tip }));
        }

        if self.has_rival
            && let Some(series) = all.last()
            && (rivals::is_growing(archive, &self.cluster, series, self.patience)?
                || signals::is_stopping())
        {
            return Ok(None);
        }

        // Archivers that start together choose the same number, and race for its first segment.
        // If the storage would let both win that race, a random step separates them.
        let highest = all.iter().map(|it| it.id).chain(closed).max().map_or(0, |id| id.number);
        let step = 1 + if is_exclusive { 0 } else { random()? % 4096 };
        let id = SeriesId { timeline, number: highest.saturating_add(step) };
        Ok(Some(Start { id, series: None, tip: (0, self.inherit(id, &all)?) }))
    }

    /// Returns what a new series must know of the earlier ones of its timeline.
    fn inherit(&self, id: SeriesId, earlier: &[Series]) -> Result<SegmentHeader, Failure> {
        let mut header = SegmentHeader { keep: self.keep.millis(), ..SegmentHeader::default() };
        let headers = || earlier.iter().filter_map(|it| it.last_readable);
        let Some(previous) = headers().next_back() else { return Ok(header) };

        header.keep = previous.keep;
        header.watched_millis = headers().map(|it| it.watched_millis).max().unwrap_or(0);
        header.unproven_series = previous.unproven_series;
        header.fork = previous.fork;

        match compare(&self.cluster, &previous)? {
            History::Same => {}
            History::Unknown => {
                warn_of_doubt();
                header.unproven_series = id.number;
            }
            History::Different => {
                header.unproven_series = id.number;
                header.fork = id.number;
            }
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
