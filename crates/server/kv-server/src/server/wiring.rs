//! [`Wiring`]: gives each part of a node its settings, and its connections to the other parts.
//!
//! The methods are in the order in which [`start`](super::start) calls them.

use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use handoff::Sender;
use kv_console::Steps;
use kv_gateway::{Gate, Gateway};
use kv_node::admission::{inspect, searcher};
use kv_node::apply::{Completeness, ReportTask, version};
use kv_node::auth::Tokens;
use kv_node::maintenance::Policy;
use kv_node::peers::Peers;
use kv_node::replica::{Event, KvApplication, Notice, RequestId};
use kv_node::reply::{Replies, Reply};
use kv_node::settings::SettingsInForce;
use kv_node::shared::{SharedStandbyNode, SharedState};
use kv_node::watches::Watches;
use kv_port::{Bounds, ClientPortTls, Clients, HELLO_TIMEOUT, Listener, Services};
use kv_proto::{
    Caller, Consistency, Difference, FEATURE_LEVEL, Header, Limits, PROTOCOL_VERSION, RpcError,
    Setting, Welcome,
};
use kv_store::{Pins, Store};
use log::warn;
use raft_core::NodeId;
use raft_driver::{
    Engine, EventSenders, Inbox, LoopTiming, Parts, PeerSettings, Problem, ProblemHandler,
};
use raft_net_tcp::Discovery;
use raft_storage::{FileDisk, Log};

use crate::cluster::changed_flags::ChangedFlags;
use crate::cluster::join_guard::JoinGuard;
use crate::cluster::node_calls::{NodeCalls, inspect_now};
use crate::cluster::round_trips::RoundTrips;
use crate::config::{Settings, node_memory};
use crate::console::{Console, Members};
use crate::gateway::{GatewayEntrance, request_timeout};
use crate::log_messages;
use crate::maintenance::{Maintenance, MaintenanceThread, NodeNews};
use crate::readiness::Readiness;
use crate::report::{Recent, ReportThread, Reporter, Sampler};
use crate::secure::presented;
use crate::snapshots::{MIN_FLEXIBLE_RATE, StateFile};
use crate::startup::{
    LoadedNode, LocalOnly, PortProtection, RaftPort, StartError, descriptors, directory,
    follow_records, layout, network_config, restart_if_superseded,
};
use crate::system::{SystemClock, unix_millis};
use crate::threads::{BackendParts, KvBackend, WatchThread};
use crate::timeline::Recorder;

/// Further requests for reports are rejected as busy.
const MAX_PENDING_REPORTS: usize = 64;

/// The values that several parts of a node need. Each part gets its own clones.
pub(super) struct Wiring<'a> {
    settings: &'a Settings,
    /// The ids of the cluster and the node, as responses carry them.
    identity: Header,
    pub(super) shared: SharedState,
    joins: Arc<JoinGuard>,
    local_only: LocalOnly,
    bounds: Bounds,
    /// Passes HTTP connections to the gateway.
    pub(super) http: kv_gateway::Connections,
    /// The apply thread opens it to etcd's clients.
    gate: Gate,
    pub(super) readiness: Arc<Readiness>,
    /// The event loop's queue for the node's own threads.
    events: Sender<Event>,
}

/// The ends of the queues that the core owns.
pub(super) struct CoreQueues {
    reports: crossbeam_channel::Sender<ReportTask>,
    inbox: Inbox<KvApplication>,
    senders: EventSenders<KvApplication>,
}

/// The ends of the queues that the gateway and its report thread own.
pub(super) struct GatewayQueues {
    inboxes: kv_gateway::Inboxes,
    reports: crossbeam_channel::Receiver<ReportTask>,
    /// The recent steps of the event loop, for the console.
    steps: Steps,
}

/// Everything that the core takes ownership of.
pub(super) struct CoreParts {
    pub(super) node: LoadedNode,
    pub(super) state_file: StateFile,
    pub(super) completeness: Completeness,
    pub(super) watch_thread: WatchThread,
    pub(super) raft_port: RaftPort,
    pub(super) discovery: Discovery,
    pub(super) queues: CoreQueues,
}

/// The running Raft engine with its store, and the handles that later parts need.
pub(super) struct Core {
    pub(super) calls: NodeCalls,
    pub(super) engine: Engine<KvBackend>,
    pub(super) news: NodeNews,
    pins: Pins,
    disk: FileDisk,
}

