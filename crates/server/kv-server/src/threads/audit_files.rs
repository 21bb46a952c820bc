//! [`Files`]: the files of the audit log, named `NUMBER-TIMELINE.jsonl`.
//!
//! They are not synced. A power failure may take the last lines, and the next start marks the gap.
//! The file with the number 0 has what [stays](thin_out) of the deleted ones.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use durable_fs::{AtomicWrite, path_error, sync_directory};
use kv_node::audit::{AuditFiles, Patch, Slice, thin_out};
use kv_proto::audit::{AuditCursor, AuditRecord};
use log::warn;

/// The oldest file is deleted as a whole, so this many keep most of the allowed size in use.
const FILES: u64 = 8;
const MAX_FILE_BYTES: u64 = 32 << 20;

/// [`thin_out`] leaves at most this part of the allowed size.
const KEPT_PART: u64 = 4;

/// The pause after a failure to begin a file, because each attempt reads a whole one.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The size of one read. It is longer than any line.
const SLICE_BYTES: u64 = 2 << 20;

/// The end of a file that has its last line, even behind a torn one.
const TAIL_BYTES: u64 = 64 << 10;

/// A file that receives copied records is split into parts of this size, because the next patch
/// rewrites one of them again.
const PART_BYTES: u64 = 4 << 20;

/// The directory in which those parts are written.
const PARTS: &str = "parts";

/// The directory, and the file that is being appended to.
#[derive(Debug)]
pub(super) struct Files {
    dir: PathBuf,
    node: u64,
    open: Option<(Name, File)>,
    /// When and why the next file could not be begun.
    failure: Option<(Instant, io::ErrorKind)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    number: u64,
    timeline: u64,
}

impl Files {
    /// Touches nothing before the first line is appended.
    pub(super) const fn new(dir: PathBuf, node: u64) -> Self {
        Self { dir, node, open: None, failure: None }
    }

    fn path(&self, Name { number, timeline }: Name) -> PathBuf {
        self.dir.join(format!("{number:08}-{timeline:016x}.jsonl"))
    }

