//! [`Connections`]: the connections on which a node polls the other members.
//!
//! The connections stay open between rounds, because a TLS handshake costs several times the
//! traffic of a poll.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kv_client::{Answer, Connection, ConnectionError, Deadline};
use kv_proto::{AdminCall, Rpc, RpcReply};

use crate::cluster::node_calls::NodeCalls;

/// At most one connection to each member.
#[derive(Debug)]
pub(super) struct Connections {
    calls: NodeCalls,
    timeout: Duration,
    open: BTreeMap<u64, Connection>,
}

impl Connections {
    pub(super) fn new(calls: NodeCalls, timeout: Duration) -> Self {
        Self { calls, timeout, open: BTreeMap::new() }
    }

    /// Closes the connections that are no longer needed.
    pub(super) fn retain(&mut self, is_needed: impl Fn(u64) -> bool) {
        self.open.retain(|id, _| is_needed(*id));
    }

    /// Sends a call to a member, which may be this node. Makes one attempt.
    pub(super) fn call(
        &mut self,
        id: u64,
        call: Rpc<'_>,
    ) -> Result<Answer<RpcReply>, ConnectionError> {
        if id == self.calls.node_id {
            return self.calls.call(&call, self.timeout);
        }

        let mut connection = self.take(id)?;
        let response = connection.call(call, &Deadline::after(self.timeout))?;
        self.open.insert(id, connection);
        Ok(response)
    }

    /// Returns the open connection to a member if it still works, or else a new connection.
    fn take(&mut self, id: u64) -> Result<Connection, ConnectionError> {
        if let Some(mut connection) = self.open.remove(&id) {
            match self.probe(id, &mut connection) {
                Ok(()) => return Ok(connection),
                // A second wait for this member would delay the polls of the others.
                Err(error @ ConnectionError::TimedOut) => return Err(error),
                // The member may have restarted since the last round.
                Err(_) => {}
            }
        }

        self.calls.connect(id, self.timeout)
    }

    /// Measures the round trip, with a request that waits for neither a disk nor the event loop.
    fn probe(&self, id: u64, connection: &mut Connection) -> Result<(), ConnectionError> {
        let sent_at = Instant::now();
        let deadline = Deadline::after(self.timeout);
        let result = connection.call(Rpc::Admin(AdminCall::Timeline), &deadline);

        if matches!(result, Ok(_) | Err(ConnectionError::TimedOut)) {
            self.calls.round_trips.of(id).add(sent_at.elapsed());
        }
        result.map(drop)
    }
}
