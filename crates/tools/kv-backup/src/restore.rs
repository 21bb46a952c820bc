//! `restore`: writes the [rebuilt](mod@crate::rebuild) state of one moment, or some of its keys.
//!
//! A file appears only when it is complete and on disk.
//!
//! An import of old keys leaves those that were created since, such as an entry of an allow-list.
//! So the newest moment is rebuilt too, to name them.

use std::collections::BTreeSet;
use std::env;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use etcd_file::{Layout, StoreContent};
use kv_client::kv_proto::Bytes;
use kv_store::RevisionTime;
use log::{info, warn};
use serde_json::json;
use tempfile::NamedTempFile;
use units::size_text;

use crate::archive::Archive;
use crate::archive::encryption::Keys;
use crate::archive::format::Moment;
use crate::args::{FileFormat, RestoreArgs};
use crate::choice::Target;
use crate::export::{self, Exported};
use crate::failure::{Failure, visible, written};
use crate::progress::Progress;
use crate::rebuild::{Rebuilt, rebuild};
use crate::signals;
use crate::time::{Zone, now_millis, rfc_3339};

/// The maximum number of later keys that the output names.
const MAX_NAMED: usize = 100;

pub(crate) fn run(args: &RestoreArgs, out: &mut impl Write) -> Result<(), Failure> {
    let zone = Zone::of_system()?;
    let target = Target::from_flags(args.at.as_deref(), args.revision, &zone)?;
    let file = output_file(args)?;
    let keys = Keys::for_reading(&args.replay.identity)?;
    let archive = Archive { storage: args.location.open()?, keys };
    signals::catch()?;
    signals::catch_hangup()?;

    let partial = file.map(|file| create_partial(file, args)).transpose()?;
    let default_dir = file.map_or_else(env::temp_dir, |file| durable_fs::parent(file).into());
    let work_dir = args.replay.work_dir.as_deref().unwrap_or(&default_dir);
    let rebuilt = rebuild(&archive, args.replay.series.as_deref(), target, work_dir, &zone)?;

    let Rebuilt { series, moment, latest, .. } = rebuilt;
    let time = zone.text(moment.millis);
    let origin = format!("revision {}, as of {time}, from series {series}", moment.revision);
    let find_later = |exported: &Exported| {
        if target == Target::Newest {
            return Some(BTreeSet::new());
        }
        // The keys are restored by now, so a failure must not fail the command.
        later_keys(&archive, args, work_dir, &zone, exported)
            .inspect_err(|why| warn!("cannot look for keys that were created later: {why}"))
            .ok()
    };

    let Some((file, partial)) = file.zip(partial) else {
        if let Some(exported) = print_keys(rebuilt, args, &origin, out)? {
            info!("{}", about_later_keys(find_later(&exported).as_ref(), &exported, args, "FILE"));
        }
        return Ok(());
    };

    let exported = write(rebuilt, args, partial.as_file()).map_err(|it| cannot_write(file, &it))?;
    if let Some(exported) = &exported {
        check_keys(exported, args, &origin)?;
    }
    let bytes = persist(partial, file, args).map_err(|it| cannot_write(file, &it))?;

    let later = exported.as_ref().and_then(find_later);

    let file = file.display().to_string();
    if args.json {
        let mut result = json!({
            "file": file,
            "bytes": bytes,
            "series": series.to_string(),
            "revision": moment.revision,
            "time": rfc_3339(moment.millis),
            "zone": zone.name(),
        });
        if let Some(exported) = exported {
            result["keys"] = exported.keys.len().into();
            result["later_keys"] = json!(later.as_ref().map(BTreeSet::len));
            if let Some(later) = later.filter(|keys| !keys.is_empty()) {
                warn!("{}", about_later_keys(Some(&later), &exported, args, &file));
            }
        }
        return written(writeln!(out, "{result}"));
    }

    if let Target::At(millis) = target {
        written(writeln!(out, "--at is {} in {}", zone.text(millis), zone.name()))?;
    }
    let size = exported.as_ref().map_or_else(|| size_text(bytes), key_count);
    written(writeln!(out, "wrote {} ({size}): {origin}", visible(&file)))?;
    written(writeln!(out, "{}", next_step(args.format, &file, moment, latest)))?;

    let Some(exported) = exported else { return Ok(()) };
    written(writeln!(out, "{}", about_later_keys(later.as_ref(), &exported, args, &file)))
}

