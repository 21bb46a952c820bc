//! [`Settings`]: the checked values of the flags.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use addresses::{Address, AddressError};
use kv_data_dir::names::CREDENTIALS;
use kv_node::members::Members;
use kv_port::ListenAddress;
use kv_proto::{ClusterSettings, NewMember};
use kv_store::{MANIFEST_FILE, Retention, old_data};
use raft_core::ClusterConfig;
use raft_driver::lifecycle::Markers;
use raft_driver::replica::LogRetention;
use units::Size;

use super::announcement::Announcement;
use super::client_bind::ClientBind;
use super::exposure;
use super::loopback_name::{LoopbackName, Port};
use super::member_record::MemberRecord;
use super::memory::MemorySources;
use super::options::{EtcdOptions, MemberOptions, NodeOptions, SettingFlags};
use super::root_password::RootPasswordVariable;
use super::safety::safety_options;
use super::timing::{Timing, TimingError};
use super::tls::TlsSettings;
use crate::output::halt::Halt;

/// The settings of a node. Their values do not contradict each other.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they stand for independent flags")]
pub struct Settings {
    // The node and its cluster.
    pub node_id: u64,
    pub members: Members,
    /// The list of `--cluster`. The members come from the log or the cluster if they can.
    pub(crate) listed: Option<Members>,
    /// The addresses through which the node joins.
    pub(crate) contacts: Vec<Address>,
    /// The role that the node asks for when it joins.
    pub(crate) role: NewMember,
    /// The id comes from a host name, so the node may take another one if it was removed.
    pub(crate) is_id_of_host: bool,
    pub(crate) is_cluster_id_given: bool,
    pub(crate) cluster_token: Option<String>,
    /// With etcd's flags in production, the evidence of a membership that outlives the volume.
    pub(crate) member_record: Option<MemberRecord>,
    /// The other addresses in etcd's `--initial-cluster`, after the first start.
    pub(crate) initial_peers: Vec<Address>,

    // The process.
    /// The node has an address beyond loopback, or `--production`.
    pub is_production: bool,
    /// Other machines need not prove an identity.
    pub(crate) is_insecure: bool,
    pub(crate) root_password_variable: Option<RootPasswordVariable>,
    /// The options that every member should share, and whether this node has each.
    pub(crate) safety_options: Vec<(&'static str, bool)>,
    /// Stops the node after a fatal problem.
    pub(crate) halt: Halt,
    /// The controls of the demo that the node is a part of.
    pub(crate) demo: Option<(kv_console::DemoControl, kv_console::Partition)>,

    // Ports and clients.
    /// The address at which to listen for other nodes.
    pub raft_bind: SocketAddr,
    /// Where to listen for clients: at least one place.
    pub client_binds: Vec<ClientBind>,
    /// Set if a host name hides the Raft port, or else the first client port, from other machines.
    pub(crate) loopback_name: Option<LoopbackName>,
    /// The address that clients are given for this node.
    pub client_address: Address,
    /// The addresses at which to serve only metrics and health checks.
    pub metrics_bind: Vec<SocketAddr>,
    /// More such addresses, which have the TLS of the client port.
    pub(crate) metrics_tls_bind: Vec<SocketAddr>,
    /// What the node tells its cluster.
    pub(crate) announcement: Announcement,
    /// The behaviour that etcd's tools and installers expect.
    pub(crate) etcd: EtcdOptions,
    /// etcd's `--wal-dir`.
    pub(crate) etcd_wal_dir: Option<PathBuf>,
    pub(crate) tls: TlsSettings,
    /// Other origins whose web pages may use this node.
    pub allowed_origins: Vec<String>,
    /// The number of threads that serve HTTP.
    pub(crate) client_threads: usize,
    /// `None` if the limit follows the memory.
    pub(crate) max_connections: Option<usize>,
    /// The memory that the node may use at its start, if it is known.
    pub(crate) memory_bytes: Option<u64>,
    /// Empty if `--memory` fixes the amount.
    pub(crate) memory_sources: MemorySources,
    pub(crate) token_max_age: Option<Duration>,
    /// After this time without a leader, a node that has not caught up serves etcd's clients.
    pub(crate) wait_for_leader: Duration,

    // Storage and consensus.
    pub data_dir: PathBuf,
    /// The number of revisions before the current one that can be read, if it is limited.
    pub keep_revisions: Option<u64>,
    /// The values of all flags that stand for settings of the cluster.
    pub flags: ClusterSettings,
    pub(crate) is_keep_time_implied: bool,
    /// Timeouts, intervals and delays.
    pub timing: Timing,
    /// This node was a member and has lost its data directory.
    pub rejoins: bool,
    /// This node may replace a lost data directory without the operator's confirmation.
    pub(crate) may_rejoin: bool,
    /// This node leaves leadership to the other voters.
    pub never_leads: bool,
    /// This node shows a past moment, so its leases do not expire.
    pub(crate) is_throwaway: bool,
    /// How much of the log is kept for slow nodes.
    pub log_retention: LogRetention,
    pub log_segment_bytes: u64,
    /// The size of the file that reserves space for a full disk.
    pub log_reserve_bytes: u64,
}

/// Returns the file that stands for the state in a data directory, whether it exists or not.
pub(crate) fn state_file(dir: &Path) -> PathBuf {
    dir.join(if old_data::is_in(dir) { old_data::FILE } else { MANIFEST_FILE })
}

impl Settings {
    /// Returns the members with which the cluster began. A node that joined later does not know
    /// them: it learns of the members from the log.
    pub(crate) fn bootstrap_members(&self) -> ClusterConfig {
        let has_joined = Markers::new(&self.data_dir).has_joined();
        if has_joined { ClusterConfig::default() } else { self.members.to_config() }
    }

