//! Makes glibc return freed memory.
//!
//! By default, the arena of each thread keeps what it needed for its largest burst, in two places:
//!
//! - Between blocks in use. Only `malloc_trim` returns those pages, so a thread calls it.
//! - At the end of the arena, which `malloc_trim` skips in all but the main arena. `free` returns
//!   that beyond a threshold, but glibc raises the threshold up to 64 MiB unless it is set.
//!
//! No block is moved, so a page stays resident while any part of it is in use. And a trim can
//! itself merge free blocks into the end of an arena. Except in the main arena, they then stay
//! resident until the next large `free` there.

use std::sync::OnceLock;
use std::thread::{self, Thread};
use std::time::Duration;
use std::{env, fs};

use crate::live_bytes;

/// Larger blocks get their own mapping, and an arena keeps at most this much at its end. It exceeds
/// the usual buffers of requests and lists, which would otherwise cause page faults with each use.
const THRESHOLD_BYTES: libc::c_int = 4 << 20;

/// Within this time, a busy process reuses its freed memory without page faults.
const INTERVAL: Duration = Duration::from_secs(5);

/// The interval of a process that is short of memory.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);

/// A trim locks each arena in turn, and makes a system call for each free range, even for one that
/// it has returned before. So it must be likely to gain this much, and this part of the heap.
const MIN_GAIN_BYTES: i64 = 4 << 20;
const MIN_GAIN_PART: i64 = 16;

const MMAP_THRESHOLD: Parameter = Parameter {
    number: libc::M_MMAP_THRESHOLD,
    variable: "MALLOC_MMAP_THRESHOLD_",
    tunable: "malloc.mmap_threshold",
};
const TRIM_THRESHOLD: Parameter = Parameter {
    number: libc::M_TRIM_THRESHOLD,
    variable: "MALLOC_TRIM_THRESHOLD_",
    tunable: "malloc.trim_threshold",
};
const ARENA_MAX: Parameter = Parameter {
    number: libc::M_ARENA_MAX,
    variable: "MALLOC_ARENA_MAX",
    tunable: "malloc.arena_max",
};

static TRIM_THREAD: OnceLock<Thread> = OnceLock::new();

pub(crate) fn start() {
    MMAP_THRESHOLD.set(THRESHOLD_BYTES);
    TRIM_THRESHOLD.set(THRESHOLD_BYTES);

    match thread::Builder::new().name("trim".into()).spawn(trim_regularly) {
        Ok(handle) => _ = TRIM_THREAD.set(handle.thread().clone()),
        Err(error) => log::warn!("cannot start the thread that returns freed memory: {error}"),
    }
}

pub(crate) fn hurry() {
    if let Some(thread) = TRIM_THREAD.get() {
        thread.unpark();
    }
}

pub(crate) fn share_one_arena() {
    ARENA_MAX.set(1);
}

/// A parameter of `mallopt`, with the names under which the environment can set it.
struct Parameter {
    number: libc::c_int,
    variable: &'static str,
    tunable: &'static str,
}

impl Parameter {
    /// Sets the parameter, unless the environment does.
    #[expect(unsafe_code, reason = "a foreign function")]
    fn set(&self, value: libc::c_int) {
        let tunables = env::var("GLIBC_TUNABLES").unwrap_or_default();
        if env::var_os(self.variable).is_none() && !tunables.contains(self.tunable) {
            // SAFETY: it takes no pointer, and blocks that exist are valid under any value.
            unsafe { libc::mallopt(self.number, value) };
        }
    }
}

#[expect(unsafe_code, reason = "a foreign function")]
fn trim() {
    // SAFETY: it takes no pointer, locks the arenas, and affects only free memory.
    unsafe { libc::malloc_trim(0) };
}

fn trim_regularly() {
    let mut overhead = Overhead::default();
    loop {
        thread::sleep(SHORT_INTERVAL);
        thread::park_timeout(INTERVAL.saturating_sub(SHORT_INTERVAL));

        let Some(usage) = Usage::now() else { continue };
        // The soak reads this line from `kv-backup`, which has no metrics.
        log::trace!("live heap: {} bytes", usage.live_bytes);

        if overhead.should_trim(usage) {
            trim();
            overhead = Usage::now().map_or_default(Overhead::of);
        }
    }
}

#[derive(Clone, Copy)]
struct Usage {
    resident_bytes: i64,
    live_bytes: i64,
}

impl Usage {
    fn now() -> Option<Self> {
        let status = fs::read_to_string("/proc/self/status").ok()?;
        let (_, rest) = status.split_once("RssAnon:")?;
        let resident_kib: i64 = rest.split_whitespace().next()?.parse().ok()?;
        Some(Self { resident_bytes: resident_kib << 10, live_bytes: live_bytes()?.cast_signed() })
    }
}

/// The resident memory beyond the live heap that no trim returns, such as stacks and partly used
/// pages. It is estimated as the minimum since the last trim. Unused capacity can make it negative.
#[derive(Default)]
struct Overhead {
    bytes: i64,
}

impl Overhead {
    fn of(usage: Usage) -> Self {
        Self { bytes: usage.resident_bytes - usage.live_bytes }
    }

    /// Updates the estimate, and returns whether enough memory beyond it is unused.
    fn should_trim(&mut self, usage: Usage) -> bool {
        let unused_bytes = Self::of(usage).bytes;
        self.bytes = self.bytes.min(unused_bytes);
        unused_bytes - self.bytes >= MIN_GAIN_BYTES.max(usage.live_bytes / MIN_GAIN_PART)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mib(resident: i64, live: i64) -> Usage {
        Usage { resident_bytes: resident << 20, live_bytes: live << 20 }
    }

    #[test]
    fn freed_memory_is_trimmed_unless_it_is_a_small_part_of_the_heap() {
        let mut overhead = Overhead::of(mib(30, 20));
        assert!(!overhead.should_trim(mib(2010, 2000)));
        assert!(!overhead.should_trim(mib(2010, 1950)));
        assert!(overhead.should_trim(mib(2010, 1800)));
    }

    #[test]
    fn a_fragmented_heap_is_trimmed_again_only_after_it_has_changed() {
        let mut overhead = Overhead::of(mib(500, 100));
        assert!(!overhead.should_trim(mib(500, 100)));
        assert!(!overhead.should_trim(mib(500, 480)));
        assert!(overhead.should_trim(mib(500, 100)));
    }
}
