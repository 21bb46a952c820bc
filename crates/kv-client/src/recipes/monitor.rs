//! Watches the key of a lock that is held, so that the holder learns of its deletion immediately.
//!
//! Renewals cannot tell: a lease survives the deletion of its keys, and a revocation only shows at
//! the next renewal. Each lock that is held for longer than a moment costs a thread and a watch.

use std::thread;
use std::time::{Duration, Instant};

use kv_proto::{EventKind, LeaseCommand, Revision, Watch};
use log::{debug, warn};

use crate::error::Error;
use crate::kv::Kv;
use crate::lease::{Lease, WeakLease};

/// A lock that is released sooner never opens a watch.
const START_DELAY: Duration = Duration::from_millis(50);

/// How often the thread checks whether it is still needed, and the pause between retries.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts to monitor the key that was created at revision `token`.
pub(super) fn start(kv: &Kv, key: &[u8], token: Revision, lease: &Lease) {
    let margin = lease.ttl() / 10;
    let (kv, key, lease) = (kv.clone(), key.to_vec(), lease.downgrade());
    let monitor = move || {
        let mut pause = START_DELAY;
        while !lease.wait_for_end(pause) {
            if let Err(error) = watch(&kv, &key, token, &lease) {
                debug!("cannot watch the key of a lock, retrying: {error}");
            }
            pause = POLL_INTERVAL;
        }
        revoke(&kv, &lease, margin);
    };
    if let Err(error) = thread::Builder::new().name("kv-client lock".into()).spawn(monitor) {
        warn!("cannot start a thread, so a deletion of the lock's key will go unnoticed: {error}");
    }
}

/// Returns when the lease has ended, and ends it when the key is deleted.
fn watch(kv: &Kv, key: &[u8], token: Revision, lease: &WeakLease) -> Result<(), Error> {
    let read = kv.with(|client| client.get(key))?;
    if read.reply.is_some_and(|entry| entry.create_revision == token) {
        let mut deletions = Watch::key(key).from_revision(read.header.revision.next());
        deletions.options.only = Some(EventKind::Delete);
        let mut watcher = kv.watch(deletions)?;
        while !lease.wait_for_end(Duration::ZERO) && watcher.next_within(POLL_INTERVAL)?.is_none() {
        }
    }
    lease.end();
    Ok(())
}

/// Revokes the lease of a lost lock that its holder has not dropped yet. The key may have survived
/// an outage, and would block the next holder for another TTL.
fn revoke(kv: &Kv, lease: &WeakLease, margin: Duration) {
    let lost_at = Instant::now();
    while lease.needs_revoking() {
        // The holder is told of an expiry this much early, so that it has time to stop its work.
        if lost_at.elapsed() >= margin {
            let revoked = kv.change_leases(&LeaseCommand::Revoke { id: lease.id() });
            if !revoked.is_err_and(|error| error.is_temporary()) {
                return;
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}
