//! Who holds the leases, and how many of them one user may take.
//!
//! A user's [share](crate::Auth::share) is checked only before a grant enters the log. So it needs
//! no feature level, and can follow the memory of the nodes. Grants in flight may exceed it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;

use kv_proto::auth::{AuthReply, LeaseHolder};
use kv_proto::{LeaseId, Principal, RpcError, Setting};

use super::memory::LEASE_BYTES;
use crate::auth::Need;
use crate::store::Store;

/// The limits of a page: the leases that it examines, and the owners that it names.
const PAGE_LEASES: usize = 10_000;
const PAGE_OWNERS: usize = 500;

/// The number of users that [`Store::lease_holders`] returns.
const MAX_HOLDERS: usize = 10;

impl Store {
    /// Returns true if a user may be near its share. Grants must then be [screened](Self::screen).
    pub fn are_leases_scarce(&self) -> bool {
        // At its share, a user has three times as many leases as are free.
        let owned = self.replicated.timed.granters.len() as u64;
        owned > 0 && owned >= self.free_leases()
    }

    /// Rejects a grant beyond the share of its user. At `max-leases`, the store rejects it itself.
    pub(super) fn screen_grant(&self, principal: Principal) -> Result<(), RpcError> {
        let Some(user_id) = principal.user_id() else { return Ok(()) };
        let LeaseHolder { leases, limit, .. } = self.lease_holder(user_id);
        if leases < limit || self.free_leases() == 0 {
            return Ok(());
        }

        Err(RpcError::invalid(format!(
            "this user has {leases} leases, and must leave the rest to other users: revoke unused \
             leases, or ask for a higher max-leases or more memory"
        )))
    }

    /// Returns the users with the most leases, as far as `viewer` may see them.
    pub fn lease_holders(&self, viewer: Principal) -> Vec<LeaseHolder> {
        let is_visible = self.visible_owners(viewer);
        let counts = self.replicated.timed.leases_by_user.iter();
        let mut counts: Vec<_> = counts.filter(|(user, _)| is_visible(**user)).collect();

        counts.sort_by_key(|(_, count)| Reverse(**count));
        counts.iter().take(MAX_HOLDERS).map(|(user, _)| self.lease_holder(**user)).collect()
    }

    /// Returns a page of the leases whose owners `viewer` may see.
    pub fn owned_leases(&self, viewer: Principal, after: Option<LeaseId>) -> AuthReply {
        let is_visible = self.visible_owners(viewer);
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let granters = self.replicated.timed.granters.range((start, Bound::Unbounded));

        let mut by_user = BTreeMap::<u32, Vec<LeaseId>>::new();
        let mut next = None;
        for (count, (&lease, &user)) in (1..).zip(granters) {
            if is_visible(user) {
                by_user.entry(user).or_default().push(lease);
            }
            if count == PAGE_LEASES || by_user.len() == PAGE_OWNERS {
                // The position among all leases is no secret: the ID gives no right to its lease.
                next = Some(lease);
                break;
            }
        }

        let name = |user| self.auth().name_by_id(user).map(str::to_owned);
        let owners = by_user.into_iter().map(|(user, leases)| (name(user), leases)).collect();
        AuthReply::OwnedLeases { owners, next }
    }

    /// Returns the name of the user who has granted a lease, if `viewer` may see it.
    pub fn owner_of_lease(&self, viewer: Principal, lease: LeaseId) -> Option<&str> {
        let user = *self.replicated.timed.granters.get(&lease)?;
        self.auth().name_by_id(user).filter(|_| self.visible_owners(viewer)(user))
    }

    /// Only root may list the users.
    fn visible_owners(&self, viewer: Principal) -> impl Fn(u32) -> bool + use<> {
        let is_root = self.authorize(viewer, Need::Root).is_ok();
        move |user| is_root || viewer.user_id() == Some(user)
    }

    fn lease_holder(&self, user_id: u32) -> LeaseHolder {
        let leases = self.replicated.timed.leases_by_user.get(&user_id).copied().unwrap_or(0);
        LeaseHolder {
            user: self.auth().name_by_id(user_id).map(str::to_owned),
            leases,
            limit: self.auth().share(user_id, leases, self.free_leases()),
        }
    }

    /// Returns how many more leases `max-leases` and the memory allow.
    fn free_leases(&self) -> u64 {
        let live = self.replicated.timed.leases.len() as u64;
        let by_setting = self.settings().limit(Setting::MaxLeases).saturating_sub(live);
        let free_bytes = self.memory_limit_bytes().saturating_sub(self.current_memory_bytes());
        by_setting.min(free_bytes / LEASE_BYTES)
    }
}