    /// Returns the files, oldest first. An operator may delete or add some at any time.
    fn list(&self) -> Vec<Name> {
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let (number, timeline) = name.to_str()?.strip_suffix(".jsonl")?.split_once('-')?;
            let timeline = u64::from_str_radix(timeline, 16).ok()?;
            Some(Name { number: number.parse().ok()?, timeline })
        };

        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.filter_map(parse).collect();
        names.sort_unstable();
        names
    }

    fn size_of<'a>(&self, names: impl IntoIterator<Item = &'a Name>) -> u64 {
        names.into_iter().map(|it| fs::metadata(self.path(*it)).map_or(0, |it| it.len())).sum()
    }

    /// Retires the oldest files until the rest leave `wanted_bytes` of `max_bytes`.
    fn free_space(&self, timeline: u64, wanted_bytes: u64, max_bytes: u64) -> io::Result<()> {
        let names = self.list();
        let is_earlier = |name: &&Name| name.timeline != timeline;

        // Each recovery leaves a timeline behind. All of those together keep as much as this one.
        let earlier: BTreeSet<_> = names.iter().filter(is_earlier).map(|it| it.timeline).collect();
        let share = |name: &Name| {
            if is_earlier(&name) { max_bytes / earlier.len() as u64 } else { max_bytes }
        };

        for name in &names {
            let is_due = match name.number {
                0 => self.size_of([name]) > share(name) / KEPT_PART,
                _ => self.size_of(&self.list()) + wanted_bytes > max_bytes,
            };
            if is_due {
                self.retire(*name, share(name))?;
            }
        }
        Ok(())
    }

    /// Thins a file out into the one with the number 0. On a full disk it fails, and loses nothing.
    fn retire(&self, name: Name, max_bytes: u64) -> io::Result<()> {
        let kept = self.path(Name { number: 0, ..name });
        let mut lines = match fs::read(&kept) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| path_error("read", &kept, error))?,
        };

        let old = Some(self.path(name)).filter(|old| *old != kept);
        if let Some(old) = &old {
            lines.extend(fs::read(old).map_err(|error| path_error("read", old, error))?);
        }

        // This write is synced: unlike the last lines of the other files, these may be years old.
        let lines = thin_out(&lines, max_bytes, self.node);
        AtomicWrite::new(kept, 0o600).temporary(self.dir.join("partial")).write(lines)?;

        let Some(old) = old else { return Ok(()) };
        fs::remove_file(&old).map_err(|error| path_error("remove", old, error))
    }

    /// Returns the index of the last record in a file, if it ends with one.
    fn last_index(&self, name: Name) -> io::Result<Option<u64>> {
        let unreadable = |error| path_error("read", self.path(name), error);
        let mut file = File::open(self.path(name)).map_err(unreadable)?;
        let start = file.metadata().map_err(unreadable)?.len().saturating_sub(TAIL_BYTES);

        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(start)).map_err(unreadable)?;
        file.read_to_end(&mut tail).map_err(unreadable)?;
        Ok(last_index(&tail))
    }

    /// Replaces a file by several, and renumbers the later files to keep the order.
    fn replace(&self, name: Name, parts: &[Vec<u8>]) -> io::Result<()> {
        // All parts are written first, so that a full disk changes nothing.
        let dir = self.dir.join(PARTS);
        let part_path = |number: u64| dir.join(number.to_string());
        create_dir(&dir)?;
        for (number, lines) in (0..).zip(parts) {
            AtomicWrite::new(part_path(number), 0o600).write(lines)?;
        }

        let added = parts.len() as u64 - 1;
        let later = self.list().into_iter().rev().filter(|it| added > 0 && it.number > name.number);
        let shifted = |name: Name, by| self.path(Name { number: name.number + by, ..name });
        let shifts = later.map(|it| (self.path(it), shifted(it, added)));

        // The old file is replaced last, so a crash may repeat lines, but loses none.
        let installs = (0..=added).rev().map(|number| (part_path(number), shifted(name, number)));
        for (from, to) in shifts.chain(installs) {
            fs::rename(&from, to).map_err(|error| path_error("rename", from, error))?;
        }
        sync_directory(&self.dir)
    }

    /// Creates the next file. Each start of a node begins one, because the last may end within a
    /// line.
    fn begin_file(
        &self,
        timeline: u64,
        file_bytes: u64,
        max_bytes: u64,
    ) -> io::Result<(Name, File)> {
        create_dir(&self.dir)?;

        let names = self.list();
        self.free_space(timeline, file_bytes, max_bytes)?;

        let name = Name { number: names.last().map_or(1, |last| last.number + 1), timeline };
        let file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(self.path(name))
            .map_err(|error| path_error("create", self.path(name), error))?;
        Ok((name, file))
    }
}

fn create_dir(dir: &Path) -> io::Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| path_error("create", dir, error))
}

