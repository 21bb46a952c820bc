//! Starts every part of a node, and shuts them down gracefully.

mod notify;
mod repair;
mod signals;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::changed_flags::ChangedFlags;
use crate::cluster::node_calls::inspect_now;
use crate::secure::{Agent, AgentThread};
use handoff::Sender;
use kv_console::Steps;
use kv_gateway::Gateway;
use kv_node::admission::{inspect, searcher};
use kv_node::apply::{ReportTask, version};
use kv_node::auth::Tokens;
use kv_node::maintenance::Policy;
use kv_node::peers::Peers;
use kv_node::replica::{Event, KvApplication, Notice, Replica, RequestId};
use kv_node::reply::{Replies, Reply};
use kv_node::settings::SettingsInForce;
use kv_node::shared::Shared;
use kv_node::watches::Watches;
use kv_proto::{Caller, FEATURE_LEVEL, Header, Limits, PROTOCOL_VERSION, RpcError, Welcome};
use log::warn;
use raft_core::NodeId;
use raft_node::{
    Engine, EventSenders, Inbox, LoopTiming, Parts, PeerSettings, Problem, ProblemHandler,
};
use raft_storage::{FileDisk, Log};

pub use self::signals::SignalThread;
use crate::clients::{Bounds, Clients, Drainer, HELLO_TIMEOUT, Listener, Services};
use crate::cluster::node_calls::NodeCalls;
use crate::cluster::round_trips::RoundTrips;
use crate::config::{ClientBind, ClientPortTls, Settings, memory_defaults};
use crate::console::{Console, Members};
use crate::gateway::{GatewayEntrance, ReportThread, Reporter, Sampler, request_timeout};
use crate::incomplete;
use crate::log_messages;
use crate::maintenance::{Maintenance, MaintenanceThread, NodeNews, ReloadedFlags};
use crate::snapshots::StateFile;
use crate::startup::{
    Arrived, Lobby, Ports, RaftPort, Recovery, StartError, descriptors, directory, discovery,
    follow_records, layout, network_config, recover, restart_if_superseded,
};
use crate::system::SystemClock;
use crate::threads::{BackendParts, KvBackend, WatchThread};
use crate::timeline::Recorder;

/// Further requests for reports are rejected as busy.
const MAX_PENDING_REPORTS: usize = 64;

#[derive(Debug)]
pub struct Server {
    engine: Engine<KvBackend>,
    clients: Clients,
    gateway: Gateway,
    watches: Watches,
    maintenance: MaintenanceThread,
    _revision_time: Recorder,
    _certificates: Option<AgentThread>,
    advertised_address: String,
    etcd_dir: Option<PathBuf>,
    data: String,
}

#[derive(Clone, Debug)]
pub struct Stopper {
    clients: Drainer,
    events: Sender<Event>,
}

impl Stopper {
    /// Asks the server to shut down gracefully: it drains its HTTP clients while it still serves,
    /// hands over its leadership, finishes the remaining requests, and stops. Returns immediately;
    /// further calls have no effect.
    pub fn stop(&self) {
        self.stop_and_report(|| {});
    }

    /// Stops without waiting for HTTP clients to go to another node.
    pub fn stop_without_drain(&self) {
        // If the loop is gone, it has stopped.
        let _ = self.events.send(Event::Stop);
    }

    /// Like [`stop`](Self::stop), but also calls `on_drained` when the drain is over.
    pub(crate) fn stop_and_report(&self, on_drained: impl FnOnce() + Send + Sync + 'static) {
        let events = self.events.clone();
        self.clients.drain(move || {
            // If the loop is gone, it has stopped.
            let _ = events.send(Event::Stop);
            on_drained();
        });
    }
}

