//! [`Renewals`]: the lease renewals that wait for a command.
//!
//! A client renews each of its leases separately, so renewals that arrive together share a command.
//! If they are too many for that, their connections take turns.

use std::sync::{Mutex, PoisonError};

use kv_node::replica::{RequestId, flow};
use kv_proto::lease::MAX_RENEWALS;
use kv_proto::{Caller, Header, LeaseId, RpcError};
use pacing::FairQueue;
use tokio::sync::{Notify, oneshot};

/// The queue of one thread.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    queued: Mutex<FairQueue<Renewal>>,
    pub(crate) has_queued: Notify,
}

#[derive(Debug)]
pub(crate) struct Renewal {
    pub(crate) caller: Caller,
    pub(crate) id: LeaseId,
    pub(crate) response: oneshot::Sender<Renewed>,
}

/// The TTL of a lease in milliseconds; 0 for a lease that does not exist.
pub(crate) type Renewed = Result<(Header, u64), RpcError>;

impl Renewals {
    pub(crate) fn push(&self, renewal: Renewal) {
        let flow = flow(renewal.caller.source(), RequestId::GATEWAY);
        self.queued.lock().unwrap_or_else(PoisonError::into_inner).push(flow, 1, renewal);
        self.has_queued.notify_one();
    }

    /// Takes the renewals whose turn it is, as many as one command can hold.
    pub(crate) fn take(&self) -> Vec<Renewal> {
        let mut queued = self.queued.lock().unwrap_or_else(PoisonError::into_inner);
        std::iter::from_fn(|| queued.pop()).take(MAX_RENEWALS).collect()
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::Principal;

    use super::*;

    #[test]
    fn a_renewal_does_not_wait_for_the_backlog_of_another_connection() {
        let renewals = Renewals::default();
        let push = |port: u16| {
            let caller = Caller::Client(([127, 0, 0, 1], port).into(), Principal::Anonymous);
            let id = LeaseId::new(port.into());
            renewals.push(Renewal { caller, id, response: oneshot::channel().0 });
        };
        (0..=MAX_RENEWALS).for_each(|_| push(1));
        push(2);

        let taken = renewals.take();

        assert_eq!(taken.len(), MAX_RENEWALS);
        assert!(taken.iter().any(|renewal| renewal.id.get() == 2));
    }
}