fn last_index(lines: &[u8]) -> Option<u64> {
    let mut lines = lines.rsplit(|byte| *byte == b'\n');
    lines.find_map(|line| Some(serde_json::from_slice::<AuditRecord<'_>>(line).ok()?.index))
}

impl AuditFiles for Files {
    fn last_recorded(&self) -> Option<(u64, u64)> {
        let timeline = self.list().last()?.timeline;
        let mut end = None;
        loop {
            let slice = self.read_before(timeline, end).inspect_err(|why| warn!("{why}"));
            let Slice { lines, start } = slice.ok()??;
            match last_index(&lines) {
                Some(index) => return Some((timeline, index)),
                None => end = Some(start),
            }
        }
    }

    fn append(&mut self, timeline: u64, lines: &[u8], max_bytes: u64) -> io::Result<()> {
        let file_bytes = (max_bytes / FILES).min(MAX_FILE_BYTES);

        // The path tells whether the file was deleted, and the length whether it was truncated.
        let open = self.open.as_ref().filter(|(name, _)| name.timeline == timeline);
        let metadata = open.and_then(|(name, _)| fs::metadata(self.path(*name)).ok());
        let length = metadata.map(|it| it.len()).filter(|length| *length < file_bytes);

        let (name, mut file) = if let Some(open) = self.open.take().filter(|_| length.is_some()) {
            open
        } else if let Some((failed_at, why)) = self.failure
            && failed_at.elapsed() < RETRY_PAUSE
        {
            return Err(path_error("create a file in", &self.dir, why.into()));
        } else {
            self.begin_file(timeline, file_bytes, max_bytes)
                .inspect_err(|why| self.failure = Some((Instant::now(), why.kind())))?
        };

        let unwritable = |error| path_error("write", self.path(name), error);
        let written = file.write_all(lines).map_err(unwritable);
        if written.is_err() {
            // A full disk may have taken half of a line.
            file.set_len(length.unwrap_or(0)).map_err(unwritable)?;
        }

        self.open = Some((name, file));
        written
    }

    fn merge(&mut self, timeline: u64, mut patch: Patch, max_bytes: u64) -> io::Result<bool> {
        // An operator may have deleted all files.
        if !self.list().iter().any(|name| name.timeline == timeline) {
            self.append(timeline, b"", max_bytes)?;
        }
        let mut names = self.list();
        names.retain(|name| name.timeline == timeline);

        // The oldest file goes first, so that a gap is removed only after its records are stored.
        let mut has_moved = false;
        let mut added_files = 0;
        for (position, name) in names.iter().enumerate() {
            let name = Name { number: name.number + added_files, timeline };
            let is_newest = position + 1 == names.len();
            let last = if is_newest { Some(u64::MAX) } else { self.last_index(name)? };
            let of_file = last.map_or_default(|index| patch.take_up_to(index));
            if of_file.is_empty() {
                continue;
            }

            // The retained records stay in one file, which `free_space` thins out.
            let part_bytes =
                if name.number == 0 { u64::MAX } else { (max_bytes / FILES / 2).min(PART_BYTES) };
            let unreadable = |error| path_error("read", self.path(name), error);
            let lines = fs::read(self.path(name)).map_err(unreadable)?;
            let Some(parts) = of_file.apply(&lines, part_bytes) else { continue };

            // The open file may be replaced or renumbered.
            self.open = None;
            let replaced = self.replace(name, &parts);
            let _ = fs::remove_dir_all(self.dir.join(PARTS));
            replaced?;
            has_moved = true;
            added_files += parts.len() as u64 - 1;
        }

        if has_moved {
            self.free_space(timeline, 0, max_bytes)?;
        }
        Ok(has_moved)
    }

    fn read_before(&self, timeline: u64, end: Option<AuditCursor>) -> io::Result<Option<Slice>> {
        let AuditCursor(last_number, offset) = end.unwrap_or(AuditCursor(u64::MAX, 0));
        let is_wanted = |name: &Name| name.timeline == timeline && name.number <= last_number;

        for name in self.list().into_iter().rev().filter(is_wanted) {
            let unreadable = |error| path_error("read", self.path(name), error);
            let file = File::open(self.path(name)).map_err(unreadable)?;
            let limit = if name.number == last_number { offset } else { u64::MAX };
            let end = file.metadata().map_err(unreadable)?.len().min(limit);
            if end == 0 {
                continue;
            }

            let mut start = end.saturating_sub(SLICE_BYTES);
            let mut lines = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
            file.read_exact_at(&mut lines, start).map_err(unreadable)?;

            // The first line may begin earlier. If it is the only one, it is garbage to skip.
            let newline = lines[..lines.len() - 1].iter().position(|byte| *byte == b'\n');
            if let Some(newline) = newline.filter(|_| start > 0) {
                lines.drain(..=newline);
                start += newline as u64 + 1;
            }
            return Ok(Some(Slice { lines, start: AuditCursor(name.number, start) }));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(index: u64) -> String {
        format!("{{\"time\":\"\",\"index\":{index},\"action\":\"{}\"}}\n", "x".repeat(1000))
    }

    fn read_all(files: &Files, timeline: u64) -> String {
        let mut text = String::new();
        let mut end = None;
        while let Some(Slice { lines, start }) = files.read_before(timeline, end).unwrap() {
            text.insert_str(0, str::from_utf8(&lines).unwrap());
            end = Some(start);
        }
        text
    }

    #[test]
    fn the_newest_lines_are_kept_within_the_size_and_read_back_whole() {
        let dir = tempfile::tempdir().unwrap();
        let max_bytes = 24 << 20;
        let mut files = Files::new(dir.path().join("audit"), 1);
        let mut all = String::new();
        for batch in 0..400 {
            let lines: String = (0..100).map(|it| line(batch * 100 + it)).collect();
            files.append(7, lines.as_bytes(), max_bytes).unwrap();
            all += &lines;
        }
        let kept = read_all(&files, 7);
        let (gap, rest) = kept.split_once('\n').unwrap();
        let dropped = serde_json::from_str::<AuditRecord<'_>>(gap).unwrap().dropped.unwrap();
        assert!(all.ends_with(rest) && dropped + rest.lines().count() as u64 == 40_000);
        assert!((max_bytes / 2..=max_bytes).contains(&(kept.len() as u64)), "{}", kept.len());
        assert_eq!(files.last_recorded(), Some((7, 39_999)));
    }

    #[test]
    fn administration_outlasts_recoveries_a_smaller_size_and_a_failure_to_thin_out() {
        let dir = tempfile::tempdir().unwrap();
        let record = |user, action: &str| {
            let fields = format!("\"user\":\"{user}\",\"action\":\"{action}\"");
            format!("{{\"time\":\"{}\",\"index\":1,{fields}}}\n", "x".repeat(1000))
        };
        let flood: String = (0..200).map(|user| record(user % 10, "put")).collect();
        let append = |timeline, lines: &str, max_bytes| {
            Files::new(dir.path().into(), 1).append(timeline, lines.as_bytes(), max_bytes)
        };
        append(7, &record(0, "user-add"), 8 << 20).unwrap();
        // As on a full disk, the thinned lines cannot be written.
        fs::create_dir(dir.path().join("partial")).unwrap();
        assert!((0..50).any(|_| append(7, &flood, 8 << 20).is_err()));
        fs::remove_dir(dir.path().join("partial")).unwrap();
        for (timeline, max_bytes, batches) in [(7, 8 << 20, 10), (8, 1 << 20, 9), (9, 1 << 20, 9)] {
            (0..batches).for_each(|_| append(timeline, &flood, max_bytes).unwrap());
        }
        let files = Files::new(dir.path().into(), 1);
        assert!(read_all(&files, 7).contains(&record(0, "user-add")));
        assert!(files.size_of(&files.list()) < (1 << 20) + flood.len() as u64);
    }

    #[test]
    fn a_torn_end_and_a_deleted_file_are_survived() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = Files::new(dir.path().into(), 1);
        files.append(7, (line(1) + &line(2)[..50] + "\0\0\0").as_bytes(), 1 << 20).unwrap();
        let mut files = Files::new(dir.path().into(), 1);
        assert_eq!(files.last_recorded(), Some((7, 1)));
        files.append(8, line(2).as_bytes(), 1 << 20).unwrap();
        assert_eq!(read_all(&files, 8), line(2));
        fs::remove_dir_all(dir.path()).unwrap();
        files.append(8, line(3).as_bytes(), 1 << 20).unwrap();
        assert_eq!(read_all(&files, 8), line(3));
    }
}
