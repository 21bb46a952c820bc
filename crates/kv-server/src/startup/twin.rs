//! What happens to the data of a founder that belongs to another cluster than the one it founded.

use std::io;

use kv_proto::auth::AuthCommand;
use kv_proto::keyring::KeyringCommand;
use kv_proto::{ClusterCommand, LogCommand, MemberCommand};
use log::warn;
use raft_lifecycle::Intent;
use raft_node::life_cycle::Markers;

use crate::config::Settings;
use crate::offline::resolve::copy_aside;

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
    let dir = &settings.data_dir;
    Markers::new(dir).discard(intent, &settings.state_file(), || {
        if has_client_data {
            let aside = copy_aside(dir).map_err(|error| io::Error::other(error.to_string()))?;
            warn!("the previous data of this node is now in {}", aside.display());
        }
        Ok(())
    })
}
