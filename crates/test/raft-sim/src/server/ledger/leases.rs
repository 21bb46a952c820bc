//! The reference model's rules of time and leases.
//!
//! 1. The clock of the store never falls, and never runs ahead of real time.
//! 2. No lease expires before its TTL has passed since its last renewal was sent. Nor is a lease
//!    ever due to: that shows a fast clock even if another renewal comes in time.
//! 3. No key outlives its lease.
//! 4. No two leases expire in the same revision.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_proto::{Event, KeyValue, LeaseId, LeaseQuery, LeaseReply};
use kv_store::Store;
use raft_core::Time;

use super::requests::Origin;
use crate::server::Tally;
use crate::server::request::{Change, ClientRequest, Identified, LEASES};
use crate::violation::{Checked, check};

/// The leases as their holders see them.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The real time until which each existing lease must live.
    promised: BTreeMap<LeaseId, Duration>,
    /// The real time at which each lease was granted last.
    granted: BTreeMap<LeaseId, Duration>,
    /// The clock of the store after the previous command.
    clock: Duration,
    /// The time that has passed without being simulated.
    skipped: Duration,
}

impl Leases {
    pub(super) fn real_time(&self, now: Time) -> Duration {
        now.since(Time::ZERO) + self.skipped
    }

    /// Checks the store after a command, which has no origin if a leader has issued it.
    pub(super) fn observe(
        &mut self,
        store: &Store,
        origin: Option<Origin>,
        now: Time,
        tally: &mut Tally,
    ) -> Checked {
        let what = origin.map(|origin| match origin.what {
            ClientRequest::Identified(Identified { change, .. }) => ClientRequest::Write(change),
            other => other,
        });
        if let Some(ClientRequest::SkipTime { millis }) = what {
            self.skipped += Duration::from_millis(millis);
        }

        let now = self.real_time(now);
        let clock = Duration::from_millis(store.clock().now);
        let rule = "the clock of the store neither falls nor runs ahead";
        check((self.clock..=now).contains(&clock), rule, || {
            format!("it goes from {:?} to {clock:?} at {now:?}", self.clock)
        })?;
        self.clock = clock;

        for id in (1..=LEASES).map(LeaseId::new) {
            let lease = store.find_lease(&LeaseQuery::TimeToLive { id, keys: false }, 0);
            if let LeaseReply::Remaining { granted_millis, remaining_millis, .. } = lease {
                let is_new = !self.promised.contains_key(&id);
                if is_new {
                    self.granted.insert(id, now);
                }

                let restarts_ttl = is_new || what == Some(ClientRequest::Renew(id));
                if let Some(origin) = origin.filter(|_| restarts_ttl) {
                    tally.reach("leases renewed");
                    let until = self.promised.entry(id).or_default();
                    *until = (origin.sent + Duration::from_millis(granted_millis)).max(*until);
                }

                if let Some(&until) = self.promised.get(&id) {
                    check_end(id, now + Duration::from_millis(remaining_millis), until)?;
                }
            } else if let Some(until) = self.promised.remove(&id)
                && what != Some(ClientRequest::Write(Change::Revoke(id)))
                && !matches!(what, Some(ClientRequest::Standby(_)))
            {
                tally.reach("leases ended");
                check_end(id, now, until)?;
            }
        }
        Ok(())
    }

    /// Notes the response to a renewal, which has no entry while the leases are frozen.
    pub(super) fn promise(&mut self, id: LeaseId, sent: Duration, ttl: Duration) {
        // A renewal that was sent before the grant may be about an earlier lease with this id.
        let is_same = self.granted.get(&id).is_some_and(|granted| *granted < sent);
        if let Some(until) = self.promised.get_mut(&id).filter(|_| is_same) {
            *until = (sent + ttl).max(*until);
        }
    }

    /// Notes that the opening of a standby has renewed all leases.
    pub(super) fn promise_all(&mut self, until: Duration) {
        for promised in self.promised.values_mut() {
            *promised = until.max(*promised);
        }
    }

    /// Checks the events of one revision that a leader's own command has created.
    pub(super) fn check_expiry(events: &[Event]) -> Checked {
        let lease = |event: &Event| event.prev.as_ref().map(|pair| pair.lease);
        let is_one = events.windows(2).all(|pair| lease(&pair[0]) == lease(&pair[1]));
        check(is_one, "every lease expires in a revision of its own", || format!("{events:?}"))
    }

    pub(super) fn check_keys(&self, pairs: &[KeyValue]) -> Checked {
        let has_ended = |id| !self.promised.contains_key(&id);
        let left = pairs.iter().find(|pair| pair.lease.is_some_and(has_ended));
        check(left.is_none(), "no key outlives its lease", || format!("{left:?}"))
    }

    pub(super) fn count(&self) -> usize {
        self.promised.len()
    }
}

/// Checks rule 2 for a lease that ends at the real time `end`.
fn check_end(id: LeaseId, end: Duration, promised: Duration) -> Checked {
    check(end >= promised, "a lease lives as long as its client counts on it", || {
        format!("lease {id} ends at {end:?}, and is held until {promised:?}")
    })
}
