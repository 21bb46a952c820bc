//! [`Scrub`]: reads the whole state slowly, again and again, to find damage before a client does.
//!
//! A start reads no values. Without a scrub, a value that nobody asks for could be damaged on one
//! node after the other, until no copy is left. It reads from the device, because the page cache
//! would hide such damage until a reboot, and it continues after a restart.
//!
//! A file that is still intact in the page cache is written again. Without `/proc`, or on a file
//! system without direct I/O, the scrub reads through the page cache. It does not read the Raft
//! log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_storage::Access;

use super::files::{Files, MANIFEST_FILE, SCRUB_FILE, StateFile, segment_name};
use super::reader::Sources;
use super::segment::{Run, Segment};
use super::segments::scan;
use super::view::View;
use crate::error::StoreError;

/// The amount that one step reads. All times below are given as bytes at the rate of the scrub.
const STEP_BYTES: u64 = 1 << 20;

/// The time before the first pass. A node has better uses for its disk while it starts.
const DELAY_BYTES: u64 = 16 << 20;

/// The pause after a pass is this many times as long as the pass, and at least `PAUSE_BYTES`.
const PAUSE_PER_PASS: u64 = 10;
const PAUSE_BYTES: u64 = 256 << 20;

/// The time between two checks that all files are still in the directory.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Scrub {
    files: Files,
    bytes_per_second: u64,
    pass: Pass,
    /// The file that stores [`Pass::next`] across restarts.
    bookmark: Option<StateFile>,
    step_at: Instant,
    check_at: Instant,
}

#[derive(Debug, Default)]
struct Pass {
    /// The number of the next record to check.
    next: u64,
    /// The record at which the pass ends. It is fixed, because writes may outpace the scrub.
    end: Option<u64>,
    read_bytes: u64,
}

impl Scrub {
    /// Returns `None` if the rate is 0.
    pub(super) fn new(files: &Files, bytes_per_second: u64) -> Option<Self> {
        if bytes_per_second == 0 {
            return None;
        }

        // A pass may start at any record, so the bookmark needs neither a checksum nor a sync.
        let bookmark = files.open(SCRUB_FILE, Access::Write).ok();
        let mut next = [0; 8];
        if let Some(file) = &bookmark {
            let _ = file.read(&mut next, 0);
        }
        let pass = Pass { next: u64::from_le_bytes(next), ..Pass::default() };

        let files = files.clone();
        let step_at = Instant::now();
        let check_at = step_at + CHECK_INTERVAL;
        let mut scrub = Self { files, bytes_per_second, pass, bookmark, step_at, check_at };
        scrub.pause(DELAY_BYTES);
        Some(scrub)
    }

    fn pause(&mut self, bytes: u64) {
        let millis = bytes.saturating_mul(1000) / self.bytes_per_second;
        self.step_at = Instant::now() + Duration::from_millis(millis);
    }

    pub(super) fn due_in(&self) -> Duration {
        self.step_at.min(self.check_at).saturating_duration_since(Instant::now())
    }

    /// Does what is due. Only the writer may call it, because the files must not change meanwhile.
    pub(super) fn advance(&mut self, sources: &Sources) -> Result<(), StoreError> {
        let now = Instant::now();
        if now >= self.check_at {
            self.check_at = now + CHECK_INTERVAL;
            check_names(&self.files, &sources.view())?;
        }
        if now < self.step_at {
            return Ok(());
        }

        let before = self.pass.read_bytes;
        if self.pass.step(sources)? {
            self.pause(self.pass.read_bytes - before);
        } else {
            let read_bytes = std::mem::take(&mut self.pass).read_bytes;
            self.pause(PAUSE_BYTES.max(PAUSE_PER_PASS * read_bytes));
        }

        // A pass that ends in its first step needs no file.
        if self.bookmark.is_none() && self.pass.next > 0 {
            self.bookmark = self.files.create(SCRUB_FILE).ok();
        }
        if let Some(file) = &self.bookmark {
            // If this fails, as on a full disk, the next process only repeats a part of the pass.
            let _ = file.write(&self.pass.next.to_le_bytes(), 0);
        }
        Ok(())
    }
}

