//! Rebuilds the state of one archived moment, for `restore` and `serve`.
//!
//! Rules:
//! 1. The state is returned only when a digest of the cluster has proven it.
//! 2. Damage that the moment depends on is an error. Any other damage that is met is a warning.
//! 3. A damaged full backup is replaced by an older one, if the log from there is complete.
//! 4. The state of a standby is returned only if it equals a revision of its source.
//!
//! If the revision lies among several leases that expired together, the proof takes a second
//! replay.

use std::path::Path;

use kv_client::kv_proto::standby::Standby;
use kv_client::kv_proto::{ExitCode, Revision};
use kv_store::RevisionTime;
use kv_store::snapshot::Snapshot;
use log::warn;

use crate::archive::Archive;
use crate::archive::format::{MAX_BLIND_MILLIS, Moment, Name, SeriesId};
use crate::archive::pruned::Pruned;
use crate::archive::series::{Scope, Series};
use crate::archive::span::Span;
use crate::choice::{Candidate, OMIT_TARGET, Target, choose};
use crate::failure::Failure;
use crate::progress::{Progress, READING_INDEX};
use crate::replay::Replay;
use crate::time::{Zone, rfc_3339};

pub(crate) struct Rebuilt {
    pub(crate) series: SeriesId,
    pub(crate) moment: Moment,
    /// See [`latest_moment`].
    pub(crate) latest: RevisionTime,
    pub(crate) snapshot: Snapshot,
    /// Owns the temporary files that the snapshot reads.
    _replay: Replay,
}

/// Rebuilds the target below `work_dir`. `series_prefix` is the value of `--series`.
pub(crate) fn rebuild(
    archive: &Archive,
    series_prefix: Option<&str>,
    target: Target,
    work_dir: &Path,
    zone: &Zone,
) -> Result<Rebuilt, Failure> {
    let progress = Progress::new(READING_INDEX);
    let explain = |failure| mention_leftovers(failure, archive, series_prefix, target, zone);
    let mut all = Series::load_each(archive, Scope::Around(target)).map_err(explain)?;
    if is_ambiguous(&Series::select(&all, series_prefix).map_err(explain)?, target, zone) {
        // Only the complete listing shows whether each of the series still has the moment.
        all = Series::load_all(archive)?;
    }

    let selected = Series::select(&all, series_prefix).map_err(explain)?;
    let (series, span) = find(&selected, target, zone).map_err(explain)?;

    let mut job = Job { archive, series, span, target, work_dir, zone, progress };
    job.run(&all).map_err(|failure| {
        if !is_pruned(archive, series, &failure) {
            return failure;
        }
        Failure::not_found("that moment was pruned while it was being read: see 'kv-backup list'")
    })
}

/// Returns true if several series seem to have a past moment.
fn is_ambiguous(all: &[&Series], target: Target, zone: &Zone) -> bool {
    target != Target::Newest
        && choose(&candidates(all), target, zone).is_err_and(|it| it.code == ExitCode::Usage)
}

fn candidates<'a>(all: &[&'a Series]) -> Vec<Candidate<'a>> {
    all.iter().flat_map(|series| series.spans.iter().map(|it| (series.id, it))).collect()
}

/// Warns of unreadable segments, with one line for each hole in the log.
fn warn_of_segments(problems: &[Failure]) {
    let is_next = |one: &Failure, other: &Failure| match (one.missing, other.missing) {
        (Some(Name::Segment(one)), Some(Name::Segment(other))) => one + 1 == other,
        _ => false,
    };

    for hole in problems.chunk_by(is_next) {
        match hole.len() - 1 {
            0 => warn!("{}", hole[0]),
            others => warn!("{}, and so are the {others} after it", hole[0]),
        }
    }
}

/// Returns true if the failure only says that a pruning has overtaken the replay.
fn is_pruned(archive: &Archive, series: SeriesId, failure: &Failure) -> bool {
    failure.missing.is_some() && Pruned::read(archive, series).is_ok_and(|it| it.explains(failure))
}

