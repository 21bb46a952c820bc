//! [`Fence`]: establishes that no member of the source can still renew a lease.
//!
//! A frozen etcd renews leases, so a lock would have two holders if the standby opened beside it.
//!
//! 1. A member is *gone* if it has closed a stream that this process held, and its address then
//!    refuses connections or responds as the standby. A refusal alone is no proof: during a
//!    graceful shutdown, etcd serves its streams for seconds after it has closed its listener.
//!    Its [peer port](PeerPorts) must be closed too, if this process could reach that. After a
//!    graceful shutdown, nothing else shows that the member has exited.
//! 2. For any other member, the operator must state that it is down.
//! 3. No statement counts while some address responds as the source.
//!
//! What this does not do: it cannot keep a member from starting again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use kv_client::kv_proto::standby::{SourceCluster, SourceMember};

use super::peer_ports::PeerPorts;
use crate::members::{is_named, name_of, urls_of};
use crate::probe::{Probe, Prober, Sighting};

/// The time between two probes of an address.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// What is known about one address.
#[derive(Debug, Default)]
struct Evidence {
    latest: Option<Sighting>,
    /// The members that have responded here. `None` is a learner, which does not tell its ID.
    reached: BTreeSet<Option<u64>>,
    /// The last member that responded here has left in a graceful shutdown.
    has_stopped_gracefully: bool,
}

/// A member of which it is unknown whether it serves clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The name of the member, or its ID if it has none.
    pub member: String,
    /// What has happened at its addresses.
    pub reason: String,
}

/// An address at which clients have reached the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldAddress {
    pub url: String,
    pub destination: Destination,
}

/// What a client meets at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    Standby,
    /// The source, or a closed port.
    Other(String),
    /// A timeout or a failed handshake, which may affect only this process.
    Unknown(String),
}

/// Probes every address of the source, each in a thread that ends after this is dropped.
#[derive(Debug)]
pub(super) struct Fence {
    /// The members for which the operator has made no statement.
    members: Vec<SourceMember>,
    addresses: BTreeMap<String, Evidence>,
    sightings: Receiver<(String, Sighting)>,
    peer_ports: PeerPorts,
    highest_revision: u64,
}

impl Fence {
    /// Starts to probe, and returns when there is a first result for each address.
    pub(super) fn surround(
        source: &SourceCluster,
        assumed_down: &[String],
        prober: &Prober,
    ) -> io::Result<Self> {
        let (sender, sightings) = mpsc::channel();
        let mut fence = Self::new(source, assumed_down, sightings);

        for url in fence.addresses.keys() {
            let probe = prober.probe(url);
            let url = url.clone();
            let sender = sender.clone();
            let run = move || keep_probing(probe, &url, &sender);
            thread::Builder::new().name("probe".into()).spawn(run)?;
        }

        while fence.addresses.values().any(|evidence| evidence.latest.is_none()) {
            fence.update();
        }
        Ok(fence)
    }

    fn new(
        source: &SourceCluster,
        assumed_down: &[String],
        sightings: Receiver<(String, Sighting)>,
    ) -> Self {
        let addresses = urls_of(source).map(|url| (url.clone(), Evidence::default())).collect();
        let mut members = source.members.clone();
        members.retain(|member| !assumed_down.iter().any(|word| is_named(member, word)));
        let peer_ports = PeerPorts::default();
        Self { members, addresses, sightings, peer_ports, highest_revision: 0 }
    }

    /// Also waits for the peer ports of the members that respond now.
    pub(super) fn include_peer_ports(&mut self, peer_urls: &[(u64, String)]) {
        for (member, peer_url) in peer_urls {
            for client_url in urls_that_respond(&self.addresses, *member) {
                self.peer_ports.add(*member, client_url, peer_url);
            }
        }
    }

    /// Takes the results of the probes. Waits briefly if there is none.
    pub(super) fn update(&mut self) {
        let first = self.sightings.recv_timeout(PROBE_INTERVAL).ok();

        for (url, sighting) in first.into_iter().chain(self.sightings.try_iter()) {
            let evidence = self.addresses.entry(url).or_default();
            // Only the next probe says where the address leads now.
            if sighting == Sighting::GracefulStop {
                evidence.has_stopped_gracefully = true;
                continue;
            }

            if let Sighting::Source { member, revision } = sighting {
                evidence.has_stopped_gracefully = false;
                evidence.reached.insert(member);
                self.highest_revision = self.highest_revision.max(revision);
            }
            evidence.latest = Some(sighting);
        }

        self.peer_ports.update(|member| urls_that_respond(&self.addresses, member).is_empty());
    }

