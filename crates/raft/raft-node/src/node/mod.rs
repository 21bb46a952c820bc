//! [`Node`]: a member of a cluster that replicates the program's state.
//!
//! This file has its API. Every call becomes a `job`, which the `dispatcher` sends to the event
//! loop or, through `forwarding`, to the leader. `in_loop` is the node's part of the event loop,
//! and `backend` its part of the apply thread. `levels` and `envelope` keep a command out of the
//! log until every member can read it.
//!
//! A node begins in `start` and `find_cluster`, with its `settings`. `saved_state`, `save` and
//! `backup` put its state on disk. The threads themselves belong to the engine.

mod backend;
mod backup;
mod changes;
mod comparison;
mod dispatcher;
mod envelope;
mod find_cluster;
mod first_state;
mod forwarding;
mod in_loop;
mod job;
mod levels;
pub(crate) mod member;
mod pending;
mod rejoin_filter;
mod replicated;
mod save;
mod saved_state;
pub(crate) mod settings;
mod start;
pub(crate) mod start_error;
mod status;
mod submissions;
mod ticker;

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use handoff::Sender;
use raft_core::{Command, NodeId, Rejection};

pub use self::backup::{BackupError, Recovery, recover, restore};
use self::changes::Published;
pub use self::changes::{Changes, ClusterState};
pub use self::comparison::{Comparison, StateDigest};
use self::dispatcher::Dispatcher;
pub use self::envelope::check_readable;
use self::in_loop::{InLoop, Query};
use self::job::{Outcome, Route};
use self::member::{Member, NodeCommand, check_learner};
pub use self::pending::Pending;
use self::replicated::Replicated;
use self::status::Progress;
pub use self::status::{Metrics, Status};
use raft_driver::replica::{Call, Event, MemberChange, RequestError};
use raft_driver::{Meters, Problem, ProblemHandler, callbacks};

use crate::state::store::StateStore;

/// How long a stopping node waits for its submitted commands, and for its state machine's queue.
const STOP_TIMEOUT: Duration = Duration::from_millis(1500);

/// A cluster member that replicates the state `S`: a [`StateMachine`](crate::StateMachine), a
/// [`Typed`](crate::Typed) state, or another [`StateStore`]. It can be shared between threads, and
/// shuts down gracefully when dropped.
///
/// Every request completes within [`Settings::timeout`](crate::Settings::timeout), even if the
/// state machine hangs. Closures and callbacks run on the node's threads, and must not block. They
/// may begin further requests, and a panic in them affects only their own request.
pub struct Node<S: StateStore> {
    id: NodeId,
    raft_address: SocketAddr,
    dispatcher: Arc<Dispatcher<S>>,
    published: Arc<Published>,
    progress: Arc<Mutex<Progress>>,
    /// Set when the engine has started.
    meters: Arc<OnceLock<Meters>>,
    events: Sender<Event<InLoop<S>>>,
    problems: ProblemHandler,
    is_dropped: Arc<AtomicBool>,
    /// Held during a backup.
    backups: Mutex<()>,
    checks_saves: bool,
    /// The thread that waits for the engine, and the timer, which ends after it.
    threads: Vec<JoinHandle<()>>,
}

impl<S: StateStore> Node<S> {
    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the address on which the node listens for peers.
    pub fn raft_address(&self) -> SocketAddr {
        self.raft_address
    }

    /// Returns what a node with an empty data directory waits for, and what the operator can do.
    /// Returns `None` once the node runs, or has halted.
    ///
    /// Meanwhile, requests wait too, and fail with [`RequestError::Waiting`] at their timeout.
    /// Those that do not wait for a leader fail immediately, because none is known.
    pub fn waits_for(&self) -> Option<String> {
        self.dispatcher.waiting()
    }

    /// Submits a command, on any node. A follower forwards it to the leader, and the node retries
    /// across leader changes. The command is applied at most once, and the result comes from this
    /// node's own state, so a [local read](Self::read_local) then sees it.
    ///
    /// Commands that are in flight concurrently may be applied in any order. If the error
    /// [may be applied](RequestError::may_be_applied), submitting the command again could apply it
    /// twice: see [`execute_once`](Self::execute_once).
    pub fn submit(&self, command: impl Into<Command>) -> Pending<S::Output> {
        self.submit_and(&command.into(), Ok)
    }

