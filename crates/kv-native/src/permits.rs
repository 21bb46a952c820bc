//! [`Permits`]: counts the connections of clients, whichever thread has them.
//!
//! A connection takes its [`Permit`] when it is accepted, and keeps it until it closes: in every
//! queue, during its handshake, and in the gateway. Only one thread accepts connections, so their
//! limit is exact. Beyond that limit, a permit is for a place in the [`Reserve`].

use std::collections::HashMap;
use std::net::{IpAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::reserve::{Claim, Reserve};

#[derive(Debug, Default)]
pub(crate) struct Permits {
    counts: Mutex<Counts>,
    /// Each connection whose protocol is not known yet has a reference.
    new: Arc<()>,
}

#[derive(Debug, Default)]
struct Counts {
    ordinary: usize,
    /// The connections including those in the reserve, for each host that has any.
    by_host: HashMap<IpAddr, usize>,
}

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    permits: Arc<Permits>,
    host: IpAddr,
    /// For a connection in the reserve, the handle through which a newcomer can close it.
    place: Option<Arc<TcpStream>>,
    new: Option<Arc<()>>,
}

impl Permits {
    pub(crate) fn take(self: &Arc<Self>, host: IpAddr) -> Permit {
        self.issue(host, None)
    }

    /// Returns a permit beyond the limit, if `reserve` has a place for this connection.
    pub(crate) fn take_reserved(
        self: &Arc<Self>,
        host: IpAddr,
        socket: &TcpStream,
        reserve: &mut Reserve,
    ) -> Option<Permit> {
        let held = self.counts().by_host.get(&host).copied().unwrap_or(0);
        let own = socket.local_addr().ok().map(|address| address.ip());
        let place = reserve.admit(socket, Claim::of(host, own, held)?, Instant::now())?;
        Some(self.issue(host, Some(place)))
    }

    fn issue(self: &Arc<Self>, host: IpAddr, place: Option<Arc<TcpStream>>) -> Permit {
        let mut counts = self.counts();
        counts.ordinary += usize::from(place.is_none());
        *counts.by_host.entry(host).or_default() += 1;

        Permit { permits: Arc::clone(self), host, place, new: Some(Arc::clone(&self.new)) }
    }

    /// Returns the number of connections that count towards the limit.
    pub(crate) fn ordinary(&self) -> usize {
        self.counts().ordinary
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
        counts.ordinary -= usize::from(self.place.is_none());

        match counts.by_host.get_mut(&self.host) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.by_host.remove(&self.host),
        }
    }
}
