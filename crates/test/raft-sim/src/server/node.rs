//! [`Node`]: a simulated disk, and the server process that starts and exits on it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_node::admission::searcher;
use kv_node::apply::{Applier, Completeness, Parts, version};
use kv_node::auth::Passwords;
use kv_node::clock::Clock;
use kv_node::members::Members;
use kv_node::memory::{Charge, ResponseMemory};
use kv_node::peers::Peers;
use kv_node::repair;
use kv_node::replica::{
    ApplyWork, ClusterCommands, Event, KvApplication, MemberAddresses, Replica,
};
use kv_node::settings::SettingsInForce;
use kv_node::shared::SharedState;
use kv_node::snapshots::boot;
use kv_node::watches::{HistoryReader, WatchOptions, WatchRunner};
use kv_proto::{ClusterCommand, FEATURE_LEVEL, Header, Revision};
use kv_store::snapshot::remove_partial;
use kv_store::{Options, Retention, Steps, Store, StoreError, damaged};
use raft_core::{ClusterConfig, Config, NodeId, Raft, Time};
use raft_driver::Reports;
use raft_driver::replica::FullDiskBudget;
use raft_node_sim::parts::silence::SilentPeers;
use raft_storage::{Log, LogQueue, LogWork, OpenError, Recovered, RepairError, Room};

use super::damage::LogDamage;
use super::driver_mutations::DriverMutation;
use super::faults::ENOUGH_BYTES;
use super::host::{Queues, SimClock, SimHost, SimReaders};
use super::plan::Plan;
use super::schedule::{Step, Timer};
use super::snapshots::SnapshotReceiver;
use crate::disk::SimDisk;
use crate::rng::Rng;
use crate::violation::Violation;

/// How a process terminates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The power fails: what was not synced may be lost.
    Power,
    /// The process is killed, or exits with an error.
    Kill,
    /// The process shuts down gracefully.
    Stop,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) disk: SimDisk,
    pub(super) process: Option<Process>,
    /// Whether the node is a member or about to join. Such a node is restarted after every exit.
    pub(super) is_used: bool,
    /// How often its process has started.
    pub(super) starts: u64,
    /// The feature level at which its release stops.
    pub(super) level: u32,
    is_catching_up: Arc<AtomicBool>,
    /// How long a sync takes while the disk is slow.
    pub(super) slow_sync: Option<Duration>,
    /// Whether the disk space is limited.
    pub(super) is_bounded: bool,
    /// Whether its disk has ever been small enough to be full.
    pub(super) was_small: bool,
    /// Whether a bit of its state has flipped, until that is repaired.
    pub(super) is_damaged: bool,
    pub(super) log_damage: Option<LogDamage>,
    pub(super) was_damaged: bool,
}

/// A running server: the real parts of `kv-node`, and the state of their simulated threads.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they belong to its parts, one or two to each")]
pub(super) struct Process {
    /// The incarnation, which distinguishes this process from earlier ones of its node.
    pub(super) start: u64,
    pub(super) replica: Replica,
    pub(super) wakes_at: Option<Time>,
    pub(super) silent_peers: SilentPeers,

    pub(super) log: LogWork<Log<SimDisk>>,
    pub(super) requests: LogQueue,
    pub(super) is_logging: bool,
    pub(super) is_space_check_pending: bool,

    /// The watch hub keeps the state file open, so it must be dropped before the store.
    pub(super) hub: WatchRunner,
    pub(super) history: HistoryReader,
    pub(super) pause: Option<Pause>,
    pub(super) applier: Applier<SimHost>,
    pub(super) shared: SharedState,
    pub(super) queues: Arc<Queues>,
    /// What the other threads have sent to the loop.
    pub(super) events: handoff::Receiver<Event>,
    pub(super) reports: Reports,
    pub(super) apply_queue: VecDeque<ApplyWork>,
    pub(super) timers: BTreeMap<Timer, Time>,
    /// The large responses that clients have not read, by request.
    pub(super) unread: BTreeMap<u64, Unread>,
    pub(super) steps: Steps,
    /// When it last installed a snapshot, as a count of steps.
    pub(super) installed_at: u64,
    /// Whether the store has last reported that it waits for disk space.
    pub(super) state_waits: bool,
    pub(super) snapshot_receiver: SnapshotReceiver,

