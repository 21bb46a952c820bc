//! `verify`: proves that an archive restores, and names every object that is not as it was written.
//!
//! Each full backup is loaded, and the log is replayed from there to the next one.

use std::collections::BTreeSet;
use std::env;
use std::io::Write;
use std::path::Path;

use log::warn;

use crate::archive::encryption::Keys;
use crate::archive::format::{Manifest, Name};
use crate::archive::series::{Scope, Series};
use crate::archive::span::Span;
use crate::archive::{Archive, part_names};
use crate::args::VerifyArgs;
use crate::failure::{Failure, visible, written};
use crate::progress::Progress;
use crate::replay::Replay;
use crate::signals;

/// How often a series is verified again because an archiver has pruned it meanwhile.
const MAX_RESTARTS: usize = 5;

#[derive(Debug, Default)]
struct Findings {
    problems: BTreeSet<String>,
    digests: u64,
    /// The objects that a replay has read: full backups and segments, by their numbers.
    fulls: BTreeSet<u64>,
    segments: BTreeSet<u64>,
}

impl Findings {
    /// Notes damage. Any other failure says nothing about the archive, and ends the command.
    fn note<T>(&mut self, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        match result {
            Err(failure) if failure.is_damage() => {
                self.problems.insert(failure.text);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

pub(crate) fn run(args: &VerifyArgs, out: &mut impl Write) -> Result<(), Failure> {
    let keys = Keys::for_reading(&args.replay.identity)?;
    let archive = Archive { storage: args.location.open(false)?, keys };
    let work_dir = args.replay.work_dir.clone().unwrap_or_else(env::temp_dir);
    let work_dir = Some(&*work_dir).filter(|_| !args.checksums_only);
    signals::catch()?;
    let (mut problems, mut is_restorable) = (0, false);
    let all = Series::load_all(&archive)?;
    for mut series in Series::select(&all, args.replay.series.as_deref())?.into_iter().cloned() {
        let mut findings = verify(&archive, &series, work_dir)?;
        for _ in (0..MAX_RESTARTS).take_while(|_| !signals::is_stopping()) {
            if findings.problems.is_empty() {
                break;
            }
            let again = Series::load(&archive, series.id, Scope::All)?;
            if again.first_full == series.first_full && again.problems == series.problems {
                break;
            }
            series = again;
            findings = verify(&archive, &series, work_dir)?;
        }
        for problem in &findings.problems {
            written(writeln!(out, "{}", visible(problem)))?;
        }
        let result = match (findings.problems.len(), work_dir) {
            (0, _) if series.spans.is_empty() => "it has no full backup to restore from".into(),
            (0, None) => "all checksums match; nothing was replayed".into(),
            (0, Some(_)) => {
                format!("intact; all {} digests of the cluster match", findings.digests)
            }
            (count, _) => format!("problems: {count}"),
        };
        let (id, fulls, segments) = (series.id, series.fulls.len(), series.segments.len());
        written(writeln!(
            out,
            "series {id} (full backups: {fulls}, segments: {segments}): {result}"
        ))?;
        problems += findings.problems.len();
        is_restorable |= !series.spans.is_empty();
    }
    for name in archive.series()?.1 {
        warn!("ignoring {name}, which no archiver has written");
    }
    match problems {
        0 if is_restorable => Ok(()),
        0 => Err(Failure::not_found("the archive has no complete full backup yet")),
        _ => Err(Failure::damage(
            "the archive has damaged, missing or foreign objects; moments that do not need them \
             can still be restored",
        )),
    }
}

/// Without a `work_dir`, it checks only the checksums.
fn verify(
    archive: &Archive,
    series: &Series,
    work_dir: Option<&Path>,
) -> Result<Findings, Failure> {
    let mut findings = Findings::default();
    findings.problems.extend(series.problems.iter().map(|it| it.text.clone()));
    for object in archive.storage.list(&series.id.to_string(), None)? {
        let name = object.name.split_once('/').and_then(|(dir, name)| Name::parse(dir, name));
        // Parts without a manifest are those of a backup that is in progress, or was interrupted.
        let is_surplus = |it: &Manifest| match name {
            Some(Name::Part { full, attempt, part }) => {
                (full, attempt) == (it.number, it.attempt) && part >= it.parts
            }
            _ => false,
        };
        if name.is_none() || series.fulls.iter().any(is_surplus) {
            let name = format!("{}/{}", series.id, object.name);
            findings.problems.insert(format!("{name} is foreign: no archiver has written it"));
        }
    }
    for span in &series.spans {
        for (place, full) in span.fulls.iter().enumerate() {
            if let Some(work_dir) = work_dir {
                let next = span.fulls.get(place + 1);
                replay(archive, series, span, (*full, next), work_dir, &mut findings)?;
            }
        }
    }
    // A replay ends at the first damage, and there may be more.
    let unread = series.fulls.iter().filter(|it| !findings.fulls.contains(&it.number));
    let mut names: Vec<_> = unread.flat_map(|full| part_names(series.id, *full)).collect();
    names.extend(series.fulls.iter().map(|it| series.id.manifest(it.number)));
    let unread = series.segments.keys().filter(|it| !findings.segments.contains(it));
    names.extend(unread.map(|it| series.id.segment(*it)));
    let (mut progress, total) = (Progress::new("checking objects"), names.len() as u64);
    let results = archive.each(names.into_iter(), |archive, name| archive.check(name).map(drop));
    for (done, result) in (1..).zip(results) {
        findings.note(result)?;
        progress.show(done, total);
    }
    Ok(findings)
}

/// Replays from a full backup to the first digest at or after the next one.
fn replay(
    archive: &Archive,
    series: &Series,
    span: &Span,
    (full, next): (Manifest, Option<&Manifest>),
    work_dir: &Path,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let begun = Replay::begin(archive, series.id, full, span.last_segment, work_dir);
    let Some(mut replay) = findings.note(begun)? else { return Ok(()) };
    findings.fulls.insert(full.number);
    let mut progress =
        Progress::new(format!("replaying the log after full backup {}", full.number));
    let last = next.map_or(span.last_segment, |next| next.segment);
    let is_done = |replay: &Replay| {
        next.is_some_and(|it| {
            replay.segment >= it.segment && replay.verified.index >= it.moment.index
        })
    };
    let result = replay.advance(
        |_, replay| is_done(replay),
        |it| progress.show(it.segment - full.segment, last.saturating_sub(full.segment)),
    );
    findings.note(result)?;
    findings.problems.extend(replay.skipped.iter().map(|it| it.text.clone()));
    findings.segments.extend(full.segment + 1..=replay.segment);
    findings.digests += replay.compared_digests;
    Ok(())
}