impl Server {
    /// Opens the data directory and starts to serve.
    ///
    /// # Errors
    ///
    /// If the directory cannot be used, a port is taken, or the system refuses a thread.
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        let lobby = Lobby::open(&settings.metrics_bind)?;
        Self::start_with(settings, lobby, RaftPort::open(settings)?)
    }

    /// Like [`start`](Self::start), for a node that has [found its place](crate::arrive). Its ports
    /// respond until the node does. If its state is damaged, it first fetches another, however long
    /// that takes.
    pub fn start_arrived(
        Arrived { settings, lobby, raft_port }: Arrived,
    ) -> Result<Self, StartError> {
        let mut started = Self::start_with(&settings, lobby, raft_port);
        while let Err(StartError::StateLost { damage, .. }) = &started
            && repair::run(&settings, damage)?
        {
            started = Self::start(&settings);
        }
        started
    }

    fn start_with(settings: &Settings, lobby: Lobby, port: RaftPort) -> Result<Self, StartError> {
        lobby.close_client_ports();
        let open_files = descriptors::Shares::claim(settings);
        // Ports are opened first and threads started last, so a port that is in use leaves no
        // thread behind.
        let listeners = settings.client_binds.iter().map(listen).collect::<Result<_, _>>()?;
        let probes = lobby.share_probes(&settings.metrics_bind)?;
        let tls_probes = lobby.share_probes(&settings.metrics_tls_bind)?;
        let Recovery { cluster_id, log, store, thread, mut replica, clock, own_address } =
            recover(settings)?;
        let (tls, protection, agent) = secure_ports(settings, &store)?;
        let discovery = discovery(settings, &store, agent.as_ref())?;
        let data = describe(&settings.data_dir, &replica);
        let (senders, inbox, steps) = loop_queues(settings);
        let (reports, report_requests) = crossbeam_channel::bounded(MAX_PENDING_REPORTS);
        let identity = Header { cluster_id, node_id: settings.node_id, ..Header::default() };
        let events = senders.inside.clone();
        let to_loop = events.clone();
        let (http, inboxes) = kv_gateway::connections(settings.client_threads);
        for listener in probes {
            http.serve_metrics(listener, None);
        }
        // Without a certificate, these ports are closed rather than served in plaintext.
        for listener in tls_probes {
            let Some(tls) = &tls else { break };
            http.serve_metrics(listener, Some(tls.server.clone()));
        }
        let defaults = memory_defaults(settings.memory_bytes);
        let in_force = SettingsInForce::new(&settings.flags.or(&defaults));
        let bounds = bounds(&in_force, settings, &open_files);
        let memory = http.response_memory().clone();
        let shared = Shared {
            tokens: Tokens::with_max_age(settings.token_max_age),
            ..Shared::new(Arc::new(SystemClock(clock)), in_force, memory)
        };
        let completeness = incomplete::completeness(&settings.data_dir, &store, &mut replica);
        let logged = replica.raft().status().last.index;
        let watch_thread = WatchThread::start(
            &store,
            identity,
            completeness.is_complete(),
            searcher(&events),
            settings.etcd.watch_progress_notify_interval,
            &shared,
            settings.halt.clone(),
        )?;
        let watches = watch_thread.watches();
        let clients = Clients::start(
            listeners,
            Services {
                http: http.clone(),
                watches: watches.clone(),
                auth: shared.auth.clone(),
                timeline: shared.timeline.clone(),
                tls,
            },
            welcome(identity),
            settings.timing.client_delay,
            bounds.clone(),
            senders.clients.clone(),
            move || _ = to_loop.send(Event::Stop),
        )?;
        let failures = clients.replies();
        let file = StateFile::of(settings)?;
        let disk = file.disk.clone();
        let changed_flags = ChangedFlags::find(&settings.data_dir, &settings.flags);
        let peers = Peers::new(settings.node_id, settings.members.clone(), events.clone());
        let news = NodeNews { own_address: Some(own_address), changed_flags, peers: peers.clone() };
        let pins = store.pins().clone();
        let parts = Parts {
            replica,
            clock,
            peers: peer_settings(settings, port.listener, cluster_id, &log, &store),
            log,
            cluster: version(&store),
            snapshot_files: file.clone(),
            fail: Box::new(move |failed| send_failures(&failures, failed)),
            problems: problem_handler(settings),
        };
        let backend = BackendParts {
            store,
            thread,
            file,
            identity,
            completeness,
            logged,
            policy: policy(settings),
            shared: shared.clone(),
            events,
            watch_thread,
            peers,
            replies: clients.replies(),
            reports,
            halt: settings.halt.clone(),
        };
        let backend = |snapshots, sync_times| backend.start(snapshots, sync_times);
        // Until now, it has told empty nodes that this one has data.
        drop(port.inquirer);
        let engine = Engine::start_discovering(parts, discovery, senders, inbox, backend)?;
        let calls = connect_nodes(
            identity,
            &engine,
            &clients,
            &http,
            &shared,
            request_timeout(&settings.timing),
        );
        let reporter = Reporter {
            data_dir: settings.data_dir.clone(),
            disk,
            meters: engine.meters().clone(),
            clients: Arc::clone(clients.counters()),
            bounds,
            http,
            watches: watches.clone(),
            ports: protection,
            capped_flags: settings.announcement.capped_flags.clone(),
        };
        let node = shared.clone();
        let parts = GatewayParts { inboxes, reporter, shared, pins, steps, report_requests };
        let gateway = parts.start(settings, identity, &engine, &clients, &calls)?;
        drop(lobby);
        let events = engine.events();
        let maintenance = start_maintenance(settings, &calls, news, events, &watches, &node)?;
        let certificates = agent.map(|it| it.start(calls, events, node.auth));
        Ok(Self {
            _revision_time: start_recorder(settings, events.clone())?,
            _certificates: certificates.transpose()?,
            engine,
            clients,
            gateway,
            watches,
            maintenance,
            advertised_address: endpoint(settings),
            etcd_dir: etcd_dir(settings),
            data,
        })
    }

    /// Tells a service manager when the node has caught up.
    pub fn notify_when_ready(&self, settings: &Settings) -> io::Result<()> {
        notify::when_ready(self.engine.events().clone(), settings)
    }

    /// Returns the address at which it listens for the other nodes.
    pub fn raft_address(&self) -> SocketAddr {
        self.engine.raft_address()
    }

    /// Returns the address at which it listens for clients.
    pub fn client_address(&self) -> SocketAddr {
        self.clients.address()
    }

    /// Returns the address that clients are given.
    pub fn advertised_address(&self) -> &str {
        &self.advertised_address
    }

    /// Describes the data directory as it was at the start.
    pub fn data(&self) -> &str {
        &self.data
    }

    /// Returns a handle that stops the server from another thread.
    pub fn stopper(&self) -> Stopper {
        Stopper { clients: self.clients.drainer(), events: self.engine.events().clone() }
    }

    /// Returns the place for flags that change while the node runs.
    pub(crate) fn reloaded_flags(&self) -> ReloadedFlags {
        self.maintenance.reloaded_flags.clone()
    }

    /// Waits until the server is stopped and all threads have ended in order: first the loop, so
    /// that no new work begins; then the log and the store, so that accepted work is finished; last
    /// the clients, so that they receive the results.
    ///
    /// # Errors
    ///
    /// If it stopped because clients could no longer be served.
    pub fn wait(self) -> io::Result<()> {
        let Self { engine, clients, gateway, watches, maintenance, etcd_dir, .. } = self;
        let replies = clients.replies();
        let close = || {
            drop(maintenance);
            watches.end_all();
            gateway.close();
            clients.refuse_requests();
        };
        engine.wait(close, |requests| {
            replies.send(
                requests
                    .iter()
                    .map(|it| Reply::failed(it.waiter, RpcError::ShuttingDown))
                    .collect(),
            );
        });
        if let Some(dir) = etcd_dir {
            layout::mark_stop(&dir);
        }
        gateway.stop();
        clients.stop()
    }
}

