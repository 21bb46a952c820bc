//! The flags of a node.

use std::path::PathBuf;
use std::time::Duration;

use addresses::Address;
use clap::{ArgAction, Args};
use flags::Misspelling;
use kv_node::members::Members;
use kv_proto::{ClusterSettings, Setting};
use raft_driver::replica::LogRetention;
use units::{Size, whole};

use super::announcement::AnnouncementOptions;
use super::client_bind::ClientBind;
use super::node_id::NodeIdFlag;
use super::origins::Origins;
use super::root_password::RootPasswordVariable;
use super::timing::{Span, Timing, TimingMode};
use super::tls::{Switch, TlsOptions};
use crate::output::logging::LogFormat;

/// The flags of a node that serves.
#[derive(Clone, Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct NodeOptions {
    /// The identity of the node and its cluster.
    #[command(flatten)]
    pub member: MemberOptions,

    /// Treat a node on loopback like one on a network: it has etcd's timing, a new cluster needs a
    /// permission, and a new member must be admitted
    #[arg(long, switch(false))]
    pub production: bool,

    /// Serve other machines without TLS and without a login. Any client of a port can then read
    /// and change all data
    #[arg(long, switch(false))]
    pub insecure: bool,

    /// Cluster ID, as shown by 'kv-cli -o json status'. A node normally learns it from its data
    /// directory or its peers [default: a hash of --cluster]
    #[arg(long, value_name = "HEX", value_parser = cluster_id)]
    pub cluster_id: Option<u64>,

    /// Text that tells this cluster from others with the same --cluster
    #[arg(long, value_name = "TEXT", hide = true)]
    pub cluster_token: Option<String>,

    /// Where the other members may be, for a node that has its data
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', hide = true)]
    pub initial_peers: Vec<Address>,

    /// Address to listen on for clients. Repeat the flag to add more, such as 127.0.0.1:2379
    /// or unix:PATH. With TLS, `http://HOST:PORT` and unix:PATH also serve clients without it, and
    /// unixs:PATH does not
    /// [default: the --bind address, with --client-port-offset added to its port]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "client_port_offset")]
    #[arg(value_delimiter = ',')]
    pub client_bind: Vec<ClientBind<Address>>,

    /// Address that clients use to reach this node, if it differs from --client-bind (for example,
    /// with port mapping) [default: the first --client-bind]
    #[arg(long, value_name = "HOST:PORT")]
    pub client_advertise: Option<Address>,

    /// Also serve /metrics, /health, /livez and /readyz on this address, without TLS and without
    /// the API, for probes that have no certificate
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub metrics_bind: Vec<Address>,

    /// Like --metrics-bind, but with the TLS of the client port. Translates `https://` in etcd's
    /// --listen-metrics-urls
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', hide = true)]
    pub metrics_tls_bind: Vec<Address>,

    /// Allow web pages from these origins, such as `https://admin.example`, to use the JSON API
    /// (CORS). Other origins are rejected
    #[arg(long, value_name = "URL,...")]
    pub allow_origin: Option<Origins>,

    /// Number of threads that serve etcd's API. Half as many serve the native protocol
    /// [default: the number of cores, within a container's CPU limit; at most 32, and at most 1/256
    /// of the open file limit]
    #[arg(long, value_name = "N", value_parser = whole(1..=kv_gateway::MAX_THREADS))]
    pub client_threads: Option<usize>,

    /// Maximum number of client connections, as far as the open file limit allows. Operators and
    /// probes have a reserve beyond it [default: one for each 64KiB of memory up to 16384, or one
    /// for each 512KiB if that is more]
    #[arg(long, value_name = "N", value_parser = whole(kv_port::MIN_CLIENTS..=100_000_000))]
    pub max_connections: Option<usize>,

    /// The memory that this node may use, such as 2GiB. Defaults follow it, and writes that add
    /// data are rejected before the keys outgrow it [default: that of the machine or container]
    #[arg(long, value_name = "SIZE", value_parser = memory_size)]
    pub memory: Option<u64>,

    /// Reject a login token that is older than this, such as 15m, even if it is in use
    #[arg(long, value_name = "DURATION", value_parser = token_age)]
    pub auth_token_max_age: Option<Duration>,

    /// Offset from the Raft port to the client port
    #[arg(long, value_name = "N", default_value_t = 1000)]
    #[arg(value_parser = whole(1..=u16::MAX))]
    pub client_port_offset: u16,

    /// Rejoin after losing the data directory, or exit if another member is down. For a
    /// single start: 'kv-server resolve --rejoin' does the same without a change of the options
    #[arg(long)]
    pub rejoin: bool,

    /// Rejoin on an empty data directory without --rejoin or 'kv-server resolve'. A rollout with a
    /// wrong mount then passes, and can lose writes
    #[arg(long, switch(false))]
    pub auto_rejoin: bool,

    /// After a start, etcd's clients are served once the node has caught up, or has had no leader
    /// for this long. With 'forever', as in etcd, a node that is cut off attracts no clients
    #[arg(long, value_name = "TIME", default_value = "forever")]
    #[arg(value_parser = duration_or_forever)]
    pub wait_for_leader: Duration,

    /// Vote and store the data, but leave leadership to the other members; for a small or distant
    /// site. The node leads only until it has sent them entries that they lack
    #[arg(long)]
    pub never_lead: bool,

    /// For 'kv-backup serve': expire no lease, and exit when standard input closes
    #[arg(long, hide = true, conflicts_with_all = ["cluster", "join"])]
    pub throwaway: bool,

    /// Join an existing cluster through any of these Raft addresses, waiting until one responds.
    /// Without TLS and authentication, client addresses work too. Admit the node first, with
    /// 'kv-cli member add' or a --join-token. Keep the flag when restarting
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with_all = ["cluster", "cluster_id"])]
    #[arg(value_delimiter = ',')]
    pub join: Vec<Address>,

    /// With --join: join as a learner, which replicates data but does not vote
    #[arg(long, requires = "join")]
    pub learner: bool,

    /// With --join: replace member ID, even if it is down
    #[arg(long, value_name = "ID", requires = "join", conflicts_with = "learner")]
    #[arg(value_parser = whole(1..=u64::MAX))]
    pub replace: Option<u64>,

    /// Memory for cached values and watch events, such as 1GiB [default: 1/64 of the memory of the
    /// machine or container, up to 128MiB]
    #[arg(long, value_name = "SIZE", value_parser = size_of_setting(Setting::CacheSize))]
    pub cache_size: Option<u64>,

    /// What the node tells its cluster.
    #[command(flatten)]
    pub announcement: AnnouncementOptions,

    /// What `kv-server etcd` needs besides.
    #[command(flatten)]
    pub etcd: EtcdOptions,

    /// Where a takeover finds etcd's log, if not in the data directory
    #[arg(long, value_name = "DIR", hide = true, requires = "etcd_layout")]
    pub etcd_wal_dir: Option<PathBuf>,

    /// The name of the file that records the node's membership outside its data directory
    #[arg(long, value_name = "NAME", hide = true, requires = "etcd_layout")]
    pub member_record: Option<String>,

    /// The certificates.
    #[command(flatten)]
    pub tls: TlsOptions,

    /// How long old revisions can be read.
    #[command(flatten)]
    pub history: HistoryOptions,

    /// The size of the log, and the speed of snapshots.
    #[command(flatten)]
    pub log: LogOptions,

    /// Timeouts, intervals and delays.
    #[command(flatten)]
    pub timing: TimingOptions,

    /// Log elections, votes and connections (overridden by RUST_LOG)
    #[arg(short, long, help_heading = "Logging")]
    pub verbose: bool,

    /// Format of log messages
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t, help_heading = "Logging")]
    pub log_format: LogFormat,

    /// Allow core dumps, as far as the system's limit does. A dump contains values and private keys
    #[arg(long, help_heading = "Logging")]
    pub core_dumps: bool,

    /// Set if the environment has such a variable.
    #[arg(skip)]
    pub(crate) root_password_variable: Option<RootPasswordVariable>,

    /// A variable that was meant to protect the node.
    #[arg(skip)]
    pub(crate) misspelled_protection: Option<Misspelling>,

    /// A member has accepted the `--join-token` during this start.
    #[arg(skip)]
    pub(crate) has_redeemed_token: bool,
}

