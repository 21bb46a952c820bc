//! [`Series`]: what the storage has of one series, from listings and first lines. No key is needed.
//!
//! An archive has no summary and no index of keys, which would be a second source of truth. A
//! restore lists the manifests, and finds its full backup by a binary search. It lists only the
//! segments after the newest full backup, and requests older ones by number. So each series costs a
//! few requests, and a restore does not notice damage in objects that it does not read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;

use super::format::{Gap, Header, Manifest, Moment, Name, SegmentHeader, SeriesId, segment_name};
use super::pruned::Pruned;
use super::span::{Run, Span, spans};
use super::storage::Listed;
use super::{Archive, missing};
use crate::choice::Target;
use crate::failure::Failure;

/// The number of a marker that says that all of a series was pruned.
pub(crate) const ALL_PRUNED: u64 = 9_999_999_999;

/// How much of a series to look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// The newest full backup and the segments after it. That takes a few requests at any age.
    Newest,
    /// What a restore of the target needs: `Newest`, the oldest full backup, and the full backups
    /// and gaps near the target. Older segments are assumed to exist, and a replay notices if they
    /// do not. So the number of requests grows only with the logarithm of the age.
    Around(Target),
}

#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) id: SeriesId,
    /// The number of the oldest full backup that was not pruned.
    pub(crate) first_full: u64,
    /// The highest number that a full backup is known to have had.
    last_full: u64,
    /// The numbers of the manifests that were not pruned, readable or not.
    pub(crate) listed_fulls: BTreeSet<u64>,
    /// Whether a pruning was interrupted.
    pub(crate) has_leftovers: bool,
    /// The readable manifests, in order.
    pub(crate) fulls: Vec<Manifest>,
    /// The sizes of the segments, by their numbers.
    pub(crate) segments: BTreeMap<u64, u64>,
    /// The last segment, unless it is unreadable.
    pub(crate) tip: Option<(u64, SegmentHeader)>,
    /// The header of the last segment that is readable.
    pub(crate) last_readable: Option<SegmentHeader>,
    /// The moments that the log continues without a proof, the oldest first.
    /// Empty for [`Scope::Newest`].
    pub(crate) unproven: Vec<Moment>,
    /// The fingerprint of the recipients, if the series is encrypted.
    pub(crate) key: Option<u32>,
    pub(crate) spans: Vec<Span>,
    /// The objects that are missing, or whose first line is damaged or foreign.
    pub(crate) problems: Vec<Failure>,
    /// Objects with names that no archiver writes.
    pub(crate) foreign_names: Vec<String>,
}

impl Series {
    /// Loads all series that have objects, by timelines in the order of their times. Fails if there
    /// is none.
    pub(crate) fn load_all(archive: &Archive) -> Result<Vec<Self>, Failure> {
        Self::load_each(archive, Scope::All)
    }

    /// As [`load_all`](Self::load_all), but loads only `scope` of each series that looks intact.
    pub(crate) fn load_each(archive: &Archive, scope: Scope) -> Result<Vec<Self>, Failure> {
        let mut all = Vec::new();
        for id in archive.series()?.0 {
            let mut series = Self::load(archive, id, scope)?;
            // Only the complete listing shows which moments the damage has spared.
            if !series.problems.is_empty() && scope != Scope::All {
                series = Self::load(archive, id, Scope::All)?;
            }
            if !series.is_empty() {
                all.push(series);
            }
        }

        // The last series of each timeline decides where that timeline is sorted.
        let mut ends = BTreeMap::new();
        for series in &all {
            ends.insert(series.id.timeline, series.newest_millis());
        }
        all.sort_by_key(|it| (ends[&it.id.timeline], it.id));

        if all.is_empty() {
            let url = archive.storage.url();
            return Err(Failure::not_found(format!("{url} has no backup: check the URL")));
        }
        Ok(all)
    }