fn peer_settings(
    settings: &Settings,
    listener: TcpListener,
    cluster_id: u64,
    log: &Log<FileDisk>,
    store: &kv_store::Store,
) -> PeerSettings {
    let mut network = network_config(settings, cluster_id, Some(directory(settings, log)));
    follow_records(&mut network, settings, store);
    let longest_round_trip = settings.timing.longest_round_trip();
    PeerSettings { listener, network, feature_level: FEATURE_LEVEL, longest_round_trip }
}

/// Creates the queues of the event loop. Also returns its steps, if it is slow enough to watch.
fn loop_queues(settings: &Settings) -> (EventSenders<KvApplication>, Inbox<KvApplication>, Steps) {
    let (idle_wait, is_paced) = (settings.timing.event_loop_delay, settings.timing.is_paced);
    let (senders, mut inbox) = raft_node::queues(LoopTiming { idle_wait, is_paced });
    let (steps, partition) = (Steps::default(), settings.demo.clone().map(|(_, it)| it));
    if is_paced || partition.is_some() {
        let recorded = is_paced.then(|| steps.clone());
        inbox.observe(kv_console::Recorder::new(recorded, partition.unwrap_or_default()));
    }
    (senders, inbox, steps)
}

/// What only the gateway and the console need.
struct GatewayParts {
    inboxes: kv_gateway::Inboxes,
    reporter: Reporter,
    shared: Shared,
    pins: kv_store::Pins,
    steps: Steps,
    report_requests: crossbeam_channel::Receiver<ReportTask>,
}

