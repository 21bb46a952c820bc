//! [`NodeCalls`]: sends requests of this node to a member, or to the current leader.
//!
//! Other members are reached on the Raft port, whose handshake checks cluster, timeline and node
//! id. Their client addresses are for clients: from here, such an address may lead nowhere, or to
//! another cluster.

use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use handoff::Sender;
use kv_client::{Answer, Connection, ConnectionError, Deadline};
use kv_gateway::Relay;
use kv_node::admission::inspect;
use kv_node::known_timeline::KnownTimeline;
use kv_node::replica::{Event, Inspection};
use kv_proto::{Caller, Consistency, Member, Rpc, RpcReply};
use raft_core::NodeId;
use raft_net_tcp::Requests;

use crate::cluster::round_trips::RoundTrips;

/// The routes from this node to the members.
#[derive(Clone, Debug)]
pub(crate) struct NodeCalls {
    pub(crate) node_id: u64,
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

        let mut connection = self.connect(member.id, timeout)?;
        connection.call(call, &Deadline::after(timeout))
    }

    /// Opens a connection to another member. Nothing but handshakes is sent before it is certain
    /// that the connection leads to that member.
    pub(crate) fn connect(
        &self,
        id: u64,
        timeout: Duration,
    ) -> Result<Connection, ConnectionError> {
        let stream = self
            .network
            .connect(NodeId::new(id))
            .map_err(|why| ConnectionError::Unreachable(why.to_string()))?;

        let greeted_at = Instant::now();
        let connection = Connection::over(stream, &Deadline::after(timeout));
        if matches!(connection, Ok(_) | Err(ConnectionError::TimedOut)) {
            self.round_trips.of(id).add(greeted_at.elapsed());
        }
        connection
    }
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
