//! [`Screening`]: keeps writes beyond a quota by prefix or a share of the leases out of the log.
//!
//! Only the store knows whether a put creates or enlarges a key. So a write with a put under a
//! closed prefix first goes to the apply thread, like a linearizable read:
//!
//! ```text
//! Call::Write --> Query::Screen --> Store::screen --+--> the rejection is the response
//!                                                   +--> Query::Screened --> the log
//! ```
//!
//! While leases are scarce, every grant goes the same way: only the store knows their owners.
//!
//! Such a write takes one more round of heartbeats, and writes that were sent after it may overtake
//! it. The store checks it again when it is applied. An earlier attempt of a rejected write may
//! still be applied, but then its client is in doubt, and [asks the log](kv_proto::retry).

use std::sync::Arc;

use kv_proto::{LeaseCommand, LogCommand, Write};
use kv_store::QuotaTable;

use super::{Call, Query};

#[derive(Debug, Default)]
pub(super) struct Screening {
    pub(super) quotas: Arc<QuotaTable>,
    pub(super) are_leases_scarce: bool,
    /// A follower only sends the client to the leader.
    pub(super) is_leader: bool,
}

impl Screening {
    /// Replaces a write that must be screened by its query, and one that has passed by the write.
    #[inline]
    pub(super) fn route(&self, call: &mut Call) {
        match call {
            Call::Write(command) if self.is_leader && self.may_reject(command) => {
                *call = Query::Screen(command.clone()).into_call();
            }
            Call::Local(Query::Screened(command)) => *call = Call::Write(command.clone()),
            _ => {}
        }
    }

    #[inline]
    fn may_reject(&self, command: &[u8]) -> bool {
        self.quotas.may_reject(command) || self.are_leases_scarce && is_grant(command)
    }
}

fn is_grant(command: &[u8]) -> bool {
    if LogCommand::is_plain(command) {
        return false;
    }

    matches!(
        LogCommand::decode(command),
        Ok(LogCommand::Write(Write::Lease(LeaseCommand::Grant { .. }))
            | LogCommand::Identified(_, Write::Lease(LeaseCommand::Grant { .. })))
    )
}
