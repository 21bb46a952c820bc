//! [`SharedCluster`]: what the calls of a client know about the cluster, and their links to it.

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

/// The upper bound of [`SharedCluster::patience`], which the default timeout reaches. So a call
/// that may take minutes does not keep the others at a node that hangs.
const MAX_PATIENCE: Duration = Duration::from_millis(5000 / ATTEMPT_PARTS as u64);

/// How long a link stays open that only a caller with a short timeout has needed.
const DETOUR_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct SharedCluster {
    pub(crate) connector: Connector,
    /// Where a new call begins. Each call then moves through a copy of its own.
    endpoints: Arc<Mutex<Endpoints>>,
    /// The limits of the last connected node.
    pub(crate) limits: Mutex<Limits>,
    pub(crate) write_ids: Mutex<WriteIds>,
    /// One link for each address, unless a handshake is overdue. The oldest comes first.
    links: Mutex<Vec<PooledLink>>,
    /// The longest timeout of the configuration and of any call.
    longest_timeout: Mutex<Duration>,
    latest_term: Mutex<LatestTerm>,
    term_changed: Event,
}

#[derive(Debug)]
struct PooledLink {
    link: Arc<Link>,
    /// When a call last took this link, if the link did not lead to the current endpoint then.
    detour_at: Option<Instant>,
}

/// The highest term in the result of any call, and the address that it came from.
#[derive(Clone, Debug, Default)]
struct LatestTerm {
    term: u64,
    address: String,
}

impl SharedCluster {
    pub(crate) fn new(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        config: Config,
    ) -> Result<Arc<Self>, Error> {
        let endpoints = endpoints.into_iter().map(|endpoint| config.address_of(endpoint.into()));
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
        let timeout = self.connect_timeout(timeout);
        let mut links = locked(&self.links);
        links.retain(|pooled| pooled.link.is_usable());

        let candidates =
            || links.iter().map(|pooled| &pooled.link).filter(|link| link.address() == address);
        // Skip an overdue handshake: the network may have lost it while a patient call still waits.
        let connecting = || candidates().rfind(|link| !link.is_overdue(timeout));
        let found = candidates().find(|link| link.has_opened()).or_else(connecting).cloned();
        let link = found.unwrap_or_else(|| {
            let link = Arc::new(Link::open(address, &self.connector, &self.endpoints, timeout));
            links.push(PooledLink { link: Arc::clone(&link), detour_at: None });
            link
        });

        links.retain_mut(|PooledLink { link: other, detour_at }| {
            if Arc::ptr_eq(other, &link) {
                *detour_at = (address != current).then(Instant::now);
            }

            let is_in_use = Arc::strong_count(other) > 1;
            // Without its connecting link, a hanging node would get another thread for each call.
            let is_connecting = !other.has_opened();
            let is_recent_detour = detour_at.is_some_and(|at| at.elapsed() < DETOUR_LIFETIME);
            is_in_use || is_connecting || other.address() == current || is_recent_detour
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
        let is_open =
            |link: &Link| link.address() == address && link.has_opened() && link.is_usable();
        timeout / ATTEMPT_PARTS < self.patience()
            && locked(&self.links).iter().any(|pooled| is_open(&pooled.link))
    }

    /// Returns how long a link may take to open, for a caller who would allow `timeout`. Other
    /// calls may have more time than the one that happens to connect.
    pub(crate) fn connect_timeout(&self, timeout: Duration) -> Duration {
        timeout.max(self.connector.config.timeout / ATTEMPT_PARTS)
    }

    /// Notes that the node at `address` has served a call in this term.
    pub(crate) fn note_term(&self, term: u64, address: &str) {
        let mut latest = locked(&self.latest_term);
        if term > latest.term {
            *latest = LatestTerm { term, address: address.into() };
            drop(latest);
            self.term_changed.notify(usize::MAX);
        }
    }

    /// Waits until another node serves a call in a new term that `link` has not reported, and
    /// returns its address.
    pub(crate) async fn newer_leader(&self, link: &Link) -> String {
        let known = locked(&self.latest_term).term;
        loop {
            let changed = self.term_changed.listen();
            let LatestTerm { term, address } = locked(&self.latest_term).clone();
            if term > known.max(link.term()) && address != link.address() {
                return address;
            }
            changed.await;
        }
    }
}
