//! [`Renewals`]: the lease renewals that wait for a command.
//!
//! A client renews each of its leases separately, so renewals that arrive together share a command.

use std::sync::{Mutex, PoisonError};

use kv_proto::lease::MAX_RENEWALS;
use kv_proto::{Caller, Header, LeaseId, RpcError};
use tokio::sync::{Notify, oneshot};

/// The queue of one thread.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    queued: Mutex<Vec<Renewal>>,
    pub(super) has_queued: Notify,
}

#[derive(Debug)]
pub(super) struct Renewal {
    pub(super) caller: Caller,
    pub(super) id: LeaseId,
    pub(super) response: oneshot::Sender<Renewed>,
}

/// The TTL of a lease in milliseconds; 0 for a lease that does not exist.
pub(super) type Renewed = Result<(Header, u64), RpcError>;

impl Renewals {
    pub(super) fn push(&self, renewal: Renewal) {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner).push(renewal);
        self.has_queued.notify_one();
    }

    /// Takes the oldest renewals, as many as one command can hold.
    pub(super) fn take(&self) -> Vec<Renewal> {
        let mut queued = self.queued.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = queued.len().min(MAX_RENEWALS);
        queued.drain(..taken).collect()
    }
}
