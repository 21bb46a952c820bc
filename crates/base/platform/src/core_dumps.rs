//! Keeps the values and secrets in memory from being written to a file when the process aborts.
//!
//! `PR_SET_DUMPABLE` would also lock profilers and monitoring agents out of the process. So this
//! changes the size limit and Linux's filter, which a child process inherits.

use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Selects the kinds of memory in a dump. Only Linux has it.
const FILTER: &str = "/proc/self/coredump_filter";

/// What the process had at its start, once it has disabled core dumps.
static ORIGINAL: Mutex<Option<DumpSettings>> = Mutex::new(None);

struct DumpSettings {
    limit: Rlimit,
    filter: String,
}

impl DumpSettings {
    fn current() -> Self {
        // The kernel prints hexadecimal digits, but would read them as octal without a prefix.
        let digits = fs::read_to_string(FILTER).unwrap_or_default();
        Self { limit: getrlimit(Resource::Core), filter: format!("0x{}", digits.trim()) }
    }

    fn disabled() -> Self {
        // Linux ignores the limit when it pipes a dump to a handler, unless the limit is exactly 1.
        let limit = getrlimit(Resource::Core);
        let bytes = u64::from(cfg!(target_os = "linux") && limit.maximum != Some(0));

        // The filter leaves the memory out, should a handler get a dump despite the limit.
        Self { limit: Rlimit { current: Some(bytes), ..limit }, filter: "0".into() }
    }

    fn apply(&self) -> io::Result<()> {
        let _ = fs::write(FILTER, &self.filter);
        Ok(setrlimit(Resource::Core, self.limit)?)
    }
}

/// Disables core dumps. Start a user's program [`with_original_core_dumps`] afterwards.
pub fn disable_core_dumps() -> io::Result<()> {
    let mut original = ORIGINAL.lock().unwrap_or_else(PoisonError::into_inner);
    original.get_or_insert_with(DumpSettings::current);
    DumpSettings::disabled().apply()
}

/// Calls `start`, whose child process inherits the settings that this process had at its start.
/// They apply to this process too until `start` returns, so it must not wait for the child.
pub fn with_original_core_dumps<T>(start: impl FnOnce() -> T) -> T {
    let original = ORIGINAL.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(original) = &*original else { return start() };

    // Both limits are within the hard one, so these calls fail only where the first change did.
    let _ = original.apply();
    let started = start();
    let _ = DumpSettings::disabled().apply();
    started
}
