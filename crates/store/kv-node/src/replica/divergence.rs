//! [`Divergence`]: restricts a node whose state differs from that of the other nodes.
//!
//! The state of a node is corrupt if a majority agrees on another one. Such a node remains a
//! member: it keeps its log, votes and acknowledges entries, because nothing is known against its
//! log. But it serves no client from its state, and if it leads, it transfers its leadership until
//! that succeeds.

use std::time::Duration;

use kv_proto::admin::ReportTopic;
use kv_proto::{AdminCall, Difference, RpcError};
use raft_core::Time;

use super::{Call, Query};

/// The time between two attempts of a corrupt leader to transfer its leadership.
const TRANSFER_PAUSE: Duration = Duration::from_secs(1);

/// The known difference between this node's state and that of the others.
#[derive(Clone, Debug)]
pub(crate) struct Divergence {
    node: u64,
    difference: Option<Difference>,
    next_transfer_at: Time,
}

impl Divergence {
    pub(crate) fn new(node: u64) -> Self {
        Self { node, difference: None, next_transfer_at: Time::ZERO }
    }

    /// Sets the difference that was found, or `None` if the states are equal again.
    pub(crate) fn learn(&mut self, difference: Option<Difference>) {
        self.difference = difference;
    }

    pub(crate) fn difference(&self) -> Option<Difference> {
        self.difference.clone()
    }

    /// Returns an index at which the state is corrupt: a majority has another digest there. (The
    /// wire format calls this outvoted.)
    pub(crate) fn corrupt_at(&self) -> Option<u64> {
        self.difference.as_ref().filter(|it| it.is_outvoted).map(|it| it.index)
    }

    /// Rejects an operation that needs a correct state. A backup of the local state is
    /// allowed, so that a corrupt state can be examined.
    pub(crate) fn check(&self, call: &Call) -> Result<(), RpcError> {
        let Some(index) = self.corrupt_at() else { return Ok(()) };
        match call {
            Call::Local(
                Query::Status(_)
                | Query::Digests(_)
                | Query::Backup(_)
                | Query::Inspect(..)
                | Query::Health(_)
                // Only this tells a user without the role root that the state is corrupt.
                | Query::Admin(AdminCall::Report(ReportTopic::Node)),
            ) => Ok(()),
            // A client must be able to log in for the queries above.
            Call::Read(query) if query.is_login() => Ok(()),
            _ => Err(RpcError::Diverged { node: self.node, index }),
        }
    }

    /// Returns true if this node must now transfer its leadership, if it leads.
    pub(crate) fn must_transfer_leadership(&mut self, now: Time) -> bool {
        if self.corrupt_at().is_none() || now < self.next_transfer_at {
            return false;
        }
        self.next_transfer_at = now + TRANSFER_PAUSE;
        true
    }
}
