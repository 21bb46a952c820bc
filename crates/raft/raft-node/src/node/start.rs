//! Starts a [`Node`]: finds its data, and starts its threads.
//!
//! An empty node may have to wait for the other initial members or for the operator, and a program
//! may start its nodes in turn on one thread. So the `Node` exists before its engine does. If the
//! search for the cluster has to wait, the rest of the start moves to the node's own thread. Such a
//! node has no log, admits no peer and casts no vote, just like a waiting server.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::{io, thread};

use log::{error, info, warn};
use raft_core::{BootError, Index, Position, Raft, RoleKind, Term, Time};
use raft_driver::lifecycle::{FIRST_BOOTS, Markers, OpenLogError, OpenedLog, boot, open_log, seed};
use raft_driver::replica::{Event, Replica, Request, RequestError};
use raft_driver::{
    Clock, Engine, EventSenders, Inbox, Meters, Parts, PeerSettings, Problem, ProblemHandler,
    unbounded_queues,
};
use raft_lifecycle::Marks;
use raft_net_tcp::{Directory, DirectoryId, Discovery};
use raft_storage::{FileDisk, Options, discard_damage};

use super::Node;
use super::backend::{Outlets, StateBackend};
use super::changes::Published;
use super::dispatcher::{Dispatcher, Waiter};
use super::find_cluster::{Search, Start, Step};
use super::first_state::FirstState;
use super::in_loop::{InLoop, Response};
use super::levels::{Levels, level_of};
use super::replicated::Replicated;
use super::saved_state::{Checkpoint, StateFile};
use super::settings::Settings;
use super::start_error::StartError;
use crate::state::store::StateStore;

/// How many round trips must fit into the shortest election timeout.
const ROUND_TRIPS_PER_ELECTION: u32 = 3;

impl<S: StateStore> Node<S> {
    /// Starts the node. `empty` is the initial state of a new cluster, in which that of the first
    /// leader counts. A restarted node resumes from its own state, and a joining node receives the
    /// state from its peers.
    ///
    /// A node with an empty data directory may have to wait: for the other initial members, for
    /// [a permission](crate::permit_bootstrap) to found the cluster, or for
    /// [the confirmation](crate::resolve) that its data is lost. This call does not block for that.
    /// The start continues in the background, and [`waits_for`](Self::waits_for) says what it
    /// lacks. If it fails there, the node has the fatal [`Problem::StartFailed`].
    ///
    /// # Errors
    ///
    /// If the settings, the data directory or the address cannot be used, if the cluster has no
    /// place for an empty node, or if a [requested rejoin](Settings::rejoins) fails.
    pub fn start(mut settings: Settings, empty: S) -> Result<Self, StartError> {
        settings.core_config().validate().map_err(BootError::Config)?;
        let listener = listen(&mut settings)?;
        let raft_address = listener.local_addr()?;

        let file = StateFile::new(&settings.dir);
        let unreadable = |source| StartError::State { file: file.path().to_owned(), source };
        let has_database = Replicated::stored_checkpoint(&empty).map_err(unreadable)?.is_some();
        let search = Search::begin(&settings, listener, has_database, level_of(S::VERSION))?;
        let step = search.advance(&settings)?;

        // If a thread cannot be started, dropping the node stops the others.
        let (mut node, launch) = Self::without_threads(settings, empty, raft_address);
        let supervisor = Supervisor {
            dispatcher: Arc::clone(&node.dispatcher),
            published: Arc::clone(&node.published),
            problems: node.problems.clone(),
            is_dropped: Arc::clone(&node.is_dropped),
        };
        let thread = thread::Builder::new().name("node".into());
        let thread = match step {
            Step::Found(start) => {
                let engine = launch.run(start)?;
                thread.spawn(move || supervisor.await_end(engine))?
            }
            Step::Waiting(search, why) => {
                // The caller should learn now that the directory is unusable.
                FileDisk::create(&launch.settings.dir).map_err(OpenLogError::Open)?;
                node.dispatcher.set_waiting(Some(why));
                thread.spawn(move || supervisor.start_and_await_end(search, launch))?
            }
        };
        node.threads.push(thread);

        let timer = Arc::clone(&node.dispatcher);
        let is_dropped = Arc::clone(&node.is_dropped);
        let problems = node.problems.clone();
        let run_timer = move || timer.run_timer(&is_dropped, &problems);
        node.threads.push(thread::Builder::new().name("timer".into()).spawn(run_timer)?);
        Ok(node)
    }

