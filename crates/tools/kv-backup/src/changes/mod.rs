//! `changes`: lists the puts and deletions in an archive.
//!
//! A log entry does not say which keys it has changed: a transaction may fail, and a range or a
//! lease stands for many keys. So the log is replayed, and the store's changes are read after each
//! entry, before a later entry can compact them.
//!
//! Rules:
//! 1. A change is printed only when a digest of the cluster has proven it.
//! 2. After damage, the list continues at the next full backup, and the command fails at its end.
//!
//! The period includes both of its ends, and begins no earlier than the oldest full backup of each
//! series. Changes that are pruned meanwhile are skipped with a warning.

mod period;
mod printer;

use std::env;
use std::ffi::OsString;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kv_client::kv_proto::EventKind;
use kv_store::{Feed, FeedError, FeedPosition};
use log::{info, warn};

use self::period::{Period, WriteTime};
use self::printer::{Format, Printer};
use crate::archive::Archive;
use crate::archive::encryption::Keys;
use crate::archive::format::{Manifest, Moment, Name};
use crate::archive::pruned::Pruned;
use crate::archive::series::{Scope, Series};
use crate::archive::storage::Location;
use crate::args::ReplayArgs;
use crate::failure::Failure;
use crate::progress::{Progress, READING_INDEX};
use crate::replay::{Replay, local};
use crate::signals;
use crate::time::Zone;

/// How much is read from the store at a time. One entry can delete millions of keys.
const READ_BYTES: usize = 1 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct ChangesArgs {
    #[command(flatten)]
    location: Location,

    /// List the keys that begin like this; '' means all keys
    prefix: OsString,

    /// Begin at this time, such as '2026-12-26 14:05' or '2h ago' [default: the oldest moment]
    #[arg(long, value_name = "TIME")]
    since: Option<String>,

    /// End at this time [default: the newest moment]
    #[arg(long, value_name = "TIME")]
    until: Option<String>,

    /// List only deletions, including those by an expired lease
    #[arg(long)]
    deleted: bool,

    /// Also print the value of each put
    #[arg(long)]
    values: bool,

    /// The output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "text")]
    output: Format,

    /// The same as --output json
    #[arg(long, conflicts_with = "output")]
    json: bool,

    #[command(flatten)]
    replay: ReplayArgs,
}

pub(crate) fn run(args: &ChangesArgs, out: &mut impl Write) -> Result<(), Failure> {
    let zone = &Zone::of_system()?;
    let period = Period::from_flags(args.since.as_deref(), args.until.as_deref(), zone)?;
    let keys = Keys::for_reading(&args.replay.identity)?;
    let archive = &Archive { storage: args.location.open()?, keys };
    let work_dir = &args.replay.work_dir.clone().unwrap_or_else(env::temp_dir);
    signals::catch()?;
    signals::catch_hangup()?;

    let progress = Progress::new(READING_INDEX);
    let all = Series::load_each(archive, Scope::Around(period.start()))?;
    let mut selected = Series::select(&all, args.replay.series.as_deref())?;

    let mut is_damaged = false;
    for problem in selected.iter().flat_map(|it| &it.problems) {
        warn!("{problem}");
        is_damaged = true;
    }
    selected.retain(|series| {
        series.spans.iter().any(|span| period.overlaps(span.start.millis, span.end.millis))
    });

    let printer = Printer::new(args, zone, work_dir, out);
    let mut search =
        Search { args, archive, period, zone, work_dir, progress, printer, is_damaged };
    for series in &selected {
        search.series(series)?;
    }

    if search.is_damaged {
        Err(Failure::damage("the archive is damaged, so the list may lack changes"))
    } else if selected.is_empty() {
        Err(Failure::not_found("the archive has no moment of that period: see 'kv-backup list'"))
    } else {
        Ok(())
    }
}

struct Search<'a> {
    args: &'a ChangesArgs,
    archive: &'a Archive,
    period: Period,
    zone: &'a Zone,
    work_dir: &'a Path,
    progress: Progress,
    printer: Printer<'a>,
    is_damaged: bool,
}

