//! How nodes bootstrap, join, move, leave and return.

mod addresses;
mod bootstraps;
mod changed_members;
mod contradiction;
mod emptied;
mod fixtures;
mod identity;
mod incomplete;
mod members;
mod operator;
mod production;
mod rejoin;
mod removals;
mod rollback;
mod same_flags;
mod transfer;
pub(crate) mod waiting;
