//! [`UserWatches`]: keeps one user from taking all watches of a node, by number or by memory.

use std::collections::BTreeMap;

use kv_proto::{Principal, RpcError};
use kv_store::Auth;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Amount {
    pub(super) count: u64,
    pub(super) bytes: u64,
}

/// The watches of each user that has any.
#[derive(Debug, Default)]
pub(super) struct UserWatches(BTreeMap<u32, Amount>);

impl UserWatches {
    pub(super) fn add(&mut self, principal: Principal, bytes: usize) {
        if let Some(user) = principal.user_id() {
            let own = self.0.entry(user).or_default();
            own.count += 1;
            own.bytes += bytes as u64;
        }
    }

    pub(super) fn remove(&mut self, principal: Principal, bytes: usize) {
        let Some(user) = principal.user_id() else { return };
        match self.0.get_mut(&user) {
            Some(own) if own.count > 1 => {
                own.count -= 1;
                own.bytes -= bytes as u64;
            }
            _ => _ = self.0.remove(&user),
        }
    }

    /// Returns the number of watches of all users.
    pub(super) fn count(&self) -> u64 {
        self.0.values().map(|own| own.count).sum()
    }

    /// Rejects another watch of a user who must leave what is `free` to others. With nothing free,
    /// the node's own limits decide.
    pub(super) fn check_share(
        &self,
        principal: Principal,
        auth: &Auth,
        free: Amount,
    ) -> Result<(), RpcError> {
        let Some(user) = principal.user_id() else { return Ok(()) };
        let own = self.0.get(&user).copied().unwrap_or_default();

        let is_reached = |own, free| free > 0 && own >= auth.share(user, own, free);
        let remedy = if is_reached(own.count, free.count) {
            "a higher max-watches"
        } else if is_reached(own.bytes, free.bytes) {
            "more memory"
        } else {
            return Ok(());
        };

        Err(RpcError::invalid(format!(
            "this user has {} watches on this node, and must leave the rest to other users: cancel \
             unused watches, use another node, or ask for {remedy}",
            own.count
        )))
    }
}
