//! [`Retired`]: segments that the state no longer has, and that stay a little longer.
//!
//! `cp -r` lists a directory first, and fails if a file is gone by the time that it gets there.
//! Removing each file a fixed time later would not help, because files would vanish just as often.
//! So under steady writes they are removed together, and seldom.
//! That happens once no segment has been retired for five seconds, and at the latest after a
//! minute. If disk space is short, they are removed immediately. Segments of the Raft log are still
//! renamed for reuse, so a copy can miss a `.log` or `.tmp` file.

use std::time::{Duration, Instant};

use super::segment::Extent;

/// Files are removed once none was retired for one pause, and at the latest after this many pauses.
const PAUSES_PER_STAY: u32 = 12;

/// They are removed immediately if less than this is free, or if they take this part of it.
const MIN_FREE_BYTES: u64 = 1 << 30;
const FREE_PART: u64 = 8;

#[derive(Debug)]
pub(super) struct Retired {
    pause: Duration,
    /// When the first and the last of them were retired.
    between: Option<(Instant, Instant)>,
    bytes: u64,
}

impl Retired {
    pub(super) fn new(pause: Duration) -> Self {
        Self { pause, between: None, bytes: 0 }
    }

    /// Adds segments, and returns whether all may stay.
    pub(super) fn keep(&mut self, gone: impl Iterator<Item = Extent>, free_bytes: u64) -> bool {
        let now = Instant::now();
        self.between = Some((self.between.map_or(now, |(first, _)| first), now));
        self.bytes += gone.map(|it| it.frame_bytes + it.list_bytes).sum::<u64>();
        !self.is_due(|| free_bytes)
    }

    /// Returns whether there are files to remove now.
    pub(super) fn is_due(&self, free_bytes: impl FnOnce() -> u64) -> bool {
        self.between.is_some_and(|(first, last)| {
            last.elapsed() >= self.pause
                || first.elapsed() >= self.pause * PAUSES_PER_STAY
                || free_bytes() < MIN_FREE_BYTES.max(self.bytes * FREE_PART)
        })
    }

    pub(super) fn clear(&mut self) {
        self.between = None;
        self.bytes = 0;
    }
}