impl GatewayParts {
    fn start(
        self,
        settings: &Settings,
        identity: Header,
        engine: &Engine<KvBackend>,
        clients: &Clients,
        calls: &NodeCalls,
    ) -> io::Result<Gateway> {
        let Self { inboxes, reporter, shared, pins, steps, report_requests } = self;
        let (parts, events) = (Arc::new(reporter), engine.events().clone());
        ReportThread::start(
            &parts,
            calls,
            (steps, Sampler::new(&parts.clients, &shared, &settings.timing)),
            &events,
            shared.clone(),
            clients.replies(),
            report_requests,
        )?;
        let timeout = request_timeout(&settings.timing);
        // A read at a member takes a round of heartbeats.
        let member_timeout = Duration::from_secs(1) + 2 * settings.timing.heartbeat_interval;
        let calls = calls.clone();
        let console = Arc::new(Console {
            auth: shared.auth.clone(),
            audit: shared.audit.clone(),
            members: Members::new(calls.clone(), welcome(identity), member_timeout),
            events: events.clone(),
            timeout,
            is_paced: settings.timing.is_paced,
            demo: settings.demo.clone().map(|(control, _)| control),
            calls_in_flight: 0.into(),
        });
        let entrance = GatewayEntrance { timeout, events, calls, shared, parts, console, pins };
        Gateway::start(inboxes, entrance, gateway_settings(settings, identity.cluster_id))
    }
}

fn send_failures(replies: &Replies, failed: Vec<(RequestId, RpcError)>) {
    let reply = |(request_id, error)| Reply::failed(request_id, error);
    replies.send(failed.into_iter().map(reply).collect());
}

/// Each connection replaces the sizes in the limits by those of the current settings.
fn welcome(Header { cluster_id, node_id, .. }: Header) -> Welcome {
    let limits = Limits::default();
    let server = kv_node::VERSION.to_owned();
    Welcome { version: PROTOCOL_VERSION, cluster_id, node_id, limits, server }
}

/// Returns the address for clients as they must write it.
fn endpoint(settings: &Settings) -> String {
    let uses_tls = settings.tls.serves_clients() && !settings.advertises_plaintext();
    let scheme = if uses_tls { "https://" } else { "" };
    format!("{scheme}{}", settings.client_address)
}