/// The replay of a target whose span is chosen.
struct Job<'a> {
    archive: &'a Archive,
    series: SeriesId,
    span: &'a Span,
    target: Target,
    work_dir: &'a Path,
    zone: &'a Zone,
    progress: Progress,
}

impl Job<'_> {
    fn run(&mut self, all: &[Series]) -> Result<Rebuilt, Failure> {
        let Self { archive, series, span, target, zone, .. } = *self;
        let mut replay = self.load_base()?;
        let replayed = replay_to(&mut replay, span, target, zone, &mut self.progress);

        // A pruning that covers the last skipped segment also covers the earlier ones.
        if replay.skipped.last().is_some_and(|it| !is_pruned(archive, series, it)) {
            warn_of_segments(&replay.skipped);
        }
        let (mut snapshot, moment) = replayed?;

        if replay.store().is_cut_short() {
            // The cluster never reports a state in the middle of an entry, so no digest would match
            // this replay any more. Another one proves the entries up to there.
            let mut second = self.load_base()?;
            self.progress.begin("replaying the log again");
            prove(&mut second, moment.index, zone)?;
        }
        warn_of_doubts(all, series, moment, zone);

        let standby = snapshot.standby();
        if let Some(standby) = &standby {
            warn_of_lag(standby, target, moment, zone);
        }

        let latest = latest_moment(all, replay.verified);
        let unix_micros = latest.millis.saturating_mul(1000);
        let latest = RevisionTime { revision: Revision::new(latest.revision), unix_micros };
        let latest = latest.including_source(standby.as_ref());

        snapshot.remove_secrets();
        snapshot.set_time(latest);
        Ok(Rebuilt { series, moment, latest, snapshot, _replay: replay })
    }

    /// Loads the newest intact full backup that precedes the target.
    fn load_base(&mut self) -> Result<Replay, Failure> {
        let Self { archive, series, span, target, work_dir, .. } = *self;
        let best = target.base(span);
        let best = best.ok_or_else(|| Failure::not_found("no full backup precedes that moment"))?;
        let progress = &mut self.progress;
        let mut load =
            |full| Replay::begin(archive, series, full, span.last_segment, work_dir, progress);
        let mut result = load(best);

        // The span may have only the few manifests that the search has read.
        for number in (span.fulls[0].number..best.number).rev() {
            let Some(damage) = result.as_ref().err().filter(|it| it.is_damage()) else { break };
            if is_pruned(archive, series, damage) {
                break;
            }

            let older = archive.manifest(series, number);
            if older.as_ref().is_ok_and(|it| !target.includes(it.moment)) {
                continue;
            }

            warn!("{damage}; using an older full backup");
            result = older.and_then(&mut load);
        }
        result
    }
}

/// Extends the error for an absent moment if a pruning has marked its objects, but left them in the
/// storage. The storage may deny deletions, or the pruning was interrupted.
fn mention_leftovers(
    failure: Failure,
    archive: &Archive,
    series_prefix: Option<&str>,
    target: Target,
    zone: &Zone,
) -> Failure {
    if failure.code != ExitCode::NotFound {
        return failure;
    }

    // A failure of this search must not hide the original error.
    let (all, _) = archive.series().unwrap_or_default();
    let mut selected = all.into_iter().rev().filter(|id| id.matches(series_prefix));
    let Some(id) = selected.find(|id| is_left_over(archive, *id, target, zone) == Ok(true)) else {
        return failure;
    };

    Failure::not_found(format!(
        "that moment is marked as pruned, but its objects are still in the storage: before the \
         next pruning deletes them, copy the archive without series/{}/*.first, and use the copy",
        id.index()
    ))
}