    pub(super) leads: bool,
    /// When it last ceased to lead, as a count of steps.
    pub(super) deposed_at: u64,
    pub(super) is_stopping: bool,
    /// The process has no state, and serves no client. Its applier has an empty store on another
    /// disk.
    pub(super) is_repairing: bool,
    pub(super) space: SpaceView,
    /// Whether the replica has last reported a full disk.
    pub(super) is_full: bool,
}

/// A large response that occupies memory until its client reads it.
#[derive(Debug)]
pub(super) struct Unread {
    pub(super) charge: Charge,
    pub(super) is_read: bool,
}

/// The work that waits for a paused process.
#[derive(Debug, Default)]
pub(super) struct Pause {
    pub(super) events: Vec<Event>,
    pub(super) steps: Vec<Step>,
}

/// Mirrors a replica's view of its disk space, to check the budget for commands on a full disk.
#[derive(Debug, Default)]
pub(super) struct SpaceView {
    is_log_scarce: bool,
    state_waits: bool,
    stored: raft_core::Index,
    /// The commands that count against the budget.
    pub(super) taken: Vec<AcceptedCommand>,
}

/// A command that a node has accepted on a full disk.
#[derive(Debug)]
pub(super) struct AcceptedCommand {
    pub(super) index: raft_core::Index,
    pub(super) bytes: usize,
    /// Whether its term was over by then.
    pub(super) is_earlier: bool,
}

impl SpaceView {
    pub(super) fn observe(&mut self, event: &Event) {
        match event {
            Event::LogRoom(room) => self.is_log_scarce = *room == Room::Scarce,
            Event::StateRoom(waits) => self.state_waits = *waits,
            Event::Stored(upto) => self.stored = *upto,
            _ => return,
        }

        // A stored command takes no memory any more, but still takes the log's reserve.
        if !self.is_log_scarce {
            self.taken.retain(|it| it.index > self.stored);
        }
    }

    /// Whether the disk is short of space, so that the budget applies.
    pub(super) fn is_short(&self) -> bool {
        self.is_log_scarce || self.state_waits
    }

    /// How many more bytes of commands of earlier terms the node must accept, if there is a limit.
    pub(super) fn earlier_bytes_left(&self, budget: FullDiskBudget) -> Option<usize> {
        let held_bytes = if self.is_log_scarce { 0 } else { budget.held_bytes };
        // Commands of the current term use only the other budgets.
        let counted = self.taken.iter().filter(|it| it.is_earlier || !self.is_log_scarce);
        let taken: usize = counted.map(|it| it.bytes).sum();
        self.is_short().then(|| (held_bytes + budget.earlier_bytes).saturating_sub(taken))
    }
}

/// The command that begins a timeline. No simulated cluster is restored, so the id can be constant.
const BEGIN_TIMELINE: ClusterCommand =
    ClusterCommand::BeginTimeline { id: 0, revision: Revision::FRESH };

/// Why a node cannot start or continue.
#[derive(Debug)]
pub(super) enum NodeFailure {
    /// An I/O operation has failed, for example on a full disk.
    System(String),
    /// Its state is damaged.
    Damaged(StoreError),
    /// An invariant is violated, which fails the run.
    Broken(Violation),
}

impl From<StoreError> for NodeFailure {
    fn from(error: StoreError) -> Self {
        match error {
            damage if damage.is_damage() => Self::Damaged(damage),
            StoreError::System { .. } => Self::System(error.to_string()),
            other => broken(other.to_string()),
        }
    }
}

pub(super) fn broken(detail: String) -> NodeFailure {
    NodeFailure::Broken(Violation { rule: "a node starts with what it has left", detail })
}

impl From<std::io::Error> for NodeFailure {
    fn from(error: std::io::Error) -> Self {
        Self::System(error.to_string())
    }
}

