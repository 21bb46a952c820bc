//! Finds clients that still renew leases in etcd. A renewal changes no revision, only a TTL.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use etcd_migrate::Etcd;

use crate::failure::Failure;

/// How long the TTLs are observed. Slower renewals go unseen.
const MAX_DURATION: Duration = Duration::from_secs(5);

/// Also without leases, a forgotten writer gets this long to show itself.
const MIN_DURATION: Duration = Duration::from_secs(1);

/// After this time, the TTL of an abandoned lease has fallen by more than any rounding.
const FALL_DURATION: Duration = Duration::from_secs(4);

const INTERVAL: Duration = Duration::from_millis(250);

/// So many leases can be read several times. etcd first lists those that expire soonest.
const MAX_LEASES: usize = 2000;

/// The number of leases between two looks at the clock.
const BATCH_LEASES: usize = 100;

/// Returns the ID of a lease that is renewed within the next seconds.
pub(super) fn find(etcd: &mut Etcd) -> Result<Option<u64>, Failure> {
    let mut ids = etcd.lease_ids()?;
    ids.truncate(MAX_LEASES);

    let began = Instant::now();
    let mut ttls = BTreeMap::new();
    while !ids.is_empty() || began.elapsed() < MIN_DURATION {
        for batch in ids.chunks(BATCH_LEASES) {
            let elapsed = began.elapsed();
            if elapsed + INTERVAL > MAX_DURATION {
                return Ok(None);
            }

            for lease in etcd.lease_times(batch)? {
                let id = lease.id.cast_unsigned();
                let has_risen = ttls.insert(id, lease.ttl).is_some_and(|ttl| lease.ttl > ttl);
                // TTLs are whole seconds, so frequent renewals show no rise.
                let stays_full = elapsed > FALL_DURATION && lease.ttl + 1 >= lease.granted_ttl;
                if lease.ttl > 0 && (has_risen || stays_full) {
                    return Ok(Some(id));
                }
            }
        }

        // An expired lease has a negative TTL.
        ids.retain(|id| ttls.get(id).is_some_and(|ttl| *ttl >= 0));
        thread::sleep(INTERVAL);
    }
    Ok(None)
}
