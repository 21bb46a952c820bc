//! [`Shared`]: what the calls of a client know about the cluster, and their connections to it.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use event_listener::Event;
use kv_proto::Limits;
use kv_proto::write_id::WriteIds;

use crate::attempt::ATTEMPT_PARTS;
use crate::background::locked;
use crate::config::Config;
use crate::connection::Connector;
use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::link::Link;

/// The most patience that a client derives from a timeout: that of the default one. So a call that
/// may take minutes does not keep the others at a node that hangs.
const MAX_PATIENCE: Duration = Duration::from_millis(5000 / ATTEMPT_PARTS as u64);

/// How long a link stays open that only a caller with a short timeout has needed.
const DETOUR_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) connector: Connector,
    /// Where a new call begins. Each call then moves through a copy of its own.
    endpoints: Arc<Mutex<Endpoints>>,
    /// The limits of the last connected node.
    pub(crate) limits: Mutex<Limits>,
    pub(crate) write_ids: Mutex<WriteIds>,
    /// One for each address, unless a handshake is overdue. The oldest comes first. Each has the
    /// time at which a call last took it instead of that to the current endpoint.
    links: Mutex<Vec<(Arc<Link>, Option<Instant>)>>,
    /// The longest timeout of the configuration and of any call.
    longest_timeout: Mutex<Duration>,
    /// The highest term in the result of any call, and the address that it came from.
    latest_term: Mutex<(u64, String)>,
    term_changed: Event,
}

impl Shared {
    pub(crate) fn new(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        config: Config,
    ) -> Result<Arc<Self>, Error> {
        let endpoints = endpoints.into_iter().map(|it| config.address_of(it.into()));
        Ok(Arc::new(Self {
            endpoints: Arc::new(Mutex::new(Endpoints::new(endpoints)?)),
            longest_timeout: Mutex::new(config.timeout),
            connector: Connector::new(config),
            limits: Mutex::default(),
            write_ids: Mutex::default(),
            links: Mutex::default(),
            latest_term: Mutex::default(),
            term_changed: Event::new(),
        }))
    }

    pub(crate) fn endpoints(&self) -> Endpoints {
        locked(&self.endpoints).clone()
    }

    /// Lets new calls benefit from one that has left the address `from`. If another call has left
    /// it before, that one is further along and decides.
    pub(crate) fn note_move(&self, from: &str, to: &Endpoints) {
        let mut endpoints = locked(&self.endpoints);
        endpoints.learn_from(to);
        if endpoints.current() == from {
            endpoints.redirect(to.current());
        }
    }

    /// Returns the link to `address`, or begins to open one. Closes the others that nobody uses.
    pub(crate) fn link(&self, address: &str, timeout: Duration) -> Arc<Link> {
        let current = locked(&self.endpoints).current().to_owned();
        let (timeout, mut links) = (self.connect_timeout(timeout), locked(&self.links));
        links.retain(|(link, _)| link.is_usable());
        let candidates = || links.iter().map(|it| &it.0).filter(|link| link.address() == address);
        // A more patient call may be waiting for a handshake that the network has lost.
        let connecting = || candidates().rfind(|link| !link.is_overdue(timeout));
        let found = candidates().find(|link| link.has_opened()).or_else(connecting).cloned();
        let link = found.unwrap_or_else(|| {
            let link = Arc::new(Link::open(address, &self.connector, &self.endpoints, timeout));
            links.push((Arc::clone(&link), None));
            link
        });
        links.retain_mut(|(other, detour_at)| {
            if Arc::ptr_eq(other, &link) {
                *detour_at = (address != current).then(Instant::now);
            }
            // One that is still connecting stays, or a hanging node would collect threads.
            Arc::strong_count(other) > 1
                || !other.has_opened()
                || other.address() == current
                || detour_at.is_some_and(|at| at.elapsed() < DETOUR_LIFETIME)
        });
        link
    }

    pub(crate) fn note_timeout(&self, timeout: Duration) {
        let mut longest = locked(&self.longest_timeout);
        *longest = timeout.max(*longest);
    }

    /// Returns how long a node may be silent before all callers leave it. That is up to the most
    /// patient of them.
    pub(crate) fn patience(&self) -> Duration {
        (*locked(&self.longest_timeout) / ATTEMPT_PARTS).min(MAX_PATIENCE)
    }

    /// Returns true if a call with this timeout has got no response from `address` merely because
    /// it gives up earlier than the others.
    pub(crate) fn is_hasty(&self, timeout: Duration, address: &str) -> bool {
        // An open link keeps counting the silence. One that fails to open between two calls would
        // leave no trace.
        let is_trusted = |it: &Link| it.address() == address && it.has_opened() && it.is_usable();
        timeout / ATTEMPT_PARTS < self.patience()
            && locked(&self.links).iter().any(|it| is_trusted(&it.0))
    }

    /// Returns how long a link may take to open, for a caller who would allow `timeout`. Other
    /// calls may have more time than the one that happens to connect.
    pub(crate) fn connect_timeout(&self, timeout: Duration) -> Duration {
        timeout.max(self.connector.config.timeout / ATTEMPT_PARTS)
    }

    /// Notes that the node at `address` has served a call in this term.
    pub(crate) fn note_term(&self, term: u64, address: &str) {
        let mut latest = locked(&self.latest_term);
        if term > latest.0 {
            *latest = (term, address.into());
            drop(latest);
            self.term_changed.notify(usize::MAX);
        }
    }

    /// Waits until another node serves a call in a new term that `link` has not reported, and
    /// returns its address.
    pub(crate) async fn newer_leader(&self, link: &Link) -> String {
        let known = locked(&self.latest_term).0;
        loop {
            let changed = self.term_changed.listen();
            let (term, address) = locked(&self.latest_term).clone();
            if term > known.max(link.term()) && address != link.address() {
                return address;
            }
            changed.await;
        }
    }
}
