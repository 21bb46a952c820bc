//! [`Difference`]: one key in two states, and the write that reverts it.

use kv_proto::{Delete, KeyValue, LeaseChange, LeaseId, Operation, Put, Revision};

use crate::kubernetes;

/// A key at an earlier and at a later revision. `None` means that the key does not exist.
#[derive(Clone, Debug)]
pub struct Difference {
    pub before: Option<KeyValue>,
    pub after: Option<KeyValue>,
}

impl Difference {
    /// Returns the key, which is empty if neither state exists.
    pub fn key(&self) -> &[u8] {
        self.pairs().next().map_or(&[], |pair| &pair.key)
    }

    /// Returns the states that exist, the earlier one first.
    pub fn pairs(&self) -> impl Iterator<Item = &KeyValue> {
        self.before.iter().chain(&self.after)
    }

    /// Returns whether both states have the same value and lease.
    pub fn is_empty(&self) -> bool {
        content(self.before.as_ref()) == content(self.after.as_ref())
    }

    pub fn is_kubernetes_object(&self) -> bool {
        self.pairs().any(|pair| kubernetes::is_object(&pair.key, &pair.value))
    }

    pub fn earlier_lease(&self) -> Option<LeaseId> {
        self.before.as_ref()?.lease
    }

    pub fn later_lease(&self) -> Option<LeaseId> {
        self.after.as_ref()?.lease
    }

    /// Returns whether reverting attaches the key to a lease that the key has lost.
    pub fn regains_lease(&self) -> bool {
        self.earlier_lease().is_some() && self.earlier_lease() != self.later_lease()
    }

    /// Returns the revision of the later state, or zero if the key does not exist then.
    pub fn later_revision(&self) -> Revision {
        self.after.as_ref().map_or(Revision::ZERO, |pair| pair.mod_revision)
    }

    /// Returns the write that restores the earlier state.
    pub fn revert(&self) -> Operation<'_> {
        let Some(pair) = &self.before else { return Delete::key(self.key()).into() };

        let lease = match pair.lease {
            None => LeaseChange::Detach,
            Some(id) if self.regains_lease() => LeaseChange::Attach(id),
            // Only the owner of a lease may attach a key, but any writer may keep it attached.
            Some(_) => LeaseChange::Keep,
        };
        Put { lease, ..Put::new(&pair.key, &pair.value) }.into()
    }
}

/// Returns the parts of a pair that a write can restore.
pub(crate) fn content(pair: Option<&KeyValue>) -> Option<(&[u8], Option<LeaseId>)> {
    pair.map(|pair| (&*pair.value, pair.lease))
}

/// Returns true for the key of a lock or an election, which ends with the id of its lease.
pub fn is_lock(pair: &KeyValue) -> bool {
    pair.lease.is_some_and(|id| pair.key.ends_with(format!("/{id}").as_bytes()))
}
