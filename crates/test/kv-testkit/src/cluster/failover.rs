//! Forces leader changes in a [`Cluster`].

use super::Cluster;
use crate::faults::{Fault, PeerRelays};
use crate::{Signal, wait_for};

impl Cluster {
    /// Starts three nodes that reach each other through relays, so that a test can cut one off.
    pub fn start_with_relays() -> Self {
        let mut cluster = Self::unstarted(3);
        let targets = cluster.numbers().map(|node| cluster.raft_address(node)).collect();
        let relays = PeerRelays::start(targets);
        for node in cluster.numbers() {
            cluster.set_raft_port(node, relays.port(node));
        }
        cluster.relays = Some(relays);

        cluster.start_all();
        cluster.wait_for_features();
        cluster
    }

    /// Returns how many connections the nodes have opened to each other through their relays.
    pub fn opened_peer_connections(&self) -> u64 {
        self.relays.as_ref().expect("the cluster has relays").accepted_connections()
    }

    /// Injects a fault into the leader, until another node leads and `meanwhile` has returned.
    pub fn fail_leader(&mut self, fault: Fault, meanwhile: impl FnOnce()) {
        let leader = self.leader();
        let survivor = leader % self.size() + 1;

        match fault {
            Fault::Kill => self.kill(leader),
            Fault::Pause => self.signal(leader, Signal::STOP),
            Fault::Cut => self.relays().isolate(leader),
        }
        wait_for("another leader", || {
            self.status(survivor)?.leader.filter(|next| *next != leader as u64)
        });

        meanwhile();

        match fault {
            Fault::Kill => self.restart(leader),
            Fault::Pause => self.signal(leader, Signal::CONT),
            Fault::Cut => self.relays().heal(),
        }

        // Otherwise the next fault could mistake the old leader for the current one.
        let (target, _) = wait_for("a status", || self.applied(survivor));
        wait_for("the old leader to catch up", || {
            self.applied(leader).filter(|(applied, _)| *applied >= target)
        });
    }

    fn relays(&self) -> &PeerRelays {
        self.relays.as_ref().expect("cutting off a node needs `Cluster::start_with_relays`")
    }
}