fn is_left_over(
    archive: &Archive,
    id: SeriesId,
    target: Target,
    zone: &Zone,
) -> Result<bool, Failure> {
    if !Series::load(archive, id, Scope::Newest)?.has_leftovers {
        return Ok(false);
    }

    let series = Series::load_with_leftovers(archive, id, target)?;
    let candidates: Vec<_> = series.spans.iter().map(|span| (id, span)).collect();
    let (_, span) = choose(&candidates, target, zone)?;
    let Some(base) = target.base(span) else { return Ok(false) };

    let parts = archive.storage.list(&id.parts(base.number, base.attempt), None)?;
    if (parts.len() as u64) < base.parts {
        return Ok(false);
    }

    // A pruning deletes in no particular order, so every segment counts.
    let next = span.fulls.iter().find(|it| it.number > base.number);
    let segments = base.segment..=next.map_or(span.last_segment, |it| it.segment);
    let exists = |archive: &Archive, name: &str| Ok(archive.storage.get(name, Some(1))?.is_some());
    Ok(archive.each(segments.map(|it| id.segment(it)), exists).all(|it| it == Ok(true)))
}

/// Chooses a span, and reports the problems that the index shows.
fn find<'a>(
    all: &[&'a Series],
    target: Target,
    zone: &Zone,
) -> Result<(SeriesId, &'a Span), Failure> {
    for series in all {
        for problem in &series.problems {
            warn!("{problem}");
        }
        for name in &series.foreign_names {
            warn!("ignoring {name}, which no archiver has written");
        }
    }

    let chosen = choose(&candidates(all), target, zone);
    let (id, span) = chosen.map_err(|failure| match failure.code {
        ExitCode::NotFound if all.iter().any(|it| !it.problems.is_empty()) => {
            let why = failure.text.trim_end_matches(OMIT_TARGET);
            Failure::damage(format!("{why}; the damage may be the cause"))
        }
        _ => failure,
    })?;

    if target == Target::Newest {
        check_newest(all, id, span, zone)?;
    }
    Ok((id, span))
}

/// Fails or warns if the end of `span` may not be the newest moment that the user has in mind.
fn check_newest(all: &[&Series], id: SeriesId, span: &Span, zone: &Zone) -> Result<(), Failure> {
    for series in all {
        if series.id.timeline != id.timeline {
            return Err(Failure::usage(format!(
                "series {} is of another cluster, and cannot be restored: if {id} is the right \
                 one, choose it with --series",
                series.id
            )));
        }

        // A later series may come from an old copy of the cluster, and lack this series' writes.
        let diverges = |later: &&Series| {
            let start = later.spans.first().map(|it| it.start.index);
            let overlaps =
                series.last_readable.zip(start).is_some_and(|(it, start)| it.newest.index > start);
            let has_forked = later.last_readable.is_some_and(|it| it.fork > series.id.number);
            later.id > series.id && later.id <= id && (overlaps || has_forked)
        };
        if all.iter().any(diverges) {
            return Err(Failure::usage(format!(
                "series {} has writes that the cluster of {id} may have lost, because it was \
                 started from an old copy of its disks: choose one with --series",
                series.id
            )));
        }

        let is_later = series.tip.is_none_or(|(_, it)| it.newest.index > span.end.index);
        if series.id < id || !is_later {
            continue;
        }
        if !series.problems.is_empty() {
            let instead = instead(id, span.end, zone);
            return Err(Failure::damage(format!("the newest moment is lost{instead}")));
        }
        warn!("series {} has later writes, but no full backup to apply them to yet", series.id);
    }
    Ok(())
}

/// Names the archived moments that may not be the past of the restored one. Usually, a node has
/// only restarted, so this must not stop a restore.
fn warn_of_doubts(all: &[Series], id: SeriesId, restored: Moment, zone: &Zone) {
    let chosen = all.iter().find(|it| it.id == id).and_then(|it| it.last_readable);
    let unproven_series = chosen.map_or(0, |it| it.unproven_series);

    for series in all.iter().filter(|it| it.id.timeline == id.timeline && it.id <= id) {
        let end = series.last_readable.filter(|_| series.id.number < unproven_series);
        for doubt in series.unproven.iter().copied().chain(end.map(|it| it.newest)) {
            let is_before = series.id < id || doubt.index < restored.index;
            if is_before && series.spans.iter().any(|span| span.start.index <= doubt.index) {
                warn!(
                    "the cluster has not proven that it continued revision {} of {}; if it was \
                     started from old copies of its disks then, this file lacks writes of that \
                     state: restore it with --series {} --at {}",
                    doubt.revision,
                    zone.text(doubt.millis),
                    series.id,
                    rfc_3339(doubt.millis),
                );
            }
        }
    }
}