    /// Returns the address at which the other nodes reach this one. Its host may be unspecified.
    pub(crate) fn own_address(&self) -> Address {
        self.members.address(self.node_id).cloned().unwrap_or_else(|| self.raft_bind.into())
    }

    /// Returns the options with which this node opens its state, or restores a snapshot.
    pub(crate) fn store_options(&self) -> kv_store::Options {
        let limited = |retention: Retention| {
            let revisions = self.keep_revisions.unwrap_or(retention.revisions);
            Retention { revisions, ..retention }
        };
        kv_store::Options {
            retention: limited(Retention::default()),
            retention_by_log: limited(Retention::BY_LOG),
            retired_for: Duration::from_secs(5),
            ..kv_store::Options::default()
        }
    }

    pub(crate) fn setting_flags(&self) -> SettingFlags {
        SettingFlags { values: self.flags.clone(), is_keep_time_implied: self.is_keep_time_implied }
    }

    /// Returns true if the node stands in for an etcd.
    pub fn has_etcd_layout(&self) -> bool {
        self.etcd.etcd_layout
    }

    /// Returns the TCP addresses at which to listen for clients.
    pub(crate) fn client_ports(&self) -> impl Iterator<Item = &SocketAddr> {
        self.client_binds.iter().filter_map(ClientBind::tcp)
    }

    /// Returns true if the address that clients are given is one for plaintext, by its flag.
    pub(crate) fn advertises_plaintext(&self) -> bool {
        let is_advertised = |at: &SocketAddr| {
            let given = &self.client_address;
            let is_local = given.host() == "localhost" && at.ip().is_loopback();
            overlap(&(*at).into(), given)
                || (given.port() == at.port() && (is_local || at.ip().is_unspecified()))
        };
        self.client_binds
            .iter()
            .any(|it| it.accepts_plaintext && it.tcp().is_some_and(is_advertised))
    }

    /// Returns the directory with the credentials of `root`, if the node keeps them.
    pub fn credentials(&self) -> Option<PathBuf> {
        let is_kept = self.is_secure() && self.tls.do_all_serve_clients();
        is_kept.then(|| self.data_dir.join(CREDENTIALS))
    }

    /// Returns true if a new member needs `member add` or a join token, even without users.
    pub(crate) fn has_closed_joins(&self) -> bool {
        self.is_production || self.tls.serves_clients() || self.tls.peers.is_some()
    }

    /// Returns true if the node issues its own certificates.
    pub(crate) fn is_secure(&self) -> bool {
        self.tls.automatic().is_ok_and(|it| it.is_some())
    }

    pub(crate) fn state_file(&self) -> PathBuf {
        state_file(&self.data_dir)
    }
}

/// Why the flags are rejected: a message with the flag, its value and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SettingsError(pub(crate) String);

impl From<AddressError> for SettingsError {
    fn from(error: AddressError) -> Self {
        Self(error.to_string())
    }
}

impl From<TimingError> for SettingsError {
    fn from(error: TimingError) -> Self {
        Self(error.to_string())
    }
}

/// The address at which a node listens without flags.
const DEFAULT_BIND: &str = "127.0.0.1:8080";

/// Longer than the resolver of the operating system usually takes.
const LOOK_UP_TIMEOUT: Duration = Duration::from_mins(1);

impl TryFrom<NodeOptions> for Settings {
    type Error = SettingsError;

