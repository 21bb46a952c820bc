//! `restore`: creates the data directory of one member of a new cluster from a backup.
//!
//! Rules:
//! 1. The whole snapshot is checked before anything is written.
//! 2. The backup of a secure cluster makes a secure one, unless the operator says otherwise.
//! 3. Members that are restored with different lists become separate clusters. So a list that is
//!    known to be incomplete is rejected, and the node is marked for a check at its start.

use std::io::{self, Write};

use addresses::Address;
use flags::shell_word;
use kv_data_dir::names::{LOCAL_ONLY, RESTORED_ALONE};
use kv_data_dir::ownership;
use kv_data_dir::restored_alone::RestoredAlone;
use kv_node::members::Members;
use kv_proto::MemberProfiles;
use raft_storage::Tree;

use super::{OfflineError, snapshot};
use crate::config::{MemberSettings, MemberStart, RestoreOptions};
use crate::new_cluster::backup_file;
use crate::new_cluster::restore::{Restoration, reject_used};
use crate::secure::FirstKeyring;

const OLD_AUTHORITIES: &str = "It is secure, with the old authorities.";

const NEW_AUTHORITIES: &str = "It is secure, with new authorities: every client needs new \
    credentials from 'kv-cli cert client'. To keep the old ones, restore with --keyring instead.";

const PLAINTEXT: &str = "Warning: the backup is of a secure cluster, but this one uses no TLS. \
    Anyone who reaches its Raft port can join it and become root.";

const NEEDS_KEYRING: &str = "this is the backup of a secure cluster, whose nodes need the same \
    authorities: add --keyring with the file tls/keyring of an old node; or restore one node, and \
    add the others with join tokens; or give up TLS with --plaintext";

const ALONE: &str = "It is the only member, so other nodes must join it with empty data \
    directories. To restore several members instead, start over with the complete --cluster or \
    --initial-cluster on each.";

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
        mut start,
        config: _,
    } = options;
    let MemberSettings { node_id, members, data_dir: dir, .. } = MemberSettings::try_from(member)?;
    let is_alone = members.iter().count() == 1;

    reject_used(&dir)?;
    let checked = backup_file::check(&file);
    backup_file::reject_pipe(&file)?;
    let (summary, _) = checked?;
    if start == MemberStart::AsEtcd {
        reject_incomplete_list(node_id, &members, &summary.profiles)?;
    }

    let expected = if newer_keyring { &[] } else { summary.authorities.as_slice() };
    let (first_keyring, protection) = match keyring {
        Some(file) => (Some(FirstKeyring::read(&file, expected)), OLD_AUTHORITIES),
        None if summary.authorities.is_empty() => (None, ""),
        None if plaintext => (None, PLAINTEXT),
        None if is_alone => (Some(FirstKeyring::create()), NEW_AUTHORITIES),
        None => return Err(OfflineError::Rejected(NEEDS_KEYRING.into())),
    };
    let first_keyring = first_keyring.transpose().map_err(OfflineError::Rejected)?;

    let record = record_for_first_start(&summary.profiles).to_string();
    let mut records = vec![(RESTORED_ALONE, record.as_bytes())];
    // This is a new cluster, whose flags may lack the client CA that has protected the old one.
    if start != MemberStart::AsEtcd {
        records.push((LOCAL_ONLY, b""));
    }

    let restoration = Restoration {
        snapshot: &file,
        summary: &summary,
        node_id,
        members: &members,
        token: &token,
        bump_revision: revision.bump_revision,
        keyring: first_keyring.as_ref(),
        records: &records,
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

    if first_keyring.is_some() {
        start.make_secure();
    }
    Ok(print_next_steps(node_id, &members, &start, out)?)
}

fn record_for_first_start(old: &MemberProfiles) -> RestoredAlone {
    let addresses = old.0.values().filter_map(|profile| address_of(profile.peer_urls.first()?));
    let old_members = addresses.map(|address| address.to_string()).collect();
    RestoredAlone { old_members, ..RestoredAlone::default() }
}

fn address_of(peer_url: &str) -> Option<Address> {
    let (_scheme, address) = peer_url.split_once("://")?;
    address.trim_end_matches('/').parse().ok()
}

/// etcd reads `--initial-cluster` only at the first start, so installers such as kubeadm leave it
/// without the members that were added later. A copy at another address may have any size.
fn reject_incomplete_list(
    node_id: u64,
    members: &Members,
    old: &MemberProfiles,
) -> Result<(), OfflineError> {
    let mut old_list = Vec::new();
    let mut was_member = false;
    for profile in old.0.values().filter(|profile| !profile.name.is_empty()) {
        let Some(url) = profile.peer_urls.first() else { continue };
        was_member |= address_of(url).as_ref() == members.address(node_id);
        old_list.push(format!("{}={url}", profile.name));
    }

    let count = members.iter().count();
    if !was_member || count >= old_list.len() {
        return Ok(());
    }
    Err(OfflineError::Rejected(format!(
        "the snapshot's cluster had {} members, but --initial-cluster lists {count}, and members \
         with different lists become separate clusters: restore each with --initial-cluster={} \
         instead. For a smaller cluster, restore with only --data-dir and --node-id={node_id} \
         --cluster={members} instead of etcd's flags, and start the member with its usual flags",
        old_list.len(),
        flags::shell_word(&old_list.join(","))
    )))
}

fn print_next_steps(
    node_id: u64,
    members: &Members,
    start: &MemberStart,
    out: &mut impl Write,
) -> io::Result<()> {
    let others: Vec<_> =
        members.others(node_id).map(|(id, at)| format!("node {} ({at})", id.get())).collect();
    if others.is_empty() {
        writeln!(out, "{ALONE}")?;
    } else {
        writeln!(
            out,
            "Before starting the cluster, repeat this for {} with the same snapshot and member \
             list. Each must print the same cluster ID.",
            others.join(" and ")
        )?;
    }

    match start {
        MemberStart::Native { arguments, .. } => {
            // A snapshot does not say how its nodes were started.
            writeln!(out, "The node needs its usual options too, such as its TLS flags.")?;
            let words: Vec<_> = arguments.iter().map(|word| shell_word(word)).collect();
            writeln!(out, "start it with: kv-server {}", words.join(" "))
        }
        MemberStart::AsEtcd => writeln!(out, "start it with its usual etcd flags"),
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::MemberProfile;

    use super::*;

    #[test]
    fn only_a_shorter_list_at_an_old_address_is_incomplete() {
        let profile =
            |name: &str| MemberProfile::new(name.into(), vec![format!("https://{name}:1")], vec![]);
        // The third member was added, and has never started.
        let old = MemberProfiles((1..).zip(["a", "b", ""].map(profile)).collect());
        let check = |list: &str| reject_incomplete_list(1, &list.parse().unwrap(), &old);

        assert!(check("a:1").unwrap_err().to_string().contains("=a=https://a:1,b=https://b:1 "));
        assert!(check("a:1,replacement:1").is_ok());
        assert!(check("drill:1").is_ok());
    }
}
