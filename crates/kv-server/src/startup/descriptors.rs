//! The limit of open files and sockets of this process.
//!
//! The number of clients is limited so that many idle clients never prevent the log from opening
//! its next file. The state keeps all its segments open, and their number changes. So clients are
//! also kept off the highest descriptors. The system always assigns the lowest free one: a client
//! that gets a high one shows that all lower ones are in use, by whatever part of the process.
//!
//! If descriptors run out all the same, the log and the state
//! [wait](raft_storage::FileDisk::wait_for_descriptors).

use std::os::fd::RawFd;

use log::warn;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::clients::MIN_CLIENTS;

/// Reserved for the log, the other nodes, and connections that are being opened or closed.
const RESERVED: u64 = 256;

/// The number of threads for clients that `RESERVED` includes.
const INCLUDED_THREADS: usize = 4;

/// Reserved for each further one: its event queues, and connections that forward requests.
const RESERVED_PER_THREAD: usize = 12;

/// Reserved for the segments of a large state, as far as the limit is above the usual one.
const RESERVED_FOR_STATE: u64 = 1024;
const USUAL_LIMIT: u64 = 1024;

/// Returns the limit. `None` means no limit.
pub(crate) fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the limit as far as the system allows, and returns it. `None` means no limit.
pub(crate) fn raise_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Nofile);
    let highest = Rlimit { current: limit.maximum, maximum: limit.maximum };
    match setrlimit(Resource::Nofile, highest) {
        Ok(()) => limit.maximum,
        Err(error) => {
            let now = limit.current.map_or_else(|| "none".into(), |limit| limit.to_string());
            warn!("cannot raise the open file limit above {now}: {error}");
            limit.current
        }
    }
}

/// Returns the number of clients to accept with a limit of open files: `wanted`, if possible.
pub(crate) fn max_clients(limit: Option<u64>, wanted: usize, threads: usize) -> usize {
    let Some(limit) = limit else { return wanted };
    let reserved = RESERVED + RESERVED_FOR_STATE.min(limit.saturating_sub(USUAL_LIMIT) / 2);
    let left = usize::try_from(limit.saturating_sub(reserved)).unwrap_or(usize::MAX);
    let left = left.saturating_sub(RESERVED_PER_THREAD * threads.saturating_sub(INCLUDED_THREADS));
    wanted.min(left.max(MIN_CLIENTS))
}

/// Returns the lowest descriptor that is kept for the node itself.
pub(crate) fn first_reserved(limit: Option<u64>) -> RawFd {
    // The other half of the reserve is for what an idle node has open.
    let first = limit.map(|limit| limit - (RESERVED / 2).min(limit / 4));
    first.and_then(|first| first.try_into().ok()).unwrap_or(RawFd::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_rest_and_always_a_few() {
        assert_eq!(max_clients(None, 1000, 2), 1000);
        assert_eq!(max_clients(Some(1 << 20), 1000, 2), 1000);
        assert_eq!(max_clients(Some(1024), 1000, 2), 768);
        assert_eq!(max_clients(Some(1024), 1000, 32), 432);
        assert_eq!(max_clients(Some(4096), 10_000, 2), 2816);
        assert_eq!(max_clients(Some(200), 1000, 2), MIN_CLIENTS);
    }
}