    fn try_from(options: NodeOptions) -> Result<Self, SettingsError> {
        Self::new(options, None)
    }
}

impl Settings {
    /// Validates the flags. `place` is the node's id and the members, if the flags do not decide
    /// them.
    pub(crate) fn new(
        options: NodeOptions,
        place: Option<(u64, Members)>,
    ) -> Result<Self, SettingsError> {
        let timing = options.timing.timing();
        timing.validate()?;

        let SettingFlags { values: flags, is_keep_time_implied } = options.setting_flags();
        let safety_options = safety_options(&options);
        let contacts = options.contacts();
        let listed = options.member.cluster.clone();
        let is_mapped = options.member.advertise.is_some();
        let is_id_of_host = options.member.node_id.is_of_host;
        let says_production = options.is_in_production();

        // A known place overrides the ids in the flags.
        let is_placed = place.is_some();
        let member = match place {
            Some((id, members)) => {
                MemberOptions { node_id: id.into(), cluster: Some(members), ..options.member }
            }
            None if options.is_beyond_list() => MemberOptions { cluster: None, ..options.member },
            None => options.member,
        };
        let MemberSettings { node_id, bind, members, data_dir } = member.try_into()?;
        let members = match options.cluster_id {
            Some(id) if !is_placed => members.with_cluster_id(id),
            _ => members,
        };

        let mut client_binds = options.client_bind;
        // With only Unix sockets, the node still needs an address to name.
        let client_bind = match client_binds.iter().find_map(ClientBind::tcp) {
            Some(address) => address.clone(),
            None => client_port(&bind, options.client_port_offset)?,
        };
        if client_binds.is_empty() {
            client_binds.push(client_bind.clone().into());
        }
        if !options.insecure && !options.etcd.etcd_layout {
            exposure::check(&bind, &client_binds, &options.tls).map_err(SettingsError)?;
        }
        let client_address = match options.client_advertise {
            Some(address) => address,
            None => advertised(&client_bind, own_address(&members, node_id)?),
        };

        // Behind mapped ports, the address at which the node listens is not the one that others
        // use.
        let reached_at = if is_mapped { &client_address } else { &client_bind };
        if client_binds.iter().any(|it| it.tcp().is_some()) {
            check_overlap(&client_bind, &bind)?;
            members.iter().try_for_each(|(_, listed)| check_overlap(reached_at, listed))?;
        }

        check_file_size("--log-segment-size", options.log.log_segment_size)?;
        if options.log.log_reserve.0 > 0 {
            check_file_size("--log-reserve", options.log.log_reserve)?;
        }

        let raft_bind = resolve("--bind", &bind)?;
        let client_binds = resolve_all(&client_binds, &bind)?;
        let loopback_name = LoopbackName::find(Port::Raft, &bind, raft_bind).or_else(|| {
            let resolved = client_binds.iter().find_map(ClientBind::tcp)?;
            LoopbackName::find(Port::Client, &client_bind, *resolved)
        });
        let resolve_metrics = |addresses: &[Address]| -> Result<Vec<_>, _> {
            addresses.iter().map(|address| resolve("--metrics-bind", address)).collect()
        };

        // The log may have addresses that the flags have left out.
        let is_production =
            says_production || members.iter().any(|(_, address)| !address.is_loopback());

        // A throw-away etcd may listen on all addresses, but names none that other machines use.
        let is_reachable = |at: &Address| !at.is_loopback() && !is_anywhere(at);
        let keeps_record = options.production || members.iter().any(|(_, at)| is_reachable(at));
        let record_name = options.member_record.as_deref().filter(|_| keeps_record);
        let member_record =
            record_name.map(|name| MemberRecord::new(name, options.tls.peer_key_file(), &data_dir));

        let memory_sources = match options.memory {
            Some(_) => MemorySources::default(),
            None => MemorySources::find(Path::new("/")),
        };

        Ok(Self {
            node_id,
            raft_bind,
            client_binds,
            loopback_name,
            client_address,
            metrics_bind: resolve_metrics(&options.metrics_bind)?,
            metrics_tls_bind: resolve_metrics(&options.metrics_tls_bind)?,
            announcement: options.announcement.into(),
            etcd: options.etcd,
            etcd_wal_dir: options.etcd_wal_dir.clone(),
            tls: options.tls.load().map_err(SettingsError)?,
            allowed_origins: options.allow_origin.map_or_else(Vec::new, |it| it.0),
            client_threads: options.client_threads.unwrap_or_else(default_client_threads),
            max_connections: options.max_connections,
            token_max_age: options.auth_token_max_age,
            wait_for_leader: options.wait_for_leader,
            memory_bytes: options.memory.or_else(|| memory_sources.bytes()),
            memory_sources,
            members,
            listed,
            contacts,
            role: match options.replace {
                Some(old) => NewMember::ReplacementOf(old),
                None if options.learner => NewMember::Learner,
                None => NewMember::Voter,
            },
            is_id_of_host,
            is_cluster_id_given: options.cluster_id.is_some(),
            cluster_token: options.cluster_token,
            member_record,
            initial_peers: options.initial_peers,
            is_production,
            is_insecure: options.insecure,
            root_password_variable: options.root_password_variable,
            safety_options,
            halt: Halt::default(),
            demo: None,
            data_dir,
            keep_revisions: options.history.keep_revisions,
            flags,
            is_keep_time_implied,
            timing,
            rejoins: options.rejoin,
            may_rejoin: options.auto_rejoin || options.rejoin || options.has_redeemed_token,
            never_leads: options.never_lead,
            is_throwaway: options.throwaway,
            log_retention: options.log.retention(),
            log_segment_bytes: options.log.log_segment_size.0,
            log_reserve_bytes: options.log.log_reserve.0,
        })
    }
}

/// The identity of a node and its cluster: the settings that are needed to create a data directory.
#[derive(Clone, Debug)]
pub(crate) struct MemberSettings {
    pub(crate) node_id: u64,
    /// The address at which it listens for other nodes.
    pub(crate) bind: Address,
    pub(crate) members: Members,
    pub(crate) data_dir: PathBuf,
}

impl TryFrom<MemberOptions> for MemberSettings {
    type Error = SettingsError;