impl<'a> Wiring<'a> {
    /// Creates the queues and the shared values.
    pub(super) fn new(
        settings: &'a Settings,
        node: &LoadedNode,
        open_files: &descriptors::Shares,
        tls: Option<&ClientPortTls>,
        local_only: LocalOnly,
    ) -> (Self, CoreQueues, GatewayQueues) {
        let (senders, inbox, steps) = loop_queues(settings);
        let (report_sender, report_receiver) = crossbeam_channel::bounded(MAX_PENDING_REPORTS);
        let (http, inboxes) = kv_gateway::connections(settings.client_threads);
        let gate = Gate::closed(settings.timing.time_to_find_leader());
        let readiness = Arc::new(Readiness::new(settings, gate.clone()));

        // The node exceeds these two if it can, unless they are set.
        let minimums = [
            (Setting::LogKeepEntries, settings.log_retention.entries),
            (Setting::SnapshotRate, MIN_FLEXIBLE_RATE.get()),
        ];
        let flags = settings.flags.or(&minimums.into_iter().collect());
        let in_force = SettingsInForce::with_memory(&flags, node_memory(settings.memory_bytes));
        let bounds = Bounds {
            max_connections: open_files.clients,
            reserved_connections: open_files.operators,
            first_reserved_descriptor: open_files.first_reserved,
            slow_after: settings.timing.election_timeout_max,
            settings: in_force.clone(),
            ..Bounds::default()
        };

        let clock = Arc::new(SystemClock(node.clock));
        let shared = SharedState {
            tokens: Tokens::with_max_age(settings.token_max_age),
            standby_node: SharedStandbyNode::new(super::ports::describe(settings, tls)),
            ..SharedState::new(clock, in_force, http.response_memory().clone())
        };

        let joins = Arc::new(JoinGuard::new(settings, tls, shared.clone()));

        let identity =
            Header { cluster_id: node.cluster_id, node_id: settings.node_id, ..Header::default() };
        let events = senders.inside.clone();
        (
            Self {
                settings,
                identity,
                shared,
                joins,
                local_only,
                bounds,
                http,
                gate,
                readiness,
                events,
            },
            CoreQueues { reports: report_sender, inbox, senders },
            GatewayQueues { inboxes, reports: report_receiver, steps },
        )
    }

    pub(super) fn start_watches(
        &self,
        store: &Store,
        completeness: Completeness,
    ) -> io::Result<WatchThread> {
        WatchThread::start(
            store,
            self.identity,
            completeness.is_complete(),
            searcher(&self.events),
            self.settings.etcd.watch_progress_notify_interval,
            &self.shared,
            self.settings.halt.clone(),
        )
    }

    /// Starts to accept clients. Their requests wait in `queues` until the core runs.
    pub(super) fn start_clients(
        &self,
        listeners: Vec<Listener>,
        tls: Option<ClientPortTls>,
        watches: &Watches,
        queues: &CoreQueues,
    ) -> io::Result<Clients> {
        let services = Services {
            http: self.http.clone(),
            watches: watches.clone(),
            auth: self.shared.auth.clone(),
            request_memory: self.shared.request_memory.clone(),
            timeline: self.shared.timeline.clone(),
            tls,
            read_certificate: presented,
            joins: Some(self.joins.clone()),
            unix_millis,
        };

        // A node that cannot serve its clients shuts down.
        let events = self.events.clone();
        let on_failure = move || _ = events.send(Event::Stop);

        Clients::start(
            listeners,
            services,
            welcome(self.identity),
            self.settings.timing.client_delay,
            self.bounds.clone(),
            queues.senders.clients.clone(),
            on_failure,
        )
    }