/// Makes a whole pass. Returns whether a segment is left to replace.
pub(crate) fn scrub_all(sources: &Sources) -> Result<bool, StoreError> {
    let mut pass = Pass::default();
    while pass.step(sources).map_err(|error| sources.fail(error))? {}

    let view = sources.view();
    let chores = sources.chores.lock();
    let is_condemned = |segment: &Segment| chores.condemned.contains(&segment.extent.number);
    Ok(chores.is_collecting || view.written().iter().any(is_condemned))
}

impl Pass {
    /// Checks about [`STEP_BYTES`]. Returns false if the pass has ended.
    fn step(&mut self, sources: &Sources) -> Result<bool, StoreError> {
        let view = sources.view();
        let before = self.read_bytes;
        let end = *self.end.get_or_insert(view.written_seq());

        let mut goes_on = true;
        while goes_on && self.read_bytes - before < STEP_BYTES {
            let at = view.written().partition_point(|it| it.end <= self.next);
            if let Some(segment) = view.written().get(at).filter(|_| self.next < end) {
                self.check(segment, sources)?;
            } else {
                // The manifest comes last. If only its cached copy is intact, it is rewritten.
                let manifest = &view.manifest;
                if manifest.verify(manifest.file.uncached()).is_err() {
                    manifest.verify(Arc::clone(&manifest.file))?;
                    sources.chores.lock().is_manifest_condemned = true;
                }
                self.read_bytes += view.manifest.size_bytes;
                goes_on = false;
            }
        }

        let progress = &mut sources.chores.lock().scrub;
        progress.read_bytes += self.read_bytes - before;
        progress.passes += u64::from(!goes_on);
        Ok(goes_on)
    }

    /// Checks the next records of a segment, and its key list after the last.
    fn check(&mut self, segment: &Segment, sources: &Sources) -> Result<(), StoreError> {
        let note_flaw = |error: StoreError| {
            if !error.is_damage() {
                return Err(error);
            }
            sources.chores.note_flaw(segment.extent.number);
            Ok(())
        };
        let mut run = Run::default();
        let mut read = |segment| scan(&[segment], self.next, &mut run);

        // Without a key list, a start reads the garbage too.
        let is_listed = segment.extent.list_bytes > 0;
        let on_device = segment.uncached();
        let needed = if is_listed { on_device.clone() } else { on_device.with_garbage() };
        let next = match read(needed) {
            Ok(next) => next,
            Err(error) => {
                // Only garbage may be damaged, or the page cache may still have the right bytes.
                // Either way, a collection can copy the live records.
                let next = read(segment.clone())?;
                note_flaw(error)?;
                next
            }
        };

        self.read_bytes += run.size_bytes();
        self.next = next.unwrap_or(segment.end);
        if self.next == segment.end && is_listed {
            self.read_bytes += segment.extent.list_bytes;
            on_device.key_list().map(drop).or_else(note_flaw)?;
        }
        Ok(())
    }
}

/// Fails if a segment or the manifest is gone from the directory. A removed or replaced file can
/// still be read and written, but it is lost when the process ends.
fn check_names(files: &Files, view: &View) -> Result<(), StoreError> {
    let segments = view.segments.iter().map(|segment| &segment.file);
    if let Some(gone) = segments.chain([&view.manifest.file]).find(|it| it.file.is_removed()) {
        return Err(StoreError::Removed { file: gone.path.clone() });
    }

    // A file may also have been moved. A failed listing proves nothing: descriptors may be short.
    let Ok(names) = files.names() else { return Ok(()) };
    let names: BTreeSet<String> = names.into_iter().collect();
    let segments = view.segments.iter().map(|it| segment_name(view.manifest.id, it.extent.number));
    match std::iter::once(MANIFEST_FILE.to_owned()).chain(segments).find(|it| !names.contains(it)) {
        Some(name) => Err(StoreError::Removed { file: files.path(&name) }),
        None => Ok(()),
    }
}
