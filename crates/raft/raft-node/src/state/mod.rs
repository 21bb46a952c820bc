//! The traits with which a program defines its replicated state, and the means to hash that state.
//!
//! [`store`] has the general trait, which a node runs, and [`machine`] the simpler one for a state
//! in memory. Nothing here knows the log or the network.

pub(crate) mod digest;
pub(crate) mod machine;
pub(crate) mod pending_digest;
pub(crate) mod store;
pub(crate) mod task;
pub(crate) mod typed_hooks;
