//! Flows for fair queuing: when the queue of writes is long, the writes of a flow share one turn.
//!
//! Flows belong to connections, so a client with many connections gets many shares. Each connection
//! has a second flow for its lease renewals, so a renewal can overtake the grant of its lease,
//! unless the client waits for the grant's response. A follower shares its connections to the
//! leader by the same flows.

use std::hash::{DefaultHasher, Hash, Hasher};

use kv_proto::{LeaseCommand, LogCommand, Source, Write};

use super::RequestId;

/// The two flows of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlowKind {
    /// Lease renewals are small, so in a flow of their own they overtake every backlog. A flood of
    /// them still gets only one share.
    Renewals,
    Ordinary,
}

/// Returns the id of the ordinary flow of a client's connection.
pub fn flow(source: Source, connection: u64) -> u64 {
    flow_of_kind(source, connection, FlowKind::Ordinary)
}

fn flow_of_kind(source: Source, connection: u64, kind: FlowKind) -> u64 {
    let mut hasher = DefaultHasher::new();
    (source, connection, kind == FlowKind::Renewals).hash(&mut hasher);
    hasher.finish()
}

/// Returns the flow of a write. An operator's changes of members, settings and users have none.
pub(super) fn of_write(waiter: &RequestId, command: &[u8]) -> Option<u64> {
    let is_plain = LogCommand::feature_level(command) == 0 || LogCommand::is_plain(command);
    if is_plain {
        return Some(flow(waiter.source, waiter.connection));
    }

    let is_renewal = match LogCommand::decode(command) {
        Ok(LogCommand::Cluster(_)) => return None,
        Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) => {
            matches!(write, Write::Lease(LeaseCommand::Renew { .. }))
        }
        _ => false,
    };
    let kind = if is_renewal { FlowKind::Renewals } else { FlowKind::Ordinary };
    Some(flow_of_kind(waiter.source, waiter.connection, kind))
}
