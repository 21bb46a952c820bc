//! Starts a [`Node`]: finds its data, and starts its threads.

use std::io;
use std::net::{TcpListener, ToSocketAddrs};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::thread;

use log::{error, info, warn};
use raft_core::{Index, Position, Raft, RoleKind, Time};
use raft_lifecycle::Marks;
use raft_net_tcp::{Directory, DirectoryId, Discovery};
use raft_storage::{FileDisk, Options, discard_damage};

use super::Node;
use super::backend::{Outlets, StateBackend};
use super::changes::Published;
use super::dispatcher::{Dispatcher, Waiter};
use super::find_cluster::{Start, find_cluster};
use super::first_state::FirstState;
use super::in_loop::{InLoop, Response};
use super::levels::{Levels, SUBMISSIONS, level_of};
use super::replicated::Replicated;
use super::saved_state::{Checkpoint, StateFile};
use super::settings::Settings;
use super::start_error::StartError;
use super::status::Progress;
use crate::engine::clock::Clock;
use crate::engine::event_loop::unbounded_queues;
use crate::engine::peers::PeerSettings;
use crate::engine::{Engine, Parts};
use crate::lifecycle::rejoin::FIRST_BOOTS;
use crate::lifecycle::startup::{OpenLogError, OpenedLog, boot, open_log, seed};
use crate::replica::{Event, Replica, Request, RequestError};
use crate::state::store::StateStore;

/// How many round trips must fit into the shortest election timeout.
const ROUND_TRIPS_PER_ELECTION: u32 = 3;

impl<S: StateStore> Node<S> {
    /// Starts the node. `empty` is the initial state of a new cluster, in which that of the first
    /// leader counts. A restarted node resumes from its own state, and a joining node receives the
    /// state from its peers. A member that has lost its data directory rejoins, which requires all
    /// other members to be running.
    ///
    /// # Errors
    ///
    /// If the data directory or the address cannot be used, or if the directory is empty and the
    /// other nodes leave it in doubt which cluster the node belongs to.
    pub fn start(mut settings: Settings, empty: S) -> Result<Self, StartError> {
        let id = settings.id;
        let file = StateFile::new(&settings.dir);
        let unreadable = |source| StartError::State { file: file.path().to_owned(), source };
        let listener = listen(&mut settings)?;
        let listen = listener.local_addr()?;

        // Find out which cluster the node belongs to. This may wait for the other nodes.
        let log_options = settings.log_options();
        let has_database = Replicated::stored_checkpoint(&empty).map_err(unreadable)?.is_some();
        let feature_level = level_of(S::VERSION);
        let Start { listener, inquirer, marks, enters } =
            find_cluster(&settings, &file, listener, &log_options, has_database, feature_level)?;
        settings.joins |= enters;

        // Load the saved state.
        let members = settings.bootstrap_members();
        let checkpoint = Checkpoint::at_the_beginning(settings.cluster_id(), members);
        let mut replicated = Replicated::new(empty, checkpoint);
        let saved_bytes = replicated.resume(&file).map_err(unreadable)?;
        let Checkpoint { at, records, .. } = replicated.checkpoint.clone();
        let peers = records.peers(id, &at.cluster, &settings.members);

        // Open the log, which must continue that state.
        let disk = FileDisk::create(&settings.dir).map_err(OpenLogError::Open)?;
        let opened = open_or_repair_log(&disk, &log_options, &mut replicated, peers.len())?;
        if at.at.index < opened.recovered.start.index {
            return Err(StartError::StateMissing { file: file.path().to_owned() });
        }
        let has_rejoined = opened.recovered.hard_state.starts() >= FIRST_BOOTS;
        let saved_bytes = make_state_durable(&mut replicated, &file, saved_bytes)?;

        // Restore the replica from both.
        let floor = if settings.may_have_old_members { 0 } else { SUBMISSIONS };
        let levels = Levels::new(replicated.checkpoint.feature_level.max(floor));
        let levels = Arc::new(Mutex::new(levels));
        let (replica, published) = restore_replica(&settings, &opened, &mut replicated, &levels)?;

        // Connect the parts, and start their threads.
        let mut network = settings.network(listen, peers);
        network.directory = Some(Directory {
            id: DirectoryId::new(opened.log.id()),
            path: settings.dir.clone(),
            rejoins: false,
        });
        // The loop stays on its own thread, because it calls the program's wakers and its problem
        // handler.
        let (senders, inbox) = unbounded_queues();
        let to_loop = senders.clients.clone();
        let dispatcher =
            Dispatcher::new(id, settings.timeout, Arc::clone(&published), levels, to_loop);
        let outlets = Outlets {
            events: senders.inside.clone(),
            dispatcher: Arc::clone(&dispatcher),
            published: Arc::clone(&published),
            progress: Arc::default(),
        };
        let progress = Arc::clone(&outlets.progress);

        let parts = Parts {
            replica,
            clock: Clock::start(),
            log: opened.log,
            peers: PeerSettings {
                listener,
                network,
                feature_level,
                longest_round_trip: settings.election_timeout.0 / ROUND_TRIPS_PER_ELECTION,
            },
            cluster: replicated.checkpoint.version(),
            snapshot_files: file.clone(),
            fail: Box::new(respond_to_all),
            problems: settings.problems.clone(),
        };
        let discovery = discovery(&settings, at.at, marks);

        // Until the network takes over, the inquirer tells empty nodes that this one has data.
        drop(inquirer);
        let engine = Engine::start_discovering(parts, discovery, senders, inbox, |_, _| {
            Ok(StateBackend::new(replicated, saved_bytes, has_rejoined, &settings, file, outlets))
        })?;
        Ok(Self::run(&settings, engine, dispatcher, published, progress)?)
    }

