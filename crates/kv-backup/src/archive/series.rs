//! [`Series`]: what the storage has of one series, from listings and first lines. No key is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;

use super::format::{Gap, Header, Manifest, Name, SegmentHeader, SeriesId, segment_name};
use super::span::{Run, Span, spans};
use super::storage::Listed;
use super::{Archive, missing};
use crate::failure::Failure;

/// The number of a marker that says that all of a series was pruned.
pub(crate) const ALL_PRUNED: u64 = 9_999_999_999;

/// How much of a series to look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// The newest full backup and the segments after it. That takes a few requests at any age.
    Newest,
}

#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) id: SeriesId,
    /// The number of the oldest full backup that was not pruned.
    pub(crate) first_full: u64,
    /// The highest number that a full backup is known to have had.
    pub(crate) last_full: u64,
    /// Whether a pruning was interrupted.
    pub(crate) has_leftovers: bool,
    /// The readable manifests, in order.
    pub(crate) fulls: Vec<Manifest>,
    /// The sizes of the segments, by their numbers.
    pub(crate) segments: BTreeMap<u64, u64>,
    /// The last segment, unless it is unreadable.
    pub(crate) tip: Option<(u64, SegmentHeader)>,
    /// When the storage has received that, by its own clock.
    pub(crate) modified_millis: u64,
    /// The fingerprint of its recipients.
    pub(crate) key: Option<u32>,
    pub(crate) spans: Vec<Span>,
    /// The objects that are missing, or whose first line is damaged or foreign.
    pub(crate) problems: Vec<Failure>,
    /// Objects with names that no archiver writes.
    pub(crate) strangers: Vec<String>,
}

impl Series {
    /// Loads all series whose names begin with `prefix`, the oldest first. Fails if there is none.
    pub(crate) fn load_all(archive: &Archive, prefix: Option<&str>) -> Result<Vec<Self>, Failure> {
        let (url, prefix) = (archive.storage.url(), prefix.unwrap_or_default().trim());
        let (ids, others) = archive.series(prefix)?;
        let all = ids.into_iter().map(|id| Self::load(archive, id, Scope::All));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        all.retain(|it| it.first_full != ALL_PRUNED);
        all.sort_by_key(Self::newest_millis);
        match (&*all, prefix) {
            ([_, ..], _) => Ok(all),
            (_, "") if others.iter().any(|it| it == "index" || it == "log") => {
                Err(Failure::not_found(format!("{url} is one series: use the URL of its parent")))
            }
            (_, "") => Err(Failure::not_found(format!("{url} has no backup: check the URL"))),
            _ => Err(Failure::not_found(format!(
                "{url} has no series that begins with {prefix:?}: see 'kv-backup list'"
            ))),
        }
    }

    pub(crate) fn load(archive: &Archive, id: SeriesId, scope: Scope) -> Result<Self, Failure> {
        let mut series = Self {
            id,
            first_full: 1,
            last_full: 0,
            has_leftovers: false,
            fulls: Vec::new(),
            segments: BTreeMap::new(),
            tip: None,
            modified_millis: 0,
            key: None,
            spans: Vec::new(),
            problems: Vec::new(),
            strangers: Vec::new(),
        };
        series.load_index(archive, scope)?;
        if series.first_full != ALL_PRUNED {
            series.load_log(archive, scope)?;
        }
        Ok(series)
    }

    /// Returns the time of the newest thing in it, restorable or not.
    pub(crate) fn newest_millis(&self) -> Option<u64> {
        let of_log = self.tip.map(|(_, header)| header.newest.millis);
        of_log.max(self.spans.iter().map(|it| it.end.millis).max())
    }

    /// Returns the newest full backup if the log from there to the tip is complete.
    pub(crate) fn base_of_tip(&self) -> Option<Manifest> {
        let (full, (tip, _)) = (self.fulls.last()?, self.tip?);
        let is_complete = self.segments.range(full.segment..).count() as u64 + full.segment > tip;
        (is_complete && full.segment <= tip).then_some(*full)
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
        self.last_full = self.first_full - 1;
        if scope == Scope::Newest {
            for number in kept.iter().copied().rev() {
                self.add_full(archive, number)?;
                if !self.fulls.is_empty() {
                    break;
                }
            }
            return Ok(());
        }
        kept.into_iter().try_for_each(|number| self.add_fulls_up_to(archive, number))
    }

    /// Adds a full backup, and reports the missing ones before it.
    fn add_fulls_up_to(&mut self, archive: &Archive, number: u64) -> Result<(), Failure> {
        // A listing may miss an object that is created meanwhile, so each is asked for.
        while self.last_full < number {
            let (next, problems) = (self.last_full + 1, self.problems.len());
            self.add_full(archive, next)?;
            // A foreign name with a large number must not cause a request for every lower one.
            if self.problems.len() > problems && number - next > 100 {
                self.last_full = number - 1;
            }
        }
        Ok(())
    }

    fn add_full(&mut self, archive: &Archive, number: u64) -> Result<(), Failure> {
        self.last_full = self.last_full.max(number);
        let manifest = self.header(archive, &self.id.manifest(number))?;
        self.fulls.extend(manifest.map(|it: Header<Manifest>| it.content));
        Ok(())
    }

    fn load_log(&mut self, archive: &Archive, scope: Scope) -> Result<(), Failure> {
        let from = self.fulls.iter().map(|it| it.segment).min();
        let after = from.map(|first| segment_name(first.saturating_sub(1)));
        for (name, object) in self.list(archive, &self.id.log(), after.as_deref())? {
            if let Name::Segment(number) = name {
                self.segments.insert(number, object.bytes);
                self.modified_millis = self.modified_millis.max(object.modified_millis);
            }
        }
        let ranges = self.find_runs(archive, from)?;
        let mut runs = Vec::new();
        for range in ranges {
            runs.extend(self.load_run(archive, range, scope)?);
        }
        let last = self.segments.last_key_value().map(|(number, _)| *number);
        let tip = runs.last().map(|run| (*run.segments.end(), run.end));
        self.tip = tip.filter(|(number, _)| Some(*number) == last);
        if let Some((_, header)) = tip {
            self.last_full = self.last_full.max(self.first_full - 1);
            self.add_fulls_up_to(archive, header.full)?;
        }
        self.spans = spans(&self.fulls, &runs);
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
        let (mut runs, mut next) = (Vec::<RangeInclusive<u64>>::new(), from);
        for end in ends {
            let mut number = next.unwrap_or(end);
            while number <= end {
                // As for manifests, the listing alone does not prove that one is missing.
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
                    let others = match end - number - 1 {
                        0 => String::new(),
                        others => format!(", and so are the {others} after it"),
                    };
                    self.problems.push(Failure::damage(format!("{}{others}", missing(&name))));
                    number = end - 1;
                }
                number += 1;
            }
            next = Some(end + u64::from(self.segments.contains_key(&end)));
        }
        Ok(runs)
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
        let mut gaps: Vec<Gap> = Vec::new();
        let mut next = end.last_gap.filter(|_| scope == Scope::All);
        while let Some(gap) = next.filter(|gap| (first..=last).contains(&gap.segment)) {
            gaps.push(gap);
            let before = self.last_header(archive, first..=gap.segment - 1)?;
            next = before.and_then(|(_, it)| it.last_gap).filter(|it| it.segment < gap.segment);
        }
        gaps.reverse();
        Ok(Some(Run { segments: first..=last, end, gaps }))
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
                    self.strangers.push(format!("{dir}/{}", object.name));
                }
                Some(name) => known.push((name, object)),
            }
        }
        Ok(known)
    }
}
