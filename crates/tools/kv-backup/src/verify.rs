//! `verify`: proves that an archive restores, and names every object that is not as it was written.
//!
//! Each full backup is loaded, and the log is replayed from there to the next one. The newest goes
//! first. An archiver prunes from the other end, so the two meet once, and the work ends there.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::io::Write;
use std::path::Path;

use jiff::SignedDuration;
use log::warn;

use crate::archive::encryption::Keys;
use crate::archive::format::{Manifest, Moment, Name};
use crate::archive::pruned::Pruned;
use crate::archive::series::Series;
use crate::archive::span::Span;
use crate::archive::{Archive, part_names};
use crate::args::VerifyArgs;
use crate::failure::{Failure, visible, written};
use crate::progress::{Progress, READING_INDEX};
use crate::replay::Replay;
use crate::signals;
use crate::time::{Zone, now_millis};

#[derive(Clone, Copy, Debug)]
enum Depth<'a> {
    Checksums,
    Replay { work_dir: &'a Path },
}

pub(crate) fn run(args: &VerifyArgs, out: &mut impl Write) -> Result<(), Failure> {
    let keys = Keys::for_reading(&args.replay.identity)?;
    let archive = Archive { storage: args.location.open()?, keys };
    let work_dir = &args.replay.work_dir.clone().unwrap_or_else(env::temp_dir);
    let depth = if args.checksums_only { Depth::Checksums } else { Depth::Replay { work_dir } };
    signals::catch()?;
    signals::catch_hangup()?;

    let mut progress = Progress::new(READING_INDEX);
    let all = Series::load_all(&archive)?;
    let listed_millis = now_millis();
    let selected = Series::select(&all, args.replay.series.as_deref())?;

    let mut has_problems = false;
    let mut has_read_a_backup = false;
    for series in &selected {
        let mut verification = Verification::new(&archive, series, depth);
        verification.run(&mut progress)?;
        progress.suspend(|| verification.print(out))?;
        has_problems |= !verification.problems.is_empty();
        has_read_a_backup |= !verification.read_fulls.is_empty();
    }
    drop(progress);

    for name in archive.series()?.1 {
        warn!("ignoring {name}, which no archiver has written");
    }
    let newest = selected.iter().rev().find_map(|it| it.spans.last());
    if let Some(span) = newest {
        // The time is printed with its offset, so an unknown zone is no reason to fail.
        let zone = Zone::of_system().unwrap_or_else(|_| Zone::utc());
        written(writeln!(out, "{}", describe_newest(span.end, listed_millis, &zone)))?;
    }

    if has_problems {
        Err(Failure::damage(
            "the archive has damaged, missing or foreign objects; moments that do not need them \
             can still be restored",
        ))
    } else if newest.is_none() {
        Err(Failure::not_found("the archive has no complete full backup yet"))
    } else if !has_read_a_backup {
        Err(Failure::unavailable("every full backup was pruned before it was read: try again"))
    } else {
        Ok(())
    }
}

/// The age counts until the listing, because a verification can take hours.
fn describe_newest(newest: Moment, listed_millis: u64, zone: &Zone) -> String {
    let seconds = listed_millis.abs_diff(newest.millis) / 1000;
    let age = SignedDuration::from_secs(seconds.cast_signed());
    let is_ahead = newest.millis > listed_millis && seconds > 0;
    let relation = if is_ahead { "ahead of this machine's clock" } else { "old" };

    let time = zone.text(newest.millis);
    format!("the newest moment is {age:#} {relation}: revision {}, as of {time}", newest.revision)
}

/// The verification of one series.
struct Verification<'a> {
    archive: &'a Archive,
    series: &'a Series,
    depth: Depth<'a>,
    /// How far the series was pruned when an object was last found missing.
    pruned: Pruned,
    /// By their messages, because the index and a replay may find the same problem.
    problems: BTreeMap<String, Failure>,
    digests: u64,
    read_fulls: BTreeSet<u64>,
    read_segments: BTreeSet<u64>,
}

