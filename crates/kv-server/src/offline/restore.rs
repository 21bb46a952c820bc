//! `restore`: creates the data directory of one member of a new cluster from a backup.
//!
//! Rules:
//! 1. The whole snapshot is checked before anything is written.
//! 2. The directory must be empty, so nothing can be overwritten. Files that a new file system or a
//!    desktop creates on every volume do not count, and stay unchanged.
//! 3. All files are created in a separate directory, `RESTORING`, and move up when they are
//!    complete. The `meta` file, without which there is no log, comes last. If the power fails
//!    before, no server starts on the incomplete files.
//! 4. The backup of a secure cluster makes a secure one, unless the operator says otherwise.

use std::io::{ErrorKind, Write};
use std::path::Path;

use kv_proto::Revision;
use kv_store::snapshot::Restore;
use raft_lifecycle::Marks;
use raft_node::life_cycle::Markers;
use raft_storage::{FileDisk, META_FILE};

use super::bootstrap::{ClusterOrigin, record_bump};
use super::{OfflineError, files, snapshot};
use crate::config::{MemberSettings, RestoreOptions};
use crate::secure::FirstKeyring;
use crate::timeline::Bump;

/// The directory of the files until all of them are complete.
const RESTORING: &str = "restoring";

const OLD_AUTHORITIES: &str = "It is secure, with the old authorities.";

const NEW_AUTHORITIES: &str = "It is secure, with new authorities: every client needs new \
    credentials from 'kv-cli cert client'. To keep the old ones, restore with --keyring instead.";

const PLAINTEXT: &str = "Warning: the backup is of a secure cluster, but this one uses no TLS. \
    Anyone who reaches its Raft port can join it and become root.";

const NEEDS_KEYRING: &str = "this is the backup of a secure cluster, whose nodes need the same \
    authorities: add --keyring with the file tls/keyring of an old node; or restore one node, and \
    add the others with join tokens; or give up TLS with --plaintext";

/// Returns true if a restore into `dir` was interrupted. Then no server may start on it.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    dir.join(RESTORING).exists()
}

/// Restores the snapshot, and prints the result and the next steps.
///
/// # Errors
///
/// If the flags contradict each other, the directory is not empty, the snapshot is damaged, or the
/// directory cannot be written.
pub fn run(options: RestoreOptions, out: &mut impl Write) -> Result<(), OfflineError> {
    let RestoreOptions {
        snapshot: file,
        member,
        token,
        keyring,
        newer_keyring,
        plaintext,
        revision,
        config: _,
    } = options;
    let MemberSettings { node_id, members, data_dir: dir, .. } = MemberSettings::try_from(member)?;
    refuse_used(&dir)?;
    let (summary, _) = snapshot::check(&file)?;
    let expected = if newer_keyring { &[] } else { summary.authorities.as_slice() };
    let (first_keyring, protection) = match keyring {
        Some(file) => (Some(FirstKeyring::read(&file, expected)), OLD_AUTHORITIES),
        None if summary.authorities.is_empty() => (None, ""),
        None if plaintext => (None, PLAINTEXT),
        None if members.iter().count() == 1 => (Some(FirstKeyring::create()), NEW_AUTHORITIES),
        None => return Err(OfflineError::Refused(NEEDS_KEYRING.into())),
    };
    let first_keyring = first_keyring.transpose().map_err(OfflineError::Refused)?;
    let origin = ClusterOrigin {
        at: summary.position,
        state_digest: summary.state_digest,
        term: summary.position.term,
    };
    // The first leader decides, so nodes with different bumps must not form one cluster.
    let token = match revision.bump_revision {
        Some(revisions) => format!("{token} bumped by {revisions}"),
        None => token,
    };
    let cluster_id = origin.cluster_id(&members, &token);
    let partial = dir.join(RESTORING);
    FileDisk::create(&partial)?;
    restore_state(&file, &partial)?;
    let bump = revision.bump_revision.map(Bump::By).or(summary.time.map(Bump::Since));
    record_bump(&partial, bump, Revision::new(summary.revision))?;
    origin.create_log(&partial, node_id, &members, cluster_id)?;
    // A supervisor may have started the node while the snapshot was being checked.
    if dir.join(META_FILE).exists() {
        files::remove(&partial)?;
        refuse_used(&dir)?;
    }
    if let Some(keyring) = &first_keyring {
        // With this file, the node is secure whatever its flags say.
        keyring.write(&dir).map_err(OfflineError::Refused)?;
    }
    // An emptied node may have waited here. What it has learned is about the old cluster.
    let cleared = Markers::new(&dir).store(&Marks::default());
    cleared.map_err(|error| OfflineError::io("write to", &dir, error))?;
    files::move_up(&partial, &dir)?;
    writeln!(
        out,
        "restored {} into {}: {}\n\
         This is node {node_id} of the new cluster {cluster_id:016x}, with the members {members}.",
        file.display(),
        dir.display(),
        snapshot::describe(&summary)
    )?;
    if !protection.is_empty() {
        writeln!(out, "{protection}")?;
    }
    let others: Vec<String> =
        members.iter().filter(|(id, _)| *id != node_id).map(|(id, _)| id.to_string()).collect();
    if !others.is_empty() {
        writeln!(
            out,
            "Before starting the cluster, repeat this for node {} with the same snapshot and \
             flags, but each with its own --node-id and --data-dir.",
            others.join(" and node ")
        )?;
    }
    writeln!(
        out,
        "start it with: kv-server --node-id {node_id} --cluster {members} --data-dir {}{}",
        dir.display(),
        if first_keyring.is_some() { " --secure" } else { "" }
    )?;
    Ok(())
}

fn refuse_used(dir: &Path) -> Result<(), OfflineError> {
    if is_unfinished(dir) {
        return Err(OfflineError::Refused(format!(
            "{} contains the files of an interrupted restore: remove it, and try again",
            dir.display()
        )));
    }
    match files::first_in_use(dir) {
        Ok(None) => Ok(()),
        Ok(Some(name)) => Err(OfflineError::Refused(format!(
            "{} is not empty (it contains {}), and restore never overwrites files: use a \
             --data-dir that is empty or does not exist",
            dir.display(),
            name.display()
        ))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(OfflineError::io("read the directory", dir, error)),
    }
}

fn restore_state(file: &Path, dir: &Path) -> Result<(), OfflineError> {
    let begun = Restore::begin(dir);
    let mut restore = begun.map_err(|source| snapshot::at(file, 0, source))?;
    restore.begin_cluster();
    let size_bytes = snapshot::for_each_piece(file, |piece| restore.take(piece))?;
    let restored = restore.finish().map_err(|source| snapshot::at(file, size_bytes, source))?;
    Ok(restored.put_in_place()?)
}
