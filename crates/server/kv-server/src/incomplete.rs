//! The file that marks a node which has not caught up yet. [`Completeness`] has the rules.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use kv_data_dir::names::INCOMPLETE;
use kv_node::apply::Completeness;
use kv_node::replica::Replica;
use kv_store::Store;
use log::warn;

/// Finds out what the state of a starting node lacks, and marks its directory if it must catch up.
pub(crate) fn completeness(dir: &Path, store: &Store, replica: &mut Replica) -> Completeness {
    let completeness = Completeness::at_start(is_marked(dir), store, replica);
    if completeness == Completeness::CatchingUp {
        mark(dir);
    }
    completeness
}

pub(crate) fn is_marked(dir: &Path) -> bool {
    dir.join(INCOMPLETE).exists()
}

pub(crate) fn mark(dir: &Path) {
    sync(dir, File::create(dir.join(INCOMPLETE)).map(drop));
}

pub(crate) fn unmark(dir: &Path) {
    sync(dir, fs::remove_file(dir.join(INCOMPLETE)));
}

/// Makes a change of the marker durable. A node whose disk is full must still start, so a failure
/// is only logged.
fn sync(dir: &Path, changed: io::Result<()>) {
    if let Err(error) = changed.and_then(|()| durable_fs::sync_directory(dir)) {
        warn!("cannot update {}: {error}", dir.join(INCOMPLETE).display());
    }
}
