//! [`Arrival`]: the released way for a program with its own start-up to ask the other members.

#![expect(deprecated, reason = "this module implements it")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_lifecycle::{Caller, Contents, Intent, Marks, Plan, Reason};
use raft_net_tcp::{Roster, Security};

use super::inquirer::Inquirer;
use super::rejoin::RejoinError;

/// A node that starts with an empty data directory.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[deprecated(note = "it cannot wait when it is in doubt; `Node::start` can")]
pub struct Arrival {
    /// The id of the node.
    pub id: NodeId,
    /// The cluster id, as far as the node knows it.
    pub cluster_id: u64,
    /// The node's own address, if `cluster_id` is only a guess. The node then also accepts a
    /// cluster that has a member with its id at this address, and adopts that cluster's id.
    pub adopts_at: Option<String>,
    /// The other members, as far as the node knows them.
    pub peers: BTreeMap<NodeId, String>,
    /// Addresses of members whose ids are unknown.
    pub contacts: BTreeSet<String>,
    /// The node that reported `peers`, if any.
    pub source: Option<Roster>,
    /// How the connections to the other nodes are protected.
    pub security: Security,
    heartbeat_interval: Duration,
}

impl Arrival {
    /// Creates an `Arrival` from the node's settings.
    pub fn new(
        id: NodeId,
        cluster_id: u64,
        peers: BTreeMap<NodeId, String>,
        heartbeat_interval: Duration,
    ) -> Self {
        Self {
            id,
            cluster_id,
            adopts_at: None,
            peers,
            contacts: BTreeSet::new(),
            source: None,
            security: Security::default(),
            heartbeat_interval,
        }
    }

    /// Returns true if this node was a member of a running cluster and must therefore
    /// [rejoin](crate::Rejoin). Blocks briefly, but does not wait for nodes that are down.
    ///
    /// # Errors
    ///
    /// If the settings list only this node and it cannot `listen` on its own address.
    pub fn was_member(
        &mut self,
        listen: impl FnOnce() -> io::Result<TcpListener>,
    ) -> io::Result<bool> {
        let listener = self.peers.is_empty().then(listen).transpose()?;
        let mut inquirer = self.inquirer(listener.as_ref())?;
        let intent = self.intent();

        loop {
            let decision = inquirer.decide(&intent, Contents::Empty, &Marks::default());
            if decision.plan != Plan::Wait(Reason::Asking) {
                let was_member = decision.former.is_some();
                self.contacts.extend(decision.former.map(|former| former.source));
                return Ok(was_member);
            }
        }
    }

    /// Waits until every other member responds and none is connected to another process with this
    /// id. Without a `timeout`, it waits indefinitely. Afterwards [`peers`](Self::peers) holds the
    /// current members, unless all run a release before 0.1.2.
    ///
    /// # Errors
    ///
    /// If the timeout expires or the node is not a member.
    pub fn await_members(&mut self, timeout: Option<Duration>) -> Result<(), RejoinError> {
        let mut inquirer = self.inquirer(None)?;
        let mut intent = self.intent();
        intent.rejoins = true;

        let begun = Instant::now();
        loop {
            let reason = match inquirer.decide(&intent, Contents::Empty, &Marks::default()).plan {
                Plan::Rejoin(place, _) => {
                    let ask =
                        |at: String| raft_net_tcp::inquire(&at, &self.security, inquirer.timeout);
                    self.source = place.source.map(ask).and_then(Result::ok);
                    self.cluster_id = place.cluster_id;
                    self.peers = place.peers;
                    return Ok(());
                }
                Plan::Reject(reason) => reason,
                Plan::Wait(reason) if timeout.is_some_and(|it| begun.elapsed() >= it) => reason,
                _ => continue,
            };

            let error = RejoinError::of(&reason, timeout.unwrap_or_default());
            return Err(error.unwrap_or_else(|| io::Error::other(reason.to_string()).into()));
        }
    }

    fn inquirer(&self, listener: Option<&TcpListener>) -> io::Result<Inquirer> {
        let mut inquirer = Inquirer::start(listener, &self.security, self.heartbeat_interval)?;
        for contact in &self.contacts {
            inquirer.note_caller(Caller::new(contact, Some(self.id), false));
        }
        Ok(inquirer)
    }

    fn intent(&self) -> Intent {
        let mut intent = Intent::new(self.id, self.cluster_id, self.peers.clone());
        intent.is_cluster_id_derived = self.adopts_at.is_some();
        intent.address.clone_from(&self.adopts_at);
        intent
    }
}
