//! `--rejoin`: a member that lost its data directory returns. [`raft_node::Rejoin`] says why that
//! is safe.

use std::io;

use kv_proto::FEATURE_LEVEL;
use raft_core::NodeId;
use raft_net_tcp::RefusalCode;
use raft_node::Rejoin;

use super::peers::network_config;
use super::recovery::log_options;
use super::start_error::{RejoinError, StartError};
use crate::config::Settings;
use crate::peers;

/// How many of the longest election timeouts the other members have to answer.
const ANSWER_TIMEOUTS: u32 = 20;

/// Creates the data directory of a member that lost it, if `--rejoin` is given or was interrupted.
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
    let timeout = ANSWER_TIMEOUTS * settings.timing.election_timeout_max;
    // The flags name the members of long ago. One that has joined since may have the highest term,
    // and one that was removed never answers.
    let mut known_index = 0;
    let later_peers = |address: &str| {
        let membership =
            peers::ask(address, options.cluster_id, timeout).filter(|it| it.index > known_index)?;
        known_index = membership.index;
        Some(peers::addresses(settings.node_id, &settings.members, &membership))
    };
    rejoin.finish(&options, network, FEATURE_LEVEL, timeout, later_peers).map_err(explain)
}

/// Adds the flags and addresses that an operator needs.
fn explain(settings: &Settings, error: raft_node::RejoinError) -> StartError {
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
        other => StartError::Io(io::Error::other(other)),
    }
}