impl Node {
    pub(super) fn new(plan: &Plan, node_index: usize) -> Self {
        let id = NodeId::new(node_index as u64 + 1);
        // A disk that is limited by a quota does not say how much is free.
        let new_disk =
            if plan.seed.is_multiple_of(3) { SimDisk::counting } else { SimDisk::reporting };
        let disk = new_disk(plan.seed ^ (id.get() << 32));
        disk.omit_syncs(
            plan.has(DriverMutation::StateUnsynced),
            plan.has(DriverMutation::NamesUnsynced),
        );

        Self {
            id,
            disk,
            process: None,
            is_used: node_index < plan.nodes,
            starts: 0,
            level: plan.levels.get(node_index).copied().unwrap_or(FEATURE_LEVEL),
            is_catching_up: Arc::default(),
            slow_sync: None,
            is_bounded: false,
            was_small: false,
            is_damaged: false,
            log_damage: None,
            was_damaged: false,
        }
    }

    /// Returns whether this incarnation of the node's process is still running.
    pub(super) fn runs(&self, start: u64) -> bool {
        self.process.as_ref().is_some_and(|process| process.start == start)
    }

    /// Returns its process, if that accepts clients.
    pub(super) fn serving(&self) -> Option<&Process> {
        self.process.as_ref().filter(|process| !process.is_repairing)
    }

    /// Opens the log, and repairs it if a bit has flipped.
    fn open_log(&mut self, plan: &Plan) -> Result<(Log<SimDisk>, Recovered), NodeFailure> {
        let options = raft_storage::Options {
            segment_bytes: plan.sizes.segment_bytes,
            reserve_bytes: plan.sizes.reserve_bytes,
            background: false,
            ..raft_storage::Options::new(self.id, plan.seed, "simulated")
        };
        let failure = |error| match error {
            OpenError::Io(error) => NodeFailure::System(error.to_string()),
            other => broken(other.to_string()),
        };

        if self.log_damage == Some(LogDamage::Unseen) {
            raft_storage::repair(&self.disk, &options).map_err(|error| match error {
                RepairError::Open(error) => failure(error),
                other @ RepairError::HardStateLost { .. } => broken(other.to_string()),
            })?;
            self.log_damage = Some(LogDamage::Checked);
        }

        let (log, recovered) = Log::open(self.disk.clone(), &options).map_err(failure)?;
        match &recovered.damage {
            Some(damage) => Err(broken(damage.to_string())),
            None => Ok((log, recovered)),
        }
    }

    /// Opens the state. If it must be fetched from a member, returns an empty placeholder, and the
    /// remains of the damaged state.
    fn open_state(
        &mut self,
        plan: &Plan,
        recovered: &Recovered,
    ) -> Result<((Store, Steps), Option<Store>), NodeFailure> {
        let log_start = recovered.start.index.get();
        match open_store(&self.disk, plan, log_start) {
            Err(NodeFailure::Damaged(damage)) if !self.is_damaged => {
                Err(broken(damage.to_string()))
            }
            Err(NodeFailure::Damaged(_)) => {
                self.is_catching_up.store(true, Ordering::Relaxed);
                if kv_node::repair::leave_to_log(self.disk.clone(), recovered)?.is_some() {
                    return Ok((open_store(&self.disk, plan, log_start)?, None));
                }
                let remains = damaged::remains(self.disk.clone(), log_start);
                Ok((open_store(&SimDisk::new(0), plan, 0)?, Some(remains)))
            }
            opened => Ok((opened?, None)),
        }
    }

    /// Sets the free disk space, or removes the limit.
    pub(super) fn set_free_space(&mut self, more_bytes: Option<usize>) {
        self.disk.set_room(more_bytes);
        self.is_bounded = more_bytes.is_some();
        self.was_small |= more_bytes.is_some_and(|bytes| bytes < ENOUGH_BYTES);
    }

