//! The configuration of a network, and its limits.

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::time::Duration;

use raft_core::NodeId;

use crate::directory::Directory;
use crate::handshake::is_address;
use crate::start_error::StartError;

/// The configuration of a network.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node.
    pub node_id: NodeId,
    /// The cluster of this node. Nodes of another cluster are rejected.
    pub cluster_id: u64,
    /// The address on which to listen for peers. With port 0, the system chooses a port: see
    /// [`Network::local_address`](crate::Network::local_address).
    pub listen: SocketAddr,
    /// The other nodes, each as `host:port`. Host names are resolved for every connection attempt.
    pub peers: Vec<(NodeId, String)>,
    /// The address at which clients reach this node; it is sent to every peer. At most 255 bytes,
    /// without whitespace; empty if there is none.
    pub client_address: String,
    /// The data directory of this node. It lets nodes detect a peer that has lost its data. `None`
    /// if the node stores nothing that must survive a restart.
    pub directory: Option<Directory>,
    /// Peers that introduce themselves with a lower feature level are refused.
    pub min_feature_level: u32,
    /// Intervals and timeouts.
    pub timing: Timing,
    /// Memory limits.
    pub limits: Limits,
    /// Limits for sending and receiving snapshots.
    pub snapshots: Snapshots,
    /// An artificial delay for every message except pings. Meant for demos; normally zero.
    pub network_delay: Duration,
}

impl Config {
    /// Creates a configuration with the timing for heartbeats every 50 ms, the default limits, no
    /// delay, no data directory and no client address.
    pub fn new(
        node_id: NodeId,
        cluster_id: u64,
        listen: SocketAddr,
        peers: Vec<(NodeId, String)>,
    ) -> Self {
        Self {
            node_id,
            cluster_id,
            listen,
            peers,
            client_address: String::new(),
            directory: None,
            min_feature_level: 0,
            timing: Timing::for_heartbeat(Duration::from_millis(50)),
            limits: Limits::default(),
            snapshots: Snapshots::default(),
            network_delay: Duration::ZERO,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), StartError> {
        for (at, (peer, address)) in self.peers.iter().enumerate() {
            check_peer(self.node_id, *peer, address)?;
            if self.peers[..at].iter().any(|(other, _)| other == peer) {
                return Err(StartError::PeerTwice { peer: *peer });
            }
        }

        if !is_address(&self.client_address) {
            let address = self.client_address.clone();
            return Err(StartError::ClientAddress { address });
        }

        check_length("network_delay", self.network_delay)?;
        self.timing.validate()?;
        self.limits.validate()?;
        self.snapshots.validate()
    }
}

/// Checks a peer of the node `own`.
fn check_peer(own: NodeId, peer: NodeId, address: &str) -> Result<(), StartError> {
    if peer == own {
        return Err(StartError::PeerIsSelf { peer });
    }
    if address.is_empty() {
        return Err(StartError::NoAddress { peer });
    }
    Ok(())
}

/// The longest duration in a configuration. Sums of longer ones could overflow.
pub(crate) const MAX_WAIT: Duration = Duration::from_hours(24);

fn check_length(name: &'static str, value: Duration) -> Result<(), StartError> {
    if value > MAX_WAIT {
        return Err(StartError::TooLong { name, value });
    }
    Ok(())
}

/// Intervals and timeouts, each at most one day.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The minimum interval between pings on a connection. Networks with discovery slow down to
    /// ten pings per silence timeout.
    pub keepalive_interval: Duration,
    /// A connection that is silent for this long is closed. At least twice the interval.
    pub silence_timeout: Duration,
    /// The timeout for a connection attempt. If a host name has several addresses, they share it,
    /// but a share is not cut below two seconds.
    pub connect_timeout: Duration,
    /// The timeout for the handshake, on either side.
    pub handshake_timeout: Duration,
    /// The approximate delay before the first retry of a connection. It doubles with every failure.
    pub backoff_min: Duration,
    /// The maximum delay between attempts. The wait is cut short if the peer connects to this node.
    pub backoff_max: Duration,
}

impl Timing {
    /// The limit for durations that grow with the heartbeat: a person may be watching.
    const MAX_DERIVED_WAIT: Duration = Duration::from_secs(5);

    /// Covers a pause of a healthy peer, or a slow sync during its handshake. etcd's limit for a
    /// silent peer connection is the same.
    const MIN_SILENCE: Duration = Duration::from_secs(5);

    /// Covers a long round trip, or one lost packet.
    pub(crate) const MIN_CONNECT: Duration = Duration::from_secs(2);

    /// Returns the timing for a cluster with this heartbeat interval. A connection may be silent
    /// for ten heartbeats, and for at least five seconds: elections do not wait for it to close.
    /// For heartbeats every 50 ms, connection attempts are 20 ms to 1 s apart.
    pub fn for_heartbeat(heartbeat_interval: Duration) -> Self {
        let heartbeat = heartbeat_interval.clamp(Duration::from_millis(2), MAX_WAIT / 2);
        Self {
            keepalive_interval: heartbeat / 2,
            silence_timeout: (10 * heartbeat).clamp(Self::MIN_SILENCE, MAX_WAIT),
            connect_timeout: (20 * heartbeat).clamp(Self::MIN_CONNECT, Self::MAX_DERIVED_WAIT),
            handshake_timeout: Self::MIN_SILENCE,
            backoff_min: (2 * heartbeat / 5).min(Self::MAX_DERIVED_WAIT),
            backoff_max: (20 * heartbeat).min(Self::MAX_DERIVED_WAIT),
        }
    }

