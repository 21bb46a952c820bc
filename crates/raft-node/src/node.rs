//! [`Node`]: a member of a cluster that replicates a [`StateMachine`].

use std::fmt;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use handoff::Sender;
use log::{error, info};
use raft_core::{Command, NodeId, Raft, Rejection, Time};
use raft_net_tcp::{Directory, DirectoryId, Discovery};
use raft_storage::{FileDisk, META_FILE, Options};

use crate::arrival::Arrival;
use crate::clock::Clock;
use crate::engine::{Engine, Parts};
use crate::event_loop::{LoopTiming, queues};
use crate::in_memory::{InLoop, InMemory, Outcome, Query, Status, Waiter};
use crate::member::{Member, NodeCommand, TIMELINE, check_learner};
use crate::peers::PeerSettings;
use crate::rejoin::Rejoin;
use crate::replica::{Call, ClusterVersion, Event, MemberChange, Replica, Request, RequestError};
use crate::saved_state::{SavedState, StateFile};
use crate::settings::Settings;
use crate::start_error::StartError;
use crate::startup::{OpenLogError, open_log, seed};
use crate::state_machine::StateMachine;
use crate::superseded::Superseded;

/// How many of the longest election timeouts the other members have to answer a node that returns.
const ANSWER_TIMEOUTS: u32 = 20;

/// How many round trips must fit into the shortest election timeout.
const ROUND_TRIPS_PER_ELECTION: u32 = 3;

/// How long to wait before a request is repeated.
const PAUSE: Duration = Duration::from_millis(10);

/// A cluster member that replicates the state machine `S`. It can be shared between threads, and
/// shuts down gracefully when dropped.
pub struct Node<S: StateMachine> {
    /// `None` when it has stopped.
    running: Option<Running<S>>,
    id: NodeId,
    timeout: Duration,
    raft_address: SocketAddr,
}

struct Running<S: StateMachine> {
    engine: Engine<InMemory<S>>,
    requests: Sender<Event<InLoop<S>>>,
}