impl<'a> Verification<'a> {
    fn new(archive: &'a Archive, series: &'a Series, depth: Depth<'a>) -> Self {
        Self {
            archive,
            series,
            depth,
            pruned: Pruned::Nothing,
            problems: series.problems.iter().map(|it| (it.text.clone(), it.clone())).collect(),
            digests: 0,
            read_fulls: BTreeSet::new(),
            read_segments: BTreeSet::new(),
        }
    }

    fn run(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        if let Depth::Replay { work_dir } = self.depth {
            for span in self.series.spans.iter().rev() {
                for position in (0..span.fulls.len()).rev() {
                    self.replay(span, position, work_dir, progress)?;
                }
            }
        }

        // A replay ends at the first damage, and there may be more.
        self.check_unread_fulls(progress)?;
        self.check_unread_segments(progress)?;

        progress.begin("looking for foreign objects");
        self.find_foreign()?;

        // On a full storage, a pruning writes its marker after the deletions.
        if !self.problems.is_empty() {
            self.pruned = Pruned::read(self.archive, self.series.id)?;
            self.problems.retain(|_, problem| !self.pruned.explains(problem));
        }
        Ok(())
    }

    /// Replays from the full backup at `position` to the first digest at or after the next one.
    fn replay(
        &mut self,
        span: &Span,
        position: usize,
        work_dir: &Path,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        let full = span.fulls[position];
        let next = span.fulls.get(position + 1);
        if self.pruned.covers(Name::Manifest(full.number)) {
            return Ok(());
        }

        let id = self.series.id;
        let begun = Replay::begin(self.archive, id, full, span.last_segment, work_dir, progress);
        let mut replay = match begun {
            Ok(replay) => replay,
            Err(failure) => return self.note(failure),
        };
        self.read_fulls.insert(full.number);

        progress.begin(format!("replaying the log after full backup {}", full.number));
        let total = next.map_or(span.last_segment, |it| it.segment).saturating_sub(full.segment);
        let is_done = |_, replay: &Replay| {
            next.is_some_and(|it| {
                replay.segment >= it.segment && replay.verified.index >= it.moment.index
            })
        };
        let result = replay.advance(is_done, |it| {
            progress.show(it.segment - full.segment, total);
            Ok(())
        });

        self.read_segments.extend(full.segment + 1..=replay.segment);
        self.digests += replay.compared_digests;
        for failure in result.err().into_iter().chain(replay.skipped) {
            self.note(failure)?;
        }
        Ok(())
    }

    fn check_unread_fulls(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let Series { id, fulls, .. } = self.series;
        progress.begin("checking full backups");

        for (done, full) in (1..).zip(fulls.iter().rev()) {
            let manifest = Name::Manifest(full.number);
            if self.pruned.covers(manifest) {
                break;
            }

            // The index has only the first line of the manifest.
            let mut names = vec![id.manifest(full.number)];
            if !self.read_fulls.contains(&full.number) {
                names.extend(part_names(*id, *full));
            }
            for result in self.archive.each(names.into_iter(), check) {
                result.or_else(|failure| self.note(failure))?;
            }

            if !self.pruned.covers(manifest) {
                self.read_fulls.insert(full.number);
            }
            progress.show(done, fulls.len() as u64);
        }
        Ok(())
    }

    fn check_unread_segments(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let Series { id, segments, .. } = self.series;
        let numbers = segments.keys().rev().copied();
        let unread: Vec<_> = numbers.filter(|it| !self.read_segments.contains(it)).collect();
        progress.begin("checking segments");

        let results = self.archive.each(unread.iter().map(|it| id.segment(*it)), check);
        for (done, (number, result)) in (1..).zip(unread.iter().zip(results)) {
            if self.pruned.covers(Name::Segment(*number)) {
                break;
            }
            result.or_else(|failure| self.note(failure))?;
            progress.show(done, unread.len() as u64);
        }
        Ok(())
    }

    fn find_foreign(&mut self) -> Result<(), Failure> {
        let Series { id, fulls, .. } = self.series;
        for object in self.archive.storage.list(&id.to_string(), None)? {
            let path = format!("{id}/{}", object.name);
            let is_foreign = match Name::of_path(&path) {
                // Parts without a manifest belong to a backup that is in progress or interrupted.
                Some(Name::Part { full, attempt, part }) => {
                    let owns = |it: &&Manifest| it.number == full && it.attempt == attempt;
                    fulls.iter().find(owns).is_some_and(|it| part >= it.parts)
                }
                Some(_) => false,
                None => true,
            };

            if is_foreign {
                let text = format!("{path} is foreign: no archiver has written it");
                self.note(Failure::damage(text))?;
            }
        }
        Ok(())
    }