/// Returns the TLS of the client port, and warns of whatever leaves a port unprotected. With
/// `--secure`, it also returns what keeps the certificates current.
fn secure_ports(
    settings: &Settings,
    store: &kv_store::Store,
) -> Result<(Option<ClientPortTls>, Ports, Option<Agent>), StartError> {
    let mut agent =
        Agent::new(settings, store.auth().keyring()).map_err(StartError::Certificate)?;
    let tls = settings.tls.client_port(&settings.data_dir, settings.client_address.host());
    let mut tls = tls.map_err(StartError::Certificate)?;
    if let Some((agent, tls)) = agent.as_mut().zip(tls.as_mut()) {
        agent.manage(tls);
    }
    let ports = Ports::examine(settings, tls.as_ref());
    ports.warnings.iter().for_each(|warning| warn!("{warning}"));
    // With `--secure`, a new node has no users yet, but serves nobody until it has.
    let is_open = !store.auth().is_enabled() && (agent.is_none() || store.auth().changes() > 0);
    if let Some(warning) = ports.without_login().filter(|_| is_open) {
        warn!("{warning}");
    }
    Ok((tls, ports, agent))
}

/// Returns the names under which clients are told to reach this node.
fn host_names(settings: &Settings) -> Vec<String> {
    let urls = settings.announcement.profile.iter().flat_map(|it| &it.client_urls);
    let hosts = urls.filter_map(|url| Some(url.split_once("://")?.1.rsplit_once(':')?.0));
    let certified = settings.tls.automatic().ok().flatten().into_iter().flat_map(|it| &it.hosts);
    let all = hosts.chain([settings.client_address.host()]).chain(certified.map(String::as_str));
    all.map(str::to_owned).collect()
}

fn gateway_settings(settings: &Settings, cluster_id: u64) -> kv_gateway::Settings {
    kv_gateway::Settings {
        names: host_names(settings),
        allowed_origins: settings.allowed_origins.clone(),
        clients_use_tls: settings.tls.do_all_serve_clients() && !settings.advertises_plaintext(),
        peers_use_tls: settings.tls.security().dials_tls(),
        member_rules: kv_gateway::MemberRules {
            keeps_removed_urls: settings.etcd.etcd_layout,
            checks_quorum: settings.etcd.strict_reconfig_check,
        },
        cluster_id,
        node_id: settings.node_id,
        answer_timeout: request_timeout(&settings.timing),
        election_timeout: settings.timing.election_timeout_min,
        max_concurrent_streams: settings.etcd.max_concurrent_streams,
        head_timeout: HELLO_TIMEOUT,
    }
}

fn start_recorder(settings: &Settings, events: Sender<Event>) -> io::Result<Recorder> {
    Recorder::start(settings.data_dir.clone(), move |timeout| {
        let (sender, revision) = crossbeam_channel::bounded(1);
        inspect(Caller::Local, &events, true, timeout, move |node| {
            _ = sender.try_send(node.store.revision());
        });
        revision.recv().ok()
    })
}

fn bounds(in_force: &SettingsInForce, settings: &Settings, shares: &descriptors::Shares) -> Bounds {
    Bounds {
        max_connections: shares.clients,
        first_reserved_descriptor: shares.first_reserved,
        slow_after: settings.timing.election_timeout_max,
        settings: in_force.clone(),
        ..Bounds::default()
    }
}

/// Describes the data directory, so that an operator notices a node that starts empty because of a
/// wrong path.
fn describe(dir: &Path, replica: &Replica) -> String {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let raft = replica.raft().status();
    match raft.last.index.get() {
        last if replica.raft().is_rolled_back() => format!(
            "{}, rolled back, with entries up to index {last}: the node does not vote until the \
             other members have responded and it has caught up",
            dir.display()
        ),
        0 if raft.recovering => format!(
            "{}, empty after data loss: the node does not vote until it has caught up",
            dir.display()
        ),
        _ if raft.recovering => format!(
            "{}, damaged after index {}: the node does not vote until it has caught up",
            dir.display(),
            raft.last.index
        ),
        0 if raft.boots > 1 => format!("{}, no entries yet", dir.display()),
        0 => format!("{}, new and empty", dir.display()),
        last => {
            format!("{}, {} up to term {}", dir.display(), log_messages::entries(last), raft.term)
        }
    }
}

fn listen(bind: &ClientBind) -> Result<Listener, StartError> {
    Listener::bind(bind)
        .map_err(|source| StartError::ClientPort { address: bind.to_string(), source })
}