    /// Returns a node, and the other ends of its queues for the engine.
    fn without_threads(
        settings: Settings,
        empty: S,
        raft_address: SocketAddr,
    ) -> (Self, Launch<S>) {
        // The loop stays on its own thread, because it calls the program's wakers and its problem
        // handler.
        let (senders, inbox) = unbounded_queues();
        let published = Published::new(Term::ZERO);
        let dispatcher = Dispatcher::new(
            settings.id,
            settings.timeout,
            Arc::clone(&published),
            senders.clients.clone(),
        );

        let node = Self {
            id: settings.id,
            raft_address,
            meters: Arc::default(),
            events: senders.inside.clone(),
            problems: settings.problems.for_new_node(Some(settings.dir.clone())),
            dispatcher: Arc::clone(&dispatcher),
            published: Arc::clone(&published),
            progress: Arc::default(),
            is_dropped: Arc::default(),
            backups: Mutex::default(),
            checks_saves: settings.checks_saves,
            threads: Vec::new(),
        };

        let progress = Arc::clone(&node.progress);
        let outlets = Outlets { events: node.events.clone(), dispatcher, published, progress };
        let meters = Arc::clone(&node.meters);
        let problems = node.problems.clone();
        (node, Launch { settings, empty, senders, inbox, outlets, meters, problems })
    }

    /// Asks the event loop to stop. One that has not started yet finds the request in its queue.
    pub(super) fn begin_stop(&self) {
        // An error means that the loop has stopped already.
        let _ = self.events.send(Event::Stop);
    }
}

/// The second part of a start, which follows the [`Search`].
struct Launch<S: StateStore> {
    settings: Settings,
    empty: S,
    senders: EventSenders<InLoop<S>>,
    inbox: Inbox<InLoop<S>>,
    outlets: Outlets<S>,
    meters: Arc<OnceLock<Meters>>,
    problems: ProblemHandler,
}

impl<S: StateStore> Launch<S> {
    /// Loads the node's data, and starts its engine.
    fn run(self, start: Start) -> Result<Engine<StateBackend<S>>, StartError> {
        let Self { mut settings, empty, senders, inbox, outlets, meters, problems } = self;
        let Start { listener, inquirer, marks, enters } = start;
        settings.joins |= enters;

        // Load the saved state.
        let file = StateFile::new(&settings.dir);
        let unreadable = |source| StartError::State { file: file.path().to_owned(), source };
        let members = settings.bootstrap_members();
        let checkpoint = Checkpoint::at_the_beginning(settings.cluster_id(), members);
        let mut replicated = Replicated::new(empty, checkpoint);
        let saved_bytes = replicated.resume(&file).map_err(unreadable)?;
        let Checkpoint { at, records, .. } = replicated.checkpoint.clone();
        let peers = records.peers(settings.id, &at.cluster, &settings.members);

        // Open the log, which must continue that state.
        let disk = FileDisk::create(&settings.dir).map_err(OpenLogError::Open)?;
        let log_options = settings.log_options();
        let opened = open_or_repair_log(&disk, &log_options, &mut replicated, peers.len())?;
        if at.at.index < opened.recovered.start.index {
            return Err(StartError::StateMissing { file: file.path().to_owned() });
        }
        let has_rejoined = opened.recovered.hard_state.starts() >= FIRST_BOOTS;
        let saved_bytes = make_state_durable(&mut replicated, &file, saved_bytes)?;
        // Otherwise the permission would count again if only the log and the state were lost.
        Markers::new(&settings.dir).set_may_bootstrap(false)?;

        // Restore the replica from both.
        let published = &outlets.published;
        let replica = restore_replica(&settings, &opened, &mut replicated, published)?;

        // Connect the parts, and start their threads.
        let mut network = settings.network(listener.local_addr()?, peers);
        network.directory = Some(Directory {
            id: DirectoryId::new(opened.log.id()),
            path: settings.dir.clone(),
            rejoins: false,
        });
        let parts = Parts {
            replica,
            clock: Clock::start(),
            log: opened.log,
            peers: PeerSettings {
                listener,
                network,
                feature_level: level_of(S::VERSION),
                longest_round_trip: settings.election_timeout.0 / ROUND_TRIPS_PER_ELECTION,
            },
            cluster: replicated.checkpoint.version(),
            snapshot_files: file.clone(),
            fail: Box::new(respond_to_all),
            problems,
        };
        let discovery = discovery(&settings, at.at, marks);
        let dispatcher = Arc::clone(&outlets.dispatcher);

        // Until the network takes over, the inquirer tells empty nodes that this one has data.
        drop(inquirer);
        let engine = Engine::start_discovering(parts, discovery, senders, inbox, |_, _| {
            Ok(StateBackend::new(replicated, saved_bytes, has_rejoined, &settings, file, outlets))
        })?;

        meters.get_or_init(|| engine.meters().clone());
        dispatcher.connect(&engine.requests(), engine.problems());
        dispatcher.set_waiting(None);
        Ok(engine)
    }
}

