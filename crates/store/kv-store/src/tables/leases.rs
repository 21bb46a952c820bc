//! The lease table: the TTL of each lease, and which lease expires next.
//!
//! Nearly all changes are renewals, of leases in no particular order. In a large table each of them
//! waits for memory at every level of a tree, so a renewal walks through none: it finds the lease
//! by a hash, and moves it between two linked lists.
//!
//! Invariant: no result or digest depends on the slot of a lease, on its place in a list, or on the
//! order of the hash table. All of these differ between replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::iter;
use std::ops::Bound;

use hashbrown::HashTable;
use kv_proto::LeaseId;

/// A lease, in milliseconds of the store's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    /// How long it lives after it was granted or renewed.
    pub(crate) ttl: u64,
    /// The time at which the lease expires.
    pub(crate) ends_at: u64,
}

impl Lease {
    /// Returns a lease that was granted or renewed at this time.
    pub(crate) fn renewed(ttl: u64, now_millis: u64) -> Self {
        // The clock counts whole milliseconds: up to one more has passed already.
        Self { ttl, ends_at: now_millis.saturating_add(ttl).saturating_add(1) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    slots: Vec<Slot>,
    /// The slots whose lease has ended.
    free: Vec<SlotId>,
    /// The slot of each lease, by the hash of its id. Without the ids, it takes a third of the
    /// memory of a map.
    by_id: HashTable<SlotId>,
    hasher: RandomState,
    /// The sorted ids, for listing leases.
    in_order: BTreeSet<LeaseId>,
    /// For each time at which leases end, the first slot of their list.
    ends: BTreeMap<u64, SlotId>,
    /// The number of leases with each TTL. Renewals do not touch it.
    ttls: BTreeMap<u64, usize>,
}

/// An index into the slots. 2^32 leases do not fit into memory.
type SlotId = u32;

/// Stands for no slot, at both ends of a list.
const NONE: SlotId = SlotId::MAX;

/// The value of [`Slot::previous`] that marks a slot without a lease.
const FREE: SlotId = NONE - 1;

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
        self.find(id, self.hasher.hash_one(id)).map(|at| self.slot(at).lease)
    }

    /// As [`get`](Self::get) for each id, in a third of the time.
    pub(crate) fn get_all(&self, ids: &[LeaseId]) -> Vec<Option<Lease>> {
        // The hashes come first. Then the second loop is so short that the processor waits for the
        // memory of several leases concurrently.
        let hashes: Vec<_> = ids.iter().map(|id| self.hasher.hash_one(id)).collect();
        let get = |(id, hash): (&LeaseId, u64)| Some(self.slot(self.find(*id, hash)?).lease);
        ids.iter().zip(hashes).map(get).collect()
    }

    #[inline]
    fn find(&self, id: LeaseId, hash: u64) -> Option<SlotId> {
        self.by_id.find(hash, |at| self.slot(*at).id == id).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn set(&mut self, id: LeaseId, lease: Lease) {
        let slot = Slot { id, lease, previous: NONE, next: NONE };
        let at = match self.find(id, self.hasher.hash_one(id)) {
            Some(at) => {
                self.unlink(at);
                let before = std::mem::replace(self.slot_mut(at), slot).lease.ttl;
                if before != lease.ttl {
                    self.forget_ttl(before);
                    *self.ttls.entry(lease.ttl).or_default() += 1;
                }
                at
            }
            None => self.add(slot),
        };
        self.link(at);
    }

    /// Stores a new lease, and returns its slot.
    fn add(&mut self, slot: Slot) -> SlotId {
        if self.by_id.len() == self.by_id.capacity() {
            // The table would grow by itself, but visit the slots at random, which is slower.
            self.by_id = HashTable::with_capacity(2 * self.slots.len());
            for at in (0..).take(self.slots.len()) {
                if self.slot(at).previous != FREE {
                    self.index(at);
                }
            }
        }

        let at = self.free.pop().unwrap_or_else(|| {
            self.slots.push(slot);
            SlotId::try_from(self.slots.len() - 1).unwrap_or(NONE)
        });
        *self.slot_mut(at) = slot;

        self.index(at);
        self.in_order.insert(slot.id);
        *self.ttls.entry(slot.lease.ttl).or_default() += 1;
        at
    }

    /// Lets the lease in a slot be found by its id.
    fn index(&mut self, at: SlotId) {
        let hash = |at: &SlotId| self.hasher.hash_one(self.slots[*at as usize].id);
        self.by_id.insert_unique(hash(&at), at, hash);
    }

    pub(crate) fn remove(&mut self, id: LeaseId) {
        let is_it = |at: &SlotId| self.slots[*at as usize].id == id;
        let Ok(entry) = self.by_id.find_entry(self.hasher.hash_one(id), is_it) else { return };
        let (at, _) = entry.remove();

        self.in_order.remove(&id);
        self.forget_ttl(self.slot(at).lease.ttl);
        self.unlink(at);
        self.slot_mut(at).previous = FREE;
        self.free.push(at);
    }

    fn forget_ttl(&mut self, ttl: u64) {
        match self.ttls.get_mut(&ttl) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.ttls.remove(&ttl),
        }
    }