/// An archive dates a change by its arrival at the standby, which may be long after the write.
fn warn_of_lag(standby: &Standby, target: Target, restored: Moment, zone: &Zone) {
    if matches!(target, Target::Revision(_)) || !standby.is_following() {
        return;
    }

    let lag_millis = standby.lag_millis(restored.millis);
    if standby.current_unix_millis.is_none() {
        // A new mirror begins with the oldest revision that its source retains.
        warn!("the standby had not caught up with its source yet: this state may be much older");
    } else if lag_millis > MAX_BLIND_MILLIS {
        warn!(
            "the standby was behind its source at that moment: this state may lack the writes \
             since {}",
            zone.text(restored.millis - lag_millis)
        );
    }
}

/// Returns the error for a target within a copy. `complete` is the last state before that copy.
fn within_copy(series: SeriesId, complete: Option<Moment>, zone: &Zone) -> Failure {
    let remedy = match complete {
        Some(moment) => instead(series, moment, zone),
        None => "; choose a moment after its first copy".to_owned(),
    };
    Failure::not_found(format!(
        "the standby was copying its source, so it has no complete state of that moment{remedy}"
    ))
}

/// Returns the replay's moment if its state is a revision of a standby's source.
fn mirrored_moment(replay: &Replay) -> Option<Moment> {
    let store = replay.store();
    let standby = store.standby().filter(|it| it.is_closed() && !it.is_copying)?;

    let millis = replay.millis - standby.lag_millis(replay.millis);
    Some(Moment { millis, revision: store.revision().get(), index: store.applied_index() })
}

/// Returns the end of an error message, which suggests restoring the last intact moment.
fn instead(series: SeriesId, intact: Moment, zone: &Zone) -> String {
    let time = zone.text(intact.millis);
    let revision = intact.revision;
    format!(
        "; for the state before that, as of {time}, try --series {series} --revision {revision}"
    )
}

fn with_remedy(mut failure: Failure, replay: &Replay, zone: &Zone) -> Failure {
    if failure.is_damage() {
        failure.text += &instead(replay.series, replay.verified, zone);
    }
    failure
}

/// Replays to the first digest of the cluster at or after `index`.
fn prove(replay: &mut Replay, index: u64, zone: &Zone) -> Result<(), Failure> {
    let is_proven = |replay: &Replay| replay.verified.index >= index;
    let result = replay.advance(|_, it| is_proven(it), |_| Ok(())).and_then(|()| {
        if is_proven(replay) {
            Ok(())
        } else {
            Err(Failure::damage("the log ends before the next digest of the cluster"))
        }
    });
    result.map_err(|failure| with_remedy(failure, replay, zone))
}

