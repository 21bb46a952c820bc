//! [`RoundTrips`]: how long the other members take to respond, for the metrics.
//!
//! The network's pings are too coarse for that: their replies are read once per interval. Instead,
//! the greeting on each connection for requests is timed. It is one exchange that waits neither for
//! a disk nor for the event loop. The comparison of digests times a similar exchange on its open
//! connections every two seconds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use raft_driver::Histogram;

/// A histogram for each member. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoundTrips(Arc<Mutex<BTreeMap<u64, Arc<Histogram>>>>);

impl RoundTrips {
    pub(crate) fn of(&self, id: u64) -> Arc<Histogram> {
        Arc::clone(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_default())
    }
}