impl Search<'_> {
    fn series(&mut self, series: &Series) -> Result<(), Failure> {
        let before = series.fulls.iter().rfind(|it| self.period.start().includes(it.moment));
        let Some(first) = before.or(series.fulls.first()) else { return Ok(()) };
        let last_segment = series.segments.last_key_value().map_or(0, |(number, _)| *number);

        // Only the first full backup is needed, unless the replay fails.
        let mut listed_index = 0;
        let mut pruned = Pruned::Nothing;
        for number in first.number..series.next_full() {
            if pruned.covers(Name::Manifest(number)) {
                continue;
            }

            let result = match self.archive.manifest(series.id, number) {
                Ok(full) if full.moment.index < listed_index => continue,
                Ok(full) if self.period.ends_before(full.moment.millis) => break,
                Ok(_) if self.printer.is_closed() => break,
                Ok(full) => self.begin(series, full, last_segment).and_then(|mut replay| {
                    let result = self.list(series, &mut replay);
                    listed_index = replay.verified.index;
                    result
                }),
                Err(failure) => Err(failure),
            };

            match result {
                Err(failure) if failure.is_damage() => {
                    pruned = Pruned::read(self.archive, series.id)?;
                    self.note(series, pruned, &failure);
                }
                result => return result,
            }
        }
        Ok(())
    }

    fn begin(&mut self, series: &Series, full: Manifest, last: u64) -> Result<Replay, Failure> {
        Replay::begin(self.archive, series.id, full, last, self.work_dir, &mut self.progress)
    }

    fn note(&mut self, series: &Series, pruned: Pruned, failure: &Failure) {
        if pruned.explains(failure) {
            warn!("the list lacks changes of series {} that were pruned meanwhile", series.id);
        } else {
            warn!("{failure}");
            self.is_damaged = true;
        }
    }

    /// Prints the changes from the replay's state to the end of the period or of the log.
    fn list(&mut self, series: &Series, replay: &mut Replay) -> Result<(), Failure> {
        let feed = replay.store().feed();
        let feed = feed.ok_or_else(|| Failure::unavailable("the rebuilt state has no file"))?;
        let mut position = feed.end();

        let start = replay.verified;
        let period = self.period;
        let end_millis = period.clamp(series.newest_millis().unwrap_or(start.millis));
        self.progress.begin("replaying the log");

        let is_past = |goal: Moment, replay: &Replay| {
            period.ends_before(WriteTime::between(replay.verified.millis, goal.millis).earliest())
        };
        let result = replay.advance(is_past, |replay| {
            position = self.collect(replay, &feed, position)?;
            if replay.is_verified() {
                self.printer.release(&mut self.progress)?;
            }
            let total = end_millis.saturating_sub(start.millis);
            self.progress.show(replay.millis - start.millis, total);
            Ok(())
        });
        self.printer.discard();
        if self.printer.is_closed() {
            return Ok(());
        }

        if replay.is_copying() {
            warn!("the list ends while the standby was copying, so it lacks the last changes");
        }

        // Without this line, an empty list would seem to cover times that the archive lacks.
        let reached_millis = if result.is_ok() { end_millis } else { replay.verified.millis };
        let from = self.zone.text(period.clamp(start.millis));
        let to = self.zone.text(period.clamp(reached_millis));
        info!("searched series {} from {from} to {to}", series.id);
        result
    }

    /// Passes the wanted changes of the last entry to the printer. Returns the position after them.
    fn collect(
        &mut self,
        replay: &Replay,
        feed: &Feed,
        mut position: FeedPosition,
    ) -> Result<FeedPosition, Failure> {
        let end = feed.end();
        let time = WriteTime::between(replay.verified.millis, replay.millis);
        if !self.period.overlaps(time.earliest(), replay.millis) {
            return Ok(end);
        }

        // A copy has only the net differences, so its records are not the changes of the source.
        if replay.is_copying() {
            return Ok(position);
        }
        if end.revision < feed.history_from() {
            warn_of_jump(position, end);
            return Ok(end);
        }

        while position.next < end.next {
            let changes = match feed.read(position, READ_BYTES) {
                Ok(changes) => changes,
                Err(FeedError::Failed(error)) => return Err(local(&error)),
                // A migration from etcd compacts the revisions that it copies in the same entry.
                Err(FeedError::Compacted(_)) => {
                    warn_of_jump(position, end);
                    break;
                }
            };

            for change in changes.iter() {
                let is_wanted = !self.args.deleted || change.kind() == EventKind::Delete;
                if is_wanted && change.key().starts_with(self.args.prefix.as_bytes()) {
                    self.printer.hold(replay.series, time, &change.event(None))?;
                }
            }
            position = changes.end();
        }
        Ok(end)
    }
}

fn warn_of_jump(from: FeedPosition, to: FeedPosition) {
    if from.revision < to.revision {
        warn!("revisions {} to {} have no history to list", from.revision.next(), to.revision);
    }
}