/// Returns the state at the target. The replay goes on to the next digest, which proves it.
fn replay_to(
    replay: &mut Replay,
    span: &Span,
    target: Target,
    zone: &Zone,
    progress: &mut Progress,
) -> Result<(Snapshot, Moment), Failure> {
    progress.begin("replaying the log");
    let first = replay.verified;
    let (total, position): (_, fn(&Replay) -> u64) = match target {
        Target::Revision(revision) => {
            replay.end_at(revision);
            (revision - first.revision, |it| it.store().revision().get())
        }
        Target::At(millis) => (millis - first.millis, |it| it.millis),
        Target::Newest => (span.end.millis.saturating_sub(first.millis), |it| it.millis),
    };
    let start = position(replay);

    let stops = |goal: Moment, replay: &Replay| {
        // A revision may lie on the way to a goal. All entries on that way have the same time.
        let is_past = match target {
            // The next entry of a copy may complete the same revision.
            Target::Revision(revision) if replay.is_copying() => {
                replay.store().revision().get() > revision
            }
            Target::Revision(revision) => replay.store().revision().get() >= revision,
            Target::Newest | Target::At(_) => true,
        };
        goal.index > span.end.index || is_past && !target.includes(goal)
    };
    let mut complete = mirrored_moment(replay);
    let result = replay.advance(stops, |it| {
        complete = mirrored_moment(it).filter(|moment| target.includes(*moment)).or(complete);
        progress.show(position(it) - start, total);
        Ok(())
    });
    match result {
        Ok(()) => {}
        // The damage lies after the target, which is already proven.
        Err(failure)
            if failure.is_damage()
                && replay.is_verified()
                && target.is_reached_by(replay.verified) =>
        {
            warn!("{failure}");
        }
        Err(failure) => return Err(with_remedy(failure, replay, zone)),
    }

    let index = replay.store().applied_index();
    let revision = replay.store().revision().get();
    if replay.is_copying() {
        return Err(within_copy(replay.series, complete, zone));
    }
    if let Target::Revision(asked) = target
        && asked != revision
    {
        let cause = if replay.store().standby().is_some() { "the standby" } else { "an import" };
        let remedy = complete.map_or_default(|it| instead(replay.series, it, zone));
        return Err(Failure::not_found(format!(
            "the cluster never had revision {asked}: {cause} has skipped from an earlier one to \
             {revision}{remedy}"
        )));
    }

    let snapshot = replay.snapshot()?;
    let moment = Moment { millis: replay.millis, revision, index };
    if !replay.store().is_cut_short() {
        replay.end_at(u64::MAX);
        prove(replay, index, zone)?;
    }
    Ok((snapshot, moment))
}

/// Returns the moment from which a restored cluster computes its first revision, with a million for
/// each second since. That must exceed what clients have seen of any cluster in the archive.
fn latest_moment(all: &[Series], restored: Moment) -> Moment {
    let tips = all.iter().filter_map(|it| Some(it.tip?.1.newest));
    let ends = all.iter().flat_map(|it| &it.spans).map(|span| span.end);
    let lead = |it: &Moment| i128::from(it.revision) - i128::from(it.millis) * 1000;
    tips.chain(ends).chain([restored]).max_by_key(lead).unwrap_or(restored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::sample::{ID, Sample};
    use crate::archive::series::ALL_PRUNED;

    #[test]
    fn an_error_says_whether_the_objects_of_a_pruned_moment_are_still_there() {
        for marker in [4, ALL_PRUNED] {
            let sample = Sample::with_fulls(5);
            sample.write(&ID.marker(marker), ());
            sample.remove(&ID.part(1, 0, 0));
            sample.remove(&ID.segment(10));

            for (revision, is_there) in
                [(5, false), (35, false), (65, true), (105, false), (999, false)]
            {
                let target = Target::Revision(revision);
                let result = rebuild(&sample.archive, None, target, &sample.path(""), &Zone::utc());
                let failure = result.err().unwrap();
                assert_eq!(failure.code, ExitCode::NotFound);
                assert_eq!(failure.text.contains("still in the storage"), is_there, "{failure}");
            }
        }
    }

    #[test]
    fn a_series_that_has_lost_the_moment_is_not_offered_as_a_choice() {
        let sample = Sample::with_fulls(5);
        let other = SeriesId { number: 2, ..ID };
        sample.add_series(other, 5);
        let failure = || {
            let target = Target::Revision(95);
            rebuild(&sample.archive, None, target, &sample.path(""), &Zone::utc()).err().unwrap()
        };
        assert!(failure().text.contains("several series fit"));

        // A sample has no state, so the replay fails at the full backup that it has chosen.
        sample.remove(&ID.segment(10));
        let failure = failure();
        assert!(failure.is_damage() && failure.text.contains(&other.to_string()), "{failure}");
    }
}
