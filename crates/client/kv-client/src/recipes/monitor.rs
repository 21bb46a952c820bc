//! Watches the key of a lock that is held, so that the holder learns of its deletion immediately.
//!
//! Renewals do not reveal a deletion: a lease survives the deletion of its keys, and a revocation
//! only shows at the next renewal. Each lock that is held for longer than [`START_DELAY`] costs a
//! read and a watch.

use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use kv_proto::{EventKind, LeaseCommand, Revision, Watch};
use log::debug;

use crate::async_kv::AsyncKv;
use crate::background::{self, sleep};
use crate::error::Error;
use crate::lease::{Lease, WeakLease};
use crate::recipes::queue::backoff;

/// A lock that is released sooner never opens a watch.
const START_DELAY: Duration = Duration::from_millis(50);

/// Starts to monitor the key that was created at revision `token`.
pub(super) fn start(kv: &AsyncKv, key: &[u8], token: Revision, lease: &Lease) {
    let margin = lease.ttl() / 10;
    let kv = kv.clone();
    let key = key.to_vec();
    let lease = lease.downgrade();

    background::spawn(async move {
        let monitor = async {
            let mut backoff = backoff();
            sleep(START_DELAY).await;
            while let Err(error) = deleted(&kv, &key, token).await {
                debug!("cannot watch the key of a lock, retrying: {error}");
                sleep(backoff.next_wait()).await;
            }
            lease.end();
        };

        lease.ended().or(monitor).await;
        revoke(&kv, &lease, margin).await;
    });
}

/// Waits until the key is deleted.
async fn deleted(kv: &AsyncKv, key: &[u8], token: Revision) -> Result<(), Error> {
    let read = kv.session().get(key).await?;
    if read.reply.is_some_and(|entry| entry.create_revision == token) {
        let mut deletions = Watch::key(key);
        deletions.options.only = Some(EventKind::Delete);
        kv.watch_after(deletions, read.header.revision).recv().await.transpose()?;
    }
    Ok(())
}

/// Revokes the lease of a lost lock that its holder has not dropped yet. The key may have survived
/// an outage, and would block the next holder for another TTL.
async fn revoke(kv: &AsyncKv, lease: &WeakLease, margin: Duration) {
    let lost_at = Instant::now();
    let mut backoff = backoff();

    while lease.needs_revoking() {
        // The holder is told of an expiry this much early, so that it has time to stop its work.
        if let Some(left) = margin.checked_sub(lost_at.elapsed()) {
            sleep(left.min(backoff.next_wait())).await;
            continue;
        }

        let revoked = kv.change_leases(&LeaseCommand::Revoke { id: lease.id() }).await;
        if !revoked.is_err_and(|error| error.is_temporary()) {
            return;
        }
        sleep(backoff.next_wait()).await;
    }
}