/// The thread that outlives the engine. A node that halts releases its directory and its port
/// without a call of the program.
struct Supervisor<S: StateStore> {
    dispatcher: Arc<Dispatcher<S>>,
    published: Arc<Published>,
    problems: ProblemHandler,
    is_dropped: Arc<AtomicBool>,
}

impl<S: StateStore> Supervisor<S> {
    /// Continues the start of a node that waits, and then supervises it.
    fn start_and_await_end(&self, search: Search, launch: Launch<S>) {
        let started = self.problems.halt_on_panic("the start", || self.start(search, launch));
        match started.transpose().map(Option::flatten) {
            Ok(Some(engine)) => return self.await_end(engine),
            // The node was dropped, or a panic has halted it.
            Ok(None) => {}
            Err(why) => self.problems.halt(&Problem::StartFailed(Arc::new(why))),
        }

        self.close();
        self.dispatcher.end();
    }

    /// Returns `None` if the node is dropped while it waits.
    fn start(
        &self,
        mut search: Search,
        launch: Launch<S>,
    ) -> Result<Option<Engine<StateBackend<S>>>, StartError> {
        while !self.is_dropped.load(Ordering::Acquire) {
            match search.advance(&launch.settings)? {
                Step::Found(start) => return launch.run(start).map(Some),
                Step::Waiting(next, why) => {
                    self.dispatcher.set_waiting(Some(why));
                    search = next;
                }
            }
        }
        Ok(None)
    }

    fn await_end(&self, engine: Engine<StateBackend<S>>) {
        let wait = || engine.wait(|| self.close(), reject_late_requests);
        self.problems.halt_on_panic("the shutdown", wait);
        self.dispatcher.end();
    }

    fn close(&self) {
        self.dispatcher.close();
        self.published.update(|it| {
            it.role = RoleKind::Follower;
            it.leader = None;
            it.is_stopped = true;
            it.problem = self.problems.fatal().cloned();
        });
    }
}

fn respond_to_all<S: StateStore>(responses: Vec<(Waiter<S>, Response)>) {
    for (waiter, response) in responses {
        waiter.respond(response);
    }
}

fn reject_late_requests<S: StateStore>(requests: Vec<Request<InLoop<S>>>) {
    for request in requests {
        request.waiter.respond(Response::Failed(RequestError::ShuttingDown));
    }
}

