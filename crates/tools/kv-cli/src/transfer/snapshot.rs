//! `snapshot save`: a backup of the whole store, in one file.
//!
//! Rules:
//! 1. FILE is always complete, verified and on disk. Until then the data is in `FILE.partial`,
//!    which is deleted on any failure. An existing `FILE.partial` belongs to another save that is
//!    running or was killed: it is left alone, and this save warns and uses the next free name.
//! 2. An existing FILE is replaced only with `--force`, in one atomic step.
//! 3. Only the owner can read the file.
//! 4. Progress is shown only on a terminal.
//! 5. With `-` as FILE, standard output gets the snapshot and nothing else. What is written cannot
//!    be withdrawn, so only the exit code says whether it is complete.
//!
//! A snapshot consists of numbered *pieces*, each with its own checksum.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use durable_fs::{AtomicWrite, Draft};
use kv_client::{BackupOptions, Client};
use kv_store::snapshot::{SnapshotError, Summary, Verifier};
use serde::Serialize;

use crate::failure::Failure;
use crate::input::Input;
use crate::output::progress::ProgressBar;
use crate::output::{self, Format, size};

#[derive(Debug)]
pub(crate) struct SaveArgs {
    pub(crate) file: PathBuf,
    pub(crate) force: bool,
    pub(crate) backup: BackupOptions,
}

/// A backup that has been received and verified.
struct Saved {
    summary: Summary,
    size_bytes: u64,
    /// The node that has sent the backup.
    address: String,
}

/// Saves a backup and prints its summary.
pub(crate) fn run(
    client: &Client,
    args: &SaveArgs,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let file = &args.file;
    let progress = match format {
        Format::Text | Format::Table => ProgressBar::on_terminal(),
        Format::Json => ProgressBar::hidden(),
    };

    if matches!(file.to_str(), Some("-" | "/dev/stdout")) {
        let saved = stream(client, args, input, progress)?;
        // The backup is complete, even if nobody reads its summary.
        let _ = report(&mut io::stderr(), format, file, &saved);
        return Ok(());
    }

    let saved = save(client, args, progress)?;
    report(out, format, file, &saved).map_err(Failure::Output)
}

/// Writes a backup to standard output.
fn stream(
    client: &Client,
    args: &SaveArgs,
    input: Input,
    progress: ProgressBar,
) -> Result<Saved, Failure> {
    if input == Input::Taken || io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "a snapshot is binary, and needs standard output to itself: specify a file name, or \
             run a separate command, as in: kv-cli snapshot save - | gzip > FILE"
                .into(),
        ));
    }

    // For other commands, a closed pipe is a success. So this one avoids both `Failure::Output` and
    // the session's buffer, whose last flush would report that failure instead.
    let truncated = |error: io::Error| {
        Failure::Save(format!("the snapshot on standard output is truncated: {error}; discard it"))
    };
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(truncated)?);
    let saved = fetch(client, args, progress, |bytes| out.write_all(bytes).map_err(truncated))?;

    // A network file system may report a full disk only now.
    if out.metadata().is_ok_and(|it| it.is_file()) {
        out.sync_all().map_err(truncated)?;
    }
    Ok(saved)
}

/// Writes a backup to its file.
fn save(client: &Client, args: &SaveArgs, progress: ProgressBar) -> Result<Saved, Failure> {
    let file = &args.file;
    if file.is_dir() {
        let file = file.display();
        return Err(Failure::Usage(format!("{file} is a directory: specify a file name")));
    }
    // The rename would replace a pipe or a device, and not write to it.
    if file.metadata().is_ok_and(|it| !it.is_file()) {
        return Err(Failure::Usage(format!(
            "{} is not a regular file: specify - instead, and redirect standard output",
            file.display()
        )));
    }
    if !args.force && file.symlink_metadata().is_ok() {
        return Err(Failure::Usage(format!(
            "{} already exists: choose another name, or overwrite it with --force",
            file.display()
        )));
    }

    let mut partial = PartialFile::create(file)?;
    let saved = fetch(client, args, progress, |bytes| partial.append(bytes))?;
    partial.draft.commit().map_err(|error| write_failed(&error))?;
    Ok(saved)
}