    /// Starts the Raft engine, with the store as its backend.
    pub(super) fn start_core(
        &self,
        parts: CoreParts,
        clients: &Clients,
    ) -> Result<Core, StartError> {
        let settings = self.settings;
        let CoreParts { node, state_file, raft_port, queues, .. } = parts;
        let LoadedNode { cluster_id, log, store, thread, replica, clock, own_address } = node;

        let changed_flags = ChangedFlags::find(&settings.data_dir, &settings.setting_flags());
        let peers = Peers::new(settings.node_id, settings.members.clone(), self.events.clone());
        let news = NodeNews { own_address: Some(own_address), changed_flags };

        // The replica and the store are about to move to their threads.
        let logged = replica.raft().status().last.index;
        let disk = state_file.disk.clone();
        let pins = store.pins().clone();

        let replies = clients.replies();
        let engine_parts = Parts {
            replica,
            clock,
            peers: peer_settings(settings, raft_port.listener, cluster_id, &log, &store),
            log,
            cluster: version(&store),
            snapshot_files: state_file.clone(),
            fail: Box::new(move |failed| send_failures(&replies, failed)),
            problems: problem_handler(settings),
        };
        let backend = BackendParts {
            store,
            thread,
            file: state_file,
            identity: self.identity,
            completeness: parts.completeness,
            logged,
            policy: policy(settings),
            flags: settings.flags.clone(),
            shared: self.shared.clone(),
            events: self.events.clone(),
            watch_thread: parts.watch_thread,
            peers,
            replies: clients.replies(),
            reports: queues.reports,
            gate: self.gate.clone(),
            halt: settings.halt.clone(),
        };

        // Until the network takes the port, the inquirer tells empty nodes that this one has data.
        drop(raft_port.inquirer);
        let engine = Engine::start_discovering(
            engine_parts,
            parts.discovery,
            queues.senders,
            queues.inbox,
            |snapshots, sync_times| backend.start(snapshots, sync_times),
        )?;

        let calls = self.connect_nodes(&engine, clients);
        Ok(Core { calls, engine, news, pins, disk })
    }

    /// Serves the requests of other nodes, and returns the means to send requests to them.
    fn connect_nodes(&self, engine: &Engine<KvBackend>, clients: &Clients) -> NodeCalls {
        let network = engine.requests();
        let members = engine.requests();
        network.accept(clients.serve_nodes(move |id| members.is_member(id)));

        let joins = Arc::clone(&self.joins);
        network.check_rejoins(move |name| joins.check_rejoin(name));

        NodeCalls {
            node_id: self.identity.node_id,
            timeline: self.shared.timeline.clone(),
            network,
            relay: self.http.relay().clone(),
            round_trips: RoundTrips::default(),
            timeout: request_timeout(&self.settings.timing),
        }
    }

    /// Collects the sources of the node's metrics.
    pub(super) fn reporter(
        &self,
        core: &Core,
        clients: &Clients,
        watches: &Watches,
        ports: PortProtection,
    ) -> Arc<Reporter> {
        // Nobody should be advised to harden a node whose data is about to be discarded.
        let is_temporary = self.settings.demo.is_some() || self.settings.is_throwaway;
        let safety_options =
            if is_temporary { Vec::new() } else { self.settings.safety_options.clone() };

        Arc::new(Reporter {
            data_dir: self.settings.data_dir.clone(),
            disk: core.disk.clone(),
            meters: core.engine.meters().clone(),
            clients: Arc::clone(clients.counters()),
            bounds: self.bounds.clone(),
            http: self.http.clone(),
            gate: self.gate.clone(),
            watches: watches.clone(),
            ports,
            auth: self.shared.auth.clone(),
            capped_flags: self.settings.announcement.capped_flags.clone(),
            safety_options,
            standby_node: self.shared.standby_node.clone(),
            request_memory: self.shared.request_memory.clone(),
            recent: Arc::new(Recent::new(Arc::clone(&core.engine.meters().log_syncs))),
        })
    }

    /// Starts the report thread, and the gateway with the web console.
    pub(super) fn start_gateway(
        &self,
        queues: GatewayQueues,
        reporter: Arc<Reporter>,
        core: &Core,
        clients: &Clients,
    ) -> io::Result<Gateway> {
        let timing = &self.settings.timing;
        let events = core.engine.events();

        let report_thread = ReportThread {
            reporter: Arc::clone(&reporter),
            round_trips: core.calls.round_trips.clone(),
            steps: queues.steps,
            sampler: Arc::new(Sampler::new(&reporter, &self.shared, timing)),
            events: events.clone(),
            shared: self.shared.clone(),
        };
        report_thread.start(queues.reports, clients.replies())?;

        let entrance = GatewayEntrance {
            timeout: request_timeout(timing),
            events: events.clone(),
            calls: core.calls.clone(),
            shared: self.shared.clone(),
            reporter,
            readiness: Arc::clone(&self.readiness),
            console: Arc::new(self.console(core)),
            pins: core.pins.clone(),
        };
        let settings = gateway_settings(self.settings, self.identity.cluster_id, self.gate.clone());
        Gateway::start(queues.inboxes, entrance, settings)
    }

