//! [`PeerNames`]: finds the peers whose names a waiting node cannot resolve.
//!
//! The decision to wait treats such a peer as silent, so its reason cannot name this cause. The
//! lookups here only serve the message, and never delay the start.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

/// The time between two lookups of a name. A lookup that takes longer counts as failed meanwhile.
const INTERVAL: Duration = Duration::from_secs(5);

/// The latest lookup of each address.
#[derive(Default)]
pub(super) struct PeerNames(BTreeMap<String, Lookup>);

struct Lookup {
    started_at: Instant,
    result: Receiver<io::Result<Vec<SocketAddr>>>,
    has_failed: bool,
}

impl PeerNames {
    /// Returns those of the addresses that are known not to resolve.
    pub(super) fn unresolved(&mut self, addresses: impl Iterator<Item = String>) -> Vec<String> {
        let has_failed = |address: &String| {
            let lookup = self.0.entry(address.clone()).or_insert_with(|| Lookup::start(address));
            lookup.poll(address);
            lookup.has_failed
        };
        addresses.filter(has_failed).collect()
    }
}

impl Lookup {
    fn start(address: &str) -> Self {
        let (sender, result) = mpsc::channel();
        // If no thread can be started, the channel closes, and a later poll tries again.
        let _ = addresses::look_up(address, sender);
        Self { started_at: Instant::now(), result, has_failed: false }
    }

    fn poll(&mut self, address: &str) {
        let is_old = self.started_at.elapsed() >= INTERVAL;
        match self.result.try_recv() {
            Ok(result) => self.has_failed = result.is_err(),
            // A resolver that hangs must not collect threads, so no other lookup starts.
            Err(TryRecvError::Empty) => self.has_failed |= is_old,
            Err(TryRecvError::Disconnected) if is_old => {
                *self = Self { has_failed: self.has_failed, ..Self::start(address) };
            }
            Err(TryRecvError::Disconnected) => {}
        }
    }
}