/// Opens the log. Damage to entries that the state has applied is discarded. Other damage is
/// repaired only if there are peers to resend the entries.
fn open_or_repair_log<S: StateStore>(
    disk: &FileDisk,
    options: &Options,
    replicated: &mut Replicated<S>,
    peer_count: usize,
) -> Result<OpenedLog, StartError> {
    // The first attempt claims to have no peers, so that it repairs nothing.
    let damage = match open_log(disk, options, false) {
        Err(OpenLogError::Damaged(damage)) => damage,
        opened => return Ok(opened?),
    };

    // After a kill, a database may have transactions that a power failure would undo.
    if S::IS_DURABLE {
        replicated.state.sync()?;
    }
    let applied = replicated.checkpoint.at.at;
    if discard_damage(disk, options, applied).map_err(OpenLogError::Open)? {
        warn!("{damage}: nothing is lost, because this node does not need that part");
    }

    let opened = open_log(disk, options, peer_count > 0)?;
    if let Some(repaired) = &opened.repaired {
        error!("{}: this node will recover the lost entries from its peers", repaired.damage);
    }
    Ok(opened)
}

/// Returns what the network needs to find the peers, and to describe this node to them.
fn discovery(settings: &Settings, applied: Position, marks: Marks) -> Discovery {
    let mut discovery = Discovery::default();
    discovery.address = settings.own_address();
    discovery.security = settings.security.clone();
    discovery.hints = settings.peers().into_iter().collect();
    discovery.applied = applied;
    discovery.is_restored = !marks.lineage.predecessors.is_empty();
    discovery.marks = marks;
    discovery
}

/// Stores a new state or syncs a loaded database, now that the directory is locked. Returns the
/// size of the state file.
fn make_state_durable<S: StateStore>(
    replicated: &mut Replicated<S>,
    file: &StateFile,
    loaded_bytes: Option<u64>,
) -> io::Result<u64> {
    match loaded_bytes {
        Some(_) if S::IS_DURABLE => {
            // After a kill, a database may have transactions that a power failure would undo. The
            // log is about to be cut up to its checkpoint.
            replicated.state.sync()?;
            // A state file was a snapshot for another node, or has been loaded into the database.
            file.remove().map(|()| 0)
        }
        Some(loaded_bytes) => Ok(loaded_bytes),
        // A new state is stored immediately, because its checkpoint has the initial members.
        None => {
            if S::IS_DURABLE {
                replicated.apply(&[]).map_err(io::Error::other)?;
            }
            replicated.store(file)
        }
    }
}

fn restore_replica<S: StateStore>(
    settings: &Settings,
    opened: &OpenedLog,
    Replicated { state, checkpoint, first, .. }: &mut Replicated<S>,
    published: &Arc<Published>,
) -> Result<Replica<InLoop<S>>, StartError> {
    let boot = boot(&opened.recovered, (*checkpoint.at.cluster).clone(), checkpoint.at.at);
    let raft = Raft::restore(settings.core_config(), boot, Time::ZERO)?;
    info!("{} starts with its log up to {}", settings.id, opened.recovered.last);
    published.update(|it| it.term = raft.term());

    let may_found = !settings.joins && raft.status().last.index == Index::ZERO;
    *first = may_found.then(|| FirstState::of(state)).transpose()?;
    let first_state = first.as_ref().map_or_default(FirstState::encode);
    let levels = Levels::new(checkpoint.version().feature_level);
    let application = InLoop::new(seed(settings.id), first_state, levels, Arc::clone(published));

    let (_, longest) = settings.election_timeout;
    let mut replica = Replica::new(raft, application, longest, settings.log_retention)
        .electing_at_start(settings.heartbeat_interval);
    let limits = replica.apply_limits_mut();
    // A request that finds the leader hanging has half of its time left for the next one.
    limits.max_lag = (settings.timeout / 2).max(longest);
    limits.max_queued_bytes = settings.max_queued_bytes;

    if settings.never_leads {
        replica = replica.never_leading();
    }
    Ok(replica)
}

fn listen(settings: &mut Settings) -> Result<TcpListener, StartError> {
    if let Some(listener) = settings.listener.take() {
        return Ok(listener);
    }
    let own = settings.members.get(&settings.id).ok_or(StartError::NoMember(settings.id))?;
    bind(&own.address)
}

pub(super) fn bind(address: &(impl ToSocketAddrs + ToString)) -> Result<TcpListener, StartError> {
    TcpListener::bind(address)
        .map_err(|source| StartError::Listen { address: address.to_string(), source })
}
