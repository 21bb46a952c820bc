//! `restore`: creates the data directory of one member of a new cluster from a backup.
//!
//! Rules:
//! 1. The whole snapshot is checked before anything is written.
//! 2. The backup of a secure cluster makes a secure one, unless the operator says otherwise.

use std::io::Write;

use raft_storage::Tree;

use super::{OfflineError, snapshot};
use crate::config::{MemberSettings, RestoreOptions};
use crate::data_dir::restore::{Restoration, reject_used};
use crate::ownership;
use crate::secure::FirstKeyring;

const OLD_AUTHORITIES: &str = "It is secure, with the old authorities.";

const NEW_AUTHORITIES: &str = "It is secure, with new authorities: every client needs new \
    credentials from 'kv-cli cert client'. To keep the old ones, restore with --keyring instead.";

const PLAINTEXT: &str = "Warning: the backup is of a secure cluster, but this one uses no TLS. \
    Anyone who reaches its Raft port can join it and become root.";

const NEEDS_KEYRING: &str = "this is the backup of a secure cluster, whose nodes need the same \
    authorities: add --keyring with the file tls/keyring of an old node; or restore one node, and \
    add the others with join tokens; or give up TLS with --plaintext";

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
    reject_used(&dir)?;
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

    let restoration = Restoration {
        snapshot: &file,
        summary: &summary,
        node_id,
        members: &members,
        token: &token,
        bump_revision: revision.bump_revision,
        keyring: first_keyring.as_ref(),
        records: &[],
    };
    let ownership_advice = ownership::advice_for_new_node(&dir);
    let cluster_id = restoration.run(&Tree::new(&dir))?;

    writeln!(
        out,
        "restored {} into {}: {}\n\
         This is node {node_id} of the new cluster {cluster_id:016x}, with the members {members}.",
        file.display(),
        dir.display(),
        snapshot::describe(&summary)
    )?;
    if let Some(advice) = ownership_advice {
        writeln!(out, "{advice}")?;
    }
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