    /// Returns the highest revision that a member has reported.
    pub(super) fn highest_revision(&self) -> u64 {
        self.highest_revision
    }

    /// Returns whether the standby may open.
    pub(super) fn is_closed(&self) -> bool {
        self.serving().is_empty() && self.doubts().is_empty()
    }

    /// Returns whether the source is gone, and has no address left to start again on.
    pub(super) fn is_replaced(&self) -> bool {
        self.is_closed() && self.addresses.values().all(|it| it.latest == Some(Sighting::Standby))
    }

    /// Returns where each address of the source leads now.
    pub(super) fn old_addresses(&self) -> Vec<OldAddress> {
        let describe = |(url, evidence): (&String, &Evidence)| {
            let destination = match &evidence.latest {
                Some(Sighting::Standby) => Destination::Standby,
                Some(Sighting::Unclear(why)) => Destination::Unknown(why.clone()),
                Some(sighting) => Destination::Other(sighting.to_string()),
                None => Destination::Unknown("no response".into()),
            };
            OldAddress { url: url.clone(), destination }
        };
        self.addresses.iter().map(describe).collect()
    }

    /// Returns the IDs of the members that respond at any address. `None` is a learner.
    pub(super) fn responding_members(&self) -> BTreeSet<Option<u64>> {
        let member_at = |evidence: &Evidence| match evidence.latest {
            Some(Sighting::Source { member, .. }) => Some(member),
            _ => None,
        };
        self.addresses.values().filter_map(member_at).collect()
    }

    /// Returns the addresses at which the source responds.
    pub(super) fn serving(&self) -> Vec<String> {
        let is_serving = |it: &Evidence| matches!(it.latest, Some(Sighting::Source { .. }));
        self.addresses.iter().filter(|(_, it)| is_serving(it)).map(|(url, _)| url.clone()).collect()
    }

    /// Returns the members that neither respond, nor are gone, nor are stated to be down.
    pub(super) fn doubts(&self) -> Vec<Doubt> {
        let doubt = |member| Some(Doubt { reason: self.doubt(member)?, member: name_of(member) });
        self.members.iter().filter_map(doubt).collect()
    }

    fn doubt(&self, member: &SourceMember) -> Option<String> {
        let describe = |url: &String| match &self.addresses[url].latest {
            Some(Sighting::Source { .. }) => format!("{url}: another member responds"),
            Some(sighting) => format!("{url}: {sighting}"),
            None => format!("{url}: no response"),
        };

        // A member may also advertise a URL that leads elsewhere from here, such as localhost.
        let leads_to_member = |url: &&String| {
            let reached = &self.addresses[*url].reached;
            reached.contains(&Some(member.id)) || reached.contains(&None)
        };
        let mut witnesses = member.client_urls.iter().filter(leads_to_member).peekable();
        if witnesses.peek().is_none() {
            let first = member.client_urls.first();
            return Some(first.map_or_else(|| "it advertises no client URL".into(), describe));
        }

        let is_unclear =
            |url: &&String| matches!(self.addresses[*url].latest, Some(Sighting::Unclear(_)));
        if let Some(url) = witnesses.clone().find(is_unclear) {
            return Some(describe(url));
        }

        let has_left = urls_that_respond(&self.addresses, member.id).is_empty();
        if !has_left || self.peer_ports.has_closed(member.id) {
            return None;
        }
        if let Some(peer) = self.peer_ports.open_address(member.id) {
            return Some(format!("{peer}: its peer port is still open, as during a shutdown"));
        }

        let url = witnesses.find(|url| self.addresses[*url].has_stopped_gracefully)?;
        Some(format!(
            "{url}: it has begun a graceful shutdown, whose end shows only at its peer port, which \
             cannot be reached from here"
        ))
    }
}

/// Returns the URLs at which the latest response was that of `member`.
fn urls_that_respond(addresses: &BTreeMap<String, Evidence>, member: u64) -> Vec<&String> {
    let responds = |evidence: &Evidence| match evidence.latest {
        Some(Sighting::Source { member: seen, .. }) => seen == Some(member),
        _ => false,
    };
    addresses.iter().filter(|(_, it)| responds(it)).map(|(url, _)| url).collect()
}