/// The values that the flags give to the cluster's settings.
#[derive(Clone, Debug)]
pub(crate) struct SettingFlags {
    pub(crate) values: ClusterSettings,
    /// See [`HistoryOptions::is_keep_time_implied`].
    pub(crate) is_keep_time_implied: bool,
}

/// The flags for behaviour that etcd's tools and installers expect.
#[derive(Clone, Copy, Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct EtcdOptions {
    /// Take over etcd's data in the data directory, or leave placeholders for its files
    #[arg(long, hide = true, requires = "bind")]
    pub(crate) etcd_layout: bool,

    /// Become the only member of a new cluster, with this node's data or with etcd's
    #[arg(long, hide = true, requires = "etcd_layout")]
    pub(crate) force_new_cluster: bool,

    /// Reject a takeover if etcd has keys of its API v2
    #[arg(long, hide = true, requires = "etcd_layout")]
    pub(crate) had_api_v2: bool,

    /// Reject changes of the members through etcd's API as etcd does, if they endanger the quorum
    #[arg(long, hide = true)]
    pub(crate) strict_reconfig_check: bool,

    /// Keep the alarm of --quota raised until it is disarmed
    #[arg(long, hide = true)]
    pub(crate) keep_alarms: bool,

    /// Compact the history that exceeds its limits only this often
    #[arg(long, value_name = "TIME", value_parser = units::duration, hide = true)]
    pub(crate) compaction_interval: Option<Duration>,

    /// Tell HTTP/2 clients to queue their calls beyond this number on one connection
    #[arg(long, value_name = "N", value_parser = whole(1..=u32::MAX), hide = true)]
    pub(crate) max_concurrent_streams: Option<u32>,

    /// Ping an HTTP/2 client after this much silence
    #[arg(long, value_name = "TIME", value_parser = units::duration, hide = true)]
    pub(crate) grpc_keepalive_interval: Option<Duration>,

    /// Report the progress of idle watches of etcd's API this often
    #[arg(long, value_name = "TIME", value_parser = units::duration, hide = true)]
    pub(crate) watch_progress_notify_interval: Option<Duration>,
}