impl<S: StateMachine> Node<S> {
    /// Starts the node. `empty` is the initial state of a new cluster; a restarted node resumes
    /// from its own state, and a joining node receives the state from its peers. A member that has
    /// lost its data directory rejoins, which requires all other members to be running.
    ///
    /// # Errors
    ///
    /// If the data directory or the address cannot be used.
    pub fn start(mut settings: Settings, empty: S) -> Result<Self, StartError> {
        let mut listener = listen(&mut settings)?;
        let listen = listener.local_addr()?;
        let file = StateFile::new(&settings.dir);
        let log_options = Options::new(settings.id, settings.cluster_id(), &*settings.cluster);
        if let Some((rejoin, Arrival { peers, .. })) = arrive(&settings, &file, &listener)? {
            // The network that asks the others listens as well, and shuts its socket.
            drop(listener);
            let (network, timeout) = (settings.network(listen, peers), answer_timeout(&settings));
            rejoin.finish(&log_options, network, 0, timeout, |_| None)?;
            listener = bind(&listen)?;
        }
        let restored = restore(&file)?;
        let is_new = restored.is_none();
        let mut saved = restored
            .unwrap_or_else(|| SavedState::at_the_beginning(empty, settings.bootstrap_members()));
        let peers = saved.records.peers(settings.id, &saved.at.cluster, &settings.members);
        let disk = FileDisk::create(&settings.dir).map_err(OpenLogError::Open)?;
        let opened = open_log(&disk, &log_options, !peers.is_empty())?;
        if let Some(repaired) = &opened.repaired {
            error!("{}: this node will recover the lost entries from its peers", repaired.damage);
        }
        if saved.at.at.index < opened.recovered.start.index {
            return Err(StartError::StateMissing { file: file.path().to_owned() });
        }
        if is_new {
            // From now on, the members with which the cluster began are known from here.
            saved.length_bytes =
                file.save(&saved.at, &saved.records, |file| saved.state.save(file))?;
        }
        let (cluster, applied) = ((*saved.at.cluster).clone(), saved.at.at);
        let boot = crate::startup::boot(&opened.recovered, cluster, applied);
        let raft = Raft::restore(settings.core_config(), boot, Time::ZERO)?;
        info!("{} starts with its log up to {}", settings.id, opened.recovered.last);
        let (_, longest) = settings.election_timeout;
        let replica =
            Replica::new(raft, InLoop::new(seed(settings.id)), longest, settings.log_retention)
                .electing_at_start(settings.heartbeat_interval);
        let mut network = settings.network(listen, peers);
        let (id, path) = (DirectoryId::new(opened.log.id()), settings.dir.clone());
        network.directory = Some(Directory { id, path, rejoins: false });
        let clock = Clock::start();
        let (senders, inbox) = queues(LoopTiming::default());
        let (events, requests) = (senders.inside.clone(), senders.clients.clone());
        let parts = Parts {
            replica,
            clock,
            log: opened.log,
            peers: PeerSettings {
                listener,
                network,
                feature_level: 0,
                longest_round_trip: settings.election_timeout.0 / ROUND_TRIPS_PER_ELECTION,
            },
            cluster: ClusterVersion { feature_level: 0, timeline: saved.records.timeline() },
            snapshot_files: file.clone(),
            fail: Box::new(|failures: Vec<(Waiter<S>, RequestError)>| {
                for (waiter, why) in failures {
                    waiter.answer(Outcome::Failed(why));
                }
            }),
            problems: settings.problems.clone(),
        };
        let mut discovery = Discovery::default();
        (discovery.address, discovery.security) =
            (settings.own_address(), settings.security.clone());
        (discovery.hints, discovery.applied) = (settings.peers().into_iter().collect(), applied);
        let engine = Engine::start_discovering(parts, discovery, senders, inbox, |_, _| {
            Ok(InMemory::new(saved, &settings, file, clock, events))
        })?;
        let raft_address = engine.raft_address();
        let running = Some(Running { engine, requests });
        Ok(Self { running, id: settings.id, timeout: settings.timeout, raft_address })
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the address on which the node listens for peers.
    pub fn raft_address(&self) -> SocketAddr {
        self.raft_address
    }

    /// Proposes a command and waits for its result. Only the leader accepts proposals; on other
    /// nodes, [`RequestError::leader`] names it. If there is no leader yet, this waits for one.
    ///
    /// # Errors
    ///
    /// If the command is rejected or its outcome is unknown: see [`RequestError::may_be_applied`].
    pub fn propose(&self, command: impl Into<Command>) -> Result<S::Answer, RequestError> {
        let command = command.into();
        self.repeat(|| {
            let (sender, outcome) = sync_channel(1);
            self.propose_then(command.clone(), move |outcome| _ = sender.send(outcome));
            received(&outcome)
        })
    }

    /// Repeats a request that was refused for a reason that passes. A refusal changes nothing.
    fn repeat<T>(
        &self,
        mut ask: impl FnMut() -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let give_up = Instant::now() + self.timeout;
        loop {
            match ask() {
                Err(RequestError::Rejected(why)) if passes(&why) && Instant::now() < give_up => {
                    thread::sleep(PAUSE);
                }
                outcome => return outcome,
            }
        }
    }

    /// Proposes a command and calls `done` with the result. `done` runs on one of the node's
    /// threads and must not block. This lets async programs wait without a thread: see
    /// `examples/tokio.rs`. Unlike [`propose`](Self::propose), it does not wait for a leader.
    pub fn propose_then(
        &self,
        command: impl Into<Command>,
        done: impl FnOnce(Result<S::Answer, RequestError>) + Send + 'static,
    ) {
        let waiter = Waiter::new(move |outcome: Outcome<'_, S>| match outcome {
            Outcome::Applied(answer) => done(Ok(answer)),
            Outcome::Failed(why) => done(Err(why)),
            Outcome::State(_) | Outcome::Status(_) | Outcome::Changed => {}
        });
        let command = NodeCommand::for_state(&command.into());
        self.submit(waiter, Call::Write(command));
    }