    /// Starts the threads that outlive the engine.
    fn run(
        settings: &Settings,
        engine: Engine<StateBackend<S>>,
        dispatcher: Arc<Dispatcher<S>>,
        published: Arc<Published>,
        progress: Arc<Mutex<Progress>>,
    ) -> io::Result<Self> {
        dispatcher.connect(&engine.requests(), engine.problems());

        // If a thread cannot be started, dropping this stops the others.
        let mut node = Self {
            id: settings.id,
            raft_address: engine.raft_address(),
            meters: engine.meters().clone(),
            events: engine.events().clone(),
            problems: engine.problems().clone(),
            dispatcher: Arc::clone(&dispatcher),
            published: Arc::clone(&published),
            progress,
            is_dropped: Arc::new(AtomicBool::new(false)),
            backups: Mutex::default(),
            checks_saves: settings.checks_saves,
            threads: Vec::new(),
        };

        let problems = node.problems.clone();
        let timer = Arc::clone(&dispatcher);
        // A node that halts releases its directory and its port without a call of the program.
        let supervise = move || {
            let close = || {
                dispatcher.close();
                published.update(|it| {
                    it.role = RoleKind::Follower;
                    it.leader = None;
                    it.is_stopped = true;
                    it.problem = problems.fatal().cloned();
                });
            };
            problems.halt_on_panic("the shutdown", || engine.wait(close, reject_late_requests));
            dispatcher.end();
        };
        node.threads.push(thread::Builder::new().name("node".into()).spawn(supervise)?);

        let is_dropped = Arc::clone(&node.is_dropped);
        let problems = node.problems.clone();
        let run_timer = move || timer.run_timer(&is_dropped, &problems);
        node.threads.push(thread::Builder::new().name("timer".into()).spawn(run_timer)?);
        Ok(node)
    }

    /// Asks the event loop to stop.
    pub(super) fn begin_stop(&self) {
        // An error means that the loop has stopped already.
        let _ = self.events.send(Event::Stop);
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
    levels: &Arc<Mutex<Levels>>,
) -> Result<(Replica<InLoop<S>>, Arc<Published>), StartError> {
    let boot = boot(&opened.recovered, (*checkpoint.at.cluster).clone(), checkpoint.at.at);
    let raft = Raft::restore(settings.core_config(), boot, Time::ZERO)?;
    info!("{} starts with its log up to {}", settings.id, opened.recovered.last);
    let published = Published::new(raft.term());

    let may_found = !settings.joins && raft.status().last.index == Index::ZERO;
    *first = may_found.then(|| FirstState::of(state)).transpose()?;
    let first_state = first.as_ref().map_or_default(FirstState::encode);
    let application =
        InLoop::new(seed(settings.id), first_state, Arc::clone(levels), Arc::clone(&published));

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
    Ok((replica, published))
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