    fn validate(&self) -> Result<(), StartError> {
        for (name, wait) in [
            ("keepalive_interval", self.keepalive_interval),
            ("silence_timeout", self.silence_timeout),
            ("connect_timeout", self.connect_timeout),
            ("handshake_timeout", self.handshake_timeout),
            ("backoff_min", self.backoff_min),
            ("backoff_max", self.backoff_max),
        ] {
            check_length(name, wait)?;
            if wait.is_zero() {
                return Err(StartError::Zero { name });
            }
        }

        if self.silence_timeout < 2 * self.keepalive_interval {
            return Err(StartError::TooShort {
                name: "silence_timeout",
                value: self.silence_timeout,
                least_name: "twice the keepalive_interval",
                least: 2 * self.keepalive_interval,
            });
        }
        if self.backoff_max < self.backoff_min {
            return Err(StartError::TooShort {
                name: "backoff_max",
                value: self.backoff_max,
                least_name: "backoff_min",
                least: self.backoff_min,
            });
        }
        Ok(())
    }
}

/// Memory limits, per peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a received frame and of a sent message, in bytes. It must be the same on
    /// every node.
    pub max_frame_bytes: usize,
    /// The maximum number of queued messages. Messages without log entries are small, so about a
    /// thousand more of those are allowed.
    pub max_queued_messages: usize,
    /// The maximum size of the queue, in bytes. A single message is queued regardless of its size.
    pub max_queued_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { max_frame_bytes: 8 << 20, max_queued_messages: 4096, max_queued_bytes: 16 << 20 }
    }
}

impl Limits {
    /// Every message without entries fits into the minimum. The maximum is far above any useful
    /// frame.
    const FRAME_BYTES: RangeInclusive<usize> = 1 << 10..=1 << 30;

    fn validate(&self) -> Result<(), StartError> {
        let value_bytes = self.max_frame_bytes;
        if !Self::FRAME_BYTES.contains(&value_bytes) {
            return Err(StartError::FrameLimit { value_bytes });
        }

        if self.max_queued_messages == 0 {
            return Err(StartError::Zero { name: "max_queued_messages" });
        }
        Ok(())
    }
}

/// Limits for snapshot transfers, each of which uses its own connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Snapshots {
    /// The rate limit for each outgoing snapshot, in bytes per second; `None` for no limit. The
    /// default is 32 MiB, about a quarter of a gigabit link.
    pub max_bytes_per_second: Option<NonZeroU64>,
    /// The maximum size of a piece that is sent or accepted, in bytes. It must be the same on every
    /// node. The default is 16 MiB.
    pub max_piece_bytes: usize,
    /// The timeout for progress. A transfer whose connection breaks resumes within this time; after
    /// it, the transfer is abandoned. The default is 10 seconds.
    pub patience: Duration,
}

impl Default for Snapshots {
    fn default() -> Self {
        Self {
            max_bytes_per_second: NonZeroU64::new(32 << 20),
            max_piece_bytes: 16 << 20,
            patience: Duration::from_secs(10),
        }
    }
}

impl Snapshots {
    fn validate(&self) -> Result<(), StartError> {
        check_length("snapshots.patience", self.patience)?;
        if self.patience.is_zero() {
            return Err(StartError::Zero { name: "snapshots.patience" });
        }

        match self.max_piece_bytes {
            0 => Err(StartError::Zero { name: "snapshots.max_piece_bytes" }),
            1..=Self::LARGEST_PIECE_BYTES => Ok(()),
            value_bytes => Err(StartError::PieceLimit { value_bytes }),
        }
    }

    /// Far above any useful piece.
    const LARGEST_PIECE_BYTES: usize = 1 << 30;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(peers: &[(u64, &str)]) -> Config {
        let peers =
            peers.iter().map(|(id, address)| (NodeId::new(*id), (*address).to_owned())).collect();
        Config::new(NodeId::new(1), 7, SocketAddr::from(([127, 0, 0, 1], 0)), peers)
    }

    fn refusal(config: &Config) -> String {
        config.validate().expect_err("refused").to_string()
    }

    #[test]
    fn the_presets_are_valid() {
        for heartbeat_ms in [0, 1, 50, 500, 2000, 60_000, u64::MAX] {
            let mut config = config(&[(2, "b:1"), (3, "c:1")]);
            config.timing = Timing::for_heartbeat(Duration::from_millis(heartbeat_ms));
            config.validate().expect("a heartbeat is enough to go by");
        }

        let fast = Timing::for_heartbeat(Duration::from_millis(50));
        assert_eq!(fast.silence_timeout, Duration::from_secs(5));
        assert_eq!(fast.connect_timeout, Duration::from_secs(2));
        assert_eq!(fast.backoff_min, Duration::from_millis(20));
        assert_eq!(fast.backoff_max, Duration::from_secs(1));
    }

    #[test]
    fn what_is_wrong_is_named_with_its_value() {
        assert!(refusal(&config(&[(1, "a:1")])).contains("n1 is this node"));
        assert!(refusal(&config(&[(2, "b:1"), (2, "c:1")])).contains("n2 is configured twice"));
        assert!(refusal(&config(&[(2, "")])).contains("n2 has no address"));

        let mut spaces = config(&[]);
        spaces.client_address = "a b:1".into();
        assert!(refusal(&spaces).contains("\"a b:1\""));

        let mut hasty = config(&[]);
        hasty.timing.silence_timeout = hasty.timing.keepalive_interval;
        assert!(refusal(&hasty).contains("silence_timeout (25ms)"));

        let mut tiny = config(&[]);
        tiny.limits.max_frame_bytes = 10;
        assert!(refusal(&tiny).contains("max_frame_bytes is 10"));
    }
}