    /// Performs a linearizable read, on any node: it sees every command that completed before this
    /// call. `read` runs on one of the node's threads, and delays commands while it runs.
    ///
    /// # Errors
    ///
    /// If there is no leader or the request times out.
    pub fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        // A request that is refused leaves it here for the next one.
        let read = Arc::new(Mutex::new(Some(read)));
        self.repeat(|| {
            let (sender, outcome) = sync_channel(1);
            let read = Arc::clone(&read);
            let read = move |state: &S| {
                let read = read.lock().unwrap_or_else(PoisonError::into_inner).take();
                read.map(|read| read(state))
            };
            self.read_then(read, move |outcome| _ = sender.send(outcome));
            received(&outcome)?.ok_or(RequestError::Busy)
        })
    }

    /// Like [`read`](Self::read), but calls `done` with the result. `done` runs on one of the
    /// node's threads and must not block. This does not wait for a leader.
    pub fn read_then<T>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
        done: impl FnOnce(Result<T, RequestError>) + Send + 'static,
    ) {
        self.submit(reader(read, done), Call::Read(Query::Read));
    }

    /// Reads this node's local state, which may be stale.
    ///
    /// # Errors
    ///
    /// If the node is shutting down.
    pub fn read_local<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let (sender, outcome) = sync_channel(1);
        let done = move |outcome| _ = sender.send(outcome);
        self.submit(reader(read, done), Call::Local(Query::Read));
        received(&outcome)
    }

    /// Returns the node's status: its role, the leader, its log and its peers.
    ///
    /// # Errors
    ///
    /// If the node is shutting down.
    pub fn status(&self) -> Result<Status, RequestError> {
        let (sender, outcome) = sync_channel(1);
        let waiter = Waiter::new(move |outcome: Outcome<'_, S>| {
            let _ = match outcome {
                Outcome::Status(status) => sender.send(Ok(*status)),
                Outcome::Failed(why) => sender.send(Err(why)),
                Outcome::Applied(_) | Outcome::State(_) | Outcome::Changed => Ok(()),
            };
        });
        self.submit(waiter, Call::Local(Query::Status(None)));
        received(&outcome)
    }

    /// Adds a learner: a node that receives all data but does not vote. Start it with
    /// [`Settings::joins`], before or after this call. Its id must be new to this cluster.
    ///
    /// Like all membership changes, this works only on the leader and is safe to retry.
    ///
    /// # Errors
    ///
    /// If the change is rejected or its outcome is unknown. [`RequestError::IdInUse`] if a voter at
    /// another address has this id.
    pub fn add_learner(&self, id: NodeId, member: impl Into<Member>) -> Result<(), RequestError> {
        // A node that has just started, or has just become the leader, may lack the latest members.
        self.read(|_| ())?;
        let (member, status) = (member.into(), self.status()?);
        let cluster = &status.node.raft.cluster;
        check_learner(id, &member, cluster, &status.members)?;
        // The others must be able to reach the node when the log says that it is a member.
        self.record(id, &member, !cluster.is_member(id))?;
        self.change(&Call::ChangeMembers(MemberChange::AddLearner(id)))
    }

    /// Promotes a learner to a voter as soon as it has caught up.
    ///
    /// # Errors
    ///
    /// See [`add_learner`](Self::add_learner). Also fails if the learner is still behind after
    /// [`Settings::timeout`]; retry later in that case.
    pub fn promote(&self, id: NodeId) -> Result<(), RequestError> {
        self.change(&Call::ChangeMembers(MemberChange::Promote(id)))
    }

    /// Promotes the learner `new` and removes the voter `old` in one step. Use this to replace a
    /// node that is down: the number of voters, and with it the quorum, never grows.
    ///
    /// # Errors
    ///
    /// See [`promote`](Self::promote).
    pub fn replace(&self, old: NodeId, new: NodeId) -> Result<(), RequestError> {
        self.change(&Call::ChangeMembers(MemberChange::Replace { old, new }))
    }

    /// Removes a member. Stop that node afterwards: once it notices its removal, it terminates its
    /// process ([`Problem::Removed`](crate::Problem::Removed)).
    ///
    /// # Errors
    ///
    /// See [`add_learner`](Self::add_learner). Also fails if the cluster would lose its quorum.
    pub fn remove(&self, id: NodeId) -> Result<(), RequestError> {
        self.change(&Call::ChangeMembers(MemberChange::Remove(id)))
    }

    /// Updates a member's address or context. All nodes reconnect to the new address.
    ///
    /// # Errors
    ///
    /// See [`add_learner`](Self::add_learner). Also fails if the node is not a member.
    pub fn set_member(&self, id: NodeId, member: impl Into<Member>) -> Result<(), RequestError> {
        if !self.is_member(id)? {
            return Err(RequestError::Rejected(Rejection::UnknownMember { node: id }));
        }
        self.record(id, &member.into(), false)
    }

    /// Transfers leadership from this node to the given voter, or by default to the most up-to-date
    /// one.
    ///
    /// # Errors
    ///
    /// If this node is not the leader, or the target does not take over in time.
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), RequestError> {
        self.change(&Call::TransferLeadership(to, Query::Transferred))
    }

    fn is_member(&self, id: NodeId) -> Result<bool, RequestError> {
        Ok(self.status()?.node.raft.cluster.is_member(id))
    }

    fn record(&self, id: NodeId, member: &Member, is_new: bool) -> Result<(), RequestError> {
        let command = NodeCommand::Record { id, member: member.clone(), is_new };
        let command = command.encode().map_err(|_| {
            let size_bytes = member.address.len() + member.context.len();
            let limit_bytes = wire::codec::MAX_METADATA_BYTES;
            RequestError::Rejected(Rejection::TooLarge { size_bytes, limit_bytes })
        })?;
        self.change(&Call::Write(command))
    }

    /// Submits a request without an answer of its own, and waits until it is done.
    fn change(&self, call: &Call<Query>) -> Result<(), RequestError> {
        let changed = self.repeat(|| {
            let (sender, outcome) = sync_channel(1);
            let waiter = Waiter::new(move |outcome: Outcome<'_, S>| {
                let outcome = if let Outcome::Failed(why) = outcome { Err(why) } else { Ok(()) };
                // An error means that the caller no longer waits for it.
                let _ = sender.send(outcome);
            });
            self.submit(waiter, call.clone());
            received(&outcome)
        });
        match changed {
            // An earlier attempt, whose outcome was unknown, has done it.
            Err(RequestError::Rejected(Rejection::NoChange)) => Ok(()),
            changed => changed,
        }
    }

    fn submit(&self, waiter: Waiter<S>, call: Call<Query>) {
        let Some(Running { requests, .. }) = &self.running else { return };
        let request = Request { waiter, timeout: self.timeout, call };
        if let Err(refused) = requests.send(Event::Requests(vec![request]))
            && let Event::Requests(requests) = refused.0
        {
            refuse(requests);
        }
    }

    /// Shuts down gracefully: finishes in-flight requests, transfers leadership, and stops.
    pub fn stop(self) {
        drop(self);
    }
}