    /// Notes damage. Any other failure says nothing about the archive, and ends the command.
    fn note(&mut self, failure: Failure) -> Result<(), Failure> {
        if !failure.is_damage() {
            return Err(failure);
        }

        if failure.missing.is_some() && !self.pruned.explains(&failure) {
            self.pruned = Pruned::read(self.archive, self.series.id)?;
        }
        if !self.pruned.explains(&failure) {
            self.problems.insert(failure.text.clone(), failure);
        }
        Ok(())
    }

    fn print(&self, out: &mut impl Write) -> Result<(), Failure> {
        for problem in self.problems.keys() {
            written(writeln!(out, "{}", visible(problem)))?;
        }

        let Series { id, fulls, segments, spans, .. } = self.series;
        let result = match (self.problems.len(), self.depth) {
            (0, _) if spans.is_empty() => "it has no full backup to restore from".into(),
            (0, _) if self.read_fulls.is_empty() => "pruned before it was read".into(),
            (0, Depth::Checksums) => "all checksums match; nothing was replayed".into(),
            (0, Depth::Replay { .. }) => {
                format!("intact; all {} digests of the cluster match", self.digests)
            }
            (count, _) => format!("problems: {count}"),
        };

        let counts = format!("full backups: {}, segments: {}", fulls.len(), segments.len());
        written(writeln!(out, "series {id} ({counts}): {result}"))?;

        let pruned = fulls.iter().filter(|it| self.pruned.covers(Name::Manifest(it.number)));
        match pruned.count() {
            0 => Ok(()),
            count => written(writeln!(out, "  full backups that were pruned meanwhile: {count}")),
        }
    }
}

fn check(archive: &Archive, name: &str) -> Result<(), Failure> {
    archive.check(name).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::archive::sample::{ID, Sample};
    use crate::archive::series::Scope;

    /// Returns the problems of an archive that changes after its index was read.
    fn problems_after(change: impl FnOnce(&Sample)) -> Vec<String> {
        let sample = Sample::with_fulls(6);
        let series = Series::load(&sample.archive, ID, Scope::All).unwrap();
        change(&sample);

        let mut verification = Verification::new(&sample.archive, &series, Depth::Checksums);
        verification.run(&mut Progress::logged("")).unwrap();
        verification.problems.into_keys().collect()
    }

    #[test]
    fn a_pruning_excuses_only_the_objects_before_its_intact_marker() {
        assert_eq!(problems_after(|it| it.prune_before(4)), [""; 0]);
        let prune_series = |it: &Sample| fs::remove_dir_all(it.path(&ID.to_string())).unwrap();
        assert_eq!(problems_after(prune_series), [""; 0]);

        for name in [ID.segment(12), ID.part(4, 0, 0), ID.manifest(5)] {
            let problems = problems_after(|sample| {
                sample.prune_before(4);
                sample.remove(&name);
            });
            assert_eq!(problems, [format!("{name} is missing")]);
        }

        let problems = problems_after(|sample| {
            sample.prune_before(4);
            fs::write(sample.path(&ID.marker(4)), "").unwrap();
        });
        assert!(problems.contains(&format!("{} is missing", ID.manifest(3))));
    }

    #[test]
    fn the_age_of_the_newest_moment_does_not_hide_a_wrong_clock() {
        let newest = Moment { millis: 60_000, revision: 7, index: 9 };
        for (listed_millis, part) in [
            (3_785_000, "is 1h 2m 5s old: revision 7, as of 1970-01-01 00:01:00.000+00:00"),
            (59_900, "is 0s old"),
            (0, "is 1m ahead of this machine's clock"),
        ] {
            let text = describe_newest(newest, listed_millis, &Zone::utc());
            assert!(text.contains(part), "{text}");
        }
    }
}
