//! Which node reaches which: the discovery of `raft-net-tcp`, with events in place of its sockets
//! and threads. [`Routes`] and [`is_ahead`] decide, as they do there.
//!
//! A *guest* is a node that is admitted although it is not a known peer, because its log is ahead.
//! A member that has missed a membership change can thus catch up from a new member.
//!
//! A connection leads in one direction. Not simulated: timelines and lost data directories.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{NodeId, Position, Time};
use raft_node::replica::Event;
use raft_node::simulation::{Routes, is_ahead};

use crate::cluster::{Cluster, SimEvent, id_of, index_of};
use crate::node::Node;
use crate::parts::violation::Checked;

/// The mean time between two attempts to reach a peer.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How long a guest is kept when it is no longer needed.
const GUEST_GRACE: Duration = Duration::from_secs(2);

/// What a process knows of a peer or a guest.
pub(crate) struct Link {
    routes: Routes,
    /// The incarnation of the peer that has accepted the last connection.
    accepted_by: Option<u64>,
    guest: Option<Guest>,
}

/// A node that is admitted without being a peer.
struct Guest {
    /// The last position of the guest's log when the guest was admitted.
    last: Position,
    /// When the guest was last connected, and ahead of this node.
    needed_at: Time,
}

impl Node {
    fn link(&self, to: usize) -> Option<&Link> {
        self.process.as_ref()?.links.get(&id_of(to))
    }

    fn link_mut(&mut self, to: usize) -> Option<&mut Link> {
        self.process.as_mut()?.links.get_mut(&id_of(to))
    }

    /// Returns the indexes of this node's peers and guests.
    fn linked(&self) -> Vec<usize> {
        self.process
            .iter()
            .flat_map(|process| process.links.keys().copied().map(index_of))
            .collect()
    }

    fn add_link(&mut self, peer: NodeId, address: &str, guest: Option<Guest>) {
        let Some(process) = &mut self.process else { return };
        let mut routes = Routes::new(address);
        if let Some(hint) = self.started_with.get(&peer) {
            routes.suggest(&hint.address, false);
        }
        process.links.insert(peer, Link { routes, accepted_by: None, guest });
    }

    fn applied_position(&self) -> Position {
        self.process.as_ref().map_or(Position::ORIGIN, |process| process.applied.at)
    }
}