    fn console(&self, core: &Core) -> Console {
        let timing = &self.settings.timing;
        // A read at a member takes a round of heartbeats.
        let member_timeout = Duration::from_secs(1) + 2 * timing.heartbeat_interval;

        Console {
            auth: self.shared.auth.clone(),
            audit: self.shared.audit.clone(),
            members: Members::new(core.calls.clone(), welcome(self.identity), member_timeout),
            events: core.engine.events().clone(),
            timeout: request_timeout(timing),
            is_paced: timing.is_paced,
            demo: self.settings.demo.clone().map(|(control, _)| control),
            calls_in_flight: 0.into(),
        }
    }

    /// Starts the thread that announces this node to the cluster, and compares digests.
    pub(super) fn start_maintenance(
        &self,
        calls: &NodeCalls,
        news: NodeNews,
        events: &Sender<Event>,
        watches: &Watches,
    ) -> io::Result<MaintenanceThread> {
        let settings = self.settings;
        let maintenance = Maintenance {
            node_id: settings.node_id,
            calls: calls.clone(),
            shared: self.shared.clone(),
            client_delay: settings.timing.client_delay,
            data_dir: settings.data_dir.clone(),
            announcement: settings.announcement.clone(),
            is_joiner: !settings.contacts.is_empty(),
            role: settings.role,
            events: events.clone(),
            given: None,
            memory_sources: settings.memory_sources.clone(),
            local_only: self.local_only.clone(),
            member_record: settings.member_record.clone(),
            root_password_variable: settings.root_password_variable,
            news,
        };

        let on_difference = difference_handler(settings.node_id, watches.clone(), events.clone());

        let etcd_dir = etcd_dir(settings);
        let etcd_wal_dir = settings.etcd_wal_dir.clone();
        let readiness = Arc::clone(&self.readiness);
        let to_loop = events.clone();
        let awaits_vote = move || {
            let readiness = Arc::clone(&readiness);
            inspect_now(&to_loop, Consistency::Stale, move |node| readiness.awaits_vote(node))
                .unwrap_or(true)
        };

        let events = events.clone();
        let await_quorum = move || {
            let profiles = inspect_now(&events, Consistency::Linearizable, |node| {
                node.store.member_profiles()
            })?;
            // The read shows that a quorum has the state, so etcd's files are outdated.
            if let Some(dir) = &etcd_dir {
                layout::retire(dir, etcd_wal_dir.as_deref());
            }
            Some(profiles)
        };

        maintenance.start(on_difference, await_quorum, awaits_vote)
    }

    /// Starts the thread that records the cluster's revision and its time in the data directory.
    pub(super) fn start_revision_recorder(&self, events: Sender<Event>) -> io::Result<Recorder> {
        Recorder::start(self.settings.data_dir.clone(), move |timeout| {
            let (sender, revision) = crossbeam_channel::bounded(1);
            inspect(Caller::Local, &events, Consistency::Linearizable, timeout, move |node| {
                _ = sender.try_send(node.store.revision());
            });
            revision.recv().ok()
        })
    }
}

/// Creates the queues of the event loop, and the record of its steps. That record stays empty
/// unless the loop is paced, which makes it slow enough to watch in the console.
fn loop_queues(settings: &Settings) -> (EventSenders<KvApplication>, Inbox<KvApplication>, Steps) {
    let is_paced = settings.timing.is_paced;
    let timing = LoopTiming { idle_wait: settings.timing.event_loop_delay, is_paced };
    let (senders, mut inbox) = raft_driver::queues(timing);
    // Nothing in the server's loop depends on its thread, and this saves wake-ups on every write.
    inbox.run_on_senders();

    let steps = Steps::default();
    let partition = settings.demo.clone().map(|(_, partition)| partition);
    if is_paced || partition.is_some() {
        let recorded = is_paced.then(|| steps.clone());
        inbox.observe(kv_console::Recorder::new(recorded, partition.unwrap_or_default()));
    }

    (senders, inbox, steps)
}