/// Returns the handler that explains a problem to the operator, with the way out, and halts the
/// node if it is fatal.
fn problem_handler(settings: &Settings) -> ProblemHandler {
    let own = NodeId::new(settings.node_id);
    let (members, dir) = (settings.members.clone(), settings.data_dir.clone());
    let halt = settings.halt.clone();
    let tell = move |problem: &Problem| {
        let explained = log_messages::problem(problem, own, &members, &dir);
        if problem.is_fatal() {
            // The next run rejoins, or waits. After a contradiction the exit alerts the operator.
            if halt.may_restart() && !matches!(problem, Problem::Contradiction { .. }) {
                restart_if_superseded(&dir, problem);
            }
            return halt.because(&explained);
        }
        warn!("{explained}");
    };
    if settings.halt.has_host() {
        ProblemHandler::without_exit(tell)
    } else {
        ProblemHandler::new(tell)
    }
}

/// Serves the requests of other nodes, and returns the way for those of this one.
fn connect_nodes(
    identity: Header,
    engine: &Engine<KvBackend>,
    clients: &Clients,
    http: &kv_gateway::Connections,
    shared: &Shared,
    timeout: Duration,
) -> NodeCalls {
    let (network, members) = (engine.requests(), engine.requests());
    network.accept(clients.serve_nodes(move |id| members.is_member(id)));
    let Header { node_id, cluster_id, .. } = identity;
    let (timeline, relay) = (shared.timeline.clone(), http.relay().clone());
    let round_trips = RoundTrips::default();
    NodeCalls { node_id, cluster_id, timeline, network, relay, round_trips, timeout }
}

fn start_maintenance(
    settings: &Settings,
    calls: &NodeCalls,
    news: NodeNews,
    events: &Sender<Event>,
    watches: &Watches,
    shared: &Shared,
) -> io::Result<MaintenanceThread> {
    let (calls, events, watches) = (calls.clone(), events.clone(), watches.clone());
    let maintenance = Maintenance {
        node_id: settings.node_id,
        calls,
        shared: shared.clone(),
        client_delay: settings.timing.client_delay,
        data_dir: settings.data_dir.clone(),
        announcement: settings.announcement.clone(),
        events: events.clone(),
        given: None,
        news,
        halt: settings.halt.clone(),
    };
    let (node, etcd_dir, to_loop) = (settings.node_id, etcd_dir(settings), events.clone());
    let await_quorum = move || {
        let profiles = inspect_now(&to_loop, true, |node| node.store.member_profiles())?;
        if let Some(dir) = &etcd_dir {
            layout::retire(dir);
        }
        Some(profiles)
    };
    let on_change = move |difference: Option<kv_proto::Difference>| {
        // A node with a corrupt state reports no changes of it.
        let corrupt = difference.as_ref().filter(|it| it.is_outvoted);
        watches.refuse_all(corrupt.map(|it| RpcError::Diverged { node, index: it.index }));
        // An error means that the loop has stopped, and with it the service that this would
        // restrict.
        let _ = events.send(Event::Notice(Notice::Difference(difference)));
    };
    maintenance.start(on_change, await_quorum)
}

fn policy(settings: &Settings) -> Policy {
    Policy {
        keeps_alarms: settings.etcd.keep_alarms,
        compaction_interval: settings.etcd.compaction_interval.unwrap_or_default(),
        memory_bytes: settings.memory_bytes.map(kv_node::maintenance::state_memory_bytes),
    }
}

/// Returns the data directory if the node looks after etcd's files in it.
fn etcd_dir(settings: &Settings) -> Option<PathBuf> {
    settings.etcd.etcd_layout.then(|| settings.data_dir.clone())
}

#[cfg(test)]
mod tests {
    /// Otherwise the apply thread would wait for the disk, and every read behind it.
    #[test]
    fn a_full_disk_leaves_the_store_memory_for_the_commands_that_a_node_accepts() {
        let budget = raft_node::replica::FullDiskBudget::default();
        assert!(2 * budget.held_bytes <= kv_store::Options::default().max_unwritten_bytes);
    }
}
