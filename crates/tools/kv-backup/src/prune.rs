//! Removes what only moments before a cutoff need.
//!
//! Rules:
//! 1. The newest full backup from before the cutoff stays, with everything after it.
//! 2. Older ones go only after that backup was read back and found intact.
//! 3. Another series goes only when all of it is older than the cutoff, and the current series has
//!    an intact full backup. Its own archiver's `--keep` counts if that is longer.
//! 4. Series of other timelines, and objects with unknown names, are never deleted.
//! 5. A marker is written first if there is space, so an interruption does not look like damage.
//! 6. Age is the time that archivers have watched since. A clock that jumps ahead prunes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use log::{info, warn};
use units::size_text;

use crate::archive::encryption::Keys;
use crate::archive::format::{Manifest, Name, SeriesId};
use crate::archive::series::{ALL_PRUNED, Scope, Series};
use crate::archive::{Archive, abandoned, part_names, storage};
use crate::args::PruneArgs;
use crate::failure::{Failure, written};
use crate::retention::{Confirmations, Keep};
use crate::time::Zone;

#[derive(Debug)]
pub(crate) struct Pruner {
    archive: Archive,
    keep_millis: u64,
    /// Whether `keep_millis` also replaces the longer `--keep` of another series.
    is_forced: bool,
    /// The series that the operator has named. Nobody expects that one to go entirely.
    named: Option<SeriesId>,
    /// The full backups that were found damaged, and need not be read again.
    damaged: BTreeSet<(SeriesId, u64)>,
    /// In a dry run, the full backup at which each changed series would begin, if any would stay.
    planned: Option<BTreeMap<SeriesId, Option<Manifest>>>,
}

impl Pruner {
    pub(crate) fn new(archive: Archive, keep_millis: u64) -> Self {
        Self {
            archive,
            keep_millis,
            is_forced: false,
            named: None,
            damaged: BTreeSet::new(),
            planned: None,
        }
    }

    /// Prunes the series that this archiver writes, and the others of its timeline.
    pub(crate) fn prune(&mut self, current: &Series) -> Result<(), Failure> {
        let Some((_, own)) = current.tip else { return Ok(()) };
        self.shorten(current, own.watched_millis.checked_sub(self.keep_millis))?;

        let others = self.archive.series()?.0.into_iter();
        for id in others.filter(|id| id.timeline == current.id.timeline && *id != current.id) {
            let series = Series::load(&self.archive, id, Scope::Newest)?;
            if series.first_full == ALL_PRUNED {
                self.sweep(id, None)?;
            }

            // Without its last segment, it is unknown how far the series reaches.
            let Some((_, tip)) = series.tip else { continue };
            let recorded = if self.is_forced { 0 } else { tip.keep.unwrap_or(u64::MAX) };
            let keep_millis = recorded.max(self.keep_millis);

            // A series that still grows may have been watched for less than this one.
            let idle_millis = own.newest.millis.saturating_sub(tip.newest.millis);
            let now = own.watched_millis.min(tip.watched_millis.saturating_add(idle_millis));
            let cutoff = now.checked_sub(keep_millis);

            let is_due = Some(tip.watched_millis) < cutoff && Some(id) != self.named;
            if is_due
                && let Some(base) = current.base_of_tip()
                && self.is_intact(current.id, base)?
            {
                self.discard(id, None)?;
            } else {
                self.shorten(&series, cutoff)?;
            }
        }
        Ok(())
    }

    /// Discards what precedes the newest intact full backup at or before `cutoff`, a watched time.
    fn shorten(&mut self, series: &Series, cutoff: Option<u64>) -> Result<(), Failure> {
        let mut old = Vec::new();
        for number in &series.listed_fulls {
            let full = match self.archive.header::<Manifest>(&series.id.manifest(*number)) {
                Ok(Some(header)) => header.content,
                Err(failure) if !failure.is_damage() => return Err(failure),
                Ok(None) | Err(_) => continue,
            };

            if full.number == series.first_full {
                if series.has_leftovers {
                    self.sweep(series.id, Some(full))?;
                }
            } else if Some(full.watched_millis) <= cutoff {
                old.push(full);
            } else {
                break;
            }
        }

        for base in old.into_iter().rev() {
            if self.is_intact(series.id, base)? {
                self.discard(series.id, Some(base))?;
                break;
            }
        }
        Ok(())
    }

