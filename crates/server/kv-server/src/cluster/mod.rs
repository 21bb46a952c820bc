//! How a node calls the other members, what they must learn of it, and whom it lets join.

pub(crate) mod changed_flags;
pub(crate) mod given_urls;
pub(crate) mod join_guard;
pub(crate) mod last_rejoin;
pub(crate) mod node_calls;
pub(crate) mod own_address;
pub(crate) mod round_trips;
