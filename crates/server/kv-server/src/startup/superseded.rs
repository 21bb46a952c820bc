//! Empties a superseded data directory, so that its node can return to its real cluster.
//!
//! For example, a member that has lost its data may bootstrap a new cluster before its old peers
//! reach it. That cluster's data is discarded, or set aside if a client has written to it.

use std::io;

use kv_data_dir::set_aside;
use kv_proto::auth::AuthCommand;
use kv_proto::keyring::KeyringCommand;
use kv_proto::{ClusterCommand, LogCommand, MemberCommand};
use log::warn;
use raft_driver::lifecycle::Markers;
use raft_lifecycle::Intent;
use raft_storage::Tree;

use crate::config::Settings;

/// What becomes of the log and the state of a superseded directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldData {
    Discard,
    /// A copy stays in a subdirectory.
    SetAside,
}

/// Returns false for the commands that a node with these settings proposes by itself.
pub(super) fn is_of_client(command: &[u8], settings: &Settings) -> bool {
    let Ok(LogCommand::Cluster(command)) = LogCommand::decode(command) else { return true };
    match command {
        ClusterCommand::Settings(change) => !change.values().all(|(setting, value)| {
            let is_flag = value.is_some() && value == settings.flags.get(setting);
            is_flag || settings.announcement.settings.values().any(|it| it == (setting, value))
        }),
        ClusterCommand::RaiseFeatureLevel(_)
        | ClusterCommand::NameTimeline { .. }
        | ClusterCommand::Tick { .. }
        | ClusterCommand::FreezeLeases
        | ClusterCommand::ThawLeases
        | ClusterCommand::LimitMemory { .. }
        | ClusterCommand::PrefixStates(_)
        | ClusterCommand::Members(MemberCommand::Move { .. })
        | ClusterCommand::Auth(AuthCommand::Keyring(
            KeyringCommand::Publish { .. } | KeyringCommand::Confirm { .. },
        ))
        | ClusterCommand::Describe(..) => false,
        _ => true,
    }
}

/// Removes the log and the state from the node's data directory.
pub(super) fn clear(settings: &Settings, intent: &Intent, old_data: OldData) -> io::Result<()> {
    clear_on(&Tree::new(&settings.data_dir), intent, old_data)
}

/// Like [`clear`], on a directory whose operations a test can interrupt.
pub(super) fn clear_on(dir: &Tree, intent: &Intent, old_data: OldData) -> io::Result<()> {
    // Segments without their manifest would look like a damaged state.
    let names = dir.names()?.into_iter().filter(|name| kv_store::is_state_file(name));
    let state_files: Vec<_> = names.map(|name| dir.join(&name)).collect();

    Markers::on(dir).discard_all(intent, &state_files, || {
        if old_data == OldData::SetAside {
            let aside = set_aside::copy_node(dir).map_err(io::Error::other)?;
            warn!("the previous data of this node is now in {}", aside.display());
        }
        Ok(())
    })
}
