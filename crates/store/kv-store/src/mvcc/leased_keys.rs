//! The keys of each lease.
//!
//! The versions of the keys say which lease each has. So this is in no file: it is built again when
//! a store is loaded.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use kv_proto::LeaseId;

use super::key::Key;

/// Every key that is attached to a lease. A key of a deleted range stays here until it is
/// [swept](super::sweeps).
#[derive(Debug, Default)]
pub(crate) struct LeasedKeys(BTreeMap<LeaseId, Attached>);

/// The keys of one lease: at least one.
#[derive(Debug)]
enum Attached {
    /// Most leases have one key, and a set would take ten times the memory.
    One(Key),
    Many(BTreeSet<Key>),
}

impl LeasedKeys {
    /// Returns whether no key is attached to a lease.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that the lease of a key has changed from `old` to `new`.
    pub(crate) fn reattach(&mut self, key: &[u8], old: Option<LeaseId>, new: Option<LeaseId>) {
        if old == new {
            return;
        }

        if let Some(Entry::Occupied(mut keys)) = old.map(|old| self.0.entry(old)) {
            let was_last = match keys.get_mut() {
                Attached::One(one) => one.as_slice() == key,
                Attached::Many(many) => many.remove(key) && many.is_empty(),
            };
            if was_last {
                keys.remove();
            }
        }

        let Some(new) = new else { return };
        let keys = self.0.entry(new).or_insert_with(|| Attached::One(key.into()));
        match keys {
            Attached::One(one) if one.as_slice() == key => {}
            Attached::One(one) => *keys = Attached::Many([one.take(), key.into()].into()),
            Attached::Many(many) => _ = many.insert(key.into()),
        }
    }

    pub(crate) fn leases(&self) -> impl Iterator<Item = LeaseId> {
        self.0.keys().copied()
    }

    /// Returns the keys of a lease behind `after`, in order.
    pub(crate) fn of<'a>(
        &'a self,
        lease: LeaseId,
        after: &[u8],
    ) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
        let (one, many) = match self.0.get(&lease) {
            None => (None, None),
            Some(Attached::One(one)) => ((one.as_slice() > after).then_some(one), None),
            Some(Attached::Many(many)) => {
                (None, Some(many.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded))))
            }
        };
        one.into_iter().chain(many.into_iter().flatten()).map(Key::as_slice)
    }

    /// Returns the lowest and the highest key of a lease.
    pub(crate) fn ends(&self, lease: LeaseId) -> Option<(&[u8], &[u8])> {
        self.of(lease, b"").next().zip(self.of(lease, b"").next_back())
    }

    pub(crate) fn count(&self, lease: LeaseId) -> usize {
        self.0.get(&lease).map_or(0, |keys| match keys {
            Attached::One(_) => 1,
            Attached::Many(many) => many.len(),
        })
    }

    /// Removes the keys of a lease, and returns them.
    pub(crate) fn take(&mut self, lease: LeaseId) -> BTreeSet<Key> {
        match self.0.remove(&lease) {
            None => BTreeSet::new(),
            Some(Attached::One(one)) => [one].into(),
            Some(Attached::Many(many)) => many,
        }
    }

    /// Sets the keys of a lease that has none. They must be in order.
    pub(crate) fn set(&mut self, lease: LeaseId, mut keys: Vec<Key>) {
        match &mut *keys {
            [] => None,
            [one] => self.0.insert(lease, Attached::One(one.take())),
            _ => self.0.insert(lease, Attached::Many(keys.into_iter().collect())),
        };
    }
}

/// The keys must come in order.
impl FromIterator<(LeaseId, Key)> for LeasedKeys {
    fn from_iter<T: IntoIterator<Item = (LeaseId, Key)>>(keys: T) -> Self {
        let mut all: Vec<_> = keys.into_iter().collect();
        // The sort is stable, so the keys of each lease stay in order.
        all.sort_by_key(|(lease, _)| *lease);

        let mut leased = Self::default();
        for keys in all.chunk_by_mut(|(left, _), (right, _)| left == right) {
            let lease = keys[0].0;
            leased.set(lease, keys.iter_mut().map(|(_, key)| key.take()).collect());
        }
        leased
    }
}