pub(super) fn peer_settings(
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

fn send_failures(replies: &Replies, failed: Vec<(RequestId, RpcError)>) {
    let reply = |(request_id, error)| Reply::failed(request_id, error);
    replies.send(failed.into_iter().map(reply).collect());
}

/// Returns the handler that explains a problem and its remedy to the operator, and halts the node
/// if the problem is fatal.
pub(super) fn problem_handler(settings: &Settings) -> ProblemHandler {
    let own_id = NodeId::new(settings.node_id);
    let members = settings.members.clone();
    let dir = settings.data_dir.clone();
    let halt = settings.halt.clone();

    let report = move |problem: &Problem| {
        let message = log_messages::problem(problem, own_id, &members, &dir);
        if !problem.is_fatal() {
            warn!("{message}");
            return;
        }

        // The next run rejoins, or waits. After a contradiction, the exit alerts the operator.
        if halt.may_restart() && !matches!(problem, Problem::Contradiction { .. }) {
            restart_if_superseded(&dir, problem);
        }
        halt.because(&message);
    };

    // An embedded node must not exit the program that hosts it.
    if settings.halt.has_host() {
        ProblemHandler::without_exit(report)
    } else {
        ProblemHandler::new(report)
    }
}

/// Returns the handler that tells the node when its digest begins or ceases to differ from those
/// of the other members.
fn difference_handler(
    node: u64,
    watches: Watches,
    events: Sender<Event>,
) -> impl Fn(Option<Difference>) {
    move |difference| {
        // A node whose state is corrupt must not report that state's changes.
        let corrupt = difference.as_ref().filter(|it| it.is_outvoted);
        watches.reject_all(corrupt.map(|it| RpcError::Diverged { node, index: it.index }));

        // Sending fails only if the loop has stopped, which leaves no service to restrict.
        let _ = events.send(Event::Notice(Notice::Difference(difference)));
    }
}

/// Returns the handshake response for native clients. Each connection replaces the sizes in its
/// limits by those of the current settings.
fn welcome(Header { cluster_id, node_id, .. }: Header) -> Welcome {
    let limits = Limits::default();
    let server = kv_node::VERSION.to_owned();
    Welcome { version: PROTOCOL_VERSION, cluster_id, node_id, limits, server }
}

fn policy(settings: &Settings) -> Policy {
    Policy {
        keeps_alarms: settings.etcd.keep_alarms,
        compaction_interval: settings.etcd.compaction_interval.unwrap_or_default(),
        memory_bytes: None,
        keeps_extra_log: settings.flags.get(Setting::LogKeepEntries).is_none(),
    }
}

fn gateway_settings(settings: &Settings, cluster_id: u64, gate: Gate) -> kv_gateway::Settings {
    kv_gateway::Settings {
        names: host_names(settings),
        allowed_origins: settings.allowed_origins.clone(),
        clients_use_tls: settings.tls.do_all_serve_clients() && !settings.advertises_plaintext(),
        peers_use_tls: settings.tls.security().dials_tls(),
        member_rules: kv_gateway::MemberRules {
            keeps_removed_urls: settings.etcd.etcd_layout,
            checks_quorum: settings.etcd.strict_reconfig_check,
            expects_names: settings.etcd.etcd_layout,
        },
        cluster_id,
        node_id: settings.node_id,
        response_timeout: request_timeout(&settings.timing),
        election_timeout: settings.timing.election_timeout_min,
        max_concurrent_streams: settings.etcd.max_concurrent_streams,
        ping_interval: settings.etcd.grpc_keepalive_interval,
        head_timeout: HELLO_TIMEOUT,
        gate,
    }
}

/// Returns the names under which clients are told to reach this node.
fn host_names(settings: &Settings) -> Vec<String> {
    let urls = settings.announcement.profile.iter().flat_map(|profile| &profile.client_urls);
    let mut names: Vec<_> = urls.filter_map(|url| host_of(url)).map(str::to_owned).collect();

    names.push(settings.client_address.host().to_owned());
    if let Ok(Some(certificates)) = settings.tls.automatic() {
        names.extend(certificates.hosts.iter().cloned());
    }
    names
}

fn host_of(url: &str) -> Option<&str> {
    let (_scheme, address) = url.split_once("://")?;
    let (host, _port) = address.rsplit_once(':')?;
    Some(host)
}

/// Returns the data directory if the node looks after etcd's files in it.
pub(super) fn etcd_dir(settings: &Settings) -> Option<PathBuf> {
    settings.etcd.etcd_layout.then(|| settings.data_dir.clone())
}