    fn try_from(options: MemberOptions) -> Result<Self, SettingsError> {
        let MemberOptions { node_id, bind, advertise, cluster, data_dir } = options;
        let node_id = node_id.id;

        let bind = match (bind, &cluster) {
            (Some(bind), _) => bind,
            (None, Some(members)) => own_address(members, node_id)?.clone(),
            (None, None) => DEFAULT_BIND.parse()?,
        };

        let reached_at = advertise.as_ref().unwrap_or(&bind);
        let members = cluster.unwrap_or_else(|| Members::single(node_id, reached_at.clone()));
        let listed = own_address(&members, node_id)?;
        match &advertise {
            Some(advertised) => check_advertised(listed, advertised, node_id)?,
            None => check_own_address(listed, &bind, node_id)?,
        }
        Ok(Self { node_id, bind, members, data_dir })
    }
}

fn own_address(members: &Members, node_id: u64) -> Result<&Address, SettingsError> {
    members.address(node_id).ok_or_else(|| {
        SettingsError(format!(
            "--node-id {node_id} is not in --cluster, which has the IDs {}: use one of those, or \
             add this node to the list on every node",
            members.ids()
        ))
    })
}

/// Checks that the node listens at its address in `--cluster`, to which the others connect.
fn check_own_address(listed: &Address, bind: &Address, node_id: u64) -> Result<(), SettingsError> {
    let (Some(listed_at), Some(bound_to)) = (listed.to_socket_addr(), bind.to_socket_addr()) else {
        return Ok(());
    };
    let is_anywhere = bound_to.ip().is_unspecified() && bound_to.port() == listed_at.port();
    if listed_at == bound_to || is_anywhere {
        return Ok(());
    }

    Err(SettingsError(format!(
        "--bind is {bind}, but --cluster lists node {node_id} at {listed}, where the other nodes \
         will look for it: use the same address in both, or omit --bind; if the port is mapped, \
         add --advertise {listed}"
    )))
}

/// Checks that `--advertise` is the address of the node in `--cluster`.
fn check_advertised(
    listed: &Address,
    advertised: &Address,
    node_id: u64,
) -> Result<(), SettingsError> {
    if listed == advertised {
        return Ok(());
    }
    Err(SettingsError(format!(
        "--advertise is {advertised}, but --cluster lists node {node_id} at {listed}, where the \
         other nodes will look for it: use the same address in both"
    )))
}

fn check_overlap(client: &Address, raft: &Address) -> Result<(), SettingsError> {
    if !overlap(raft, client) {
        return Ok(());
    }
    Err(SettingsError(format!(
        "the client address {client} overlaps with the Raft address {raft}: change \
         --client-port-offset, --client-bind or --client-advertise"
    )))
}

/// Checks and resolves every `--client-bind`.
fn resolve_all(
    all: &[ClientBind<Address>],
    raft: &Address,
) -> Result<Vec<ClientBind>, SettingsError> {
    let mut resolved = Vec::new();
    for (index, bind) in all.iter().enumerate() {
        let address = match &bind.address {
            ListenAddress::Unix(path) => ListenAddress::Unix(path.clone()),
            ListenAddress::Tcp(address) => {
                check_overlap(address, raft)?;
                let mut earlier = all[..index].iter().filter_map(ClientBind::tcp);
                if let Some(earlier) = earlier.find(|earlier| overlap(earlier, address)) {
                    return Err(SettingsError(format!(
                        "--client-bind {address} overlaps with {earlier}: remove one of them"
                    )));
                }
                ListenAddress::Tcp(resolve("--client-bind", address)?)
            }
        };
        resolved.push(ClientBind { address, accepts_plaintext: bind.accepts_plaintext });
    }
    Ok(resolved)
}

fn check_file_size(flag: &str, size: Size) -> Result<(), SettingsError> {
    let min = Size(raft_storage::Options::MIN_SEGMENT_BYTES);
    let max = Size(raft_storage::Options::MAX_SEGMENT_BYTES);
    if size.0.is_multiple_of(512) && (min.0..=max.0).contains(&size.0) {
        return Ok(());
    }

    Err(SettingsError(format!(
        "{flag} is {size}: it must be a multiple of 512 bytes from {min} to {max}"
    )))
}

/// Returns true if two listeners at these addresses would compete for one port.
fn overlap(raft: &Address, client: &Address) -> bool {
    let (Some(raft_at), Some(client_at)) = (raft.to_socket_addr(), client.to_socket_addr()) else {
        return raft == client;
    };
    let is_anywhere = raft_at.ip().is_unspecified() || client_at.ip().is_unspecified();
    raft_at.port() == client_at.port() && (raft_at.ip() == client_at.ip() || is_anywhere)
}

/// Returns the address for clients at the same host as `raft`.
fn client_port(raft: &Address, offset: u16) -> Result<Address, SettingsError> {
    raft.with_offset(offset).ok_or_else(|| {
        SettingsError(format!(
            "the client port of {raft} would be {}, above 65535: lower --client-port-offset, or \
             use --client-bind",
            u32::from(raft.port()) + u32::from(offset)
        ))
    })
}

/// Returns the address that clients are given for a server that listens at `bind`. If it listens on
/// all interfaces, clients get the host in `--cluster`.
fn advertised(bind: &Address, listed: &Address) -> Address {
    match bind.to_socket_addr() {
        Some(address) if address.ip().is_unspecified() => listed.with_port(bind.port()),
        _ => bind.clone(),
    }
}

fn resolve(flag: &str, address: &Address) -> Result<SocketAddr, SettingsError> {
    let found = addresses::resolve(&address.to_string(), LOOK_UP_TIMEOUT).map_err(|error| {
        SettingsError(format!("{flag} {address} cannot be resolved ({error}): check the host name"))
    })?;
    Ok(address_to_bind(&found))
}

/// Returns true for an address such as `0.0.0.0:8080`, which other machines cannot connect to.
pub(crate) fn is_anywhere(address: &Address) -> bool {
    address.to_socket_addr().is_some_and(|address| address.ip().is_unspecified())
}

/// Chooses the address of a listener among those to which its flag has resolved.
pub(crate) fn address_to_bind(resolved: &[SocketAddr]) -> SocketAddr {
    wildcard_for(resolved[0], kernel_has_ipv6)
}

/// `[::]` means all addresses of both families, so it must also work where there is only IPv4.
fn wildcard_for(address: SocketAddr, has_ipv6: impl Fn() -> bool) -> SocketAddr {
    if address.ip() == Ipv6Addr::UNSPECIFIED && !has_ipv6() {
        return (Ipv4Addr::UNSPECIFIED, address.port()).into();
    }
    address
}

fn kernel_has_ipv6() -> bool {
    let unsupported = Some(rustix::io::Errno::AFNOSUPPORT.raw_os_error());
    !UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_err_and(|it| it.raw_os_error() == unsupported)
}

/// Returns the number of cores within the affinity mask and the CPU quota of the control group.
fn usable_cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(kv_gateway::MAX_THREADS)
}

