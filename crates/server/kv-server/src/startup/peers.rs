//! How this node listens for the other nodes, connects to them, and identifies itself.

use kv_node::apply::{member_names, membership};
use kv_node::members::Members;
use kv_node::peers;
use kv_node::snapshots::position;
use kv_store::{Store, Timeline};
use raft_core::NodeId;
use raft_driver::lifecycle::Markers;
use raft_net_tcp::{Directory, DirectoryId, Discovery};
use raft_storage::{FileDisk, Log};

use super::StartError;
use crate::config::Settings;
use crate::secure::Agent;

/// Returns the identity of the data directory for the other nodes. It is that of the log, because
/// the log holds the entries and votes that this node has acknowledged.
pub(crate) fn directory(settings: &Settings, log: &Log<FileDisk>) -> Directory {
    Directory { id: DirectoryId::new(log.id()), path: settings.data_dir.clone(), rejoins: false }
}

/// Returns limits that fit the largest request.
pub(super) fn core_limits() -> raft_core::Limits {
    raft_core::Limits { max_proposal_bytes: 12 << 20, ..raft_core::Limits::default() }
}

fn network_limits() -> raft_net_tcp::Limits {
    let max_bytes = 2 * core_limits().max_proposal_bytes;
    raft_net_tcp::Limits {
        max_frame_bytes: max_bytes,
        max_queued_bytes: max_bytes,
        ..raft_net_tcp::Limits::default()
    }
}

pub(crate) fn network_config(
    settings: &Settings,
    cluster_id: u64,
    directory: Option<Directory>,
) -> raft_net_tcp::Config {
    let own = NodeId::new(settings.node_id);
    let peers = settings.members.others(settings.node_id).collect();

    let mut config = raft_net_tcp::Config::new(own, cluster_id, settings.raft_bind, peers);
    config.client_address = settings.client_address.to_string();
    config.directory = directory;
    config.min_feature_level = kv_proto::levels::MIN_FEATURE_LEVEL;
    config.limits = network_limits();
    config.timing = raft_driver::lifecycle::network_timing(settings.timing.heartbeat_interval);
    config.network_delay = settings.timing.network_delay;
    config
}

/// Applies the recorded moves and removals to the first peers, before the network dials them.
///
/// An outdated address may lead to the original of a copied cluster, or to a new cluster on the
/// machine of a removed member. That cluster would conclude that it replaces a lost member.
pub(crate) fn follow_records(
    config: &mut raft_net_tcp::Config,
    settings: &Settings,
    store: &Store,
) {
    // Restoring the replica has decoded the same members.
    let Ok(membership) = membership(store, &settings.members.to_config()) else { return };

    let mut current = peers::addresses(settings.node_id, &settings.members, &membership);
    config.peers = config.peers.iter().filter_map(|(id, _)| current.remove_entry(id)).collect();
}

/// Returns what the flags, the directory and the state say about the members.
pub(crate) fn discovery(
    settings: &Settings,
    store: &Store,
    agent: Option<&Agent>,
) -> Result<Discovery, StartError> {
    let own = settings.node_id;
    let markers = Markers::new(&settings.data_dir);
    let identity = raft_storage::identity(&FileDisk::existing(&settings.data_dir)?)?;
    let cluster_id = identity.as_ref().map_or(0, |identity| identity.cluster_id);
    let initial = identity.and_then(|identity| identity.description.parse::<Members>().ok());

    let mut discovery = Discovery::default();
    discovery.address = settings.own_address().to_string();
    discovery.security = settings.tls.security();
    if let Some(agent) = agent {
        discovery.security = agent.add_enrolment(discovery.security);
    }

    // While a removed node runs, its clients wait for it instead of using another one.
    discovery.reports_removal_early = true;

    // Where to look for peers. The flags list a host that has joined again under its old id, so
    // this node's own address is left out.
    let hints = settings.listed.iter().flat_map(|listed| listed.others(own));
    discovery.hints = hints.filter(|(_, address)| *address != discovery.address).collect();
    discovery.first_hints = initial.iter().flat_map(|members| members.others(own)).collect();
    discovery.contacts = settings.contacts.iter().map(ToString::to_string).collect();
    discovery.initial_peers = settings.initial_peers.iter().map(ToString::to_string).collect();

    // What the cluster has recorded: the addresses at the bootstrap, and then the later ones.
    let original = initial.iter().flat_map(Members::iter).map(|(id, at)| (id, at.to_string()));
    let moved = store.member_records().0.iter().map(|(id, it)| (*id, it.raft_address.clone()));
    let records = original.chain(moved.filter(|(_, address)| !address.is_empty()));
    discovery.records = records.map(|(id, address)| (NodeId::new(id), address)).collect();
    discovery.applied = position(store.position());
    discovery.names = member_names(store);

    // Where the node and its cluster come from.
    discovery.has_joined = markers.has_joined();
    // An upgraded cluster looks like a restored one, and has as much right to stay.
    discovery.is_restored =
        matches!(store.cluster().timeline, Timeline::Awaited | Timeline::Named(_));
    discovery.marks = markers.marks()?;
    discovery.recovered_from = markers.recovered_from(cluster_id)?;
    discovery.dismissed_recoveries = markers.dismissed_recoveries()?;

    // A restored cluster succeeds the cluster in the flags, whose emptied members may enter it.
    if let Some(id) = settings.listed.as_ref().map(Members::cluster_id)
        && discovery.is_restored
        && id != settings.members.cluster_id()
    {
        discovery.marks.lineage.succeed(id);
    }

    // `--rejoin` has no meaning for a node that has its log.
    let mut intent = settings.intent();
    intent.rejoins = false;
    discovery.intent = Some(intent);

    Ok(discovery)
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
        let core = super::core_limits();
        let network = super::network_limits();
        let noop = Entry { at: raft_core::Position::ORIGIN, payload: raft_core::Payload::Noop };
        assert!(core.max_append_bytes / noop.size_bytes() <= MAX_ENTRIES_PER_MESSAGE);
        let request = Limits::highest().max_request_bytes as usize;
        assert!(request + noop.size_bytes() <= core.max_proposal_bytes);
        let largest = core.max_append_bytes.max(core.max_proposal_bytes);
        assert!(2 * largest <= network.max_frame_bytes);
        assert!(core.max_inflight_bytes + largest <= network.max_queued_bytes);
    }
}