    pub(crate) fn submit_and<T: Send + 'static>(
        &self,
        command: &[u8],
        convert: fn(S::Output) -> Result<T, RequestError>,
    ) -> Pending<T> {
        let convert = move |outcome: Outcome<'_, S>| output(outcome).and_then(convert);
        Pending::new(|done| self.dispatcher.begin_command(command, Route::Submitted, convert, done))
    }

    /// Proposes a command and waits for its result. Only the leader accepts proposals; on other
    /// nodes, [`RequestError::leader`] names it. If there is no leader yet, this waits for one.
    ///
    /// # Errors
    ///
    /// If the command is rejected or its outcome is unknown: see [`RequestError::may_be_applied`].
    pub fn propose(&self, command: impl Into<Command>) -> Result<S::Output, RequestError> {
        let command = command.into();
        Pending::new(|done| self.dispatcher.begin_command(&command, Route::Retried, output, done))
            .wait()
    }

    /// Proposes a command and calls `done` with the result. It never blocks, and makes a single
    /// attempt: the commands of one thread enter the log in order, and it does not wait for a
    /// leader.
    pub fn propose_then(
        &self,
        command: impl Into<Command>,
        done: impl FnOnce(Result<S::Output, RequestError>) + Send + 'static,
    ) {
        self.dispatcher.begin_command(&command.into(), Route::Once, output, done);
    }

    /// Performs a linearizable read, on any node: it sees every command that completed before this
    /// call. `read` runs on one of the node's threads, and delays commands while it runs.
    ///
    /// # Errors
    ///
    /// If there is no leader, this node stays behind for most of the timeout, the request times
    /// out, or `read` panics.
    pub fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        self.read_async(read).wait()
    }

    /// Like [`read`](Self::read), but returns a future.
    pub fn read_async<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Pending<T> {
        self.read_replicated(|it| read(&it.state))
    }

    fn read_replicated<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Replicated<S>) -> T + Send + 'static,
    ) -> Pending<T> {
        let request = (Call::Read(Query::Read), Route::Retried, self.dispatcher.deadline());
        self.request(request, |outcome| state(&outcome).map(read))
    }

    /// Like [`read`](Self::read), but calls `done` with the result. It never blocks, and does not
    /// wait for a leader.
    pub fn read_then<T>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
        done: impl FnOnce(Result<T, RequestError>) + Send + 'static,
    ) {
        let request = (Call::Read(Query::Read), Route::Once, self.dispatcher.deadline());
        self.dispatcher.begin(request, |it| state(&it).map(|it| read(&it.state)), done);
    }

    /// Reads this node's local state, which may be stale.
    ///
    /// # Errors
    ///
    /// If the node is shutting down, the request times out, or `read` panics.
    pub fn read_local<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        self.read_local_async(read).wait()
    }

    /// Like [`read_local`](Self::read_local), but returns a future.
    pub fn read_local_async<T: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> T + Send + 'static,
    ) -> Pending<T> {
        let request = (Call::Local(Query::Read), Route::Once, self.dispatcher.deadline());
        self.request(request, |it| state(&it).map(|it| read(&it.state)))
    }

    /// Returns the node's status: its role, the leader, its log and its peers. It does not wait for
    /// the state machine.
    ///
    /// # Errors
    ///
    /// If the node is shutting down, or still [waits](Self::waits_for) at the timeout.
    pub fn status(&self) -> Result<Status, RequestError> {
        let deadline = self.dispatcher.deadline();
        let ask = || {
            let request = (Call::Local(Query::Status), Route::Once, deadline);
            let pending = self.request(request, |outcome| match outcome {
                Outcome::Status(node) => Ok(*node),
                _ => Err(RequestError::Interrupted),
            });
            pending.wait()
        };
        // A node that waits has not loaded its members yet.
        if self.waits_for().is_some() {
            ask()?;
        }

        // The progress is read first, so that it is not ahead of the core's indexes.
        let Progress { applied, saved, is_saving, saves, .. } = *lock(&self.progress);
        let members = self.published.current().members;
        Ok(Status { node: ask()?, members, applied, saved, is_saving, saves })
    }

    /// Returns the node's metrics, which display in the Prometheus text format.
    ///
    /// # Errors
    ///
    /// See [`status`](Self::status).
    pub fn metrics(&self) -> Result<Metrics, RequestError> {
        let status = self.status()?;
        // A node that has a status has started its engine.
        let Meters { network, log_syncs } = self.meters.wait().clone();
        Ok(Metrics { status, network: network.stats(), log_syncs })
    }

    /// Subscribes to changes of the leader and the members, and to the end of this node.
    pub fn changes(&self) -> Changes {
        self.published.subscribe()
    }

    /// Returns the fatal problem that has [halted](ProblemHandler::without_exit) this node. Drop
    /// the node before you start another one on its directory.
    pub fn problem(&self) -> Option<&Problem> {
        self.problems.fatal()
    }

    /// Adds a learner: a node that receives all data but does not vote. Start it with
    /// [`joins`](crate::Settings::joins), before or after this call. Its id must be new to this
    /// cluster.
    ///
    /// Like all membership changes, this works only on the leader and is safe to retry.
    ///
    /// # Errors
    ///
    /// If the change is rejected or its outcome is unknown. [`RequestError::IdInUse`] if a voter at
    /// another address has this id.
    pub fn add_learner(&self, id: NodeId, member: impl Into<Member>) -> Result<(), RequestError> {
        let deadline = self.dispatcher.deadline();
        // A node that has just started, or has just become the leader, may lack the latest members.
        // A linearizable read waits until it has applied them.
        self.read(|_| ())?;

        let member = member.into();
        let status = self.status()?;
        let cluster = &status.node.raft.cluster;
        check_learner(id, &member, cluster, &status.members)?;

        // The others must be able to reach the node when the log says that it is a member.
        self.record(id, &member, !cluster.is_member(id), deadline)?;
        self.change_by(Call::ChangeMembers(MemberChange::AddLearner(id)), deadline)
    }

    /// Promotes a learner to a voter as soon as it has caught up.
    ///
    /// # Errors
    ///
    /// See [`add_learner`](Self::add_learner). Also fails if the learner is still behind after
    /// the timeout; retry later in that case.
    pub fn promote(&self, id: NodeId) -> Result<(), RequestError> {
        self.change(Call::ChangeMembers(MemberChange::Promote(id)))
    }

    /// Promotes the learner `new` and removes the voter `old` in one step. Use this to replace a
    /// node that is down: the number of voters, and with it the quorum, never grows. When it
    /// returns, the cluster no longer needs `old`.
    ///
    /// # Errors
    ///
    /// See [`promote`](Self::promote).
    pub fn replace(&self, old: NodeId, new: NodeId) -> Result<(), RequestError> {
        self.change(Call::ChangeMembers(MemberChange::Replace { old, new }))
    }

    /// Removes a member. When it returns, the removal is final. Stop that node afterwards: once it
    /// notices its removal, it has the fatal [`Problem::Removed`].
    ///
    /// # Errors
    ///
    /// See [`add_learner`](Self::add_learner). Also fails if the cluster would lose its quorum.
    pub fn remove(&self, id: NodeId) -> Result<(), RequestError> {
        self.change(Call::ChangeMembers(MemberChange::Remove(id)))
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
        let is_new = false;
        self.record(id, &member.into(), is_new, self.dispatcher.deadline())
    }

    /// Transfers leadership from this node to the given voter, or by default to the most up-to-date
    /// one that accepts.
    ///
    /// # Errors
    ///
    /// If this node is not the leader, or the target does not take over in time.
    pub fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), RequestError> {
        self.change(Call::TransferLeadership(to, Query::Transferred))
    }

    fn is_member(&self, id: NodeId) -> Result<bool, RequestError> {
        Ok(self.status()?.node.raft.cluster.is_member(id))
    }

    /// Replicates a member's address and context.
    fn record(
        &self,
        id: NodeId,
        member: &Member,
        is_new: bool,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let command = NodeCommand::Record { id, member: member.clone(), is_new };
        let command = command.encode().map_err(|_| {
            let size_bytes = member.address.len() + member.context.len();
            let limit_bytes = wire::codec::MAX_METADATA_BYTES;
            RequestError::Rejected(Rejection::TooLarge { size_bytes, limit_bytes })
        })?;
        self.change_by(Call::Write(command), deadline)
    }

    fn change(&self, call: Call<Query>) -> Result<(), RequestError> {
        self.change_by(call, self.dispatcher.deadline())
    }

    /// Makes a request without a result of its own, and waits until it is done.
    fn change_by(&self, call: Call<Query>, deadline: Instant) -> Result<(), RequestError> {
        match self.request((call, Route::Retried, deadline), |_| Ok(())).wait() {
            // An earlier attempt, whose outcome was unknown, has made the change.
            Err(RequestError::Rejected(Rejection::NoChange)) => Ok(()),
            changed => changed,
        }
    }

    fn request<T: Send + 'static>(
        &self,
        request: (Call<Query>, Route, Instant),
        convert: impl FnOnce(Outcome<'_, S>) -> Result<T, RequestError> + Send + 'static,
    ) -> Pending<T> {
        Pending::new(|done| self.dispatcher.begin(request, convert, done))
    }

    /// Shuts down gracefully: finishes in-flight requests, transfers leadership, saves the state,
    /// and stops. It waits for a call of the state machine that is in progress. If that call
    /// restores a snapshot, its reader [can fail](StateStore::STOP_INTERRUPTS_LOAD) after 1.5
    /// seconds. Afterwards the node does nothing to the process.
    ///
    /// In a callback, this returns immediately, and the node stops afterwards.
    pub fn stop(self) {
        drop(self);
    }
}

impl<S: StateStore> Drop for Node<S> {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Release);
        // A callback runs on one of the node's threads, so joining them would deadlock.
        if callbacks::is_running() {
            return self.begin_stop();
        }

        if self.problem().is_none() {
            self.dispatcher.await_submissions(STOP_TIMEOUT);
        }

        self.begin_stop();
        for thread in self.threads.drain(..) {
            thread.thread().unpark();
            // A panic has been reported by the thread itself.
            let _ = thread.join();
        }
    }
}

fn output<S: StateStore>(outcome: Outcome<'_, S>) -> Result<S::Output, RequestError> {
    match outcome {
        Outcome::Applied(output) => Ok(output),
        // The state has returned too few results.
        _ => Err(RequestError::Interrupted),
    }
}

fn state<'a, S: StateStore>(outcome: &Outcome<'a, S>) -> Result<&'a Replicated<S>, RequestError> {
    match outcome {
        Outcome::State(state) => Ok(state),
        _ => Err(RequestError::Interrupted),
    }
}

/// Locks a value that is valid between any two statements.
fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<S: StateStore> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("raft_address", &self.raft_address).finish_non_exhaustive()
    }
}