fn keep_probing(mut probe: Probe, url: &str, sightings: &Sender<(String, Sighting)>) {
    while sightings.send((url.to_owned(), probe.look())).is_ok() {
        thread::sleep(PROBE_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::Sighting::{GracefulStop, Refused, Standby};
    use super::*;

    const MEMBER: Sighting = Sighting::Source { member: Some(1), revision: 5 };
    const OTHER_MEMBER: Sighting = Sighting::Source { member: Some(2), revision: 5 };
    const SILENCE: Sighting = Sighting::Unclear(String::new());

    /// The source has the member `a` with the URLs `own` and `second`, behind `balancer`.
    fn is_closed(assumed_down: &[String], story: &[(&str, Sighting)]) -> bool {
        let mut member = SourceMember::default();
        member.id = 1;
        member.name = "a".into();
        member.client_urls = vec!["own".into(), "second".into()];
        let mut source = SourceCluster::default();
        source.members = vec![member];
        source.endpoints = vec!["balancer".into()];

        let (sender, sightings) = mpsc::channel();
        for (url, sighting) in story {
            sender.send(((*url).to_owned(), sighting.clone())).unwrap();
        }
        let mut fence = Fence::new(&source, assumed_down, sightings);
        fence.update();
        fence.is_closed()
    }

    #[test]
    fn a_member_is_gone_once_it_has_left_the_addresses_where_it_was_reached() {
        assert!(is_closed(&[], &[("own", MEMBER), ("own", Refused)]));
        assert!(is_closed(&[], &[("own", MEMBER), ("second", SILENCE), ("own", Standby)]));
        assert!(is_closed(&[], &[("own", GracefulStop), ("own", MEMBER), ("own", Refused)]));
    }

    #[test]
    fn anything_less_needs_a_statement() {
        for story in [
            &[("own", Refused)][..],
            &[("own", Standby)],
            &[("own", MEMBER), ("own", SILENCE)],
            &[("own", MEMBER), ("own", GracefulStop), ("own", Refused)],
            &[("own", OTHER_MEMBER), ("own", Refused)],
            &[("balancer", MEMBER), ("balancer", Standby)],
            &[("own", MEMBER), ("second", MEMBER), ("own", Refused), ("second", SILENCE)],
        ] {
            assert!(!is_closed(&[], story), "{story:?}");
            assert!(is_closed(&["a".into()], story), "{story:?}");
        }
    }

    /// Returns the fence of a member that has left `client_url`, and has this peer port.
    fn after_departure(client_url: &str, peer_port: &TcpListener) -> Fence {
        let mut member = SourceMember::default();
        member.id = 1;
        member.client_urls = vec![client_url.into()];
        let mut source = SourceCluster::default();
        source.members = vec![member];

        let (sender, sightings) = mpsc::channel();
        let mut fence = Fence::new(&source, &[], sightings);
        sender.send((client_url.to_owned(), MEMBER)).unwrap();
        fence.update();
        fence.include_peer_ports(&[(1, format!("https://{}", peer_port.local_addr().unwrap()))]);
        assert_eq!(fence.doubts(), [], "a member that responds is in no doubt");

        sender.send((client_url.to_owned(), Refused)).unwrap();
        fence.update();
        fence
    }

    #[test]
    fn a_member_that_shuts_down_is_gone_only_when_its_peer_port_has_closed() {
        // No other test listens at this address, so none can take over the port.
        let host = if cfg!(target_os = "linux") { "127.0.0.9" } else { "127.0.0.1" };
        let peer_port = TcpListener::bind((host, 0)).unwrap();
        let mut fence = after_departure(&format!("http://{host}:2379"), &peer_port);
        assert!(!fence.is_closed());

        drop(peer_port);
        fence.update();
        assert!(fence.is_closed());
    }

    #[test]
    fn a_peer_url_with_another_host_is_no_reason_to_wait() {
        let peer_port = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(after_departure("http://member.invalid:2379", &peer_port).is_closed());
    }

    #[test]
    fn no_statement_outweighs_a_response() {
        assert!(!is_closed(&["a".into()], &[("own", MEMBER), ("own", Refused), ("own", MEMBER)]));
        assert!(!is_closed(&["a".into()], &[("own", Refused), ("balancer", OTHER_MEMBER)]));
    }
}
