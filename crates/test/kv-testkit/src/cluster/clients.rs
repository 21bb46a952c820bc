//! Creates clients of a [`Cluster`], and waits for its states.

use std::time::Duration;

use kv_client::{Client, Kv, Options};
use kv_proto::{Consistency, Header, NodeStatus, Range, RangeReply, Role, Rpc, RpcReply, Setting};

use super::Cluster;
use crate::native::{call_once, store_time};
use crate::{TIMEOUT, wait_for, wait_until};

/// The timeout of a call in a polling loop, which must not spend all its time on one attempt.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);

/// Creating clients.
impl Cluster {
    /// Returns the client addresses of all nodes, running or not.
    pub fn endpoints(&self) -> Vec<String> {
        self.numbers().map(|node| self.client_address(node)).collect()
    }

    /// Returns the client addresses of the started nodes, except [unlisted](Self::unlist) ones.
    pub fn running_endpoints(&self) -> Vec<String> {
        self.running_nodes().map(|node| self.client_address(node)).collect()
    }

    /// Hides a node that may still run, such as a removed member, from new clients and from waits.
    pub fn unlist(&mut self, node: usize) {
        self.node_mut(node).is_unlisted = true;
    }

    /// Returns a client that knows every node.
    pub fn client(&self) -> Client {
        self.client_with_timeout(TIMEOUT)
    }

    pub fn client_with_timeout(&self, timeout: Duration) -> Client {
        Client::new(self.endpoints(), Options { timeout }).unwrap()
    }

    /// Returns a client that starts at one node. After an error, it may call the other members.
    pub fn client_of(&self, node: usize) -> Client {
        Client::new([self.client_address(node)], Options { timeout: TIMEOUT }).unwrap()
    }

    /// Returns a client of the running nodes with a short timeout, for use in [`wait_for`].
    pub fn polling_client(&self) -> Client {
        Client::new(self.running_endpoints(), Options { timeout: POLL_TIMEOUT }).unwrap()
    }

    /// Returns a client that threads can share, once the cluster serves every kind of request.
    pub fn kv(&self) -> Kv {
        self.wait_for_features();
        Kv::with_options(self.endpoints(), Options { timeout: TIMEOUT }).unwrap()
    }

    fn running_nodes(&self) -> impl Iterator<Item = usize> {
        self.numbers().filter(|node| self.is_started(*node) && !self.node(*node).is_unlisted)
    }
}

/// Asking one node. These return `None` if the node does not respond.
impl Cluster {
    pub fn status(&self, node: usize) -> Option<NodeStatus> {
        let response = self.client().status(&self.client_address(node)).ok()?;
        Some(response.reply.node)
    }

    /// Returns the node's applied index, and the digest of its state at that index.
    pub fn applied(&self, node: usize) -> Option<(u64, u64)> {
        self.status(node).map(|status| (status.applied_index, status.state_digest))
    }

    /// Reads a key from the state of this node, and from no other.
    pub fn stale_read(&self, node: usize, key: &[u8]) -> Option<(Header, RangeReply)> {
        let mut range = Range::key(key.to_vec());
        range.options.consistency = Consistency::Stale;

        match call_once(&self.client_address(node), Rpc::Range(range))? {
            (header, RpcReply::Range(reply)) => Some((header, reply)),
            other => panic!("unexpected response: {other:?}"),
        }
    }

    /// Describes a node for a failed test.
    pub(super) fn describe(&self, node: usize) -> String {
        if !self.is_started(node) {
            return "stopped".into();
        }

        let status = self.client_with_timeout(POLL_TIMEOUT).status(&self.client_address(node));
        format!("{:?}", status.map(|response| response.reply.node))
    }
}

/// Waiting for the cluster.
impl Cluster {
    /// Waits for a leader, and returns its number.
    #[track_caller]
    pub fn leader(&self) -> usize {
        // A paused node must not use up the whole wait.
        let client = self.client_with_timeout(POLL_TIMEOUT);
        let status = |node| Some(client.status(&self.client_address(node)).ok()?.reply.node);

        wait_for("a leader", || {
            // A deposed leader keeps its role until it hears of the newer term.
            let statuses = self.running_nodes().filter_map(|node| Some((node, status(node)?)));
            let leaders = statuses.filter(|(_, status)| status.role == Role::Leader);
            leaders.max_by_key(|(_, status)| status.term).map(|(node, _)| node)
        })
    }

    /// Waits until the running nodes know that the cluster has raised its feature level. Until
    /// then, a new cluster rejects writes.
    #[track_caller]
    pub fn wait_for_features(&self) {
        for address in self.running_endpoints() {
            wait_for("the feature level", || store_time(&address));
        }
    }

    /// Returns the time of the store's clock on node 1, in milliseconds.
    #[track_caller]
    pub fn store_time(&self) -> u64 {
        wait_for("the store's time", || store_time(&self.client_address(1)))
    }

    /// Waits until all running nodes have the leader's applied index and state.
    #[track_caller]
    pub fn wait_until_equal(&self) {
        wait_for("equal states", || {
            let expected = self.applied(self.leader())?;
            self.running_nodes().all(|node| self.applied(node) == Some(expected)).then_some(())
        });
    }

    /// Waits until these node IDs are the voters, and there is no learner.
    #[track_caller]
    pub fn wait_for_voters(&self, voters: &[u64]) {
        wait_for(&format!("the voters {voters:?}"), || {
            let members = self.polling_client().membership().ok()?.reply;
            (members.voters == voters && members.learners.is_empty()).then_some(())
        });
    }

    /// Changes a cluster setting, and waits until the value is in force.
    #[track_caller]
    pub fn set(&self, setting: Setting, value: u64) {
        self.wait_for_features();
        let mut client = self.client();
        client.change_settings([(setting, Some(value))].into_iter().collect()).unwrap();

        wait_until("the new value", || {
            let [_, in_force] = client.settings().unwrap().reply;
            in_force.get(setting) == Some(value)
        });
    }
}
