//! [`Permits`]: counts the connections of clients, whichever thread has them.
//!
//! A connection takes its [`Permit`] when it is accepted, and keeps it until it closes: in every
//! queue, during its handshake, and in the gateway. Only one thread accepts connections, so their
//! limit is exact. Those beyond the limit are in the [reserve](crate::reserve).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct Permits {
    counts: Mutex<Counts>,
    /// Each connection whose protocol is not known yet has a reference.
    new: Arc<()>,
}

#[derive(Debug, Default)]
struct Counts {
    all: usize,
    /// Has only the hosts with a connection.
    by_host: HashMap<IpAddr, usize>,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    permits: Arc<Permits>,
    host: IpAddr,
    /// For a connection that began in the reserve, when its client is asked to leave.
    pub(crate) stay: Option<Duration>,
    /// False in the part of the reserve that stays free of watches.
    pub(crate) may_watch: bool,
    new: Option<Arc<()>>,
}

impl Permits {
    pub(crate) fn take(self: &Arc<Self>, host: IpAddr, stay: Option<Duration>) -> Permit {
        let mut counts = self.counts();
        counts.all += 1;
        *counts.by_host.entry(host).or_default() += 1;

        let new = Some(Arc::clone(&self.new));
        Permit { permits: Arc::clone(self), host, stay, may_watch: true, new }
    }

    pub(crate) fn taken(&self) -> usize {
        self.counts().all
    }

    pub(crate) fn taken_by(&self, host: IpAddr) -> usize {
        self.counts().by_host.get(&host).copied().unwrap_or(0)
    }

    /// Returns whether any connection may still turn out to speak HTTP.
    pub(crate) fn are_any_new(&self) -> bool {
        Arc::strong_count(&self.new) > 1
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permit {
    /// Notes that the protocol is known. The connection counts as new until the result is dropped.
    pub(crate) fn mark_known(&mut self) -> Option<Arc<()>> {
        self.new.take()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.permits.counts();
        counts.all -= 1;

        match counts.by_host.get_mut(&self.host) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.by_host.remove(&self.host),
        }
    }
}