impl NodeOptions {
    /// Returns true for a host whose number is beyond `--cluster`. All pods of a StatefulSet have
    /// one command line, and the list of initial members must not grow with them.
    pub(crate) fn is_beyond_list(&self) -> bool {
        let NodeIdFlag { id, is_of_host } = self.member.node_id;
        let is_beyond = |members: &Members| members.iter().all(|(listed, _)| listed < id);
        is_of_host && self.member.cluster.as_ref().is_some_and(is_beyond)
    }

    /// Returns the addresses through which the node joins; none for an initial member.
    pub(crate) fn contacts(&self) -> Vec<Address> {
        let listed = self.member.cluster.iter().filter(|_| self.is_beyond_list());
        let listed = listed.flat_map(Members::iter).map(|(_, address)| address);
        self.join.iter().chain(listed).cloned().collect()
    }

    pub(crate) fn setting_flags(&self) -> SettingFlags {
        let Self { history, log, .. } = self;
        let keep_time = u64::try_from(history.keep_time.as_millis()).unwrap_or(u64::MAX);
        let values = [(Setting::KeepTime, keep_time), (Setting::LogKeepSize, log.log_keep_size.0)];

        let optional = [
            (Setting::LogKeepEntries, log.log_keep_entries),
            (Setting::SnapshotRate, log.snapshot_rate.map(|Size(bytes)| bytes)),
            (Setting::KeepRevisions, history.keep_revisions),
            (Setting::KeepSize, history.keep_size),
            (Setting::KeepMemory, history.keep_memory),
            (Setting::Quota, history.quota),
            (Setting::CacheSize, self.cache_size),
        ];

        let given = optional.into_iter().filter_map(|(setting, value)| Some((setting, value?)));
        SettingFlags {
            values: values.into_iter().chain(given).collect(),
            is_keep_time_implied: history.is_keep_time_implied,
        }
    }
}

/// The identity of the node and its cluster.
#[derive(Clone, Debug, Args)]
pub struct MemberOptions {
    /// This node's ID in --cluster: a number, or NAME-N for ID N+1 (kv-0 is node 1). The word
    /// 'hostname' derives the ID from this machine's name. With --join, the cluster assigns the ID,
    /// and a number is ignored
    #[arg(long, value_name = "ID", default_value = "1")]
    pub node_id: NodeIdFlag,

    /// Address to listen on for Raft connections from other nodes [default: this node's address in
    /// --cluster, or 127.0.0.1:8080]
    #[arg(long, value_name = "HOST:PORT")]
    pub bind: Option<Address>,

    /// Address that other nodes use to reach this one, if it differs from --bind (for example, with
    /// port mapping). Must match this node's address in --cluster
    #[arg(long, value_name = "HOST:PORT", requires = "bind")]
    pub advertise: Option<Address>,

