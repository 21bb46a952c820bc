//! Keeps the files of a node in a subdirectory, before the node starts over.

use std::path::PathBuf;

use raft_storage::{LOCK_FILE, Tree};

use crate::names::{
    BEFORE_REJOIN, BEFORE_REJOIN_PARTIAL, BEFORE_RESTORE, BEFORE_RESTORE_PARTIAL, CREDENTIALS,
    ETCD_INDEX, KEYRING, TLS, moves_with_node, role,
};
use crate::stage::{Stage, StageError, move_durably};

/// Moves the node out of `dir`, or finishes an interrupted move. Returns the node's new directory.
///
/// The files of other programs stay, such as their configuration or a snapshot.
pub fn move_node(dir: &Tree) -> Result<PathBuf, StageError> {
    let _lock = dir.lock_log()?;
    let stage = Stage::open(dir, BEFORE_RESTORE_PARTIAL)?;

    let mut names = dir.names()?;
    names.retain(|name| name == ETCD_INDEX || moves_with_node(name));
    // Without a keyring, these two directories have an operator's certificates. An interrupted
    // attempt may have moved the keyring already.
    if dir.child(TLS).has(KEYRING) || stage.tree().child(TLS).has(KEYRING) {
        names.extend([CREDENTIALS, TLS].map(String::from));
    }
    move_durably(dir, stage.tree(), &names)?;

    Ok(stage.keep_as(BEFORE_RESTORE)?.path().to_owned())
}

/// Creates a data directory within `dir` that has the node's files, and returns its path.
pub fn copy_node(dir: &Tree) -> Result<PathBuf, StageError> {
    let stage = Stage::begin(dir, BEFORE_REJOIN_PARTIAL)?;

    // An operator's file, such as a backup, may be large or readable only by root.
    let mut names = dir.file_names()?;
    names.retain(|name| name != LOCK_FILE && role(name).is_some());

    // Hard links would not preserve the data, because the log reuses its files.
    for name in &names {
        if let Err(error) = dir.copy_to(name, stage.tree()) {
            // The incomplete copy may have filled the disk.
            let _ = stage.remove();
            return Err(error.into());
        }
    }

    Ok(stage.keep_as(BEFORE_REJOIN)?.path().to_owned())
}
