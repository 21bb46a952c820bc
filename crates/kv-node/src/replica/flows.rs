//! Which writes share a turn when a queue is long.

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
    let is_renewal = match (!is_plain).then(|| LogCommand::decode(command)) {
        Some(Ok(LogCommand::Cluster(_))) => return None,
        Some(Ok(LogCommand::Write(write) | LogCommand::Identified(_, write))) => {
            matches!(write, Write::Lease(LeaseCommand::Renew { .. }))
        }
        _ => false,
    };
    Some(flow(waiter.source, waiter.connection, is_renewal))
}
