//! The leases: how long each lives, and which ends next.
//!
//! Nearly all changes are renewals, of leases in no particular order. In a large table each of them
//! waits for memory at every level of a tree, so a renewal walks through none: it finds the lease
//! by a hash, and moves it between two linked lists.
//!
//! Invariant: no result depends on the slot of a lease, on its place in a list, or on the order of
//! the hash map. All of these differ between replicas.

use std::collections::{BTreeMap, HashMap};
use std::iter;
use std::ops::Bound;

use kv_proto::LeaseId;

/// A lease, in milliseconds of the store's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    /// How long it lives after it was granted or renewed.
    pub(crate) ttl: u64,
    /// The time that ends it.
    pub(crate) ends_at: u64,
}

impl Lease {
    /// Returns a lease that was granted or renewed at this time.
    pub(crate) fn renewed(ttl: u64, now: u64) -> Self {
        // The clock counts whole milliseconds: up to one more has passed already.
        Self { ttl, ends_at: now.saturating_add(ttl).saturating_add(1) }
    }
}

/// All leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    slots: Vec<Slot>,
    /// The slots whose lease has ended.
    free: Vec<SlotId>,
    /// The slot of each lease. Never iterated.
    by_id: HashMap<LeaseId, SlotId>,
    /// The same in order, for lists and for the journal.
    in_order: BTreeMap<LeaseId, SlotId>,
    /// For each time at which leases end, the first slot of their list.
    ends: BTreeMap<u64, SlotId>,
}

/// An index into the slots. 2^32 leases do not fit into memory.
type SlotId = u32;

/// Stands for no slot, at both ends of a list.
const NONE: SlotId = SlotId::MAX;

/// A lease, in the list of those that end at the same time.
#[derive(Clone, Copy, Debug)]
struct Slot {
    id: LeaseId,
    lease: Lease,
    previous: SlotId,
    next: SlotId,
}

impl Leases {
    pub(crate) fn get(&self, id: LeaseId) -> Option<Lease> {
        self.by_id.get(&id).map(|at| self.slot(*at).lease)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Creates a lease, or replaces it.
    pub(crate) fn set(&mut self, id: LeaseId, lease: Lease) {
        let slot = Slot { id, lease, previous: NONE, next: NONE };
        let at = if let Some(&at) = self.by_id.get(&id) {
            self.unlink(at);
            at
        } else {
            let at = self.free.pop().unwrap_or_else(|| {
                self.slots.push(slot);
                SlotId::try_from(self.slots.len() - 1).unwrap_or(NONE)
            });
            self.by_id.insert(id, at);
            self.in_order.insert(id, at);
            at
        };
        *self.slot_mut(at) = slot;
        self.link(at);
    }

    pub(crate) fn remove(&mut self, id: LeaseId) {
        let Some(at) = self.by_id.remove(&id) else { return };
        self.in_order.remove(&id);
        self.unlink(at);
        self.free.push(at);
    }

    /// Returns the time at which the next lease ends.
    pub(crate) fn next_end(&self) -> Option<u64> {
        self.ends.first_key_value().map(|(end, _)| *end)
    }

    /// Returns the leases that have reached their end, in the order of their ends and then of their
    /// ids.
    pub(crate) fn ended(&self, now: u64) -> impl Iterator<Item = LeaseId> {
        self.ends.range(..=now).flat_map(|(_, first)| {
            let next = |slot: &&Slot| self.slots.get(slot.next as usize);
            let list = iter::successors(Some(self.slot(*first)), next);
            let mut ids: Vec<_> = list.map(|slot| slot.id).collect();
            ids.sort_unstable();
            ids
        })
    }

    /// Returns the leases behind `after`, in the order of their ids.
    pub(crate) fn after(&self, after: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, Lease)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.in_order.range((start, Bound::Unbounded)).map(|(id, at)| (*id, self.slot(*at).lease))
    }

    /// Lets every lease live for its whole time from now on.
    pub(crate) fn renew_all(&mut self, now: u64) {
        for (id, Lease { ttl, .. }) in self.after(None).collect::<Vec<_>>() {
            self.set(id, Lease::renewed(ttl, now));
        }
    }

    /// Makes a slot that is in no list the first in that of its end.
    fn link(&mut self, at: SlotId) {
        if let Some(next) = self.ends.insert(self.slot(at).lease.ends_at, at) {
            self.slot_mut(at).next = next;
            self.slot_mut(next).previous = at;
        }
    }

    /// Takes a slot out of its list.
    fn unlink(&mut self, at: SlotId) {
        let Slot { lease, previous, next, .. } = *self.slot(at);
        match (previous, next) {
            (NONE, NONE) => _ = self.ends.remove(&lease.ends_at),
            (NONE, _) => _ = self.ends.insert(lease.ends_at, next),
            _ => self.slot_mut(previous).next = next,
        }
        if next != NONE {
            self.slot_mut(next).previous = previous;
        }
    }

    fn slot(&self, at: SlotId) -> &Slot {
        &self.slots[at as usize]
    }

    fn slot_mut(&mut self, at: SlotId) -> &mut Slot {
        &mut self.slots[at as usize]
    }
}

/// The same leases may lie in other slots.
impl PartialEq for Leases {
    fn eq(&self, other: &Self) -> bool {
        self.after(None).eq(other.after(None))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Few ids and few ends, so that every place in a list is left, and slots are used again.
        #[test]
        fn the_table_answers_as_a_sorted_list_would(
            changes in prop::collection::vec((1..12_u64, prop::option::of(0..4_u64)), 0..200),
        ) {
            let (mut leases, mut naive) = (Leases::default(), BTreeMap::new());
            for (id, now) in changes {
                let id = LeaseId::new(id);
                if let Some(now) = now {
                    leases.set(id, Lease::renewed(10, now));
                    naive.insert(id, Lease::renewed(10, now));
                } else {
                    leases.remove(id);
                    naive.remove(&id);
                }
                prop_assert_eq!(leases.get(id), naive.get(&id).copied());
                prop_assert_eq!(leases.len(), naive.len());
                prop_assert!(leases.after(None).eq(naive.clone()));
                let mut ends: Vec<_> = naive.iter().map(|(id, it)| (it.ends_at, *id)).collect();
                ends.sort_unstable();
                prop_assert_eq!(leases.next_end(), ends.first().map(|(end, _)| *end));
                for now in 10..15 {
                    let ended = ends.iter().filter(|(end, _)| *end <= now).map(|(_, id)| *id);
                    prop_assert!(leases.ended(now).eq(ended), "at {}", now);
                }
            }
            prop_assert!(leases.slots.len() < 12, "{} slots", leases.slots.len());
        }
    }
}
