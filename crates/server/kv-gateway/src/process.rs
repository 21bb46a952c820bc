//! What the operating system and the allocator know of this process.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use procfs_core::FromRead;
use procfs_core::process::StatM;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// The numbers of this process. Those that the system does not tell are missing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pub(crate) cpu_seconds: f64,
    pub(crate) virtual_bytes: Option<u64>,
    pub(crate) resident_bytes: Option<u64>,
    pub(crate) heap_bytes: Option<u64>,
    pub(crate) open_files: Option<u64>,
    pub(crate) max_open_files: Option<u64>,
    /// In seconds since 1970.
    pub(crate) started_at: u64,
}

impl Process {
    /// Reads the current numbers of the process that began at `started_at`.
    pub(crate) fn now(started_at: SystemTime) -> Self {
        let started_at = started_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let cpu_time = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
        let pages = StatM::from_file("/proc/self/statm").ok();
        let page_bytes = rustix::param::page_size() as u64;

        Self {
            cpu_seconds: cpu_time.unwrap_or_default().as_secs_f64(),
            virtual_bytes: pages.map(|pages| pages.size * page_bytes),
            resident_bytes: pages.map(|pages| pages.resident * page_bytes),
            heap_bytes: allocator::live_bytes(),
            open_files: fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64),
            max_open_files: getrlimit(Resource::Nofile).current,
            started_at,
        }
    }
}
