//! [`Browser`]: lists the names and sizes of keys, for interactive browsing.
//!
//! A range read fails unless its caller may read all of it. A browser skips what the caller may not
//! read instead, and never touches a value.

use kv_proto::{LeaseId, LeaseQuery, Principal, Revision, RpcError, Span};

use crate::auth::{Need, Ranges};
use crate::store::Store;

/// The current keys that one principal may read.
#[derive(Clone, Copy, Debug)]
pub struct Browser<'a> {
    store: &'a Store,
    principal: Principal,
    /// `None` for all keys.
    readable: Option<&'a Ranges>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySummary<'a> {
    pub key: &'a [u8],
    pub value_bytes: u32,
    pub created: Revision,
    pub modified: Revision,
    pub lease: Option<LeaseId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseSummary {
    pub id: LeaseId,
    pub ttl_millis: u64,
    /// The time that was left at the last tick of the store's clock.
    pub remaining_millis: u64,
}

impl Store {
    /// Returns what `principal` may see of the store.
    ///
    /// # Errors
    ///
    /// If the principal is not a valid user.
    pub fn browse(&self, principal: Principal) -> Result<Browser<'_>, RpcError> {
        self.authorize(principal, Need::AnyUser)?;
        let readable = match self.authorize(principal, Need::Root) {
            Ok(()) => None,
            Err(denial) => Some(self.replicated.auth.readable(principal).ok_or(denial)?),
        };
        Ok(Browser { store: self, principal, readable })
    }
}

impl<'a> Browser<'a> {
    /// Returns the keys of `span`, in order.
    pub fn keys(self, span: Span<'a>) -> impl Iterator<Item = KeySummary<'a>> {
        let found = self.parts(span).flat_map(move |part| self.store.index.live(part));
        found.map(|it| KeySummary {
            key: it.key,
            value_bytes: it.live.value_bytes,
            created: it.live.created,
            modified: it.modified,
            lease: it.live.lease,
        })
    }

    /// Counts the keys of `span`, much faster than [`keys`](Self::keys) returns them.
    pub fn count(self, span: Span<'a>) -> u64 {
        self.parts(span).map(|part| self.store.index.count(part) as u64).sum()
    }

    /// Returns the revisions after the compacted one that put or deleted `key`, newest first.
    ///
    /// # Errors
    ///
    /// If the key may not be read.
    pub fn changes(self, key: &[u8]) -> Result<impl Iterator<Item = Revision> + use<'a>, RpcError> {
        let Store { index, links, .. } = self.store;
        self.store.authorize(self.principal, Need::Read(key, b""))?;

        let revisions = |(deleted_at, seq): (Option<Revision>, u64)| {
            let deletion = deleted_at.filter(|revision| *revision > links.compacted());
            deletion.into_iter().chain(links.revisions_from(seq))
        };
        Ok(index.histories_of(key).into_iter().flat_map(revisions))
    }

    /// Returns the leases after `after`, in order.
    ///
    /// # Errors
    ///
    /// If leases may not be listed.
    pub fn leases(
        self,
        after: Option<LeaseId>,
    ) -> Result<impl Iterator<Item = LeaseSummary>, RpcError> {
        self.store.authorize(self.principal, Need::Lease(&LeaseQuery::List { after }))?;

        let timed = &self.store.replicated.timed;
        Ok(timed.leases.ids_after(after).filter_map(|id| {
            let lease = timed.leases.get(id)?;
            let remaining_millis = lease.ends_at.saturating_sub(timed.now).min(lease.ttl);
            Some(LeaseSummary { id, ttl_millis: lease.ttl, remaining_millis })
        }))
    }

    /// Returns the name of the user who has granted a lease.
    pub fn owner_of(self, lease: LeaseId) -> Option<&'a str> {
        self.store.owner_of_lease(self.principal, lease)
    }

    /// Returns the keys of a lease, in order.
    pub fn keys_of(self, lease: LeaseId) -> impl Iterator<Item = KeySummary<'a>> {
        self.store.keys_of_lease(lease, b"").flat_map(move |key| self.keys(Span::One(key)))
    }

    /// Returns the readable parts of `span`, in order.
    fn parts(self, span: Span<'a>) -> impl Iterator<Item = Span<'a>> {
        let whole = self.readable.is_none().then_some(span);
        let permitted = self.readable.into_iter().flat_map(move |ranges| ranges.within(span));
        whole.into_iter().chain(permitted)
    }
}
