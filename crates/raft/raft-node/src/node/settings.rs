//! [`Settings`]: how a node starts.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use addresses::Address;
use raft_core::{ClusterConfig, Config, NodeId};
use raft_driver::ProblemHandler;
use raft_driver::lifecycle::{network_timing, seed};
use raft_driver::replica::LogRetention;
use raft_lifecycle::Intent;
use raft_net_tcp::Security;
use raft_storage::Options;

use super::member::Member;

/// The default timing on a network, which is that of etcd.
const NETWORK_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
const NETWORK_ELECTION_TIMEOUT: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(2));

/// The settings of a [`Node`](crate::Node).
#[derive(Debug)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct Settings {
    /// The cluster name. It must be the same on every node; nodes of other clusters are rejected.
    pub cluster: String,
    /// The id of this node, which must be one of the members.
    pub id: NodeId,
    /// All members with their addresses (`host:port`). The first start of a cluster sets its
    /// membership, so every node needs the same list. Later changes go through
    /// [`Node`](crate::Node). An address that has changed since the last start replaces the
    /// recorded one, so nodes can move: each needs its own address and that of one running member.
    pub members: BTreeMap<NodeId, Member>,
    /// The data directory. It is created if it does not exist.
    pub dir: PathBuf,
    /// The listener for peers. By default, the node listens on its own address. A node that
    /// [rejoins](Self::rejoins) closes the listener and binds the same address again.
    pub listener: Option<TcpListener>,
    /// Whether this node joins a running cluster, where the leader adds it with
    /// [`add_learner`](crate::Node::add_learner). Ignored on later starts.
    pub joins: bool,
    /// Whether this node has lost its data directory, and is to get the state from its peers.
    /// [`start`](crate::Node::start) then blocks until all other members have responded, or fails.
    /// Ignored if there is a log. Without it, such a node waits for [`resolve`](crate::resolve).
    pub rejoins: bool,
    /// Whether an empty node takes the place of the member with its id without being asked to. A
    /// node whose volume is merely not mounted, or a second copy of the program, then locks out the
    /// member's real data directory for ever. Default: false.
    pub rejoins_automatically: bool,
    /// Whether the node is in production even if all members are on loopback. With any other
    /// address, it always is. In production, a new cluster needs
    /// [a permission](crate::permit_bootstrap). Default: false.
    pub is_production: bool,
    /// Whether this voter leaves leadership to the others, for example at a small third site. It
    /// declines transfers, and is elected only if the others elect nobody, usually because they
    /// lack entries that it has. It then leads until one of them has caught up.
    pub never_leads: bool,
    /// The timeout of a whole request, including retries and the state machine. A leader whose
    /// state machine hangs or is behind for half of it transfers leadership. Default: 5 seconds.
    pub timeout: Duration,
    /// The interval between a leader's heartbeats. It must be less than half of the minimum
    /// election timeout. Default: 100 milliseconds, or 50 if all members are on loopback.
    pub heartbeat_interval: Duration,
    /// The minimum and maximum election timeout. Default: 1 and 2 seconds, or 150 and 300
    /// milliseconds if all members are on loopback. Increase it if the latency between nodes is
    /// high.
    pub election_timeout: (Duration, Duration),
    /// How much of the log is kept for lagging nodes. Default: 10 000 commands, or 1 GiB.
    pub log_retention: LogRetention,
    /// A snapshot is saved once the commands since the last one exceed both this size and the size
    /// of the state. Members wait for up to half as much again, so that they save at different
    /// times. A durable state is synced after this size alone. Default: 16 MiB.
    pub save_after_bytes: u64,
    /// Whether every backup, and the first save after each start, is read back before it replaces
    /// the previous one. That needs memory for a second copy of the state. It applies to a typed
    /// state, and to a [self-contained](crate::StateMachine::IS_SELF_CONTAINED) state machine.
    /// Default: true.
    pub checks_saves: bool,
    /// The size of the commands that are queued in memory for a slow state machine. Further ones
    /// wait in the log on disk. Default: 64 MiB.
    pub max_queued_bytes: u64,
    /// Receives the node's problems. By default they are logged, and the process exits after a
    /// [fatal](crate::Problem::is_fatal) one: see [`ProblemHandler::without_exit`].
    pub problems: ProblemHandler,
    /// How connections between nodes are protected. Default: plaintext.
    pub security: Security,
    /// The size of each log segment and of the log's reserve, instead of their defaults. Small
    /// files make a test's nodes start faster. Not a stable API.
    #[doc(hidden)]
    pub log_file_bytes: Option<u64>,
}

