//! A member that lost its data directory returns. [`Rejoin`] says why that is safe.

use std::collections::BTreeMap;
use std::time::Duration;

use addresses::Address;
use kv_proto::FEATURE_LEVEL;
use raft_core::NodeId;
use raft_driver::lifecycle::{Markers, Rejoin, RejoinError};
use raft_lifecycle::Place;
use raft_storage::Tree;

use super::StartError;
use super::contact::ClusterView;
use super::load::log_options;
use super::peers::network_config;
use crate::cluster::last_rejoin;
use crate::config::Settings;

/// How many of the longest election timeouts the other members have to respond.
const RESPONSE_TIMEOUTS: u32 = 20;

/// Returns how long the other members have to respond.
pub(super) fn response_timeout(settings: &Settings) -> Duration {
    RESPONSE_TIMEOUTS * settings.timing.election_timeout_max
}

/// Creates the log of a member that has lost it, with the highest term of the `witnesses`: the
/// members that must respond. Returns the settings of that member.
pub(super) fn run(
    settings: &Settings,
    place: Place,
    witnesses: BTreeMap<NodeId, String>,
) -> Result<Settings, StartError> {
    let mut settings = settings.clone();
    settings.move_to(&place)?;
    settings.rejoins = true;

    let dir = &settings.data_dir;
    let security = settings.tls.security();
    let markers = Markers::new(dir);

    // If the members have changed since the bootstrap, the node must learn them from the log.
    if let Some(source) = &place.source {
        let contact = source.parse::<Address>().map_err(|error| error.to_string())?;
        let view = ClusterView::of(&contact, &security)
            .map_err(|why| StartError::NoMemberList { contact, why: why.to_string() })?;
        if view.have_members_changed() {
            markers.set_joined(Some(settings.node_id))?;
        }
    }
    markers.store_keeping_former(place.marks)?;

    if markers.has_usable_log() || markers.is_superseded() {
        let dir = dir.display();
        return Err(format!("{dir} has changed during the start: start again").into());
    }
    let rejoin = Rejoin::begin_on(&Tree::new(dir), &settings.state_file())?;

    let options = log_options(&settings, rejoin.disk())?;
    let mut network = network_config(&settings, options.cluster_id, None);
    network.peers = witnesses.into_iter().collect();
    let timeout = response_timeout(&settings);

    let rejoin = rejoin.reached_at(settings.own_address().to_string()).secured(security);
    rejoin.finish(&options, network, FEATURE_LEVEL, timeout)?;

    last_rejoin::record(&settings.data_dir);
    Ok(settings)
}

impl From<RejoinError> for StartError {
    fn from(error: RejoinError) -> Self {
        match error {
            RejoinError::StateIsThere { file } => Self::LogMissing { file },
            RejoinError::Log(error) => error.into(),
            RejoinError::Network(error) => error.into(),
            RejoinError::Io(error) => error.into(),
            other => Self::Rejoin(other),
        }
    }
}