impl<S: StateMachine> Drop for Node<S> {
    fn drop(&mut self) {
        if let Some(Running { engine, requests }) = self.running.take() {
            // If the loop is gone, it has stopped.
            let _ = engine.events().send(Event::Stop);
            engine.wait(|| drop(requests), refuse);
        }
    }
}

fn refuse<S: StateMachine>(requests: Vec<Request<InLoop<S>>>) {
    for request in requests {
        request.waiter.answer(Outcome::Failed(RequestError::ShuttingDown));
    }
}

fn reader<S: StateMachine, T>(
    read: impl FnOnce(&S) -> T + Send + 'static,
    done: impl FnOnce(Result<T, RequestError>) + Send + 'static,
) -> Waiter<S> {
    Waiter::new(move |outcome: Outcome<'_, S>| match outcome {
        Outcome::State(state) => done(Ok(read(state))),
        Outcome::Failed(why) => done(Err(why)),
        Outcome::Applied(_) | Outcome::Status(_) | Outcome::Changed => {}
    })
}

/// Waits for an outcome. The node answers every request, but a node that panics drops them.
fn received<T>(outcome: &Receiver<Result<T, RequestError>>) -> Result<T, RequestError> {
    outcome.recv().unwrap_or(Err(RequestError::LeadershipLost))
}