/// Returns the keys of the newest moment that the export lacks.
fn later_keys(
    archive: &Archive,
    args: &RestoreArgs,
    work_dir: &Path,
    zone: &Zone,
    exported: &Exported,
) -> Result<BTreeSet<Bytes>, Failure> {
    let newest = rebuild(archive, args.replay.series.as_deref(), Target::Newest, work_dir, zone)?;
    export::later_keys(newest.snapshot, prefix(args), exported)
        .map_err(|why| Failure::unavailable(why.to_string()))
}

/// Names the keys that an import leaves, and the command that deletes them too. The cluster may
/// have further ones, which have not reached the archive.
fn about_later_keys(
    later: Option<&BTreeSet<Bytes>>,
    exported: &Exported,
    args: &RestoreArgs,
    file: &str,
) -> String {
    let mut lines = vec!["an import keeps all keys that were created later".to_owned()];
    if let Some(later) = later.filter(|keys| !keys.is_empty()) {
        lines[0].push_str(", such as these:");
        lines.extend(later.iter().take(MAX_NAMED).map(|key| format!("  {}", key.escape_ascii())));
        if later.len() > MAX_NAMED {
            lines.push(format!("  and {} more", later.len() - MAX_NAMED));
        }
    }

    // `apply --prune` takes only a prefix that cannot match unrelated keys, and no leases.
    let folder = str::from_utf8(prefix(args)).ok().filter(|prefix| prefix.ends_with('/'));
    let file = flags::shell_path(file);
    lines.push(match folder.map(flags::shell_word) {
        None => "to delete those too, restore a --prefix that ends with /".to_owned(),
        Some(folder) if exported.leased_keys == 0 => {
            format!(
                "to delete those too, run instead: kv-cli apply {file} --prefix={folder} --prune"
            )
        }
        Some(folder) => format!(
            "to delete those too, and leave keys with a lease alone, run instead: \
             grep -v '\"lease\":' {file} | kv-cli apply - --prefix={folder} --prune"
        ),
    });
    lines.join("\n")
}

/// Checks the flags that depend on the format. Returns `None` for standard output.
fn output_file(args: &RestoreArgs) -> Result<Option<&Path>, Failure> {
    let is_snapshot = args.format != FileFormat::Jsonl;
    if is_snapshot && args.prefix.is_some() {
        return Err(Failure::usage("--prefix needs --format jsonl: a snapshot has all keys"));
    }

    match args.output.as_deref().filter(|it| it.as_os_str() != "-") {
        None if is_snapshot => Err(Failure::usage("a snapshot needs a file: pass --output FILE")),
        None if args.json => Err(Failure::usage("--json needs --output FILE for the keys")),
        file => Ok(file),
    }
}

fn next_step(format: FileFormat, file: &str, moment: Moment, latest: RevisionTime) -> String {
    let on_each_member = |command: String, flags: &str| {
        format!(
            "load it on each member of a new cluster, with its flags: {command}\n\
             Append {flags}. Every member needs the same, complete member list."
        )
    };

    let file = flags::shell_path(file);
    match format {
        FileFormat::Jsonl => {
            format!("to write these keys, replacing their current values: kv-cli import {file}")
        }
        FileFormat::Quorate => on_each_member(
            format!("kv-server restore --snapshot {file}"),
            "the member's own flags, or its --config, or etcd's --config-file",
        ),
        FileFormat::Etcd => {
            // etcd's file cannot record the bump, so suggest what `kv-server restore` would choose.
            let since = now_millis().saturating_mul(1000).saturating_sub(latest.unix_micros);
            let bump =
                latest.revision.get().saturating_sub(moment.revision) + since + 1_000_000_000;
            on_each_member(
                format!("etcdutl snapshot restore {file} --bump-revision {bump} --mark-compacted"),
                "--name, --data-dir, --initial-advertise-peer-urls and --initial-cluster",
            )
        }
    }
}

/// Returns `None` if the reader has closed the pipe.
fn print_keys(
    rebuilt: Rebuilt,
    args: &RestoreArgs,
    origin: &str,
    out: &mut impl Write,
) -> Result<Option<Exported>, Failure> {
    let mut out = BufWriter::new(out);
    let result = export::write(rebuilt.snapshot, prefix(args), &mut out);
    let exported = match result.and_then(|exported| out.flush().map(|()| exported)) {
        Ok(exported) => exported,
        Err(why) => return signals::check().and(written(Err(why))).map(|()| None),
    };

    check_keys(&exported, args, origin)?;
    info!("wrote {}: {origin}", key_count(&exported));
    Ok(Some(exported))
}

