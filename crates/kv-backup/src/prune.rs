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

use std::collections::BTreeSet;

use log::{info, warn};

use crate::archive::format::{Manifest, Name, SeriesId};
use crate::archive::series::{ALL_PRUNED, Scope, Series};
use crate::archive::{Archive, part_names};
use crate::failure::Failure;
use crate::time::Zone;

#[derive(Debug)]
pub(crate) struct Pruner {
    archive: Archive,
    keep_millis: u64,
    /// Full backups that need not be read again.
    damaged: BTreeSet<(SeriesId, u64)>,
}

impl Pruner {
    pub(crate) fn new(archive: Archive, keep_millis: u64) -> Self {
        Self { archive, keep_millis, damaged: BTreeSet::new() }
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
            let keep_millis = tip.keep.unwrap_or(u64::MAX).max(self.keep_millis);
            // A series that still grows may have been watched for less than this one.
            let idle_millis = own.newest.millis.saturating_sub(tip.newest.millis);
            let now = own.watched_millis.min(tip.watched_millis.saturating_add(idle_millis));
            let cutoff = now.checked_sub(keep_millis);
            let base = current.base_of_tip().filter(|_| Some(tip.watched_millis) < cutoff);
            if base.map_or(Ok(false), |base| self.is_intact(current.id, base))? {
                self.mark(id, ALL_PRUNED)?;
                self.sweep(id, None)?;
                info!("pruned series {id}");
            } else {
                self.shorten(&series, cutoff)?;
            }
        }
        Ok(())
    }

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
                self.mark(series.id, base.number)?;
                self.sweep(series.id, Some(base))?;
                info!("pruned series {} up to {}", series.id, Zone::utc().text(base.moment.millis));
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

    fn mark(&self, series: SeriesId, first: u64) -> Result<(), Failure> {
        let name = series.marker(first);
        let marker = self.archive.seal(&name, (), Vec::new())?;
        // Another archiver may have written it.
        let create = || self.archive.storage.create(&name, &marker).map(drop);
        create().or_else(|_| {
            // A storage that is full must be pruned too.
            let is_old = |name| matches!(name, Name::Part { full, .. } if full < first);
            delete_if(&self.archive, &series.fulls(), is_old).and_then(|()| create())
        })
    }

    /// Deletes what precedes `base`, or all of the series.
    fn sweep(&self, series: SeriesId, base: Option<Manifest>) -> Result<(), Failure> {
        let (first, segment) = base.map_or((ALL_PRUNED, u64::MAX), |it| (it.number, it.segment));
        let is_old = |name| match name {
            Name::Segment(number) => number < segment,
            Name::Part { full: number, .. } | Name::Manifest(number) | Name::Marker(number) => {
                number < first
            }
        };
        // The index goes last, because it shows that there is something left to do.
        for dir in [series.log(), series.fulls(), series.index()] {
            delete_if(&self.archive, &dir, is_old)?;
        }
        if base.is_none() {
            self.archive.storage.delete(&[series.marker(ALL_PRUNED)])?;
        }
        Ok(())
    }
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