    /// Returns the series whose names begin with the value of `--series`. Fails if there is none.
    pub(crate) fn select<'a>(
        all: &'a [Self],
        prefix: Option<&str>,
    ) -> Result<Vec<&'a Self>, Failure> {
        let selected: Vec<_> = all.iter().filter(|it| it.id.matches(prefix)).collect();
        if selected.is_empty() {
            let prefix = prefix.unwrap_or_default().trim();
            let text = format!("no series begins with {prefix:?}: see 'kv-backup list'");
            return Err(Failure::not_found(text));
        }
        Ok(selected)
    }

    pub(crate) fn load(archive: &Archive, id: SeriesId, scope: Scope) -> Result<Self, Failure> {
        let mut series = Self::new(id);
        series.load_index(archive, scope)?;
        if series.first_full != ALL_PRUNED {
            series.load_log(archive, scope)?;
        }
        Ok(series)
    }

    /// Loads [`Scope::Around`] the target as if the series had no markers.
    pub(crate) fn load_with_leftovers(
        archive: &Archive,
        id: SeriesId,
        target: Target,
    ) -> Result<Self, Failure> {
        let mut series = Self::new(id);
        for (name, _) in series.list(archive, &id.index(), None)? {
            if let Name::Manifest(number) = name {
                series.listed_fulls.insert(number);
            }
        }

        if let Some((&first, &last)) = series.listed_fulls.first().zip(series.listed_fulls.last()) {
            series.first_full = first;
            series.add_full(archive, last)?;
            series.load_log(archive, Scope::Around(target))?;
        }
        Ok(series)
    }

    fn new(id: SeriesId) -> Self {
        Self {
            id,
            first_full: 1,
            last_full: 0,
            has_leftovers: false,
            fulls: Vec::new(),
            segments: BTreeMap::new(),
            tip: None,
            last_readable: None,
            unproven: Vec::new(),
            listed_fulls: BTreeSet::new(),
            key: None,
            spans: Vec::new(),
            problems: Vec::new(),
            foreign_names: Vec::new(),
        }
    }

    /// Returns the time of the newest moment, whether or not that moment can be restored.
    pub(crate) fn newest_millis(&self) -> Option<u64> {
        let of_log = self.tip.map(|(_, header)| header.newest.millis);
        of_log.max(self.spans.iter().map(|it| it.end.millis).max())
    }

    /// Returns true if the series was pruned or never written. Some servers still list its name.
    pub(crate) fn is_empty(&self) -> bool {
        self.first_full == ALL_PRUNED
            || self.segments.is_empty() && self.listed_fulls.is_empty() && self.problems.is_empty()
    }

    /// Returns the newest full backup if the log from there to the tip is complete.
    pub(crate) fn base_of_log(&self) -> Option<Manifest> {
        let full = self.fulls.last()?;
        let (tip, _) = self.tip?;

        let is_complete = self.segments.range(full.segment..).count() as u64 + full.segment > tip;
        (is_complete && full.segment <= tip).then_some(*full)
    }

    /// As [`base_of_log`](Self::base_of_log), if the log is also proven to continue the backup.
    pub(crate) fn base_of_tip(&self) -> Option<Manifest> {
        let (_, tip) = self.tip?;
        self.base_of_log().filter(|full| tip.unproven <= full.segment)
    }

    /// Returns the number for another full backup.
    pub(crate) fn next_full(&self) -> u64 {
        let mut number = self.last_full + 1;
        while self.listed_fulls.contains(&number) {
            number += 1;
        }
        number
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.fulls.iter().map(|it| it.bytes).chain(self.segments.values().copied()).sum()
    }

    fn load_index(&mut self, archive: &Archive, scope: Scope) -> Result<(), Failure> {
        let mut numbers = BTreeSet::new();
        let mut markers = BTreeSet::new();
        for (name, _) in self.list(archive, &self.id.index(), None)? {
            match name {
                Name::Manifest(number) => numbers.insert(number),
                Name::Marker(first) => markers.insert(first),
                Name::Segment(_) | Name::Part { .. } => false,
            };
        }

        // A marker makes the next pruning delete what precedes it, so it must be genuine.
        for first in markers.iter().copied().rev() {
            if self.header::<()>(archive, &self.id.marker(first))?.is_some() {
                self.first_full = first;
                break;
            }
        }

        let kept = numbers.split_off(&self.first_full);
        self.has_leftovers = !numbers.is_empty() || self.first_full == ALL_PRUNED;
        for number in kept.iter().copied().rev() {
            if scope == Scope::All || self.fulls.is_empty() {
                self.add_full(archive, number)?;
            }
        }
        self.listed_fulls = kept;
        Ok(())
    }

    /// Reports the manifests that must exist, but were not listed. `named` is the newest full
    /// backup according to the last readable segment.
    fn find_missing_fulls(
        &mut self,
        archive: &Archive,
        scope: Scope,
        named: u64,
    ) -> Result<(), Failure> {
        let newest_read = self.fulls.last().map_or(0, |it| it.number);
        // Only an intact object counts, or one stray name would hide all numbers below it.
        self.last_full = newest_read.max(named).max(self.first_full - 1);

        let first =
            if scope == Scope::All { self.first_full } else { newest_read.max(self.first_full) };
        for number in first..=self.last_full {
            // A listing may miss an object that is created meanwhile, so each is asked for.
            if !self.listed_fulls.contains(&number) {
                self.add_full(archive, number)?;
            }
        }
        Ok(())
    }

    fn add_full(&mut self, archive: &Archive, number: u64) -> Result<Option<Manifest>, Failure> {
        let header = self.header::<Manifest>(archive, &self.id.manifest(number))?;
        let Some(full) = header.map(|it| it.content) else { return Ok(None) };

        let position = self.fulls.partition_point(|it| it.number < number);
        self.fulls.insert(position, full);
        Ok(Some(full))
    }

    fn load_log(&mut self, archive: &Archive, scope: Scope) -> Result<(), Failure> {
        // Without the oldest manifest, it is unknown where the log begins.
        let has_oldest = self.fulls.first().is_some_and(|it| it.number == self.first_full);
        let from = self.fulls.iter().map(|it| it.segment).min();
        let from = from.filter(|_| has_oldest || scope != Scope::All);

        let after = from.map(|first| segment_name(first.saturating_sub(1)));
        for (name, object) in self.list(archive, &self.id.log(), after.as_deref())? {
            if let Name::Segment(number) = name {
                self.segments.insert(number, object.bytes);
            }
        }
        let mut runs = self.load_runs(archive, from, scope)?;

        let last = self.segments.last_key_value().map(|(number, _)| *number);
        let tip = runs.last().map(|run| (*run.segments.end(), run.end));
        self.last_readable = tip.map(|(_, header)| header);
        self.tip = tip.filter(|(number, _)| Some(*number) == last);
        self.find_missing_fulls(archive, scope, tip.map_or(0, |(_, header)| header.full))?;

        // Parts are written only after the first segment.
        if self.is_empty() && !archive.storage.list(&self.id.fulls(), None)?.is_empty() {
            self.problems.push(missing(&self.id.log()));
        }

        if let (Scope::Around(target), Some(run)) = (scope, runs.first_mut()) {
            self.extend_back(archive, run, target)?;
        }
        if scope != Scope::Newest {
            self.load_unproven(archive, &runs)?;
            self.forget_pruned(archive)?;
        }
        self.spans = spans(&self.fulls, &runs);
        Ok(())
    }

    /// Reads the runs of a log that should begin at segment `from`.
    fn load_runs(
        &mut self,
        archive: &Archive,
        from: Option<u64>,
        scope: Scope,
    ) -> Result<Vec<Run>, Failure> {
        let mut runs = Vec::<Run>::new();
        for range in self.find_runs(archive, from)? {
            let first = *range.start();
            let Some(mut run) = self.load_run(archive, range, scope)? else { continue };

            // Missing segments before this run may have had no entries. Its first index shows that.
            let lacks_beginning = scope == Scope::All && from.is_some_and(|from| from < first);
            if lacks_beginning || !runs.is_empty() {
                let header = self.header::<SegmentHeader>(archive, &self.id.segment(first))?;
                run.after = header.map(|it| it.content.after);
            }

            match runs.last_mut() {
                Some(before) if run.after == Some(before.end.end.index) => before.extend(run),
                _ => runs.push(run),
            }
        }
        Ok(runs)
    }

    /// Extends the newest run to the oldest full backup, without listing the segments in between.
    fn extend_back(
        &mut self,
        archive: &Archive,
        run: &mut Run,
        target: Target,
    ) -> Result<(), Failure> {
        let Some(&newest) = self.fulls.first() else { return Ok(()) };
        if newest.number > self.first_full {
            self.add_full(archive, self.first_full)?;
        }

        // The oldest full backup may just have been pruned. The search then finds a later one.
        let oldest = self.fulls.first().filter(|it| it.number == self.first_full);
        run.segments = oldest.map_or(1, |it| it.segment)..=*run.segments.end();
        if oldest.is_some_and(|it| !target.includes(it.moment)) {
            return Ok(());
        }

        if !target.includes(newest.moment) {
            self.search_fulls(archive, newest.number, target)?;
        }
        self.load_gaps_after(archive, run, target)
    }

    /// Reads the two manifests on either side of the target, by a binary search below `after`.
    fn search_fulls(
        &mut self,
        archive: &Archive,
        mut after: u64,
        target: Target,
    ) -> Result<(), Failure> {
        let mut before = self.first_full;
        while before + 1 < after {
            let middle = before.midpoint(after);
            if self.add_full(archive, middle)?.is_none_or(|it| target.includes(it.moment)) {
                before = middle;
            } else {
                after = middle;
            }
        }
        Ok(())
    }

    /// Follows the chain of gaps back to the target, from a segment shortly after the target.
    fn load_gaps_after(
        &mut self,
        archive: &Archive,
        run: &mut Run,
        target: Target,
    ) -> Result<(), Failure> {
        let mut next = run.end.last_gap;
        for full in self.fulls.clone().iter().filter(|it| !target.includes(it.moment)) {
            let header = self.header::<SegmentHeader>(archive, &self.id.segment(full.segment))?;
            if let Some(header) = header.filter(|it| target.is_reached_by(it.content.newest)) {
                next = header.content.last_gap;
                break;
            }
        }

        while let Some(gap) = next.take().filter(|it| !target.includes(it.to)) {
            run.gaps.insert(0, gap);
            if gap.segment > *run.segments.start() {
                let before = self.id.segment(gap.segment - 1);
                let header = self.header::<SegmentHeader>(archive, &before)?;
                let previous = header.and_then(|it| it.content.last_gap);
                next = previous.filter(|it| it.segment < gap.segment);
            }
        }
        Ok(())
    }

    /// Follows the chain of unproven segments. Each header names the latest such segment, and the
    /// header before that segment names the previous one.
    fn load_unproven(&mut self, archive: &Archive, runs: &[Run]) -> Result<(), Failure> {
        let mut next = self.last_readable.map_or(0, |it| it.unproven);
        while let Some(run) = runs.iter().rfind(|it| *it.segments.start() < next) {
            next = (next - 1).min(*run.segments.end());
            match self.header::<SegmentHeader>(archive, &self.id.segment(next))? {
                Some(header) => {
                    self.unproven.insert(0, header.content.newest);
                    next = header.content.unproven.min(next);
                }
                None if self.segments.contains_key(&next) => {}
                // Without a listing, any number of the segments before this one may be missing too.
                None => break,
            }
        }
        Ok(())
    }

    /// Drops what an archiver has pruned since the index was listed.
    fn forget_pruned(&mut self, archive: &Archive) -> Result<(), Failure> {
        if self.problems.iter().all(|it| it.missing.is_none()) {
            return Ok(());
        }

        let pruned = Pruned::read(archive, self.id)?;
        self.problems.retain(|it| !pruned.explains(it));
        self.fulls.retain(|it| !pruned.covers(Name::Manifest(it.number)));
        self.listed_fulls.retain(|it| !pruned.covers(Name::Manifest(*it)));
        self.segments.retain(|it, _| !pruned.covers(Name::Segment(*it)));

        match pruned {
            Pruned::Nothing => {}
            Pruned::Everything => self.first_full = ALL_PRUNED,
            Pruned::Before(first) => {
                self.first_full = first.number;
                self.last_full = self.last_full.max(first.number);
                if self.fulls.first() != Some(&first) {
                    self.fulls.insert(0, first);
                }
            }
        }
        Ok(())
    }

    /// Returns the ranges of consecutive segments, and reports the missing ones.
    fn find_runs(
        &mut self,
        archive: &Archive,
        from: Option<u64>,
    ) -> Result<Vec<RangeInclusive<u64>>, Failure> {
        // A full backup proves that its segment has existed.
        let proven = self.fulls.iter().map(|it| it.segment).max();
        let ends = self.segments.keys().copied().chain(proven.map(|it| it + 1));
        let ends: BTreeSet<u64> = ends.collect();

        // Walk up to each listed segment, and probe the numbers that the listing has skipped.
        let mut runs = Vec::<RangeInclusive<u64>>::new();
        let mut next = from;
        for end in ends {
            let mut number = next.unwrap_or(end);
            while number <= end {
                // A listing may miss a segment that is created meanwhile, so it proves no absence.
                let name = self.id.segment(number);
                let exists = self.segments.contains_key(&number)
                    || number < end && archive.storage.get(&name, Some(1))?.is_some();

                if exists {
                    self.segments.entry(number).or_default();
                    match runs.last_mut() {
                        Some(run) if run.end() + 1 == number => *run = *run.start()..=number,
                        _ => runs.push(number..=number),
                    }
                } else if number < end {
                    self.problems.push(self.missing_segments(number, end - 1));
                    number = end - 1;
                }
                number += 1;
            }
            next = Some(end + u64::from(self.segments.contains_key(&end)));
        }
        Ok(runs)
    }

    /// Describes a hole in the log, including both of its ends.
    fn missing_segments(&self, first: u64, last: u64) -> Failure {
        let others = match last - first {
            0 => String::new(),
            others => format!(", and so are the {others} after it"),
        };
        let text = format!("{}{others}", missing(&self.id.segment(first)));

        // A pruning explains the hole only if it explains the hole's last segment.
        Failure { text, ..missing(&self.id.segment(last)) }
    }

    /// Reads where a run ends, and its gaps. Unreadable segments at its end do not count.
    fn load_run(
        &mut self,
        archive: &Archive,
        segments: RangeInclusive<u64>,
        scope: Scope,
    ) -> Result<Option<Run>, Failure> {
        let first = *segments.start();
        let Some((last, end)) = self.last_header(archive, segments)? else { return Ok(None) };

        // A header has only the latest gap. The segment before that gap has the previous one.
        let mut gaps: Vec<Gap> = Vec::new();
        let mut next = end.last_gap.filter(|_| scope == Scope::All);
        while let Some(gap) = next.filter(|gap| (first..=last).contains(&gap.segment)) {
            gaps.push(gap);
            let before = self.last_header(archive, first..=gap.segment - 1)?;
            next = before.and_then(|(_, it)| it.last_gap).filter(|it| it.segment < gap.segment);
        }

        gaps.reverse();
        Ok(Some(Run { segments: first..=last, after: None, end, gaps }))
    }

    fn last_header(
        &mut self,
        archive: &Archive,
        segments: RangeInclusive<u64>,
    ) -> Result<Option<(u64, SegmentHeader)>, Failure> {
        for number in segments.rev() {
            if let Some(header) = self.header(archive, &self.id.segment(number))? {
                return Ok(Some((number, header.content)));
            }
        }
        Ok(None)
    }

    /// Reads a first line. If that is missing or damaged, it notes the problem and returns `None`.
    fn header<T: DeserializeOwned>(
        &mut self,
        archive: &Archive,
        name: &str,
    ) -> Result<Option<Header<T>>, Failure> {
        match archive.header(name).and_then(|it| it.ok_or_else(|| missing(name))) {
            Ok(header) => {
                self.key = header.key;
                Ok(Some(header))
            }
            Err(problem) if problem.is_damage() => {
                self.problems.push(problem);
                Ok(None)
            }
            Err(failure) => Err(failure),
        }
    }

    fn list(
        &mut self,
        archive: &Archive,
        dir: &str,
        after: Option<&str>,
    ) -> Result<Vec<(Name, Listed)>, Failure> {
        let mut known = Vec::new();
        for object in archive.storage.list(dir, after)? {
            match Name::parse(dir, &object.name) {
                Some(Name::Segment(0) | Name::Manifest(0) | Name::Marker(0)) | None => {
                    self.foreign_names.push(format!("{dir}/{}", object.name));
                }
                Some(name) => known.push((name, object)),
            }
        }
        Ok(known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::sample::{ID, Sample};
    use crate::choice::choose;
    use crate::time::Zone;

    /// Returns the full backup that a restore begins with, or its error.
    fn base(series: &Series, target: Target) -> Result<u64, Failure> {
        let candidates: Vec<_> = series.spans.iter().map(|span| (ID, span)).collect();
        let (_, span) = choose(&candidates, target, &Zone::utc())?;
        Ok(target.base(span).unwrap().number)
    }

    #[test]
    fn a_search_decides_as_the_complete_index_does() {
        let sample = Sample::with_fulls(9);
        let complete = Series::load(&sample.archive, ID, Scope::All).unwrap();
        assert_eq!(complete.unproven.len(), 2);

        let targets = (25..295).flat_map(|it| [Target::At(it * 1000), Target::Revision(it)]);
        for target in targets.chain([Target::Newest]) {
            let searched = Series::load(&sample.archive, ID, Scope::Around(target)).unwrap();
            assert_eq!(base(&searched, target), base(&complete, target), "{target:?}");
            assert_eq!(searched.unproven, complete.unproven);
            assert_eq!(searched.problems, []);
        }
    }

    #[test]
    fn a_search_reads_little_of_an_old_archive() {
        let sample = Sample::with_fulls(256);
        for target in [Target::Newest, Target::At(45_000), Target::Revision(4000), Target::At(0)] {
            let series = &Series::load_each(&sample.archive, Scope::Around(target)).unwrap()[0];
            assert!(series.fulls.len() <= 2 + 8, "{target:?}");
            assert!(series.spans[0].ranges().len() <= 3, "{target:?}");
            assert_eq!(series.segments.len(), 3);
        }
    }

    #[test]
    fn a_pruning_after_the_listing_of_the_index_is_no_damage() {
        let target = Target::Revision(165);
        for scope in [Scope::All, Scope::Around(target)] {
            let sample = Sample::with_fulls(9);
            let mut series = Series::new(ID);
            series.load_index(&sample.archive, scope).unwrap();
            sample.prune_before(4);
            series.load_log(&sample.archive, scope).unwrap();

            assert_eq!(series.problems, []);
            assert_eq!(series.spans.len(), 1);
            assert_eq!(series.spans[0].start.revision, 122);
            assert_eq!(base(&series, target), Ok(5));
        }
    }
}
