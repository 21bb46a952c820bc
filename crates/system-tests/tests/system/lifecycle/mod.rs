//! How nodes bootstrap, join, move, leave and return.

mod addresses;
mod changed_members;
mod contradiction;
mod emptied;
mod fixtures;
mod foundings;
mod identity;
mod incomplete;
mod life_cycle;
pub(crate) mod lobby;
mod members;
mod operator;
mod rejoin;
mod removals;
mod rollback;
mod transfer;
