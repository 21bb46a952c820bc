//! A member that lost its data directory returns. [`raft_node::Rejoin`] says why that
//! is safe.

use std::time::Duration;

use kv_proto::FEATURE_LEVEL;
use raft_core::NodeId;
use raft_net_tcp::RefusalCode;
use raft_node::{Arrival, Rejoin};

use super::peers::network_config;
use super::recovery::log_options;
use super::start_error::{RejoinError, StartError};
use crate::cluster::peers;
use crate::config::Settings;

/// How many of the longest election timeouts the other members have to answer.
const ANSWER_TIMEOUTS: u32 = 20;

/// Returns how long the other members have to respond.
pub(super) fn answer_timeout(settings: &Settings) -> Duration {
    ANSWER_TIMEOUTS * settings.timing.election_timeout_max
}

/// Returns what a node with an empty data directory knows of its cluster.
pub(super) fn arrival(settings: &Settings) -> Arrival {
    let network = network_config(settings, settings.members.cluster_id(), None);
    let peers = network.peers.into_iter().collect();
    let heartbeat_interval = settings.timing.heartbeat_interval;
    let mut arrival = Arrival::new(network.node_id, network.cluster_id, peers, heartbeat_interval);
    arrival.security = settings.tls.security();
    arrival
}

/// Creates the data directory of a member that lost it, if it rejoins or was interrupted doing so.
///
/// # Errors
///
/// If another member does not answer in time, or the directory cannot be made.
pub(crate) fn prepare(settings: &Settings) -> Result<(), StartError> {
    let explain = |error| explain(settings, error);
    let has_peers = settings.members.iter().count() > 1;
    let (dir, state_file) = (&settings.data_dir, settings.state_file());
    let begun = Rejoin::begin(dir, &state_file, settings.rejoins, has_peers).map_err(explain)?;
    let Some(rejoin) = begun else { return Ok(()) };
    let options = log_options(settings, rejoin.disk())?;
    let network = network_config(settings, options.cluster_id, None);
    let timeout = answer_timeout(settings);
    // The flags name the members of long ago. One that has joined since may have the highest term,
    // and one that was removed never answers. Earlier releases name them at their client ports.
    let (mut known_index, security) = (0, settings.tls.security());
    let later_peers = |address: &str| {
        if settings.arrived.knows_members || security.dials_tls() {
            return None;
        }
        let membership =
            peers::ask(address, options.cluster_id, timeout).filter(|it| it.index > known_index)?;
        known_index = membership.index;
        Some(peers::addresses(settings.node_id, &settings.members, &membership))
    };
    let rejoin = rejoin.reached_at(settings.own_address().to_string()).secured(security.clone());
    rejoin.finish(&options, network, FEATURE_LEVEL, timeout, later_peers).map_err(explain)
}

/// Adds the flags and addresses that an operator needs.
pub(super) fn explain(settings: &Settings, error: raft_node::RejoinError) -> StartError {
    let name = |id: NodeId| match settings.members.address(id.get()) {
        Some(address) => format!("{id} at {address}"),
        None => id.to_string(),
    };
    match error {
        raft_node::RejoinError::StateIsThere { file } => RejoinError::StateIsThere { file }.into(),
        raft_node::RejoinError::Alone => RejoinError::Alone.into(),
        raft_node::RejoinError::Unanswered { silent, timeout } => {
            let silent = silent.into_iter().map(name).collect::<Vec<_>>().join(", ");
            RejoinError::Unanswered { silent, timeout }.into()
        }
        raft_node::RejoinError::Refused { peer, refusal } => {
            let is_misnamed = refusal.code == RefusalCode::Cluster;
            RejoinError::Refused { peer, sentence: refusal.sentence, is_misnamed }.into()
        }
        raft_node::RejoinError::Log(error) => error.into(),
        raft_node::RejoinError::Network(error) => error.into(),
        raft_node::RejoinError::Io(error) => error.into(),
        other => RejoinError::Other(other).into(),
    }
}