impl Cluster<'_> {
    /// Returns whether the receiver takes messages from the sender.
    pub(crate) fn admits(&self, (from, to): (usize, usize)) -> bool {
        self.nodes[to].link(from).is_some()
    }

    /// Returns whether the sender has a connection to the receiver.
    pub(crate) fn is_connected(&self, (from, to): (usize, usize)) -> bool {
        let receiver = &self.nodes[to];
        let is_open = |link: &Link| {
            link.routes.current() == receiver.address
                && link.accepted_by.is_some_and(|incarnation| receiver.runs(incarnation))
        };
        self.nodes[from].link(to).is_some_and(is_open) && self.admits((from, to))
    }

    /// From now on, a node connects to these peers, and to its guests.
    pub(crate) fn follow_peers(&mut self, node_index: usize, peers: &BTreeMap<NodeId, String>) {
        for (peer, address) in peers {
            let is_connected = self.is_connected((node_index, index_of(*peer)));
            if let Some(link) = self.nodes[node_index].link_mut(index_of(*peer)) {
                link.guest = None;
                link.routes.configure(address, is_connected);
            } else {
                self.nodes[node_index].add_link(*peer, address, None);
            }
        }

        if let Some(process) = &mut self.nodes[node_index].process {
            process.links.retain(|id, link| link.guest.is_some() || peers.contains_key(id));
        }
    }

    /// One round in which a node looks for its peers. Schedules the next one.
    pub(crate) fn discover(&mut self, node_index: usize) -> Checked {
        let pause = self.rng.around(RETRY_PAUSE);
        let incarnation = self.nodes[node_index].starts;
        self.schedule_after(pause, SimEvent::Discover { at: node_index, incarnation });

        self.drop_guests(node_index);
        self.dial(node_index)?;
        if self.nodes[node_index]
            .linked()
            .into_iter()
            .any(|to| !self.is_connected((node_index, to)))
        {
            self.inquire(node_index);
        }
        Ok(())
    }

    /// A node tries one address of each peer to which it is not connected.
    pub(crate) fn dial(&mut self, node_index: usize) -> Checked {
        for to in self.nodes[node_index].linked() {
            if self.is_connected((node_index, to)) {
                continue;
            }

            let Some(link) = self.nodes[node_index].link(to) else { continue };
            let address = link.routes.current().to_owned();
            let is_accepted =
                self.responds(node_index, to, &address) && self.accept(to, node_index);

            let incarnation = self.nodes[to].starts;
            let Some(link) = self.nodes[node_index].link_mut(to) else { continue };
            link.accepted_by = is_accepted.then_some(incarnation);
            if is_accepted {
                self.turn(
                    node_index,
                    vec![Event::Connected { peer: id_of(to), client_address: None }],
                )?;
            } else {
                link.routes.fail(&address);
            }
        }
        Ok(())
    }

    /// Returns whether a call to `address` reaches the node `to`.
    fn responds(&self, from: usize, to: usize, address: &str) -> bool {
        let node = &self.nodes[to];
        node.process.is_some()
            && node.address == address
            && self.network.delivers((from, to), self.now)
    }

    /// Simulates the handshake, in which a caller announces its address and its last entry.
    /// Returns whether the caller is admitted.
    fn accept(&mut self, node_index: usize, caller: usize) -> bool {
        let Some(process) = &self.nodes[caller].process else { return false };
        let last = process.replica.raft().status().last.max(process.applied.at);
        self.consider_guest(node_index, caller, last);
        self.suggest(node_index, caller);
        self.admits((caller, node_index))
    }

    /// Admits `other` as a guest if it is unknown and its log, which ends at `last`, is ahead.
    fn consider_guest(&mut self, node_index: usize, other: usize, last: Position) {
        if !self.admits((other, node_index))
            && is_ahead(last, self.nodes[node_index].applied_position())
        {
            let address = self.nodes[other].address.clone();
            let guest = Guest { last, needed_at: self.now };
            self.nodes[node_index].add_link(id_of(other), &address, Some(guest));
            self.reached.reach("unknown callers admitted");
            self.note(|| format!("node {} admits node {} as a guest", node_index + 1, other + 1));
        }
    }

    /// Tells a node the current address of `other`.
    fn suggest(&mut self, node_index: usize, other: usize) {
        let is_connected = self.is_connected((node_index, other));
        let address = self.nodes[other].address.clone();
        if let Some(link) = self.nodes[node_index].link_mut(other) {
            link.routes.suggest(&address, is_connected);
        }
    }

    /// A node asks its peers, and the other nodes in its settings, to whom they are connected.
    fn inquire(&mut self, node_index: usize) {
        for asked in (0..self.nodes.len()).filter(|asked| *asked != node_index) {
            let node = &self.nodes[node_index];
            let hint = node.started_with.get(&id_of(asked)).map(|it| it.address.as_str());
            let address = node.link(asked).map(|link| link.routes.current()).or(hint);
            if !address.is_some_and(|address| self.responds(node_index, asked, address)) {
                continue;
            }

            if self.admits((node_index, asked)) {
                self.consider_guest(node_index, asked, self.nodes[asked].applied_position());
            }
            for named in self.nodes[asked].linked() {
                if self.is_connected((asked, named)) && !self.is_connected((node_index, named)) {
                    self.suggest(node_index, named);
                }
            }
        }
    }

    /// Drops the guests that have not been needed for [`GUEST_GRACE`].
    fn drop_guests(&mut self, node_index: usize) {
        let applied = self.nodes[node_index].applied_position();
        for to in self.nodes[node_index].linked() {
            let is_connected = self.is_connected((node_index, to));
            let Some(process) = &mut self.nodes[node_index].process else { return };
            let link = process.links.get_mut(&id_of(to));
            let Some(guest) = link.and_then(|link| link.guest.as_mut()) else { continue };

            if is_connected && is_ahead(guest.last, applied) {
                guest.needed_at = self.now;
            } else if self.now.since(guest.needed_at) >= GUEST_GRACE {
                process.links.remove(&id_of(to));
            }
        }
    }
}
