//! Creates the data directory of one member of a new cluster from a backup.
//!
//! The directory must be empty, so nothing can be overwritten. Files that a new file system or a
//! desktop creates on every volume do not count, and stay unchanged.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use kv_data_dir::names::{self, KEYRING, RESTORING, Role, TLS};
use kv_data_dir::{Stage, Unfinished, first_in_use, ownership, unfinished};
use kv_node::members::Members;
use kv_proto::Revision;
use kv_store::snapshot::{Restore, Summary};
use raft_storage::{META_FILE, Tree};

use super::bootstrap::{ClusterOrigin, record_bump};
use crate::new_cluster::{OfflineError, backup_file};
use crate::secure::{FirstKeyring, has_only_own_authority};
use crate::timeline::Bump;

/// The inputs of a restore.
pub(crate) struct Restoration<'a> {
    pub(crate) snapshot: &'a Path,
    /// The result of checking the whole snapshot.
    pub(crate) summary: &'a Summary,
    pub(crate) node_id: u64,
    pub(crate) members: &'a Members,
    pub(crate) token: &'a str,
    pub(crate) bump_revision: Option<u64>,
    pub(crate) keyring: Option<&'a FirstKeyring>,
    /// The names and contents of further files that the node starts with.
    pub(crate) records: &'a [(&'a str, &'a [u8])],
}

impl Restoration<'_> {
    /// Creates the node in a directory that has passed [`reject_used`]. Returns the id of the new
    /// cluster.
    pub(crate) fn run(&self, dir: &Tree) -> Result<u64, OfflineError> {
        // The stage stays after a failure, so that no node bootstraps an empty cluster here.
        self.stage_and_publish(dir).map_err(|error| match unfinished(dir.path()) {
            Some(Unfinished::Restore) => OfflineError::Rejected(format!(
                "{error}. Before the next restore, empty {}",
                dir.path().display()
            )),
            _ => error,
        })
    }

    fn stage_and_publish(&self, dir: &Tree) -> Result<u64, OfflineError> {
        // The snapshot is opened first, because only the caller may be able to read it.
        let opened = backup_file::open(self.snapshot)?;
        let _as_owner = ownership::act_as_owner(dir.path()).map_err(OfflineError::Disk)?;

        let stage = Stage::begin(dir, RESTORING)?;
        let cluster_id = self.create_node(opened, stage.tree())?;

        // A supervisor may have started the node while the snapshot was being checked.
        if dir.has(META_FILE) {
            stage.remove()?;
            return Err(not_empty(dir.path(), META_FILE.as_ref()));
        }

        // A secure node has created this CA while it waited here. Nobody has trusted it.
        if has_only_own_authority(dir.path()) {
            dir.child(TLS).remove_all()?;
        }

        if let Some(keyring) = self.keyring {
            // With this file, the node is secure whatever its flags say.
            let bytes = keyring.encode().map_err(OfflineError::Rejected)?;
            dir.create_child(TLS)?.replace(KEYRING, bytes)?;
        }

        // An emptied node may have waited here. Its notes are about the old cluster.
        for name in dir.file_names()? {
            if names::role(&name) == Some(Role::Note) {
                dir.remove_file(name)?;
            }
        }

        stage.publish()?;
        Ok(cluster_id)
    }

    fn create_node(&self, opened: File, stage: &Tree) -> Result<u64, OfflineError> {
        let Summary { position, state_digest, revision, time, .. } = *self.summary;
        restore_state(self.snapshot, opened, stage)?;

        let bump = self.bump_revision.map(Bump::By).or(time.map(Bump::Since));
        record_bump(stage, bump, Revision::new(revision))?;
        for (name, contents) in self.records {
            stage.replace(name, contents)?;
        }

        // The first leader decides, so nodes with different bumps must not form one cluster.
        let token = match self.bump_revision {
            Some(revisions) => format!("{} bumped by {revisions}", self.token),
            None => self.token.to_owned(),
        };
        let origin = ClusterOrigin { at: position, state_digest, term: position.term };
        let cluster_id = origin.cluster_id(self.members, &token);
        origin.create_log(stage, self.node_id, self.members, cluster_id)?;
        Ok(cluster_id)
    }
}

/// Fails unless `dir` is empty or missing.
pub(crate) fn reject_used(dir: &Path) -> Result<(), OfflineError> {
    if unfinished(dir) == Some(Unfinished::Restore) {
        return Err(OfflineError::Rejected(format!(
            "{} contains the files of an interrupted restore: remove it, and try again",
            dir.display()
        )));
    }

    match first_in_use(dir, has_only_own_authority(dir).then_some(TLS)) {
        Ok(None) => Ok(()),
        Ok(Some(name)) => Err(not_empty(dir, name.as_ref())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(OfflineError::io("read the directory", dir, error)),
    }
}

fn not_empty(dir: &Path, entry: &Path) -> OfflineError {
    OfflineError::Rejected(format!(
        "{} is not empty (it contains {}), and restore never overwrites files: use a --data-dir \
         that is empty or does not exist",
        dir.display(),
        entry.display()
    ))
}

fn restore_state(file: &Path, opened: File, stage: &Tree) -> Result<(), OfflineError> {
    let begun = Restore::begin_on(stage.clone());
    let mut restore = begun.map_err(|source| backup_file::at(file, 0, source))?;
    restore.begin_cluster();

    let size_bytes = backup_file::for_each_piece(file, opened, |piece| restore.take(piece))?;
    let restored = restore.finish().map_err(|source| backup_file::at(file, size_bytes, source))?;
    Ok(restored.put_in_place()?)
}
