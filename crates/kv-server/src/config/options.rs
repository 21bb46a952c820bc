//! The flags of a node.

use std::path::PathBuf;

use addresses::Address;
use clap::{ArgAction, Args};
use flags::{Size, whole};
use kv_proto::{ClusterSettings, Setting};
use raft_node::replica::LogRetention;

use super::members::Members;
use super::node_id::NodeIdFlag;
use super::origins::Origins;
use super::timing::{Span, TimingMode};
use crate::output::logging::LogFormat;

/// The flags of a node that serves.
#[derive(Clone, Debug, Args)]
pub struct NodeOptions {
    /// The identity of the node and its cluster.
    #[command(flatten)]
    pub member: MemberOptions,

    /// The id of the cluster, as 'kv-cli -o json status' shows it. Only needed with an empty data
    /// directory, if this node has also moved or the others run an earlier release [default: a
    /// hash of --cluster]
    #[arg(long, value_name = "HEX", value_parser = cluster_id)]
    pub cluster_id: Option<u64>,

    /// The address at which to listen for clients. Repeat the flag for further addresses, such as
    /// 127.0.0.1:2379 [default: the host of --bind, at the Raft port plus --client-port-offset]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "client_port_offset")]
    #[arg(value_delimiter = ',')]
    pub client_bind: Vec<Address>,

    /// The address at which clients reach this node, if it differs from --client-bind, for example
    /// behind a mapped port [default: the first --client-bind]
    #[arg(long, value_name = "HOST:PORT")]
    pub client_advertise: Option<Address>,

    /// Let web pages of these origins, such as `https://admin.example`, read and write with JSON.
    /// Other pages are refused
    #[arg(long, value_name = "URL,...")]
    pub allow_origin: Option<Origins>,

    /// The difference between the port for clients and the Raft port
    #[arg(long, value_name = "N", default_value_t = 1000)]
    #[arg(value_parser = whole(1..=u16::MAX))]
    pub client_port_offset: u16,

    /// Never start as a new node: this member has lost its data directory. Without the flag, a node
    /// finds that out from the other members. They must all be running for it to rejoin
    #[arg(long)]
    pub rejoin: bool,

    /// Become a member of the cluster that the nodes at these Raft addresses belong to, and wait
    /// until one of them responds. This node gets its id and its data from there. Keep the flag
    /// for later starts
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with_all = ["cluster", "cluster_id"])]
    #[arg(value_delimiter = ',')]
    pub join: Vec<Address>,

    /// With --join: follow the cluster, and never vote
    #[arg(long, requires = "join")]
    pub learner: bool,

    /// With --join: take the place of this member, which may be dead
    #[arg(long, value_name = "ID", requires = "join", conflicts_with = "learner")]
    #[arg(value_parser = whole(1..=u64::MAX))]
    pub replace: Option<u64>,

    /// How long old revisions can be read.
    #[command(flatten)]
    pub history: HistoryOptions,

    /// The size of the log, and the speed of snapshots.
    #[command(flatten)]
    pub log: LogOptions,

    /// Timeouts, intervals and delays.
    #[command(flatten)]
    pub timing: TimingOptions,

    /// Log elections, votes and connections; RUST_LOG, if set, overrides this
    #[arg(short, long)]
    pub verbose: bool,

    /// How the log is written
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t)]
    pub log_format: LogFormat,

    /// What the node has found out since it read its flags.
    #[arg(skip)]
    pub(crate) arrived: Arrived,
}

/// What a node has found out about its place in the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Arrived {
    /// The list of `--cluster`, after the members of the data directory have taken its place.
    pub(crate) listed: Option<Members>,
    /// A running member has named the members, so the list is up to date.
    pub(crate) knows_members: bool,
    /// The process is this node alone, so it may replace itself with a new run.
    pub(crate) restarts_itself: bool,
}

impl NodeOptions {
    /// Returns the values that the flags give to the cluster's settings.
    pub(crate) fn cluster_settings(&self) -> ClusterSettings {
        let Self { history, log, .. } = self;
        let keep_time = u64::try_from(history.keep_time.0.as_millis()).unwrap_or(u64::MAX);
        let keep_revisions = history.keep_revisions.map(|value| (Setting::KeepRevisions, value));
        let values = [
            (Setting::KeepTime, keep_time),
            (Setting::LogKeepEntries, log.log_keep_entries),
            (Setting::LogKeepSize, log.log_keep_size.0),
            (Setting::SnapshotRate, log.snapshot_rate.0),
        ];
        values.into_iter().chain(keep_revisions).collect()
    }
}

/// The identity of the node and its cluster.
#[derive(Clone, Debug, Args)]
pub struct MemberOptions {
    /// The id of this node in --cluster. A host name such as kv-0 stands for its number plus one,
    /// and the word 'hostname' for the name of this machine. With --join, only a name counts
    #[arg(long, value_name = "ID", default_value = "1")]
    pub node_id: NodeIdFlag,

