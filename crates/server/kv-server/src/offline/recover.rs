//! `recover`: creates a new cluster from one surviving node, if the other members are lost for
//! ever.
//!
//! All entries in the survivor's log are treated as committed, although some may not have been.
//! The survivor's commit index may lag behind acknowledged writes, and keeping those matters more
//! than dropping a write that was never acknowledged.
//!
//! Entries that only the lost members had are lost. So an operator must confirm, after reading a
//! description of the data.

use std::io::{BufRead, Write};

use raft_storage::{FileDisk, Tree};

use super::OfflineError;
use crate::config::RecoverOptions;
use crate::log_messages;
use crate::new_cluster::recover::{self, LOSSES_FILE, OnDamage, Survivor};
use crate::secure::keyring_file;

const JOIN_WITH_FLAGS: &str = "add each as a new member, with 'kv-cli member add ADDRESS' or \
    'etcdctl member add', and start it with an empty data directory.";

/// An emptied member of a secure cluster has lost its certificates too.
const JOIN_WITH_TOKENS: &str = "start each with an empty data directory, with this node's Raft \
    address in --join, with a new --join-token from 'kv-cli join-token', and without --cluster.";

/// Describes the data of the survivor, asks for confirmation, and creates the new cluster.
///
/// # Errors
///
/// If the directory is in use or has no node, if the operator does not confirm, or if a file cannot
/// be read or written.
pub fn run(
    options: &RecoverOptions,
    input: &mut impl BufRead,
    out: &mut impl Write,
) -> Result<(), OfflineError> {
    let dir = &options.data_dir;
    let on_damage = if options.skip_damaged { OnDamage::Skip } else { OnDamage::Fail };
    let approve = |survivor: &Survivor<'_>, losses: &str| {
        describe(survivor, out)?;
        out.write_all(losses.as_bytes())?;
        if options.yes { Ok(()) } else { confirm(input, out) }
    };
    let aside = recover::run(&Tree::new(dir), on_damage, options.revision.bump_revision, approve)?;

    // The run that has shown the list may have been interrupted.
    let losses = aside.join(LOSSES_FILE);
    if losses.exists() {
        writeln!(out, "the list of what the damage has cost is in {}", losses.display())?;
    }

    let aside = aside.display();
    let new = raft_storage::verify(&FileDisk::existing(dir)?)?;
    let node = new.identity.node_id.get();
    let address = new.identity.description.split_once('=').map_or("", |(_, address)| address);
    let joining = if keyring_file(dir).exists() { JOIN_WITH_TOKENS } else { JOIN_WITH_FLAGS };
    writeln!(
        out,
        "node {node} is now the only member of the new cluster {:016x}, which begins after {}; the \
         old files are in {aside}\n\
         start it with: kv-server --node-id {node} --bind {address} --data-dir {}\n\
         Add its usual TLS flags or --insecure, or use all its usual flags. Never start the other \
         members on their old data: {joining}",
        new.identity.cluster_id,
        new.recovered.last,
        flags::shell_path(dir),
    )?;
    Ok(())
}

fn describe(survivor: &Survivor<'_>, out: &mut impl Write) -> Result<(), OfflineError> {
    let Survivor { dir, identity, recovered, stored, .. } = survivor;
    let known = recovered.commit.get().max(stored.index);
    let last = survivor.last_index();
    let behind = match last.saturating_sub(known) {
        0 => "and nothing follows it".to_owned(),
        count => format!(
            "and the rest of the log ({}) will be treated as committed, although the old \
             cluster may never have acknowledged it",
            log_messages::entries(count)
        ),
    };

    writeln!(
        out,
        "{} holds node {} of the cluster {}.\n\
         - The state is stored up to index {}; the log ends at {} (term/index), in term {}.\n\
         - Index {known} is known to be committed, {behind}.\n\
         - Any writes that the other members acknowledged after index {last} are lost.",
        dir.path().display(),
        identity.node_id.get(),
        identity.description,
        stored.index,
        recovered.last,
        recovered.hard_state.term,
    )?;

    if let Some(damage) = &recovered.damage {
        writeln!(out, "- Everything after the damage is lost as well: {damage}.")?;
    }
    if let Some(source) = &survivor.source {
        writeln!(
            out,
            "- This node is a standby of {}, unless a switch has just opened it. The new cluster \
             accepts writes, so first stop every member of that source for good. To keep the \
             source, start a new standby instead.",
            source.endpoints.join(",").escape_debug()
        )?;
    }
    if recovered.hard_state.recovering {
        writeln!(
            out,
            "- This node has lost the end of its log earlier, and has not got it back: writes \
             that it had acknowledged may be missing."
        )?;
    }
    Ok(())
}

fn confirm(input: &mut impl BufRead, out: &mut impl Write) -> Result<(), OfflineError> {
    writeln!(out, "Type yes to turn it into a single-node cluster:")?;
    out.flush()?;

    let mut answer = String::new();
    input.read_line(&mut answer)?;
    if answer.trim() == "yes" {
        return Ok(());
    }
    Err(OfflineError::Rejected(
        "not confirmed, so nothing was changed: type yes, or pass --yes".to_owned(),
    ))
}
