//! What happens to the data of a founder that belongs to another cluster than the one it founded.

use std::io;

use kv_proto::auth::AuthCommand;
use kv_proto::keyring::KeyringCommand;
use kv_proto::{ClusterCommand, LogCommand, MemberCommand};
use log::warn;
use raft_lifecycle::Intent;
use raft_node::life_cycle::Markers;
use raft_storage::Tree;

use crate::config::Settings;
use crate::data_dir::set_aside;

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
        | ClusterCommand::Members(MemberCommand::Move { .. })
        | ClusterCommand::Auth(AuthCommand::Keyring(
            KeyringCommand::Publish { .. } | KeyringCommand::Confirm { .. },
        ))
        | ClusterCommand::Describe(..) => false,
        _ => true,
    }
}

/// Empties a superseded directory. If it `has_client_data`, a copy stays in a subdirectory.
pub(super) fn give_up(
    settings: &Settings,
    intent: &Intent,
    has_client_data: bool,
) -> io::Result<()> {
    give_up_on(&Tree::new(&settings.data_dir), intent, has_client_data)
}

pub(super) fn give_up_on(dir: &Tree, intent: &Intent, has_client_data: bool) -> io::Result<()> {
    // Segments without their manifest would look like a damaged state.
    let names = dir.names()?.into_iter().filter(|name| kv_store::is_state_file(name));
    let state_files: Vec<_> = names.map(|name| dir.join(&name)).collect();

    Markers::on(dir).discard_all(intent, &state_files, || {
        if has_client_data {
            let aside = set_aside::copy_node(dir).map_err(io::Error::other)?;
            warn!("the previous data of this node is now in {}", aside.display());
        }
        Ok(())
    })
}