    /// Raft addresses of all members; addresses without an ID are numbered from 1 [default: only
    /// this node]
    #[arg(long, value_name = "1=HOST:PORT,2=...")]
    pub cluster: Option<Members>,

    /// Directory for the Raft log and the store
    #[arg(long, value_name = "DIR", default_value = "kv-data", value_parser = flags::directory())]
    pub data_dir: PathBuf,
}

/// How long old revisions can be read: until a limit is exceeded. The current value of a key always
/// stays.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "History retention (use the same values on every node)")]
pub struct HistoryOptions {
    /// Number of past revisions to keep readable [default: no limit]
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub keep_revisions: Option<u64>,

    /// How long to keep past revisions readable, such as 72h; 0 means no time limit
    #[arg(long, value_name = "TIME", default_value = "0s")]
    #[arg(value_parser = kv_report::setting_duration)]
    pub keep_time: Duration,

    /// `keep_time` is the default, which must not replace a stored setting.
    #[arg(skip)]
    pub(crate) is_keep_time_implied: bool,

    /// Default of the setting keep-size
    #[arg(long, value_name = "SIZE", hide = true, value_parser = size_limit)]
    pub keep_size: Option<u64>,

    /// Maximum memory for the index of past revisions, such as 512MiB [default: an eighth of the
    /// memory of the machine or container]
    #[arg(long, value_name = "SIZE", value_parser = size_of_setting(Setting::KeepMemory))]
    pub keep_memory: Option<u64>,

    /// Reject writes that add data while keys, values and history together exceed this size, such
    /// as 8GiB [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = size_limit)]
    pub quota: Option<u64>,
}

/// How much of the log is kept for nodes that are behind, and how fast they receive snapshots.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Raft log (sizes: 64KiB, 32MiB, 1GiB; a bare number means bytes)")]
pub struct LogOptions {
    /// Number of committed log entries to keep for lagging followers [default: 10000, and more
    /// while the log is smaller than the state]
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub log_keep_entries: Option<u64>,

    /// Raise the default of --log-keep-entries to this number
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX), hide = true)]
    pub snapshot_catchup_entries: Option<u64>,

    /// Maximum size of the log kept for lagging followers. It may be exceeded while a follower
    /// catches up from a snapshot
    #[arg(long, value_name = "SIZE", default_value_t = Size(LogRetention::default().bytes))]
    pub log_keep_size: Size,

    /// Size of a log segment, the unit in which old entries are deleted
    #[arg(long, value_name = "SIZE", hide = true)]
    #[arg(default_value_t = Size(raft_storage::Options::DEFAULT_SEGMENT_BYTES))]
    pub log_segment_size: Size,

    /// Space set aside so that votes and in-flight entries can still be written when the disk is
    /// full; 0 disables the reserve
    #[arg(long, value_name = "SIZE")]
    #[arg(default_value_t = Size(raft_storage::Options::DEFAULT_RESERVE_BYTES))]
    pub log_reserve: Size,

    /// Maximum bytes per second for sending a snapshot to another node; 0 means no limit. The rate
    /// at which the log is growing is added to it [default: 32MiB, and more while commits and
    /// heartbeats stay quick]
    #[arg(long, value_name = "SIZE")]
    pub snapshot_rate: Option<Size>,
}

impl LogOptions {
    pub(crate) fn retention(&self) -> LogRetention {
        // etcd's flag is a minimum. As a limit, its usual value of 5000 would shorten the log.
        let min_entries = self.snapshot_catchup_entries.unwrap_or(0);
        let default_entries = LogRetention::default().entries.max(min_entries);

        let entries = self.log_keep_entries.unwrap_or(default_entries);
        LogRetention { entries, bytes: self.log_keep_size.0 }
    }
}

/// Timeouts, intervals and delays. Durations are written 50ms or 2s; a bare number is milliseconds.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Timing (durations: 50ms, 2s; a bare number means milliseconds)")]
pub struct TimingOptions {
    /// Timing preset; the flags below override individual values [default: fast on loopback;
    /// otherwise etcd's heartbeat of 100ms and election timeout of 1s to 2s]
    #[arg(long, value_name = "MODE", value_enum, default_value_t, hide_default_value = true)]
    pub timing_mode: TimingMode,

