//! `resolve`: tells a waiting or suspended node whether it belongs to the cluster that claims it.

use std::io::Write;
use std::path::Path;

use kv_data_dir::set_aside;
use raft_node::{Resolution, Superseded};
use raft_storage::{META_FILE, Tree};

use super::OfflineError;
use crate::config::ResolveOptions;
use crate::secure;

/// Stores the operator's decision. The node acts on it immediately, or at its next start.
pub fn run(options: &ResolveOptions, out: &mut impl Write) -> Result<(), OfflineError> {
    let dir = &options.dir;
    let (resolution, effect) = if options.rejoin {
        (Resolution::Rejoin, "will rejoin the cluster that claims it")
    } else {
        (Resolution::Separate, "will stay separate from the other cluster")
    };

    // An emptied secure node has only a CA of its own, which its cluster does not trust.
    if options.rejoin && !dir.join(META_FILE).exists() && secure::has_only_own_authority(dir) {
        return Err(OfflineError::Rejected(format!(
            "the node in {} has no certificate of its cluster: start it with --join and a \
             --join-token from 'kv-cli join-token'",
            dir.display()
        )));
    }

    // The node still belongs to its leader's cluster, whose next snapshot replaces its data.
    if resolution == Resolution::Separate && was_contradicted(dir) {
        let copy = set_aside::copy_node(&Tree::new(dir))?;
        writeln!(out, "a copy of its data is in {}", copy.display())?;
    }

    raft_node::resolve(dir, resolution).map_err(|error| {
        OfflineError::Rejected(format!("cannot resolve {}: {error}", dir.display()))
    })?;
    Ok(writeln!(out, "the node in {} {effect}", dir.display())?)
}

/// Returns true if the node is suspended, and knows of no other cluster that would be the reason.
fn was_contradicted(dir: &Path) -> bool {
    matches!(Superseded::find(dir), Ok(Some(superseded)) if superseded.contact.is_none())
}
