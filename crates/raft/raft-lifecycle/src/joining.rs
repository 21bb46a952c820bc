//! [`choose_id`]: the id of a node that joins, and is at no member's address.

use std::collections::BTreeSet;

/// Ids are never used again. A host whose id was removed takes the one that is this much higher, so
/// that it cannot take the id of another host.
pub const HOST_GENERATION: u16 = 1000;

/// What the flags of a joining node say about its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WantedId {
    /// The node was told to join, under any id.
    Any,
    /// The id follows from its host name. Its flags are not edited, so it returns after a removal.
    OfHost(u64),
    /// The node is a founder, and takes its place in the successor of its cluster.
    OfFounder(u64),
}

/// Returns the id to ask for. Returns `None` for a founder that was removed, because it was meant
/// to leave, or whose id another machine has taken.
pub fn choose_id(
    wanted: WantedId,
    members: &BTreeSet<u64>,
    removed: &BTreeSet<u64>,
) -> Option<u64> {
    let is_free = |id: &u64| !removed.contains(id);
    match wanted {
        WantedId::Any => members.union(removed).max().map_or(Some(1), |last| last.checked_add(1)),
        WantedId::OfHost(id) => (id..=u64::MAX).step_by(HOST_GENERATION.into()).find(is_free),
        WantedId::OfFounder(id) => Some(id).filter(|id| is_free(id) && !members.contains(id)),
    }
}