    fn is_intact(&mut self, series: SeriesId, full: Manifest) -> Result<bool, Failure> {
        if self.damaged.contains(&(series, full.number)) {
            return Ok(false);
        }

        let names = part_names(series, full);
        match self.archive.each(names, |it, name| it.check(name).map(drop)).collect() {
            Ok(()) => Ok(true),
            Err(failure) if failure.is_damage() => {
                warn!("{failure}, so older backups are kept");
                self.damaged.insert((series, full.number));
                Ok(false)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Discards what precedes `base`, or all of the series.
    fn discard(&mut self, series: SeriesId, base: Option<Manifest>) -> Result<(), Failure> {
        if let Some(planned) = &mut self.planned {
            planned.insert(series, base);
            return Ok(());
        }

        let name = series.marker(base.map_or(ALL_PRUNED, |it| it.number));
        let marker = self.archive.seal(&name, (), Vec::new())?;

        // Another archiver may have written the same marker.
        let mark = || self.archive.storage.create(&name, &marker).map(drop);
        match mark() {
            // Freeing space must not need space.
            Err(failure) if storage::is_full(&failure) => {
                self.delete_before(base, &[series.log(), series.fulls()])?;
                // Something else may take that space. If nothing stays, no marker is needed.
                if base.is_some() {
                    mark()?;
                }
            }
            result => result?,
        }

        self.sweep(series, base)?;
        info!("pruned {}", extent(series, base));
        Ok(())
    }

    /// Deletes what a marker has discarded.
    fn sweep(&self, series: SeriesId, base: Option<Manifest>) -> Result<(), Failure> {
        if self.planned.is_some() {
            return Ok(());
        }

        // The index goes last, because it shows that there is something left to do.
        self.delete_before(base, &[series.log(), series.fulls(), series.index()])?;
        if base.is_none() {
            self.archive.storage.delete(&[series.marker(ALL_PRUNED)])?;
        }
        Ok(())
    }

    fn delete_before(&self, base: Option<Manifest>, dirs: &[String]) -> Result<(), Failure> {
        let (first, segment) = base.map_or((ALL_PRUNED, u64::MAX), |it| (it.number, it.segment));
        let is_old = |name| match name {
            Name::Segment(number) => number < segment,
            Name::Part { full: number, .. } | Name::Manifest(number) | Name::Marker(number) => {
                number < first
            }
        };
        dirs.iter().try_for_each(|dir| delete_if(&self.archive, dir, is_old))
    }
}

/// Describes what precedes `base`, or all of the series.
fn extent(series: SeriesId, base: Option<Manifest>) -> String {
    match base {
        Some(base) => format!("series {series} up to {}", Zone::utc().text(base.moment.millis)),
        None => format!("series {series}"),
    }
}

/// `prune`: applies `--keep` to all series of one cluster, whatever their archivers had.
pub(crate) fn run(args: &PruneArgs, out: &mut impl Write) -> Result<(), Failure> {
    let archive = Archive { storage: args.location.open()?, keys: Keys::default() };
    let all = Series::load_all(&archive)?;
    let selected = Series::select(&all, args.series.as_deref())?;
    let timeline = selected[0].id.timeline;
    if selected.iter().any(|it| it.id.timeline != timeline) {
        return Err(Failure::usage(
            "the archive has several clusters: name a series of one of them with --series",
        ));
    }

    let newest = all.iter().rfind(|it| it.id.timeline == timeline && it.base_of_log().is_some());
    let newest =
        newest.ok_or_else(|| Failure::damage("no series is complete: see 'kv-backup verify'"))?;

    let keep_millis = args.keep.millis().unwrap_or(u64::MAX);
    let mut pruner = Pruner {
        is_forced: true,
        named: args.series.as_ref().map(|_| selected[0].id),
        planned: args.dry_run.then(BTreeMap::new),
        ..Pruner::new(archive.clone(), keep_millis)
    };
    pruner.prune(newest)?;
    if let Some(planned) = pruner.planned {
        return written(print_plan(&all, &planned, args.keep, out));
    }

    abandoned::remove(&archive, timeline);

    // The confirmation comes last, because a full storage has no space for it before.
    let own = all.iter().filter(|it| it.id.timeline == timeline);
    if let Some(tip) = own.rev().find_map(|it| it.last_readable)
        && args.keep < Keep::from_millis(tip.keep)
    {
        match Confirmations::of(&archive, timeline).record(keep_millis, tip.watched_millis) {
            Ok(()) => info!("confirmed {} for an archiver that has the same --keep", args.keep),
            Err(failure) => warn!("--keep is not confirmed for the archiver: {failure}"),
        }
    }

    let before = size_text(total_bytes(&all));
    let after = size_text(total_bytes(&Series::load_all(&archive)?));
    written(writeln!(out, "the archive had {before}, and has {after} now"))
}

fn print_plan(
    all: &[Series],
    planned: &BTreeMap<SeriesId, Option<Manifest>>,
    keep: Keep,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut kept_bytes = 0;
    for series in all {
        let Some(&base) = planned.get(&series.id) else {
            kept_bytes += series.size_bytes();
            continue;
        };
        writeln!(out, "would prune {}", extent(series.id, base))?;
        kept_bytes += base.map_or(0, |base| bytes_from(series, base));
    }

    let before = size_text(total_bytes(all));
    let after = size_text(kept_bytes);
    writeln!(out, "the archive has {before}, and would have {after} with a retention of {keep}")
}

fn total_bytes(all: &[Series]) -> u64 {
    all.iter().map(Series::size_bytes).sum()
}

/// Returns the size of a full backup and of everything after it.
fn bytes_from(series: &Series, base: Manifest) -> u64 {
    let fulls = series.fulls.iter().filter(|it| it.number >= base.number).map(|it| it.bytes);
    let segments = series.segments.range(base.segment..).map(|(_, bytes)| *bytes);
    fulls.chain(segments).sum()
}

/// Deletes the objects in one of the directories of a series whose names match.
pub(crate) fn delete_if(
    archive: &Archive,
    dir: &str,
    matches: impl Fn(Name) -> bool,
) -> Result<(), Failure> {
    let listed = archive.storage.list(dir, None)?.into_iter();
    let listed = listed.filter(|it| Name::parse(dir, &it.name).is_some_and(&matches));
    archive.storage.delete(&listed.map(|it| format!("{dir}/{}", it.name)).collect::<Vec<_>>())
}