/// Verifies each piece of a backup, and passes it to `write`.
fn fetch(
    client: &Client,
    args: &SaveArgs,
    mut progress: ProgressBar,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Saved, Failure> {
    let backup = client.backup(args.backup)?;
    let address = backup.address().to_owned();

    let mut verifier = Verifier::default();
    let mut size_bytes = 0;
    for piece in backup {
        let piece = piece?;
        verifier.take(&piece.bytes).map_err(|error| invalid_snapshot(&address, &error))?;
        write(&piece.bytes)?;
        size_bytes += piece.bytes.len() as u64;
        progress.show(size_bytes, piece.done, piece.total);
    }

    let summary = verifier.finish().map_err(|error| invalid_snapshot(&address, &error))?;
    Ok(Saved { summary, size_bytes, address })
}

fn invalid_snapshot(address: &str, error: &SnapshotError) -> Failure {
    Failure::Save(format!("{address} sent an invalid snapshot, so the backup failed: {error}"))
}

/// Maximum number of partial files next to one target.
const MAX_PARTIALS: u32 = 9;

/// The file is synced in steps of this size. One sync at the end would block the disk for long, and
/// with it a node that uses the same disk.
const SYNC_BYTES: usize = 8 << 20;

/// Returns `FILE.partial`, then `FILE.partial-2` and so on.
fn partial_name(target: &Path, number: u32) -> PathBuf {
    let mut path = target.as_os_str().to_owned();
    path.push(".partial");
    if number > 1 {
        path.push(format!("-{number}"));
    }
    PathBuf::from(path)
}

/// Says that another save has the `first` name. A failure to print does not stop this save.
fn warn_about_other_save(first: &Path, own: &Path) {
    let _ = writeln!(
        io::stderr(),
        "kv-cli: {} belongs to another save that is still running or was killed, so this one \
         writes to {} instead. Remove the old file if that save is no longer running",
        first.display(),
        own.display()
    );
}

/// A partial file, deleted on drop unless it was renamed to its target.
struct PartialFile {
    draft: Draft<'static>,
    unsynced_bytes: usize,
}

impl PartialFile {
    fn create(target: &Path) -> Result<Self, Failure> {
        let first = partial_name(target, 1);
        for number in 1..=MAX_PARTIALS {
            let path = partial_name(target, number);
            // The backup contains all data, so it is as private as a node's data directory.
            match AtomicWrite::new(target, 0o600).temporary(&path).begin_exclusive() {
                Ok(draft) => {
                    if number > 1 {
                        warn_about_other_save(&first, &path);
                    }
                    return Ok(Self { draft, unsynced_bytes: 0 });
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    return Err(Failure::Usage(format!("{error}; choose another location")));
                }
            }
        }

        Err(Failure::Usage(format!(
            "{} and {} similar files belong to saves that are still running or were killed: remove \
             the ones that are no longer in use",
            first.display(),
            MAX_PARTIALS - 1
        )))
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.draft.write_all(bytes).map_err(|error| write_failed(&error))?;

        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            self.draft.sync().map_err(|error| write_failed(&error))?;
        }
        Ok(())
    }
}

fn write_failed(error: &io::Error) -> Failure {
    Failure::Save(format!("{error}; check that the disk has free space"))
}

/// Formats a size in bytes, and large ones also in a suitable unit.
fn exact_size(bytes: u64) -> String {
    if bytes < 1 << 10 { size(bytes) } else { format!("{}, {bytes} bytes", size(bytes)) }
}

fn report(out: &mut impl Write, format: Format, file: &Path, saved: &Saved) -> io::Result<()> {
    match format {
        Format::Text | Format::Table => print(out, file, saved),
        Format::Json => output::json(out, &JsonSaved::new(file, saved)),
    }
}

fn print(out: &mut impl Write, file: &Path, saved: &Saved) -> io::Result<()> {
    let Saved { summary, size_bytes, address } = saved;
    writeln!(
        out,
        "saved {} ({}) from {address}\n\
         revision {}, index {} of term {}, {} records, digest {:016x}",
        file.display(),
        exact_size(*size_bytes),
        summary.revision,
        summary.position.index,
        summary.position.term,
        summary.records,
        summary.state_digest,
    )
}

#[derive(Serialize)]
struct JsonSaved<'a> {
    file: String,
    bytes: u64,
    server: &'a str,
    revision: u64,
    index: u64,
    term: u64,
    records: u64,
    /// Hexadecimal, because many JSON parsers keep only 53 bits of a number.
    digest: String,
}

impl<'a> JsonSaved<'a> {
    fn new(file: &Path, saved: &'a Saved) -> Self {
        let Saved { summary, size_bytes, address } = saved;
        Self {
            file: file.display().to_string(),
            bytes: *size_bytes,
            server: address,
            revision: summary.revision,
            index: summary.position.index,
            term: summary.position.term,
            records: summary.records,
            digest: format!("{:016x}", summary.state_digest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_told_in_the_unit_that_suits() {
        let told = [0, 1023, 1024, 1536, 12 << 20, (3 << 30) + (1 << 29)].map(size);
        assert_eq!(told, ["0 bytes", "1023 bytes", "1.0 KiB", "1.5 KiB", "12.0 MiB", "3.5 GiB"]);
        assert_eq!(size(u64::MAX), "17179869183.9 GiB");
        assert_eq!([1023, 1536].map(exact_size), ["1023 bytes", "1.5 KiB, 1536 bytes"]);
    }
}