    /// Starts a process with what the disk holds.
    pub(super) fn start(&mut self, plan: &Plan, clock: &Arc<SimClock>) -> Result<(), NodeFailure> {
        let now = clock.now();

        // Recover the log and the state.
        self.disk.restart();
        remove_partial(self.disk.clone())?;
        let (log, recovered) = self.open_log(plan)?;
        let ((store, steps), remains) = self.open_state(plan, &recovered)?;

        // Restore the replica. A node that has lost its state runs in repair mode.
        let members = members(plan, self.id);
        let initial_members = bootstrap_members(plan, self.id);
        let addresses = MemberAddresses::new(&members, self.id.get(), client_address(self.id));
        let config = config(plan, self.id, self.starts);
        let mut replica = if let Some(remains) = &remains {
            repair::replica(&config, &recovered, remains, &initial_members, addresses, now)
                .map_err(broken)?
        } else {
            let mut boot = boot(&initial_members, &recovered, &store).map_err(broken)?;
            if plan.has(DriverMutation::AppliedTwice) {
                boot.applied = boot.start;
            }
            let raft = Raft::restore(config.clone(), boot, now);
            let raft = raft.map_err(|error| broken(error.to_string()))?;
            let commands = ClusterCommands::new(self.id, store.cluster(), BEGIN_TIMELINE);
            let application = KvApplication::new(self.id, addresses)
                .with_state(Arc::clone(store.member_records()), store.cluster().feature_level)
                .with_timing(&config, config.seed)
                .commanding(commands.supporting(plan.floor.min(self.level)..=self.level));
            Replica::new(raft, application, config.election_timeout_max, plan.sizes.keep)
                // Far shorter than the server's delay, so that these writes meet every fault.
                .recording_commits_after(config.heartbeat_interval)
                .electing_at_start(config.heartbeat_interval)
        };
        replica.set_full_disk_budget(plan.sizes.full_disk_budget);
        replica.apply_limits_mut().write_window_bytes = plan.sizes.write_window_bytes;

        self.starts += 1;
        let identity = Header { node_id: self.id.get(), ..Header::default() };
        let was_catching_up = self.is_catching_up.load(Ordering::Relaxed);
        let mut completeness = Completeness::Complete;
        if remains.is_none() {
            completeness = Completeness::at_start(was_catching_up, &store, &mut replica);
            self.is_catching_up.store(completeness == Completeness::CatchingUp, Ordering::Relaxed);
        }

        // Create the parts that a real server runs on other threads.
        let (to_loop, events) = handoff::unbounded();
        let memory = ResponseMemory::default();
        let settings = SettingsInForce::new(&plan.sizes.flags());
        let shared = SharedState::new(clock.clone(), settings, memory.clone());
        let queues = Arc::new(Queues {
            clock: Arc::clone(clock),
            memory,
            replies: Mutex::default(),
            reads: Mutex::default(),
        });

        let options = WatchOptions {
            activity: shared.activity.clone(),
            identity,
            is_complete: completeness.is_complete(),
            settings: shared.settings.values(&store.settings()),
            searcher: searcher(&to_loop),
            history_readers: 2,
            // The simulated watchers never give memory back, as the protocols do.
            memory: ResponseMemory::default(),
        };
        let (hub, history) =
            WatchRunner::new(&store, options, &handoff::Parker::new(), now).expect("it has a file");
        hub.exhaust_shared_memory();

        let reports = Reports::new(version(&store));
        let applier = Applier::new(Parts {
            store,
            identity,
            bootstrap_members: initial_members,
            completeness,
            logged: replica.raft().status().last.index,
            policy: plan.policy,
            thresholds: plan.sizes.thresholds,
            shared: shared.clone(),
            watches: hub.watches().clone(),
            peers: Peers::new(self.id.get(), members, to_loop.clone()),
            events: to_loop,
            replies: queues.clone(),
            readers: Box::new(SimReaders(Arc::clone(&queues))),
            host: SimHost {
                rng: Rng::new(plan.seed, &format!("keys {} {}", self.id, self.starts)),
                passwords: Passwords::new(clock.clone(), shared.audit.clone(), "key".into()),
                is_catching_up: Arc::clone(&self.is_catching_up),
            },
        });

        self.process = Some(Process {
            start: self.starts,
            replica,
            wakes_at: None,
            silent_peers: SilentPeers::default(),
            log: LogWork::new(log),
            requests: LogQueue::default(),
            is_logging: false,
            is_space_check_pending: false,
            hub,
            history,
            pause: None,
            applier,
            shared,
            queues,
            events,
            reports,
            apply_queue: VecDeque::new(),
            timers: BTreeMap::new(),
            unread: BTreeMap::new(),
            steps,
            installed_at: 0,
            state_waits: false,
            snapshot_receiver: SnapshotReceiver::default(),
            leads: false,
            deposed_at: 0,
            is_stopping: false,
            is_repairing: remains.is_some(),
            space: SpaceView::default(),
            is_full: false,
        });
        Ok(())
    }