fn check_keys(exported: &Exported, args: &RestoreArgs, origin: &str) -> Result<(), Failure> {
    if exported.keys.is_empty() {
        return Err(Failure::not_found(format!(
            "no key begins with {:?} at {origin}: 'kv-backup changes --deleted' shows when keys \
             were deleted",
            String::from_utf8_lossy(prefix(args))
        )));
    }

    if exported.leased_keys > 0 {
        warn!(
            "keys with a lease: {}; they expire again unless a client renews the lease, or you \
             import them with --ignore-leases",
            exported.leased_keys
        );
    }
    Ok(())
}

fn prefix(args: &RestoreArgs) -> &[u8] {
    args.prefix.as_deref().unwrap_or_default().as_bytes()
}

fn key_count(exported: &Exported) -> String {
    match exported.keys.len() {
        1 => "1 key".into(),
        count => format!("{count} keys"),
    }
}

/// Creates the temporary file that becomes `file`, so that a mistake shows before the replay.
fn create_partial(file: &Path, args: &RestoreArgs) -> Result<NamedTempFile, Failure> {
    let shown = file.display();
    if file.is_dir() {
        return Err(Failure::usage(format!("--output {shown} is no file: specify a file name")));
    }

    match file.symlink_metadata() {
        Ok(_) if !args.force => {
            let remedy = "choose another name, or overwrite it with --force";
            Err(Failure::usage(format!("{shown} already exists: {remedy}")))
        }
        // A rename would replace a device such as /dev/null.
        Ok(found) if !found.is_file() => Err(Failure::usage(format!("{shown} is no regular file"))),
        _ => NamedTempFile::with_prefix_in("kv-backup-", durable_fs::parent(file))
            .map_err(|why| Failure::usage(format!("cannot create {shown}: {}", why.kind()))),
    }
}

/// Returns the keys, unless the file is a snapshot.
fn write(rebuilt: Rebuilt, args: &RestoreArgs, file: &File) -> io::Result<Option<Exported>> {
    match args.format {
        FileFormat::Quorate => write_snapshot(rebuilt, file).map(|()| None),
        FileFormat::Etcd => fill(file, |out| {
            if rebuilt.snapshot.has_quotas() {
                warn!("etcd's format cannot hold the quotas by prefix: set them again in Quorate");
            }

            let content = StoreContent::new(rebuilt.snapshot, || !signals::is_stopping())?;
            let checksum = Layout::of(&content)?.write(&content, &mut *out)?;
            out.write_all(&checksum).map(|()| None)
        }),
        FileFormat::Jsonl => {
            fill(file, |out| export::write(rebuilt.snapshot, prefix(args), out)).map(Some)
        }
    }
}

/// Writes a file for `kv-server restore`.
pub(crate) fn write_snapshot(mut rebuilt: Rebuilt, file: &File) -> io::Result<()> {
    fill(file, |out| {
        while let Some(piece) = rebuilt.snapshot.next_piece().map_err(io::Error::other)? {
            out.write_all(&piece)?;
        }
        Ok(())
    })
}

/// Lets `write` fill the file, shows the progress, and syncs the file.
fn fill<T>(
    file: &File,
    write: impl FnOnce(&mut BufWriter<Counted<'_>>) -> io::Result<T>,
) -> io::Result<T> {
    let mut out = BufWriter::new(Counted { file, bytes: 0, progress: Progress::new("writing") });
    let result = write(&mut out)?;

    out.flush()?;
    file.sync_all()?;
    Ok(result)
}

/// Gives the file its name, and returns its size.
fn persist(partial: NamedTempFile, name: &Path, args: &RestoreArgs) -> io::Result<u64> {
    let file = if args.force { partial.persist(name) } else { partial.persist_noclobber(name) };
    let bytes = file?.metadata()?.len();
    durable_fs::sync_name(name).map(|()| bytes)
}

fn cannot_write(file: &Path, why: &io::Error) -> Failure {
    let failure = Failure::unavailable(format!("cannot write {}: {why}", file.display()));
    signals::check().err().unwrap_or(failure)
}

/// A writer that shows its progress, and fails once a signal has arrived.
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
        self.progress.show_bytes(self.bytes);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
