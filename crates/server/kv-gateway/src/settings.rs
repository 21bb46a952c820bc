//! [`Settings`]: the configuration of the gateway.

use std::time::Duration;

use crate::gate::Gate;

/// What the gateway must know of its node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The names under which browsers may reach the node, besides `localhost` and IP addresses.
    pub names: Vec<String>,
    /// Other origins whose web pages may use the node, such as `https://admin.example`.
    pub allowed_origins: Vec<String>,
    /// Whether the client URLs of members begin with `https`.
    pub clients_use_tls: bool,
    /// Whether their peer URLs do.
    pub peers_use_tls: bool,
    pub member_rules: MemberRules,
    pub cluster_id: u64,
    pub node_id: u64,
    /// How long the node may take to respond.
    pub response_timeout: Duration,
    /// The minimum election timeout.
    pub election_timeout: Duration,
    /// How long a client may take to send the head of a request. A connection that is idle
    /// between two requests stays open.
    pub head_timeout: Duration,
    /// HTTP/2 clients are told to queue their calls beyond this number on one connection.
    pub max_concurrent_streams: Option<u32>,
    /// The silence after which an HTTP/2 client is pinged.
    pub ping_interval: Option<Duration>,
    pub gate: Gate,
}

/// The rules for the members in etcd's API, besides those of the node.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberRules {
    /// The address of a removed member stays on record, so that it cannot add itself again.
    pub keeps_removed_urls: bool,
    /// A change must pass etcd's `--strict-reconfig-check`.
    pub checks_quorum: bool,
    /// No name is invented for a member that may have etcd's flags, and has yet to announce one.
    pub expects_names: bool,
}

#[cfg(test)]
impl Settings {
    /// Returns settings with which no request times out before its test does.
    pub(crate) fn without_timeouts() -> Self {
        let never = Duration::from_hours(1);
        Self {
            names: Vec::new(),
            allowed_origins: Vec::new(),
            clients_use_tls: false,
            peers_use_tls: false,
            member_rules: MemberRules::default(),
            cluster_id: 7,
            node_id: 1,
            response_timeout: never,
            election_timeout: never,
            head_timeout: never,
            max_concurrent_streams: None,
            ping_interval: None,
            gate: Gate::opened(),
        }
    }
}