fn default_client_threads() -> usize {
    let open_files = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    affordable_threads(usable_cores(), open_files)
}

/// Returns how many threads the cores and the open-file limit allow. Each thread takes file
/// descriptors. Under a low limit, those are better spent on clients.
fn affordable_threads(cores: usize, open_files: Option<u64>) -> usize {
    const OPEN_FILES_PER_THREAD: usize = 256;

    let open_files = open_files.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
    cores.min(open_files / OPEN_FILES_PER_THREAD).max(1)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::config::{Options, TimingMode};

    fn settings(flags: &str) -> Result<Settings, String> {
        let words = ["kv-server", "--insecure"].into_iter().chain(flags.split_whitespace());
        let options = Options::try_parse_from(words).map_err(|error| error.to_string())?;
        Settings::try_from(options.node).map_err(|error| error.to_string())
    }

    fn refusal(flags: &str) -> String {
        settings(flags).expect_err(flags)
    }

    #[test]
    fn a_low_open_file_limit_reduces_the_default_threads() {
        let limits = [Some(100), Some(1024), Some(65_536), None];
        assert_eq!(limits.map(|limit| affordable_threads(32, limit)), [1, 4, 32, 32]);
    }

    #[test]
    fn a_node_without_flags_is_a_cluster_of_its_own() {
        let node = settings("").unwrap();
        assert_eq!(node.members.to_string(), "1=127.0.0.1:8080");
        assert_eq!(node.raft_bind.to_string(), "127.0.0.1:8080");
        assert_eq!(node.client_binds[0].to_string(), "127.0.0.1:9080");
        assert_eq!(node.data_dir, PathBuf::from("kv-data"));
        assert_eq!(node.timing, TimingMode::Fast.timing());
    }

    #[test]
    fn the_history_has_no_limit_of_time_or_revisions_by_default() {
        let keep_time =
            |node: &Settings| Duration::from_millis(node.flags.limit(kv_proto::Setting::KeepTime));
        let kept = |flags| settings(flags).map(|node| (node.keep_revisions, keep_time(&node)));
        assert_eq!(kept(""), Ok((None, Duration::ZERO)));
        let set = kept("--keep-revisions 7 --keep-time 90s");
        assert_eq!(set, Ok((Some(7), Duration::from_secs(90))));
        assert_eq!(kept("--keep-time 7d"), Ok((None, Duration::from_hours(7 * 24))));
    }

    #[test]
    fn a_member_listens_where_the_cluster_expects_it() {
        let node = settings("--node-id 2 --cluster 127.0.0.1:8080,127.0.0.1:8081").unwrap();
        assert_eq!(node.raft_bind.to_string(), "127.0.0.1:8081");
        assert_eq!(node.client_address.to_string(), "127.0.0.1:9081");
        let everywhere = "--bind 0.0.0.0:8080 --cluster 10.0.0.1:8080,10.0.0.2:8080";
        let node = settings(everywhere).unwrap();
        assert_eq!(node.client_binds[0].to_string(), "0.0.0.0:9080");
        assert_eq!(node.client_address.to_string(), "10.0.0.1:9080");
    }

    #[test]
    fn only_the_wildcard_of_ipv6_falls_back_to_ipv4() {
        for (given, has_ipv6, bound) in [
            ("[::]:2379", true, "[::]:2379"),
            ("[::]:2379", false, "0.0.0.0:2379"),
            ("[::1]:2379", false, "[::1]:2379"),
        ] {
            assert_eq!(wildcard_for(given.parse().unwrap(), || has_ipv6).to_string(), bound);
        }
    }

    #[test]
    fn a_node_behind_mapped_ports_advertises_other_addresses() {
        let cluster = "--cluster 10.0.0.1:18080,10.0.0.1:28080";
        let node = settings(&format!(
            "--bind 0.0.0.0:8080 --advertise 10.0.0.1:18080 --client-advertise 10.0.0.1:19080 \
             {cluster}"
        ))
        .unwrap();
        assert_eq!(node.raft_bind.to_string(), "0.0.0.0:8080");
        assert_eq!(node.client_binds[0].to_string(), "0.0.0.0:9080");
        assert_eq!(node.client_address.to_string(), "10.0.0.1:19080");
        // Without --cluster, the only member has the advertised address.
        let node = settings("--bind 0.0.0.0:8080 --advertise here:18080").unwrap();
        assert_eq!(node.members.to_string(), "1=here:18080");
        assert_eq!(node.client_address.to_string(), "here:9080");
        // The port is in use outside of the mapping, not inside.
        let taken = "--client-bind 0.0.0.0:28080 --client-advertise 10.0.0.1:9080";
        let mapped = "--bind 0.0.0.0:8080 --advertise 10.0.0.1:18080";
        assert!(settings(&format!("{mapped} {taken} {cluster}")).is_ok());

        let said = refusal(&format!("--bind 0.0.0.0:8080 {cluster}"));
        assert!(said.contains("--advertise 10.0.0.1:18080"), "{said}");
        let said = refusal(&format!("--bind 0.0.0.0:8080 --advertise 10.0.0.1:8080 {cluster}"));
        assert!(said.contains("10.0.0.1:8080") && said.contains("10.0.0.1:18080"), "{said}");
        let said = refusal(&format!("{mapped} --client-advertise 10.0.0.1:28080 {cluster}"));
        assert!(said.contains("overlaps") && said.contains("10.0.0.1:28080"), "{said}");
        assert!(refusal("--advertise 10.0.0.1:18080").contains("--bind"));
    }

    #[test]
    fn flags_change_single_values_of_a_preset() {
        let node = settings("--demo-mode --heartbeat-interval 1500ms --network-delay 20").unwrap();
        let demo = TimingMode::Demo.timing();
        let millis = std::time::Duration::from_millis;
        let expected =
            Timing { heartbeat_interval: millis(1500), network_delay: millis(20), ..demo };
        assert_eq!(node.timing, expected);
    }

    #[test]
    fn the_id_of_a_restored_cluster_is_a_flag() {
        assert_eq!(
            settings("--cluster-id e900992eade5f14f").unwrap().members.cluster_id(),
            0xe900_992e_ade5_f14f
        );
        assert!(refusal("--cluster-id moon").contains("moon"));
    }

    #[test]
    fn contradicting_flags_are_refused_with_their_values() {
        let said = refusal("--node-id 4 --cluster 127.0.0.1:1,127.0.0.1:2");
        assert!(said.contains("--node-id 4") && said.contains("1, 2"), "{said}");
        let said = refusal("--bind 127.0.0.1:9 --cluster 127.0.0.1:8,127.0.0.1:7");
        assert!(said.contains("127.0.0.1:9") && said.contains("127.0.0.1:8"), "{said}");

        let said = refusal("--client-port-offset 1 --cluster 127.0.0.1:8080,127.0.0.1:8081");
        assert!(said.contains("overlaps") && said.contains("127.0.0.1:8081"), "{said}");
        assert!(refusal("--client-bind 127.0.0.1:8080").contains("overlaps"));
        assert!(refusal("--client-bind 0.0.0.0:7 --client-bind 127.0.0.1:7").contains("overlaps"));
        assert!(refusal("--bind 127.0.0.1:65000").contains("66000"));
        assert!(refusal("--cluster 1=127.0.0.1:1,1=127.0.0.1:2").contains("given twice"));

        let said = refusal("--heartbeat-interval 80ms");
        assert!(said.contains("80ms") && said.contains("150ms"), "{said}");
        assert!(refusal("--heartbeat-interval 5parsecs").contains("5parsecs"));

        let said = refusal("--log-reserve 5");
        assert!(said.contains("--log-reserve is 5") && said.contains("1GiB"), "{said}");
        assert!(refusal("--log-segment-size 2GiB").contains("2GiB"));
        assert!(settings("--log-reserve 0").is_ok());
        assert!(settings("--client-bind unix:s --cluster 127.0.0.1:1,127.0.0.1:1001").is_ok());

        assert!(refusal("--demo-mode --debug-mode").contains("--debug-mode"));
        assert!(refusal("--node-id 0").contains('0'));
        assert!(refusal("--frobnicate").contains("--frobnicate"));
        assert!(refusal("--bind nowhere").contains("HOST:PORT"));
    }
}
