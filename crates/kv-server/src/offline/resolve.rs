//! `resolve`: tells a waiting or suspended node whether it belongs to the cluster that claims it.

use std::io::Write;
use std::path::{Path, PathBuf};

use raft_node::{Resolution, Superseded};
use raft_storage::{FileDisk, LOCK_FILE, META_FILE};

use super::set_aside::numbered;
use super::{OfflineError, files};
use crate::config::ResolveOptions;
use crate::secure;

/// The directory for the files of a second cluster, followed by a number.
const SET_ASIDE: &str = "before-rejoin";

/// The same directory until it is complete.
const PARTIAL: &str = "before-rejoin.partial";

/// Stores the operator's decision. The node acts on it immediately, or at its next start.
pub fn run(options: &ResolveOptions, out: &mut impl Write) -> Result<(), OfflineError> {
    let dir = &options.dir;
    let (resolution, effect) = if options.rejoin {
        (Resolution::Rejoin, "will rejoin the cluster that claims it")
    } else {
        (Resolution::Separate, "will ignore clusters that its flags do not list")
    };
    // Its own authority is not that of its cluster.
    if options.rejoin && !dir.join(META_FILE).exists() && secure::has_only_own_authority(dir) {
        return Err(OfflineError::Refused(format!(
            "the node in {} has no certificate of its cluster: start it with --join and a \
             --join-token from 'kv-cli join-token'",
            dir.display()
        )));
    }
    // The node still belongs to its leader's cluster, whose next snapshot replaces its data.
    if resolution == Resolution::Separate && was_contradicted(dir) {
        writeln!(out, "a copy of its data is in {}", copy_aside(dir)?.display())?;
    }
    raft_node::resolve(dir, resolution).map_err(|error| {
        OfflineError::Refused(format!("cannot resolve {}: {error}", dir.display()))
    })?;
    Ok(writeln!(out, "the node in {} {effect}", dir.display())?)
}

/// Returns true if the node is suspended, and knows of no other cluster that would be the reason.
pub(crate) fn was_contradicted(dir: &Path) -> bool {
    Superseded::find(dir).is_ok_and(|it| it.is_some_and(|it| it.contact.is_none()))
}

/// Makes a data directory within `dir` that has the same files, and returns it.
pub(crate) fn copy_aside(dir: &Path) -> Result<PathBuf, OfflineError> {
    let partial = dir.join(PARTIAL);
    files::remove(&partial)?;
    FileDisk::create(&partial)?;
    // Copies, because the log reuses its files. This is rare, and the data may be the only copy.
    files::copy_all(dir, &partial, |name| name != LOCK_FILE)?;
    files::sync(&partial)?;
    let aside = numbered(dir, SET_ASIDE);
    files::rename(&partial, &aside)?;
    files::sync(dir)?;
    Ok(aside)
}
