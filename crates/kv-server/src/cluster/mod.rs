//! What a node knows about its cluster (members, timeline, settings), and how it calls other nodes.

pub(crate) mod given_urls;
pub(crate) mod known_timeline;
pub(crate) mod node_calls;
pub(crate) mod own_address;
pub(crate) mod peers;
pub(crate) mod round_trips;
pub(crate) mod settings;