    /// Terminates the process, and leaves the disk as that kind of exit would.
    pub(super) fn end(&mut self, end: End, rng: &mut Rng) {
        let Some(mut process) = self.process.take() else { return };
        if end != End::Stop {
            // A random number of the disk operations in progress still happen.
            self.disk.stop_after(rng.pick(&[0, 0, 1, 2, 3, 4, 6, 20]));
            let is_saved_first = rng.coin();
            if is_saved_first {
                process.steps.step();
            }
            if let Some(first) = process.requests.pop() {
                let next = || process.requests.pop();
                let _ = process.log.serve(first, next, &mut |_| {});
            }
            // Dropping the process must not write anything more.
            self.disk.stop_after(0);
        }

        drop(process);
        if end == End::Power {
            self.disk.lose_power(rng);
        }
    }
}

/// Returns the options of every store. The simulation checks the unwritten bytes instead of
/// letting the store block on them.
fn store_options(plan: &Plan) -> Options {
    let retention = Retention { revisions: plan.sizes.revisions, ..Retention::default() };
    Options {
        retention,
        max_unwritten_bytes: usize::MAX,
        // So that garbage is collected, and the manifest is replaced.
        segment_bytes: 4 << 10,
        reserve_bytes: 32 << 10,
        scrub_bytes_per_second: 0,
        ..Options::default()
    }
}

/// Opens the state, or atomically creates an empty one.
pub(super) fn open_store(
    disk: &SimDisk,
    plan: &Plan,
    log_start: u64,
) -> Result<(Store, Steps), NodeFailure> {
    let options = Options { log_start, ..store_options(plan) };
    let steps = Steps::default();
    Ok((Store::open_in_steps(disk.clone(), &options, &steps)?, steps))
}

/// Stores the members in a state that has none, because its sender knew them from its flags. The
/// real server blocks on the disk here, so this is one step, with unlimited disk space.
pub(super) fn adopt_members(
    disk: &SimDisk,
    plan: &Plan,
    members: &[u8],
) -> Result<(), NodeFailure> {
    disk.set_room(None);
    // This writer runs by itself, so it must have no garbage to collect at its own pace.
    let options = Options { segment_bytes: u64::MAX / 4, ..store_options(plan) };
    Store::open_on(disk.clone(), &options)?.adopt_members(members)?;
    Ok(())
}

/// Returns the member list with which a node is started: the initial members, and itself.
fn members(plan: &Plan, own: NodeId) -> Members {
    let first = 1..=plan.nodes as u64;
    let own = Some(own.get()).filter(|own| !first.contains(own));
    let list: Vec<String> =
        first.chain(own).map(|id| format!("{id}={}", raft_address(id))).collect();
    list.join(",").parse().unwrap_or_else(|_| unreachable!("every name is well formed"))
}

/// Returns the initial members, or an empty configuration for a node that joins later.
pub(super) fn bootstrap_members(plan: &Plan, own: NodeId) -> ClusterConfig {
    let is_initial_member = own.get() <= plan.nodes as u64;
    if is_initial_member { members(plan, own).to_config() } else { ClusterConfig::default() }
}

/// Where a node listens for the others.
pub(super) fn raft_address(id: u64) -> String {
    format!("node-{id}:8080")
}

pub(super) fn client_address(id: NodeId) -> String {
    format!("node-{}:9080", id.get())
}

fn config(plan: &Plan, id: NodeId, starts: u64) -> Config {
    let mut config = Config::new(id);
    // The server's preset "fast".
    config.heartbeat_interval = Duration::from_millis(50);
    config.election_timeout_min = Duration::from_millis(150);
    config.election_timeout_max = Duration::from_millis(300);
    config.seed = Rng::new(plan.seed, &format!("timeouts {id} {starts}")).next();
    config.limits = plan.sizes.limits.clone();
    config
}