    /// The address at which to listen for other nodes [default: this node's address in --cluster,
    /// or 127.0.0.1:8080]
    #[arg(long, value_name = "HOST:PORT")]
    pub bind: Option<Address>,

    /// The address at which other nodes reach this one, if it differs from --bind, for example
    /// behind a mapped port. It must be this node's address in --cluster
    #[arg(long, value_name = "HOST:PORT", requires = "bind")]
    pub advertise: Option<Address>,

    /// All members with their Raft addresses; addresses without an id are numbered from 1 [default:
    /// only this node]
    #[arg(long, value_name = "1=HOST:PORT,2=...")]
    pub cluster: Option<Members>,

    /// The directory for the log and the state
    #[arg(long, value_name = "DIR", default_value = "kv-data")]
    pub data_dir: PathBuf,
}

/// How long old revisions can be read: until a limit is exceeded, or until they take more than
/// 1 GiB. The current value of a key always stays.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Old revisions (use the same values on every node)")]
pub struct HistoryOptions {
    /// The number of revisions before the current one that can be read [default: no limit]
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub keep_revisions: Option<u64>,

    /// How long a superseded revision can be read; 0 for no time limit
    #[arg(long, value_name = "TIME", default_value = "5m")]
    pub keep_time: Span,
}

/// How much of the log is kept for nodes that are behind, and how fast they receive snapshots.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Log (sizes: 64KiB, 32MiB, 1GiB; a bare number is bytes)")]
pub struct LogOptions {
    /// The number of committed entries that stay in the log for nodes that are behind
    #[arg(long, value_name = "N", default_value_t = LogRetention::default().entries)]
    #[arg(value_parser = whole(0..=u64::MAX))]
    pub log_keep_entries: u64,

    /// The largest part of the log that stays for nodes that are behind. A node that needs a
    /// snapshot gets more while it is catching up
    #[arg(long, value_name = "SIZE", default_value_t = Size(LogRetention::default().bytes))]
    pub log_keep_size: Size,

    /// The size of a log segment: old segments are removed as a whole
    #[arg(long, value_name = "SIZE", hide = true)]
    #[arg(default_value_t = Size(raft_storage::Options::DEFAULT_SEGMENT_BYTES))]
    pub log_segment_size: Size,

    /// Disk space that is reserved for a full disk: for votes, and for entries that are under way;
    /// 0 for none
    #[arg(long, value_name = "SIZE")]
    #[arg(default_value_t = Size(raft_storage::Options::DEFAULT_RESERVE_BYTES))]
    pub log_reserve: Size,

    /// The most bytes per second for sending a snapshot to another node, in addition to the rate at
    /// which the log grows; 0 for no limit
    #[arg(long, value_name = "SIZE", default_value_t = Size(32 << 20))]
    pub snapshot_rate: Size,
}

/// Timeouts, intervals and delays. Durations are written 50ms or 2s; a bare number is milliseconds.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Timing (durations: 50ms, 2s; a bare number is milliseconds)")]
pub struct TimingOptions {
    /// The preset; the flags below change single values of it
    #[arg(long, value_name = "MODE", value_enum, default_value_t)]
    pub timing_mode: TimingMode,

    /// The same as --timing-mode fast
    #[arg(long, action = ArgAction::SetTrue)]
    #[arg(conflicts_with_all = ["timing_mode", "debug_mode", "demo_mode"])]
    pub fast_mode: bool,

    /// The same as --timing-mode debug
    #[arg(long, action = ArgAction::SetTrue, conflicts_with_all = ["timing_mode", "demo_mode"])]
    pub debug_mode: bool,

    /// The same as --timing-mode demo
    #[arg(long, action = ArgAction::SetTrue, conflicts_with = "timing_mode")]
    pub demo_mode: bool,

    /// The longest idle wait of the event loop; in debug and demo mode also the time between
    /// iterations
    #[arg(long, value_name = "TIME")]
    pub event_loop_delay: Option<Span>,

    /// The time between a leader's heartbeats; less than half of --election-timeout-min
    #[arg(long, value_name = "TIME")]
    pub heartbeat_interval: Option<Span>,

    /// The shortest time without a leader before an election starts
    #[arg(long, value_name = "TIME")]
    pub election_timeout_min: Option<Span>,

    /// The longest such time; each wait is a random time between the two
    #[arg(long, value_name = "TIME")]
    pub election_timeout_max: Option<Span>,

    /// Delay every message to other nodes by this long
    #[arg(long, value_name = "TIME", default_value = "0")]
    pub network_delay: Span,

    /// Delay every reply to clients by this long
    #[arg(long, value_name = "TIME", default_value = "0")]
    pub client_delay: Span,
}

/// Parses the id of a cluster, which is printed in hexadecimal.
fn cluster_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "expected 1 to 16 hexadecimal digits, as in e900992eade5f14f".to_owned())
}