    /// Same as --timing-mode fast
    #[arg(long, action = ArgAction::SetTrue)]
    #[arg(conflicts_with_all = ["timing_mode", "debug_mode", "demo_mode"])]
    pub fast_mode: bool,

    /// Same as --timing-mode debug
    #[arg(long, action = ArgAction::SetTrue, conflicts_with_all = ["timing_mode", "demo_mode"])]
    pub debug_mode: bool,

    /// Same as --timing-mode demo
    #[arg(long, action = ArgAction::SetTrue, conflicts_with = "timing_mode")]
    pub demo_mode: bool,

    /// Longest time the event loop sleeps when idle; in debug and demo mode, also the pause between
    /// iterations
    #[arg(long, value_name = "TIME")]
    pub event_loop_delay: Option<Span>,

    /// Interval between leader heartbeats; must be less than half of --election-timeout-min
    #[arg(long, value_name = "TIME")]
    pub heartbeat_interval: Option<Span>,

    /// Minimum time without hearing from a leader before an election starts
    #[arg(long, value_name = "TIME")]
    pub election_timeout_min: Option<Span>,

    /// Maximum time without hearing from a leader before an election starts; each timeout is chosen
    /// at random between the minimum and the maximum
    #[arg(long, value_name = "TIME")]
    pub election_timeout_max: Option<Span>,

    /// Add this delay to every message sent to other nodes
    #[arg(long, value_name = "TIME", default_value = "0")]
    pub network_delay: Span,

    /// Add this delay to every response sent to clients
    #[arg(long, value_name = "TIME", default_value = "0")]
    pub client_delay: Span,
}

impl TimingOptions {
    /// Returns the preset that a switch such as `--demo-mode` selects.
    pub(super) fn mode_switch(&self) -> Option<TimingMode> {
        let switches = [
            (self.demo_mode, TimingMode::Demo),
            (self.debug_mode, TimingMode::Debug),
            (self.fast_mode, TimingMode::Fast),
        ];
        switches.into_iter().find_map(|(is_on, mode)| is_on.then_some(mode))
    }

    /// Returns the values of the preset, with those that the flags override.
    pub(super) fn timing(&self) -> Timing {
        let preset = self.mode_switch().unwrap_or(self.timing_mode).timing();
        let or = |flag: Option<Span>, preset| flag.map_or(preset, |span| span.0);
        Timing {
            event_loop_delay: or(self.event_loop_delay, preset.event_loop_delay),
            is_paced: preset.is_paced,
            heartbeat_interval: or(self.heartbeat_interval, preset.heartbeat_interval),
            election_timeout_min: or(self.election_timeout_min, preset.election_timeout_min),
            election_timeout_max: or(self.election_timeout_max, preset.election_timeout_max),
            network_delay: self.network_delay.0,
            client_delay: self.client_delay.0,
        }
    }
}

fn duration_or_forever(text: &str) -> Result<Duration, String> {
    if text.trim().eq_ignore_ascii_case("forever") {
        return Ok(Duration::MAX);
    }
    units::duration(text).map_err(|why| format!("{why}; for no limit, use 'forever'"))
}

/// Parses a token age of at least one second.
fn token_age(text: &str) -> Result<Duration, String> {
    let age = units::duration(text)?;
    if age < Duration::from_secs(1) {
        return Err("expected at least 1s, or nobody could use a token".into());
    }
    Ok(age)
}

/// Parses a memory limit. A node needs some tens of megabytes without any data, so less is a
/// forgotten unit.
fn memory_size(text: &str) -> Result<u64, String> {
    let bytes = Some(size_limit(text)?).filter(|bytes| *bytes >= 32 << 20);
    bytes.ok_or_else(|| "expected at least 32MiB, or 'unlimited'".to_owned())
}

fn size_limit(text: &str) -> Result<u64, String> {
    if text.trim().eq_ignore_ascii_case("unlimited") {
        return Ok(u64::MAX);
    }
    let bytes = Some(kv_report::setting_size(text)?).filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| "expected a size above 0, as in 8GiB, or 'unlimited'".to_owned())
}

/// Returns a parser for the sizes that are valid for a setting.
fn size_of_setting(setting: Setting) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let bytes = text.parse().map(|Size(bytes)| bytes).or_else(|_| size_limit(text))?;
        setting.check(bytes).map(|()| bytes)
    }
}

/// Parses the id of a cluster, which is printed in hexadecimal.
fn cluster_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "expected 1 to 16 hexadecimal digits, as in e900992eade5f14f".to_owned())
}