    pub(crate) fn shortest_ttl(&self) -> Option<u64> {
        self.ttls.first_key_value().map(|(ttl, _)| *ttl)
    }

    /// Returns the time at which the next lease ends.
    pub(crate) fn next_end(&self) -> Option<u64> {
        self.ends.first_key_value().map(|(end, _)| *end)
    }

    /// Returns the leases that have reached their end, in the order of their ends and then of their
    /// ids.
    pub(crate) fn ended(&self, now_millis: u64) -> impl Iterator<Item = LeaseId> {
        self.ends.range(..=now_millis).flat_map(|(_, first)| {
            let next = |slot: &&Slot| self.slots.get(slot.next as usize);
            let list = iter::successors(Some(self.slot(*first)), next);
            let mut ids: Vec<_> = list.map(|slot| slot.id).collect();
            ids.sort_unstable();
            ids
        })
    }

    /// Returns the ids behind `after`, in order.
    pub(crate) fn ids_after(&self, after: Option<LeaseId>) -> impl Iterator<Item = LeaseId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.in_order.range((start, Bound::Unbounded)).copied()
    }

    /// Returns the leases from this slot on, each after the number of its slot. A lease keeps its
    /// slot as long as it lives. This order reads memory in one direction.
    pub(crate) fn by_slot(&self, first: usize) -> impl Iterator<Item = (usize, LeaseId, Lease)> {
        let slots = self.slots.iter().enumerate().skip(first);
        slots.filter(|(_, slot)| slot.previous != FREE).map(|(at, slot)| (at, slot.id, slot.lease))
    }

    /// Restarts the TTL of every lease.
    pub(crate) fn renew_all(&mut self, now_millis: u64) {
        for (_, id, Lease { ttl, .. }) in self.by_slot(0).collect::<Vec<_>>() {
            self.set(id, Lease::renewed(ttl, now_millis));
        }
    }

    /// Puts an unlinked slot at the front of the list for its expiry time.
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
        self.len() == other.len() && self.by_slot(0).all(|(_, id, it)| other.get(id) == Some(it))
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
            let mut leases = Leases::default();
            let mut naive = BTreeMap::new();
            for (id, now) in changes {
                let id = LeaseId::new(id);
                if let Some(now) = now {
                    leases.set(id, Lease::renewed(8 + now % 3, now));
                    naive.insert(id, Lease::renewed(8 + now % 3, now));
                } else {
                    leases.remove(id);
                    naive.remove(&id);
                }

                prop_assert_eq!(leases.get(id), naive.get(&id).copied());
                let ids: Vec<_> = (1..12).map(LeaseId::new).collect();
                let expected: Vec<_> = ids.iter().map(|id| naive.get(id).copied()).collect();
                prop_assert_eq!(leases.get_all(&ids), expected);
                prop_assert_eq!(leases.len(), naive.len());
                prop_assert_eq!(leases.shortest_ttl(), naive.values().map(|it| it.ttl).min());
                prop_assert!(leases.ids_after(None).eq(naive.keys().copied()));

                let mut all: Vec<_> = leases.by_slot(0).map(|(_, id, it)| (id, it)).collect();
                all.sort_unstable_by_key(|(id, _)| *id);
                prop_assert!(all.into_iter().eq(naive.clone()));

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
