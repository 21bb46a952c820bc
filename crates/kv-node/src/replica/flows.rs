//! Flows for fair queuing: when the queue of writes is long, the writes of a flow share one turn.

use std::hash::{DefaultHasher, Hash, Hasher};

use kv_proto::{LeaseCommand, LogCommand, Source, Write};

use super::RequestId;

/// Returns the flow of a client's connection. Its renewals have a flow of their own: they are
/// small, so they overtake every backlog, and a flood of them still gets only one share.
pub fn flow(source: Source, connection: u64, is_renewal: bool) -> u64 {
    let mut hasher = DefaultHasher::new();
    (source, connection, is_renewal).hash(&mut hasher);
    hasher.finish()
}

/// Returns the flow of a write. An operator's changes of members, settings and users have none.
pub(super) fn of_write(waiter: &RequestId, command: &[u8]) -> Option<u64> {
    let is_plain = LogCommand::feature_level(command) == 0 || LogCommand::is_plain(command);
    if is_plain {
        return Some(flow(waiter.source, waiter.connection, false));
    }

    let is_renewal = match LogCommand::decode(command) {
        Ok(LogCommand::Cluster(_)) => return None,
        Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) => {
            matches!(write, Write::Lease(LeaseCommand::Renew { .. }))
        }
        _ => false,
    };
    Some(flow(waiter.source, waiter.connection, is_renewal))
}
