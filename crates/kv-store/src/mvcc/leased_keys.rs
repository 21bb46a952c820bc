//! The keys of each lease.
//!
//! The versions of the keys say which lease each has. So this is in no file: it is built again when
//! a store is loaded.

use std::collections::BTreeSet;

use kv_proto::LeaseId;

use super::key::Key;

/// Every key that exists and is attached to a lease: by the lease, then in order.
#[derive(Debug, Default)]
pub(crate) struct LeasedKeys(BTreeSet<(LeaseId, Key)>);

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
        if let Some(old) = old {
            self.0.remove(&(old, key.into()));
        }
        if let Some(new) = new {
            self.0.insert((new, key.into()));
        }
    }

    /// Returns the keys of all leases.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().map(|(_, key)| key)
    }

    /// Returns the keys of a lease, in order.
    pub(crate) fn of(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        // No key is empty, so this stands before all keys of the lease.
        let first = (lease, Key::from(&[][..]));
        self.0.range(first..).take_while(move |(id, _)| *id == lease).map(|(_, key)| key)
    }
}

impl FromIterator<(LeaseId, Key)> for LeasedKeys {
    fn from_iter<T: IntoIterator<Item = (LeaseId, Key)>>(keys: T) -> Self {
        Self(keys.into_iter().collect())
    }
}
