//! The procedures that create the first node of a new cluster, without their flags and output.
//!
//! `bootstrap` creates the log for a node that starts with a state. [`restore`] uses it with a
//! backup, and [`recover`] with the data of a surviving node. `losses` lists what a recovery cannot
//! save of a damaged state. Both procedures keep the invariants of [`crate::data_dir`].

mod bootstrap;
mod losses;
pub(crate) mod recover;
pub(crate) mod restore;

pub(super) use self::bootstrap::ClusterOrigin;
