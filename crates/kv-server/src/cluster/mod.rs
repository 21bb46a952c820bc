//! How a node calls the other members, and what they must learn of it.

pub(crate) mod changed_flags;
pub(crate) mod given_urls;
pub(crate) mod last_rejoin;
pub(crate) mod node_calls;
pub(crate) mod own_address;
pub(crate) mod round_trips;
