//! `resolve`: tells a node what it cannot find out: whether it may bootstrap a cluster, or whether
//! it belongs to the cluster that claims it.

use std::io::Write;
use std::path::Path;

use kv_data_dir::restored_alone::RestoredAlone;
use kv_data_dir::{Unfinished, ownership, set_aside};
use raft_driver::lifecycle::{Markers, Resolution, Superseded};
use raft_storage::{META_FILE, Tree};

use super::OfflineError;
use crate::config::{ResolveOptions, state_file};
use crate::secure;

/// Stores the operator's decision. The node acts on it immediately, or at its next start.
pub fn run(options: &ResolveOptions, out: &mut impl Write) -> Result<(), OfflineError> {
    let dir = &options.dir;
    if options.bootstrap {
        return permit_bootstrap(dir, out);
    }

    if options.separate
        && let Some(record) = RestoredAlone::read(dir)?
    {
        RestoredAlone { is_confirmed: true, ..record }.write(&Tree::new(dir))?;
        let shown = dir.display();
        return Ok(writeln!(out, "the restored node in {shown} will start without the others")?);
    }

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

    raft_driver::lifecycle::resolve(dir, resolution).map_err(|error| {
        OfflineError::Rejected(format!("cannot resolve {}: {error}", dir.display()))
    })?;
    Ok(writeln!(out, "the node in {} {effect}", dir.display())?)
}

/// Lets the node in `dir` bootstrap a cluster once. The node need not have started yet.
fn permit_bootstrap(dir: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let shown = flags::shell_path(dir);
    let reject = |why: &str| OfflineError::Rejected(format!("cannot resolve {shown}: {why}"));
    let markers = Markers::new(dir);

    flags::NewPath::Directory.check(dir).map_err(reject)?;
    if has_data(dir) {
        return Err(reject(
            "it has data, so the node belongs to a cluster: only an empty node bootstraps one",
        ));
    }

    // A script that permits a bootstrap at every run must not override what the node has learned.
    let marks = markers.marks().map_err(|error| reject(&error.to_string()))?;
    if marks.knows_of_cluster() || kv_data_dir::unfinished(dir) == Some(Unfinished::Rejoin) {
        return Err(reject(&format!(
            "the node was a member of an existing cluster. If that cluster is gone for good, first \
             run 'kv-server resolve {shown} --separate'"
        )));
    }

    let ownership_advice = ownership::advice_for_new_node(dir);
    markers.set_may_bootstrap(true).map_err(|error| reject(&error.to_string()))?;

    writeln!(out, "the node in {} may bootstrap a new cluster, once", dir.display())?;
    if let Some(advice) = ownership_advice {
        writeln!(out, "{advice}")?;
    }
    Ok(())
}

/// Returns true if the directory has a log, a state, or an unfinished copy of one.
fn has_data(dir: &Path) -> bool {
    let is_unfinished = kv_data_dir::unfinished(dir).is_some_and(|it| it != Unfinished::Rejoin);
    dir.join(META_FILE).exists() || state_file(dir).exists() || is_unfinished
}

/// Returns true if the node is suspended, and knows of no other cluster that would be the reason.
fn was_contradicted(dir: &Path) -> bool {
    matches!(Superseded::find(dir), Ok(Some(superseded)) if superseded.contact.is_none())
}