/// Begins to rejoin if the node has lost its data directory. The arrival has the other members.
fn arrive(
    settings: &Settings,
    file: &StateFile,
    listener: &TcpListener,
) -> Result<Option<(Rejoin, Arrival)>, StartError> {
    let (id, dir) = (settings.id, &settings.dir);
    let mut arrival =
        Arrival::new(id, settings.cluster_id(), settings.peers(), settings.heartbeat_interval);
    arrival.security = settings.security.clone();
    let superseded = Superseded::find(dir)?;
    if let Some(superseded) = &superseded {
        let is_of_client = |command: &[u8]| {
            !matches!(NodeCommand::decode(command), Ok(NodeCommand::Record { id: TIMELINE, .. }))
        };
        if !superseded.discard_unless_written(file.path(), is_of_client)? {
            return Err(StartError::Superseded { marker: superseded.marker.clone() });
        }
        arrival.contacts.extend(superseded.contact.clone());
    }
    let is_unfinished = Rejoin::is_unfinished(dir);
    if dir.join(META_FILE).exists() && !is_unfinished {
        return Ok(None);
    }
    let is_known = settings.rejoins || is_unfinished || superseded.is_some();
    if !arrival.was_member(|| listener.try_clone())? && !is_known {
        return Ok(None);
    }
    // A state without a log is rejected, without waiting for the others.
    if !file.path().exists() {
        arrival.await_members(Some(answer_timeout(settings)))?;
    }
    let begun = Rejoin::begin(dir, file.path(), true, !arrival.peers.is_empty())?;
    let begun = begun.map(|rejoin| rejoin.reached_at(settings.own_address()));
    Ok(begun.map(|rejoin| (rejoin.secured(settings.security.clone()), arrival)))
}

fn answer_timeout(settings: &Settings) -> Duration {
    ANSWER_TIMEOUTS * settings.election_timeout.1
}

fn listen(settings: &mut Settings) -> Result<TcpListener, StartError> {
    if let Some(listener) = settings.listener.take() {
        return Ok(listener);
    }
    let own = settings.members.get(&settings.id).ok_or(StartError::NoMember(settings.id))?;
    bind(&own.address)
}

fn bind(address: &(impl ToSocketAddrs + ToString)) -> Result<TcpListener, StartError> {
    let refused = |source| StartError::Listen { address: address.to_string(), source };
    TcpListener::bind(address).map_err(refused)
}

/// Returns the saved state, if there is one.
fn restore<S: StateMachine>(file: &StateFile) -> Result<Option<SavedState<S>>, StartError> {
    let saved = file.open().and_then(|reader| reader.map(SavedState::read).transpose());
    saved.map_err(|source| StartError::State { file: file.path().to_owned(), source })
}

/// Returns true if the same request may be accepted a moment later.
fn passes(why: &Rejection) -> bool {
    matches!(
        why,
        Rejection::NotLeader { leader: None }
            | Rejection::ChangeUnderWay
            | Rejection::NotReady
            | Rejection::NotCaughtUp { .. }
            | Rejection::TransferUnderWay { .. }
            | Rejection::Leaving
    )
}

impl<S: StateMachine> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("raft_address", &self.raft_address).finish_non_exhaustive()
    }
}
