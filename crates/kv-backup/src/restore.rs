//! `restore`: writes the state of one moment as a backup file.
//!
//! Rules:
//! 1. The file appears only when it is complete, on disk, and proven by a digest of the cluster.
//! 2. Damage that the moment depends on is an error. Any other damage that is met is a warning.
//! 3. A damaged full backup is replaced by an older one, if the log from there is complete.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use etcd_file::{Layout, StoreContent};
use kv_client::kv_proto::{ExitCode, Revision};
use kv_doctor::size_text;
use kv_store::RevisionTime;
use kv_store::snapshot::Snapshot;
use log::warn;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::archive::Archive;
use crate::archive::encryption::Keys;
use crate::archive::format::{Moment, SeriesId};
use crate::archive::series::Series;
use crate::archive::span::Span;
use crate::args::{FileFormat, RestoreArgs};
use crate::choice::{OMIT_TARGET, Target, choose};
use crate::failure::{Failure, visible, written};
use crate::progress::Progress;
use crate::replay::Replay;
use crate::signals;
use crate::time::{Zone, now_millis, rfc_3339};

pub(crate) fn run(args: &RestoreArgs, out: &mut impl Write) -> Result<(), Failure> {
    let zone = Zone::of_system()?;
    let target = match (&args.at, args.revision) {
        (Some(text), _) => Target::At(
            zone.parse(text, now_millis())
                .map_err(|why| Failure::usage(format!("invalid value {text:?} for --at: {why}")))?,
        ),
        (None, Some(revision)) => Target::Revision(revision),
        (None, None) => Target::Newest,
    };
    let keys = Keys::for_reading(&args.replay.identity)?;
    let archive = Archive { storage: args.location.open(false)?, keys };
    signals::catch()?;
    let partial = create_partial(&args.output, args.force)?;
    let all = Series::load_all(&archive)?;
    let (series, span) =
        find(&Series::select(&all, args.replay.series.as_deref())?, target, &zone)?;

    let work_dir = args.replay.work_dir.as_deref().unwrap_or(durable_fs::parent(&args.output));
    let mut replay = load_base(&archive, series, span, target, work_dir)?;
    let replayed = replay_to(&mut replay, span, target, &zone);
    for problem in &replay.skipped {
        warn!("{problem}");
    }
    let (mut snapshot, moment) = replayed?;
    if replay.store().is_cut_short() {
        // The cluster never reports a state in the middle of an entry, so no digest would match
        // this replay any more. Another one proves the entries up to there.
        let mut second = load_base(&archive, series, span, target, work_dir)?;
        prove(&mut second, moment.index, &zone)?;
    }
    warn_of_doubts(&all, series, moment, &zone);
    let latest = latest_moment(&all, replay.verified);
    snapshot.remove_secrets();
    let unix_micros = latest.millis.saturating_mul(1000);
    snapshot.set_time(RevisionTime { revision: Revision::new(latest.revision), unix_micros });
    let bytes =
        write(snapshot, args.format, partial.as_file()).and_then(|()| persist(partial, args));
    let bytes = bytes.map_err(|why| {
        let failure =
            Failure::unavailable(format!("cannot write {}: {why}", args.output.display()));
        signals::check().err().unwrap_or(failure)
    })?;

    let file = args.output.display().to_string();
    if args.json {
        let result = json!({
            "file": file,
            "bytes": bytes,
            "series": series.to_string(),
            "revision": moment.revision,
            "time": rfc_3339(moment.millis),
            "zone": zone.name(),
        });
        return written(writeln!(out, "{result}"));
    }
    let asked = match target {
        Target::At(millis) => format!("--at is {} in {}\n", zone.text(millis), zone.name()),
        Target::Newest | Target::Revision(_) => String::new(),
    };
    let next = match args.format {
        FileFormat::Quorate => format!("kv-server restore --snapshot {file:?}"),
        FileFormat::Etcd => {
            // The same as `kv-server restore` would choose, which etcd's file cannot tell.
            let since = now_millis().saturating_sub(latest.millis).saturating_mul(1000);
            let bump = latest.revision.saturating_sub(moment.revision) + since + 1_000_000_000;
            format!("etcdutl snapshot restore {file:?} --bump-revision {bump} --mark-compacted")
        }
    };
    let member_flags = match args.format {
        FileFormat::Quorate => "the member's own flags, or its --config, or etcd's --config-file",
        FileFormat::Etcd => {
            "--name, --data-dir, --initial-advertise-peer-urls and --initial-cluster"
        }
    };
    written(writeln!(
        out,
        "{asked}wrote {} ({}): revision {}, as of {}, from series {series}\n\
         load it on each member of a new cluster, with its flags: {next}\n\
         Append {member_flags}. Every member needs the same, complete member list.",
        visible(&file),
        size_text(bytes),
        moment.revision,
        zone.text(moment.millis),
    ))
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
        for name in &series.strangers {
            warn!("ignoring {name}, which no archiver has written");
        }
    }
    let candidates = all.iter().flat_map(|series| series.spans.iter().map(|it| (series.id, it)));
    let chosen = choose(&candidates.collect::<Vec<_>>(), target, zone);
    let (id, span) = chosen.map_err(|failure| match failure.code {
        ExitCode::NotFound if all.iter().any(|it| !it.problems.is_empty()) => {
            let why = failure.text.trim_end_matches(OMIT_TARGET);
            Failure::damage(format!("{why}; the damage may be the cause"))
        }
        _ => failure,
    })?;
    if target != Target::Newest {
        return Ok((id, span));
    }
    // The newest moment that can be restored may not be the one that the user has in mind.
    for series in all {
        if series.id.timeline != id.timeline {
            return Err(Failure::usage(format!(
                "series {} is of another cluster, and cannot be restored: if {id} is the right \
                 one, choose it with --series",
                series.id
            )));
        }
        // An old copy of the cluster may have overtaken it, or be the only one that is restorable.
        let is_left = |later: &&Series| {
            let start = later.spans.first().map(|it| it.start.index);
            let overlaps =
                series.last_readable.zip(start).is_some_and(|(it, start)| it.newest.index > start);
            let has_forked = later.last_readable.is_some_and(|it| it.fork > series.id.number);
            later.id > series.id && later.id <= id && (overlaps || has_forked)
        };
        if all.iter().any(is_left) {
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
    Ok((id, span))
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

fn instead(series: SeriesId, intact: Moment, zone: &Zone) -> String {
    let (time, revision) = (zone.text(intact.millis), intact.revision);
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
    let result = replay.advance(|_, it| is_proven(it), |_| {}).and_then(|()| {
        let unproven = || Failure::damage("the log ends before the next digest of the cluster");
        is_proven(replay).then_some(()).ok_or_else(unproven)
    });
    result.map_err(|failure| with_remedy(failure, replay, zone))
}

fn load_base(
    archive: &Archive,
    series: SeriesId,
    span: &Span,
    target: Target,
    work_dir: &Path,
) -> Result<Replay, Failure> {
    let mut bases = target.bases(span).peekable();
    while let Some(full) = bases.next() {
        match Replay::begin(archive, series, full, span.last_segment, work_dir) {
            Err(failure) if failure.is_damage() && bases.peek().is_some() => {
                warn!("{failure}; using an older full backup");
            }
            result => return result,
        }
    }
    Err(Failure::not_found("no full backup precedes that moment"))
}

/// Returns the state at the target. The replay goes on to the next digest, which proves it.
fn replay_to(
    replay: &mut Replay,
    span: &Span,
    target: Target,
    zone: &Zone,
) -> Result<(Snapshot, Moment), Failure> {
    let (mut progress, first) = (Progress::new("replaying the log"), replay.verified);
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
            Target::Revision(revision) => replay.store().revision().get() >= revision,
            Target::Newest | Target::At(_) => true,
        };
        goal.index > span.end.index || is_past && !target.includes(goal)
    };
    match replay.advance(stops, |it| progress.show(position(it) - start, total)) {
        Ok(()) => {}
        // It has only looked ahead.
        Err(failure)
            if failure.is_damage()
                && replay.is_verified()
                && target.is_reached_by(replay.verified) =>
        {
            warn!("{failure}");
        }
        Err(failure) => return Err(with_remedy(failure, replay, zone)),
    }
    let (index, revision) = (replay.store().applied_index(), replay.store().revision().get());
    match target {
        Target::Revision(asked) if asked != revision => {
            return Err(Failure::not_found(format!(
                "the cluster never had revision {asked}: an import has skipped from an earlier one \
                 to {revision}"
            )));
        }
        _ => {}
    }
    let (snapshot, moment) =
        (replay.snapshot()?, Moment { millis: replay.millis, revision, index });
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

/// Fails early if the file cannot be written.
fn create_partial(file: &Path, force: bool) -> Result<NamedTempFile, Failure> {
    let shown = file.display();
    if file.is_dir() || file.as_os_str() == "-" {
        return Err(Failure::usage(format!("--output {shown} is no file: specify a file name")));
    }
    match file.symlink_metadata() {
        Ok(_) if !force => {
            let remedy = "choose another name, or overwrite it with --force";
            Err(Failure::usage(format!("{shown} already exists: {remedy}")))
        }
        // A rename would replace a device such as /dev/null.
        Ok(found) if !found.is_file() => Err(Failure::usage(format!("{shown} is no regular file"))),
        _ => NamedTempFile::with_prefix_in("kv-backup-", durable_fs::parent(file))
            .map_err(|why| Failure::usage(format!("cannot create {shown}: {}", why.kind()))),
    }
}

fn write(mut snapshot: Snapshot, format: FileFormat, file: &File) -> io::Result<()> {
    let mut out = BufWriter::new(Counted { file, bytes: 0, progress: Progress::new("writing") });
    match format {
        FileFormat::Quorate => {
            while let Some(piece) = snapshot.next_piece().map_err(io::Error::other)? {
                out.write_all(&piece)?;
            }
        }
        FileFormat::Etcd => {
            let content = StoreContent::new(snapshot, || !signals::is_stopping())?;
            let checksum = Layout::of(&content)?.write(&content, &mut out)?;
            out.write_all(&checksum)?;
        }
    }
    out.flush()?;
    file.sync_all()
}

/// Gives the file its name, and returns its size.
fn persist(partial: NamedTempFile, args: &RestoreArgs) -> io::Result<u64> {
    let file = if args.force {
        partial.persist(&args.output)
    } else {
        partial.persist_noclobber(&args.output)
    };
    let bytes = file?.metadata()?.len();
    durable_fs::sync_name(&args.output).map(|()| bytes)
}

struct Counted<'a> {
    file: &'a File,
    bytes: u64,
    progress: Progress,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        signals::check().map_err(|it| io::Error::other(it.text))?;
        let count = self.file.write(bytes)?;
        self.bytes += count as u64;
        self.progress.show_text(|| size_text(self.bytes));
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
