//! [`Lane`]: keeps lease renewals apart from all other requests.
//!
//! A request that waits behind a backlog is merely late, but a late renewal costs its client a lock
//! or a leadership. So wherever requests wait in order of arrival, or share a limit, renewals have
//! their own:
//!
//! - the permits for requests in flight at this node (`dispatch`);
//! - the memory of native requests that this node forwards (`relay`);
//! - the connection to the leader (`calls`). The leader stops reading a connection that has too
//!   much in flight, so an order on this node would not be enough.
//!
//! At the leader, renewals have [flows](kv_node::replica::flow) of their own. Their responses
//! overtake the other content of an HTTP/2 connection.

use kv_proto::lease::MAX_RENEWALS;
use kv_proto::{LeaseCommand, Rpc, Write};

/// More than the largest renewal takes. Larger writes are not decoded once more.
const MAX_RENEWAL_BYTES: usize = 16 * MAX_RENEWALS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Ordinary,
    Renewals,
}

impl Lane {
    pub(crate) fn of(call: &Rpc<'_>) -> Self {
        // A renewal never has a write ID, as nearly all other writes do.
        let is_renewal = matches!(call, Rpc::Write(bytes) if is_renewal(bytes));
        if is_renewal { Self::Renewals } else { Self::Ordinary }
    }
}

/// One value for each lane.
#[derive(Clone, Debug)]
pub(crate) struct Lanes<T> {
    pub(crate) ordinary: T,
    pub(crate) renewals: T,
}

impl<T> Lanes<T> {
    pub(crate) fn get(&self, lane: Lane) -> &T {
        match lane {
            Lane::Ordinary => &self.ordinary,
            Lane::Renewals => &self.renewals,
        }
    }
}

fn is_renewal(write: &[u8]) -> bool {
    write.len() <= MAX_RENEWAL_BYTES
        && matches!(Write::decode(write), Ok(Write::Lease(LeaseCommand::Renew { .. })))
}
