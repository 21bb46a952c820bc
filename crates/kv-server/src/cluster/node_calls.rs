//! [`NodeCalls`]: sends requests of this node to a member, or to the current leader.
//!
//! Other members are reached on the Raft port, whose handshake checks cluster, timeline and node
//! id. Their client addresses are for clients: from here, such an address may lead nowhere, or to
//! another cluster. It is used only for a member before version 0.1.2, which has no other way.

use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use handoff::Sender;
use kv_client::{Answer, Connection, ConnectionError, Deadline};
use kv_gateway::Relay;
use kv_node::admission::inspect;
use kv_node::known_timeline::KnownTimeline;
use kv_node::replica::{Event, Inspection};
use kv_proto::{
    Caller, Consistency, Error, Member, Rpc, RpcReply, TIMELINE_SINCE_VERSION, Welcome,
};
use raft_core::NodeId;
use raft_net_tcp::{Requests, RequestsError};

use crate::cluster::round_trips::RoundTrips;

/// The routes from this node to the members.
#[derive(Clone, Debug)]
pub(crate) struct NodeCalls {
    pub(crate) node_id: u64,
    pub(crate) cluster_id: u64,
    pub(crate) timeline: KnownTimeline,
    pub(crate) network: Requests,
    /// Leads to the event loop of this node, and from there to the leader.
    pub(crate) relay: Relay,
    pub(crate) round_trips: RoundTrips,
    /// The timeout for the node's own requests, which take as long as those of clients.
    pub(crate) timeout: Duration,
}

impl NodeCalls {
    /// Sends a call to this node, which forwards it if only the leader can execute it. Makes one
    /// attempt.
    pub(crate) fn call(
        &self,
        call: &Rpc<'_>,
        timeout: Duration,
    ) -> Result<Answer<RpcReply>, ConnectionError> {
        let (sender, result) = bounded(1);
        self.relay.send(Caller::Local, call.to_body()?, timeout, move |done| _ = sender.send(done));

        let done = result.recv_timeout(timeout).map_err(|_| ConnectionError::TimedOut)?;
        Ok(done.map(|(header, reply)| Answer { header, reply })?)
    }

    /// Sends a call to a member, which may be this node. Makes one attempt.
    pub(crate) fn call_member(
        &self,
        member: &Member,
        call: Rpc<'_>,
        timeout: Duration,
    ) -> Result<Answer<RpcReply>, ConnectionError> {
        if member.id == self.node_id {
            return self.call(&call, timeout);
        }

        let mut connection = self.connect(member.id, member.client_address.as_deref(), timeout)?;
        connection.call(call, &Deadline::after(timeout))
    }

    /// Sends a call to the leader, also if this node does not know which member that is.
    pub(crate) fn call_leader(
        &self,
        members: &[Member],
        call: &Rpc<'_>,
        timeout: Duration,
    ) -> Result<Answer<RpcReply>, ConnectionError> {
        let mut result = self.call(call, timeout);
        if matches!(result, Err(ConnectionError::Refused(Error::NoLeader))) {
            for member in members.iter().filter(|member| member.id != self.node_id) {
                result = self.call_member(member, call.clone(), timeout);
                if result.is_ok() {
                    break;
                }
            }
        }
        result
    }

    /// Opens a connection to another member. Nothing but handshakes is sent before it is certain
    /// that the connection leads to that member.
    pub(crate) fn connect(
        &self,
        id: u64,
        client_address: Option<&str>,
        timeout: Duration,
    ) -> Result<Connection, ConnectionError> {
        let unreachable = |why: String| Err(ConnectionError::Unreachable(why));
        let address = match self.network.connect(NodeId::new(id)) {
            Ok(stream) => {
                let greeted_at = Instant::now();
                let connection = Connection::over(stream, &Deadline::after(timeout));
                if matches!(connection, Ok(_) | Err(ConnectionError::TimedOut)) {
                    self.round_trips.of(id).add(greeted_at.elapsed());
                }
                return connection;
            }
            // A cluster with a timeline has no member of a release before 0.1.2.
            Err(RequestsError::Unsupported) if self.timeline.id().is_none() => client_address,
            Err(why) => return unreachable(why.to_string()),
        };

        let Some(address) = address else {
            return unreachable(format!("the client address of node {id} is not known"));
        };
        let connection = Connection::open(address, &Deadline::after(timeout))?;
        if !is_earlier_member(connection.welcome(), self.cluster_id, id) {
            return unreachable(format!("{address} is not node {id} of this cluster"));
        }
        Ok(connection)
    }
}

/// Returns true if a welcome is that of the expected member of a release before 0.1.2. A current
/// node with the same ids may belong to a separately bootstrapped cluster.
fn is_earlier_member(welcome: &Welcome, cluster_id: u64, node_id: u64) -> bool {
    welcome.cluster_id == cluster_id
        && welcome.node_id == node_id
        && welcome.version < TIMELINE_SINCE_VERSION
}

/// Inspects the node for one of its own threads, and waits for the result. Returns `None` if the
/// node cannot respond now.
pub(crate) fn inspect_now<T: Send + 'static>(
    events: &Sender<Event>,
    consistency: Consistency,
    inspector: impl Fn(&Inspection<'_>) -> T + Send + Sync + 'static,
) -> Option<T> {
    /// Long enough for the round of heartbeats of the slowest timing preset.
    const TIMEOUT: Duration = Duration::from_secs(10);

    let (sender, result) = crossbeam_channel::bounded(1);
    let send = move |node: Inspection<'_>| _ = sender.try_send(inspector(&node));
    inspect(Caller::Local, events, consistency, TIMEOUT, send);
    result.recv().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_address_must_lead_to_the_expected_node_of_an_earlier_release() {
        let is_accepted = |version, cluster_id, node_id| {
            let limits = kv_proto::Limits::default();
            let server = String::new();
            is_earlier_member(&Welcome { version, cluster_id, node_id, limits, server }, 7, 2)
        };
        assert!(is_accepted(5, 7, 2));
        assert!(!is_accepted(5, 8, 2), "another cluster");
        assert!(!is_accepted(5, 7, 3), "another member");
        assert!(!is_accepted(6, 7, 2), "not the node that rejected the Raft port");
    }
}
