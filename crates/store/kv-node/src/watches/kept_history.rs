//! [`KeptHistory`]: delays the removal of compacted changes that watches still have to report.
//!
//! A compaction may directly follow a change, long before the hub has read it: after a large
//! deletion, for example. The client is not to blame, so its watch must not end. But history cannot
//! wait for a client that has stopped reading. So it stays for [`GRACE_TICKS`] after its
//! compaction, and for longer only while a large revision is being sent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use kv_proto::Revision;
use kv_store::{Pin, Pins};

use super::scan::before;

/// How long compacted changes stay, in calls of [`KeptHistory::tick`], five seconds apart.
const GRACE_TICKS: u32 = 6;

#[derive(Debug)]
pub(super) struct KeptHistory {
    pins: Pins,
    pin: Option<Pin>,
    /// The compacted revision at each of the last ticks.
    compacted: VecDeque<Revision>,
    claims: BTreeMap<Revision, Weak<AtomicU32>>,
}

/// Keeps the changes of one revision and their previous pairs, as long as it is renewed.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    idle_ticks: Arc<AtomicU32>,
}

impl Claim {
    pub(super) fn renew(&self) {
        self.idle_ticks.store(0, Ordering::Relaxed);
    }
}

impl KeptHistory {
    pub(super) fn new(pins: Pins) -> Self {
        Self { pins, pin: None, compacted: VecDeque::new(), claims: BTreeMap::new() }
    }

    /// Keeps everything that is not compacted, until the next [`follow`](Self::follow). Must
    /// precede the choice of a new watch's position.
    pub(super) fn keep_all(&mut self) {
        let all = self.pins.pin();
        if self.pin.as_ref().is_none_or(|pin| all.revision() < pin.revision()) {
            self.pin = Some(all);
        }
    }

    /// Keeps the changes after `reported`, up to which all watches have reported everything.
    pub(super) fn follow(&mut self, reported: Option<Revision>) {
        let expired = self.compacted.front().copied().unwrap_or_default();
        let for_watches = reported.map(|reported| reported.max(expired));

        // An expired claim stays in the map, because its client may continue before a compaction.
        let oldest_claim = self.claims.iter().find(|(_, claim)| is_live(claim));
        let for_claims = oldest_claim.map(|(revision, _)| before(*revision));

        let needed = for_watches.into_iter().chain(for_claims).min();
        if self.pin.as_ref().map(Pin::revision) != needed {
            self.pin = needed.map(|revision| self.pins.pin_at(revision));
        }
    }

    /// Returns a claim to a revision that is being reported. It counts from the next `follow` on.
    pub(super) fn claim(&mut self, revision: Revision) -> Claim {
        while self.claims.first_entry().is_some_and(|it| it.get().strong_count() == 0) {
            self.claims.pop_first();
        }

        let shared = self.claims.entry(revision).or_default();
        let claim = Claim { idle_ticks: shared.upgrade().unwrap_or_default() };
        *shared = Arc::downgrade(&claim.idle_ticks);
        claim.renew();
        claim
    }

    pub(super) fn tick(&mut self, compacted: Revision) {
        if self.compacted.len() > GRACE_TICKS as usize {
            self.compacted.pop_front();
        }
        // Until the first period is over, nothing has expired.
        self.compacted.resize(GRACE_TICKS as usize, Revision::ZERO);
        self.compacted.push_back(compacted);

        self.claims.retain(|_, claim| claim.strong_count() > 0);
        for idle_ticks in self.claims.values().filter_map(Weak::upgrade) {
            idle_ticks.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn is_live(claim: &Weak<AtomicU32>) -> bool {
    claim.upgrade().is_some_and(|idle_ticks| idle_ticks.load(Ordering::Relaxed) <= GRACE_TICKS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets ticks pass after a compaction at revision 100, and returns the pinned revision.
    fn pinned_after(kept: &mut KeptHistory, ticks: u32, reported: Option<u64>) -> Option<u64> {
        (0..ticks).for_each(|_| kept.tick(Revision::new(100)));
        kept.follow(reported.map(Revision::new));
        kept.pin.as_ref().map(|pin| pin.revision().get())
    }

    #[test]
    fn a_watch_that_lags_keeps_compacted_history_for_a_while() {
        let mut kept = KeptHistory::new(Pins::default());
        assert_eq!(pinned_after(&mut kept, 0, Some(7)), Some(7));
        assert_eq!(pinned_after(&mut kept, GRACE_TICKS, Some(8)), Some(8));
        assert_eq!(pinned_after(&mut kept, 1, Some(8)), Some(100));
        assert_eq!(pinned_after(&mut kept, 0, None), None);
    }

    #[test]
    fn a_claim_lasts_while_it_is_renewed_and_exists() {
        let mut kept = KeptHistory::new(Pins::default());
        let first = kept.claim(Revision::new(10));
        let second = kept.claim(Revision::new(20));
        for _ in 0..3 {
            assert_eq!(pinned_after(&mut kept, GRACE_TICKS, Some(200)), Some(9));
            first.renew();
            second.renew();
        }
        drop(first);
        assert_eq!(pinned_after(&mut kept, GRACE_TICKS, Some(200)), Some(19));
        assert_eq!(pinned_after(&mut kept, 3, Some(200)), Some(200));
        second.renew();
        assert_eq!(pinned_after(&mut kept, 0, Some(200)), Some(19));
    }
}
