//! [`Scrub`]: reads the whole state slowly, again and again, to find damage before a client does.
//!
//! A start reads no values. Without a scrub, a value that nobody asks for could be damaged on one
//! node after the other, until no copy is left.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use super::files::{Files, MANIFEST_FILE, segment_name};
use super::manifest::JournalPlace;
use super::segment::Run;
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
    bytes_per_second: u64,
    /// The number of the next record to check.
    next: u64,
    /// The number at which this pass ends. New records may come faster than it reads.
    end: Option<u64>,
    read_bytes: u64,
    step_at: Instant,
    check_at: Instant,
}

impl Scrub {
    /// Returns `None` if the rate is 0.
    pub(super) fn new(bytes_per_second: u64) -> Option<Self> {
        let now = Instant::now();
        let (step_at, check_at) = (now, now + CHECK_INTERVAL);
        let mut scrub =
            Self { bytes_per_second, next: 0, end: None, read_bytes: 0, step_at, check_at };
        (bytes_per_second > 0).then(|| {
            scrub.pause(DELAY_BYTES);
            scrub
        })
    }

    fn pause(&mut self, bytes: u64) {
        let millis = bytes.saturating_mul(1000) / self.bytes_per_second;
        self.step_at = Instant::now() + Duration::from_millis(millis);
    }

    pub(super) fn due_in(&self) -> Duration {
        self.step_at.min(self.check_at).saturating_duration_since(Instant::now())
    }

    /// Does what is due. `view` must be the current one.
    pub(super) fn advance(&mut self, files: &Files, view: &View) -> Result<(), StoreError> {
        let now = Instant::now();
        if now >= self.check_at {
            self.check_at = now + CHECK_INTERVAL;
            check_names(files, view)?;
        }
        if now >= self.step_at { self.step(view) } else { Ok(()) }
    }

    fn step(&mut self, view: &View) -> Result<(), StoreError> {
        let (mut run, mut bytes) = (Run::default(), 0);
        let end = *self.end.get_or_insert(view.state.checkpoint.next_seq);
        while bytes < STEP_BYTES {
            let at = view.segments.partition_point(|it| it.end <= self.next);
            let Some(segment) = view.segments.get(at).filter(|_| self.next < end) else {
                return self.end_pass(view);
            };
            // Without a key list, a start needs the garbage too.
            let is_listed = segment.extent.list_bytes > 0;
            let needed = if is_listed { segment.clone() } else { segment.with_garbage() };
            if let Some(next) = scan(&[needed], self.next, &mut run)? {
                bytes += run.size_bytes();
                self.next = next;
            } else {
                self.next = segment.end;
            }
            if self.next == segment.end && is_listed {
                bytes += segment.key_list()?.len() as u64;
            }
        }
        self.read_bytes += bytes;
        self.pause(bytes);
        Ok(())
    }

    fn end_pass(&mut self, view: &View) -> Result<(), StoreError> {
        // This reads and checks every commit.
        view.manifest.for_each_row(JournalPlace::FIRST, |_, _| Ok(ControlFlow::Continue(())))?;
        self.pause(PAUSE_BYTES.max(PAUSE_PER_PASS * self.read_bytes));
        (self.next, self.end, self.read_bytes) = (0, None, 0);
        Ok(())
    }
}

/// A removed or replaced file can still be read and written, but it is lost when the process ends.
fn check_names(files: &Files, view: &View) -> Result<(), StoreError> {
    let segments = view.segments.iter().map(|segment| &segment.file);
    if let Some(gone) = segments.chain([&view.manifest.file]).find(|it| it.file.is_removed()) {
        return Err(StoreError::Removed { file: gone.path.clone() });
    }
    // A file may also have been moved. An error does not say so: descriptors may be short.
    let Ok(names) = files.names() else { return Ok(()) };
    let names: BTreeSet<String> = names.into_iter().collect();
    let segments = view.segments.iter().map(|it| segment_name(view.manifest.id, it.extent.number));
    match std::iter::once(MANIFEST_FILE.to_owned()).chain(segments).find(|it| !names.contains(it)) {
        Some(name) => Err(StoreError::Removed { file: files.path(&name) }),
        None => Ok(()),
    }
}