impl Settings {
    /// Returns the default settings for node `id`, with its data in `dir`. Each member is given as
    /// an address or a [`Member`].
    pub fn new<M: Into<Member>>(
        cluster: impl Into<String>,
        id: u64,
        members: impl IntoIterator<Item = (u64, M)>,
        dir: impl Into<PathBuf>,
    ) -> Self {
        let id = NodeId::new(id);
        let members = members.into_iter().map(|(id, it)| (NodeId::new(id), it.into())).collect();

        let core = Config::new(id);
        let (heartbeat_interval, election_timeout) = if are_on_loopback(&members) {
            (core.heartbeat_interval, (core.election_timeout_min, core.election_timeout_max))
        } else {
            (NETWORK_HEARTBEAT_INTERVAL, NETWORK_ELECTION_TIMEOUT)
        };

        Self {
            cluster: cluster.into(),
            id,
            members,
            dir: dir.into(),
            listener: None,
            joins: false,
            rejoins: false,
            rejoins_automatically: false,
            is_production: false,
            never_leads: false,
            timeout: Duration::from_secs(5),
            heartbeat_interval,
            election_timeout,
            log_retention: LogRetention::default(),
            save_after_bytes: 16 << 20,
            checks_saves: true,
            max_queued_bytes: 64 << 20,
            problems: ProblemHandler::default(),
            security: Security::default(),
            log_file_bytes: None,
        }
    }

    /// Returns the id of the cluster: a hash of its name.
    pub(crate) fn cluster_id(&self) -> u64 {
        let low = wire::checksum(self.cluster.as_bytes());
        let high = wire::checksum_append(low, b"cluster");
        u64::from(high) << 32 | u64::from(low)
    }

    pub(crate) fn log_options(&self) -> Options {
        let mut options = Options::new(self.id, self.cluster_id(), &*self.cluster);
        if let Some(bytes) = self.log_file_bytes {
            options.segment_bytes = bytes;
            options.reserve_bytes = bytes;
        }
        options
    }

    pub(crate) fn core_config(&self) -> Config {
        let mut config = Config::new(self.id);
        config.heartbeat_interval = self.heartbeat_interval;
        (config.election_timeout_min, config.election_timeout_max) = self.election_timeout;
        config.seed = seed(self.id);
        config
    }

    /// Returns the members with which the cluster begins. A node that joins later does not know
    /// them: it learns of the members from the log.
    pub(crate) fn bootstrap_members(&self) -> ClusterConfig {
        let members = if self.joins { BTreeMap::new() } else { self.members.clone() };
        ClusterConfig::of_voters(members.into_keys())
    }

    /// Returns the place that the node takes if nothing contradicts it.
    pub(crate) fn intent(&self) -> Intent {
        let mut intent = Intent::new(self.id, self.cluster_id(), self.peers());
        let is_wildcard =
            |it: &str| it.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
        intent.address = Some(self.own_address()).filter(|address| !is_wildcard(address));
        let ids: Vec<u8> = self.members.keys().flat_map(|id| id.get().to_le_bytes()).collect();
        intent.founders = Some(wire::checksum(&ids).into());
        intent.needs_permission = self.is_production || !are_on_loopback(&self.members);
        intent.rejoins = self.rejoins;
        intent.may_rejoin = self.rejoins || self.rejoins_automatically;
        intent.is_added = self.joins;
        intent
    }

    /// Returns the addresses of the other members, as these settings have them.
    pub(crate) fn peers(&self) -> BTreeMap<NodeId, String> {
        let others = self.members.iter().filter(|(id, _)| **id != self.id);
        others.map(|(id, member)| (*id, member.address.clone())).collect()
    }

    /// Returns the address at which the others reach this node; empty if there is none.
    pub(crate) fn own_address(&self) -> String {
        self.members.get(&self.id).map_or_default(|own| own.address.clone())
    }

    /// Returns the settings of the network with these peers, without the data directory.
    pub(crate) fn network(
        &self,
        listen: SocketAddr,
        peers: BTreeMap<NodeId, String>,
    ) -> raft_net_tcp::Config {
        // Members without an address are added when the node runs.
        let peers = peers.into_iter().filter(|(_, address)| !address.is_empty()).collect();
        let mut config = raft_net_tcp::Config::new(self.id, self.cluster_id(), listen, peers);
        config.timing = network_timing(self.heartbeat_interval);
        config
    }
}

fn are_on_loopback(members: &BTreeMap<NodeId, Member>) -> bool {
    members.values().all(|member| {
        // An `Address` cannot have port 0, with which a single node lets the system choose one.
        let host = member.address.rsplit_once(':').map_or("", |(host, _)| host);
        format!("{host}:1").parse::<Address>().is_ok_and(|it| it.is_loopback())
    })
}
