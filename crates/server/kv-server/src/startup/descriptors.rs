//! The limit of open files and sockets of this process.
//!
//! The limit is divided into [`Shares`] at the start, and neither clients nor the state can exceed
//! theirs. So the log can always open its next file, and other nodes can always connect.
//!
//! The process may also have descriptors that the node does not know of, such as those of a program
//! that embeds it. So clients are kept off the highest descriptors too. The system always assigns
//! the lowest free one: a client that gets a high one shows that all lower ones are in use.
//! Only the reserve for operators and probes may take a quarter of those.
//!
//! If descriptors run out all the same, the log and the state
//! [wait](raft_storage::FileDisk::wait_for_descriptors).

use std::os::fd::RawFd;

use kv_port::MIN_CLIENTS;
use log::warn;
use platform::{open_file_limit, raise_open_file_limit};

use crate::config::Settings;

/// Reserved for the log, the other nodes, the metrics port, and files that are open only briefly.
const RESERVED: usize = 176;

/// The number of threads for clients that `RESERVED` includes.
const INCLUDED_THREADS: usize = 4;

/// Reserved for each further thread: its event queues, and connections that forward requests.
const RESERVED_PER_THREAD: usize = 12;

/// Up to this limit, clients come first: a closed segment is only a little slower to read.
const USUAL_LIMIT: usize = 1024;
const MIN_SEGMENTS: usize = 16;

/// Segments get half of the descriptors above the usual limit, until they have this many.
const AMPLE_SEGMENTS: usize = 1024;

/// The number of highest descriptors that no ordinary client gets.
const HEADROOM: usize = 64;

/// By default, a large node accepts one connection for this much memory.
const MEMORY_PER_CLIENT_BYTES: u64 = 512 << 10;

/// A smaller node accepts this many, as far as each has [`MIN_MEMORY_PER_CLIENT_BYTES`].
const USUAL_CLIENTS: u64 = 16 << 10;

/// An idle connection takes a few KiB. With full narrow buffers, it takes about half of this.
const MIN_MEMORY_PER_CLIENT_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub(crate) struct Shares {
    /// The maximum number of client connections.
    pub(crate) clients: usize,
    /// The number of further connections for operators and probes.
    pub(crate) operators: usize,
    /// The number of the state's segments that may stay open.
    segments: usize,
    /// The lowest descriptor that is kept for the node itself.
    pub(crate) first_reserved: RawFd,
}

impl Shares {
    /// Raises the limit if the process is the node's own, divides it, and holds the state to its
    /// share. Call it before the state is opened.
    pub(crate) fn claim(settings: &Settings) -> Self {
        let limit = if settings.halt.has_host() { open_file_limit() } else { raise_limit() };
        let limit = limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);

        let wanted = settings.max_connections.unwrap_or_else(|| affordable(settings.memory_bytes));
        let shares = Self::of(limit, settings.client_threads, wanted);
        if settings.max_connections.is_some() && shares.clients < wanted {
            warn!(
                "--max-connections is {wanted}, but the open file limit of {limit} allows only {}: \
                 raise that limit",
                shares.clients
            );
        }

        kv_store::limit_open_segments(shares.segments);
        shares
    }

    fn of(limit: usize, threads: usize, max_clients: usize) -> Self {
        let reserved = RESERVED + RESERVED_PER_THREAD * threads.saturating_sub(INCLUDED_THREADS);
        let shared = limit.saturating_sub(reserved);

        let surplus = limit.saturating_sub(USUAL_LIMIT);
        let for_segments = (surplus / 2).clamp(MIN_SEGMENTS, AMPLE_SEGMENTS);
        let clients = shared.saturating_sub(for_segments).min(max_clients).max(MIN_CLIENTS);

        let headroom = HEADROOM.min(limit / 4);
        let first_reserved = limit - headroom;
        Self {
            clients,
            operators: headroom / 4,
            segments: shared.saturating_sub(clients),
            first_reserved: first_reserved.try_into().unwrap_or(RawFd::MAX),
        }
    }
}

/// Returns the default number of connections for a node with this much memory.
fn affordable(memory_bytes: Option<u64>) -> usize {
    let clients = memory_bytes.map_or(USUAL_CLIENTS, |bytes| {
        let usual = USUAL_CLIENTS.min(bytes / MIN_MEMORY_PER_CLIENT_BYTES);
        usual.max(bytes / MEMORY_PER_CLIENT_BYTES)
    });
    usize::try_from(clients).unwrap_or(usize::MAX)
}

/// Raises the limit as far as the system allows, and returns it. `None` means no limit.
fn raise_limit() -> Option<u64> {
    if let Err(error) = raise_open_file_limit() {
        let now = open_file_limit().map_or_else(|| "none".into(), |limit| limit.to_string());
        warn!("cannot raise the open file limit above {now}: {error}");
    }
    open_file_limit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_and_segments_share_what_the_node_does_not_need() {
        for (limit, threads, clients, segments) in [
            (100, 2, MIN_CLIENTS, 0),
            (256, 4, 64, 16),
            (1024, 4, 832, 16),
            (1024, 32, 496, 16),
            (4096, 4, 2896, 1024),
            (65_536, 4, 16_384, 48_976),
        ] {
            let shares = Shares::of(limit, threads, affordable(None));
            assert_eq!((shares.clients, shares.segments), (clients, segments), "{limit}");
        }
    }

    #[test]
    fn the_scarcer_of_memory_and_descriptors_limits_the_clients() {
        for (limit, gibibytes, clients) in [
            (1 << 20, 1, 16_384),
            (1 << 20, 8, 16_384),
            (1 << 20, 64, 131_072),
            (65_536, 64, 64_336),
            (1024, 64, 832),
        ] {
            let shares = Shares::of(limit, 4, affordable(Some(gibibytes << 30)));
            assert_eq!((shares.clients, shares.operators), (clients, 16), "{limit}, {gibibytes}");
        }
        assert_eq!(affordable(Some(256 << 20)), 4096);
    }
}
