//! What only the data directories of earlier releases need. Each file names its release.

pub(crate) mod certificates;
pub(crate) mod flags;
pub(crate) mod recovery;
pub(crate) mod state;
pub(crate) mod takeover;
