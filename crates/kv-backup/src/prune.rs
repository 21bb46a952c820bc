//! Removes what only moments before a cutoff need.
//!
//! Rules:
//! 1. The newest full backup from before the cutoff stays, with everything after it.
//! 2. Older ones go only after that backup was read back and found intact.
//! 3. An earlier series goes only when all of it is older than the cutoff, and the current series
//!    has an intact full backup.
//! 4. Series of other timelines, and objects with unknown names, are never deleted.
//! 5. A marker is written first, so an interrupted pruning does not look like damage.

use std::collections::BTreeSet;
use std::time::Duration;

use log::{info, warn};

use crate::archive::format::{Manifest, Name, SeriesId};
use crate::archive::series::{ALL_PRUNED, Scope, Series};
use crate::archive::{Archive, part_names};
use crate::failure::Failure;
use crate::time::{Zone, now_millis};

#[derive(Debug)]
pub(crate) struct Pruner {
    archive: Archive,
    keep: Duration,
    /// Full backups that need not be read again.
    damaged: BTreeSet<(SeriesId, u64)>,
}

impl Pruner {
    pub(crate) fn new(archive: Archive, keep: Duration) -> Self {
        Self { archive, keep, damaged: BTreeSet::new() }
    }

    /// Prunes the series that this archiver writes, and the others of its timeline.
    pub(crate) fn prune(&mut self, current: &Series) -> Result<(), Failure> {
        // One clock that has jumped ahead must not empty the archive.
        let now = now_millis().min(current.modified_millis);
        let cutoff = now.saturating_sub(self.keep.as_millis().try_into().unwrap_or(u64::MAX));
        self.shorten(current, cutoff)?;
        let timeline = format!("{:016x}", current.id.timeline);
        for id in self.archive.series(&timeline)?.0.into_iter().filter(|id| *id != current.id) {
            let series = Series::load(&self.archive, id, Scope::Newest)?;
            // With damage, it is unknown how far the series reaches.
            let newest = series.newest_millis().map(|millis| match series.tip {
                Some(_) => millis,
                None => millis.max(series.modified_millis),
            });
            let is_over = newest.is_some_and(|millis| millis < cutoff);
            if series.first_full == ALL_PRUNED {
                self.sweep(id, None)?;
            } else if is_over
                && current.base_of_tip().map_or(Ok(false), |it| self.is_intact(current.id, it))?
            {
                self.mark(id, ALL_PRUNED)?;
                self.sweep(id, None)?;
                info!("pruned series {id}");
            } else {
                self.shorten(&series, cutoff)?;
            }
        }
        Ok(())
    }

    fn shorten(&mut self, series: &Series, cutoff: u64) -> Result<(), Failure> {
        let mut old = Vec::new();
        for number in series.first_full..=series.fulls.last().map_or(0, |it| it.number) {
            match self.archive.header::<Manifest>(&series.id.manifest(number)) {
                Ok(Some(it)) if it.content.moment.millis <= cutoff => old.push(it.content),
                Ok(Some(it)) if number == series.first_full && series.has_leftovers => {
                    return self.sweep(series.id, Some(it.content));
                }
                Ok(Some(_)) => break,
                Err(failure) if !failure.is_damage() => return Err(failure),
                Ok(None) | Err(_) => {}
            }
        }
        for base in old.into_iter().rev() {
            if base.number == series.first_full {
                return if series.has_leftovers {
                    self.sweep(series.id, Some(base))
                } else {
                    Ok(())
                };
            }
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
        // Another archiver may have written it.
        self.archive.storage.create(&name, &self.archive.seal(&name, (), Vec::new())?).map(drop)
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
