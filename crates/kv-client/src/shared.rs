//! [`Shared`]: what the calls of a client know about the cluster, and their connections to it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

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

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) connector: Connector,
    /// Where a new call begins. Each call then moves through a copy of its own.
    endpoints: Arc<Mutex<Endpoints>>,
    /// The limits of the last connected node.
    pub(crate) limits: Mutex<Limits>,
    pub(crate) write_ids: Mutex<WriteIds>,
    /// One for each address, unless a handshake is overdue. The oldest comes first.
    links: Mutex<Vec<Arc<Link>>>,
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
        let (timeout, mut links) = (self.connect_timeout(timeout), locked(&self.links));
        links.retain(|link| link.is_usable());
        let candidates = || links.iter().filter(|link| link.address() == address);
        // A more patient call may be waiting for a handshake that the network has lost.
        let connecting = || candidates().rfind(|link| !link.is_overdue(timeout));
        let found = candidates().find(|link| link.has_opened()).or_else(connecting).cloned();
        // One that is still connecting stays, or a hanging node would collect threads.
        links.retain(|link| Arc::strong_count(link) > 1 || !link.has_opened());
        if let Some(link) = found {
            return link;
        }
        let link = Arc::new(Link::open(address, &self.connector, &self.endpoints, timeout));
        links.push(Arc::clone(&link));
        link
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
