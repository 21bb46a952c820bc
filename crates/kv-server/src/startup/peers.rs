//! How this node listens for the other nodes, connects to them, and identifies itself.

use std::net::{SocketAddr, TcpListener};

use kv_store::{Store, Timeline};
use raft_core::NodeId;
use raft_net_tcp::{Directory, DirectoryId, Discovery};
use raft_storage::{FileDisk, Log};

use super::start_error::StartError;
use crate::config::Settings;
use crate::secure::Agent;
use crate::snapshots::position;

/// Opens the port for the other nodes.
pub(crate) fn listen_to_peers(address: SocketAddr) -> Result<TcpListener, StartError> {
    let in_use = |source| raft_net_tcp::StartError::Listen { address, source };
    Ok(TcpListener::bind(address).map_err(in_use)?)
}

/// Returns the identity of the data directory for the other nodes. It is that of the log, because
/// the log holds the entries and votes that this node has acknowledged.
pub(crate) fn directory(settings: &Settings, log: &Log<FileDisk>) -> Directory {
    let (id, path) = (DirectoryId::new(log.id()), settings.data_dir.clone());
    Directory { id, path, rejoins: false }
}

/// Returns the network settings of this node.
pub(crate) fn network_config(
    settings: &Settings,
    cluster_id: u64,
    directory: Option<Directory>,
) -> raft_net_tcp::Config {
    let own = NodeId::new(settings.node_id);
    let peers = settings.members.iter().filter(|(id, _)| *id != settings.node_id);
    let peers = peers.map(|(id, address)| (NodeId::new(id), address.to_string())).collect();
    let mut config = raft_net_tcp::Config::new(own, cluster_id, settings.raft_bind, peers);
    config.client_address = settings.client_address.to_string();
    config.directory = directory;
    config.timing = raft_node::network_timing(settings.timing.heartbeat_interval);
    config.network_delay = settings.timing.network_delay;
    config.snapshots.max_bytes_per_second = settings.snapshot_rate;
    config
}

/// Returns what the flags and the state say about where the members are.
pub(crate) fn discovery(settings: &Settings, store: &Store, agent: Option<&Agent>) -> Discovery {
    let listed = settings.arrived.listed.as_ref().unwrap_or(&settings.members).iter();
    let others = listed.filter(|(id, _)| *id != settings.node_id);
    let mut discovery = Discovery::default();
    discovery.address = settings.own_address().to_string();
    discovery.security = settings.tls.security();
    if let Some(agent) = agent {
        discovery.security = agent.enrolling(discovery.security);
    }
    discovery.hints = others.map(|(id, address)| (NodeId::new(id), address.to_string())).collect();
    discovery.contacts = settings.contacts.iter().map(ToString::to_string).collect();
    discovery.applied = position(store.position());
    discovery.was_always_alone = store.member_records().0.is_empty();
    // An upgraded cluster looks like a restored one, and has as much right to stay.
    discovery.is_restored =
        matches!(store.cluster().timeline, Timeline::Awaited | Timeline::Named(_));
    discovery
}

#[cfg(test)]
mod tests {
    use kv_proto::Limits;
    use raft_core::Entry;
    use raft_net_tcp::format::MAX_ENTRIES_PER_MESSAGE;

    /// If the core put more small entries into a message than the network accepts, the message
    /// would be dropped and repeated for ever, and a follower that missed that many small writes
    /// would never catch up.
    #[test]
    fn limits_of_core_network_and_clients_agree() {
        let core = raft_core::Limits::default();
        let network = raft_net_tcp::Limits::default();
        let noop = Entry { at: raft_core::Position::ORIGIN, payload: raft_core::Payload::Noop };
        assert!(core.max_append_bytes / noop.size_bytes() <= MAX_ENTRIES_PER_MESSAGE);
        let request = Limits::default().max_request_bytes as usize;
        assert!(request + noop.size_bytes() <= core.max_proposal_bytes);
        let largest = core.max_append_bytes.max(core.max_proposal_bytes);
        assert!(2 * largest <= network.max_frame_bytes);
    }
}
