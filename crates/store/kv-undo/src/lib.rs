//! Plans an undo or a rollback, for `kv-cli` and the web console. An internal crate.
//!
//! An *undo* reverts exactly the chosen revisions, and spares a key that was written again later.
//! A *rollback* reverts a revision and all later ones under a prefix. [`Revisions`] says which of
//! the two is wanted, and [`Plan`] says what happens to each key.
//!
//! The crate performs no I/O. It reads through the caller's [`History`], and the caller writes the
//! plan in guarded transactions.

mod difference;
mod exact;
mod history;
pub mod kubernetes;
mod moves;
pub mod parts;
mod plan;
mod revisions;

pub use difference::{Difference, is_lock};
pub use exact::Rewrites;
pub use history::{Events, History};
pub use moves::{LostMove, lost_moves};
pub use plan::{Plan, Reason, Request};
pub use revisions::{Revisions, Spans};
