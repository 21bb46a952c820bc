//! [`InMemory`]: runs a [`StateMachine`] as the [`Backend`] of a node. The state is in memory, and
//! is saved in a file from time to time.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::time::Duration;

use handoff::Sender;
use log::{info, warn};
use raft_core::{
    ClusterConfig, Command, Entries, Index, NodeId, Payload, SendSnapshot, Snapshot, Time,
};

use crate::backend::Backend;
use crate::clock::Clock;
use crate::member::{Member, NodeCommand, Records};
use crate::problem::Problem;
use crate::replica::{Application, ClusterVersion, Event, NodeStatus, PendingQuery, RequestError};
use crate::saved_state::{Pieces, SavedState, StateFile};
use crate::settings::Settings;
use crate::state_machine::StateMachine;

/// How much a command counts towards the next save, in addition to its bytes: its place in the log.
const BYTES_PER_COMMAND: u64 = 64;

/// How long to wait for space before the state is saved again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The part of a [`StateMachine`] in the event loop: it refuses nothing.
pub(crate) struct InLoop<S> {
    /// The random name that this node gives the timeline if it founds the cluster.
    timeline: u64,
    is_founding: bool,
    needs_snapshots: bool,
    state: PhantomData<fn(S)>,
}

/// The cluster has got a new member. It does not know the state with which the founders began, so
/// the log alone would give it another state.
#[derive(Debug)]
pub(crate) struct NeedsSnapshots;

/// Takes the outcome of a request, on the thread that has it.
pub(crate) struct Waiter<S: StateMachine>(Box<TakeOutcome<S>>);

type TakeOutcome<S> = dyn FnOnce(Outcome<'_, S>) + Send;

/// The outcome of a request.
pub(crate) enum Outcome<'a, S: StateMachine> {
    /// The answer to a command.
    Applied(S::Answer),
    /// The members were changed, or the leadership was transferred.
    Changed,
    /// The state, for a read.
    State(&'a S),
    /// The status of the node.
    Status(Box<Status>),
    /// There is none.
    Failed(RequestError),
}

/// A request that reads.
#[derive(Clone, Debug)]
pub(crate) enum Query {
    /// Read the state.
    Read,
    /// Return the status of the node. The event loop adds what it knows.
    Status(Option<Box<NodeStatus>>),
    /// Answer that the leadership was transferred.
    Transferred,
}

/// The status of a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Status {
    /// The state of the consensus core and the disk. `node.raft.cluster` lists the voters.
    pub node: NodeStatus,
    /// The members with their addresses and contexts, as of the last applied index.
    pub members: BTreeMap<NodeId, Member>,
    /// The last applied index.
    pub applied: Index,
    /// The last index in the saved state.
    pub saved: Index,
}

impl<S> InLoop<S> {
    pub(crate) fn new(timeline: u64) -> Self {
        Self { timeline, is_founding: false, needs_snapshots: false, state: PhantomData }
    }
}

impl<S: StateMachine> Waiter<S> {
    pub(crate) fn new(take: impl FnOnce(Outcome<'_, S>) + Send + 'static) -> Self {
        Self(Box::new(take))
    }

    pub(crate) fn answer(self, outcome: Outcome<'_, S>) {
        (self.0)(outcome);
    }
}

impl<S: StateMachine> Application for InLoop<S> {
    type Waiter = Waiter<S>;
    type Query = Query;
    type Error = RequestError;
    type Notice = NeedsSnapshots;

    fn explain(&self, why: RequestError) -> RequestError {
        why
    }

    fn complete(&self, query: &mut Query, status: &dyn Fn() -> NodeStatus) {
        if let Query::Status(known) = query {
            *known = Some(Box::new(status()));
        }
    }

    fn notice(&mut self, NeedsSnapshots: NeedsSnapshots) {
        self.needs_snapshots = true;
    }

    fn needs_snapshots(&self) -> bool {
        self.needs_snapshots
    }

    fn founds(&mut self) {
        self.is_founding = true;
    }

    fn due_command(&mut self, _: Time, _: &ClusterConfig) -> Option<Command> {
        // Only a leader without any command in its log does this, so no log gets two names.
        let is_due = std::mem::take(&mut self.is_founding);
        is_due.then(|| NodeCommand::timeline(self.timeline).encode().ok()).flatten()
    }
}

/// A state in memory, with its file.
pub(crate) struct InMemory<S: StateMachine> {
    state: S,
    own: NodeId,
    started_with: BTreeMap<NodeId, Member>,
    /// The last applied position, and the members there.
    at: Snapshot,
    records: Records,
    saved: Index,
    /// The size of the state when it was saved last.
    saved_bytes: u64,
    /// The size of the commands since then.
    unsaved_bytes: u64,
    /// The state is saved when the commands since the last time are larger than this, and than the
    /// state.
    save_after_bytes: u64,
    /// The disk had no space for the state.
    waits_for_room: bool,
    file: StateFile,
    clock: Clock,
    events: Sender<Event<InLoop<S>>>,
}

impl<S: StateMachine> InMemory<S> {
    /// Starts with `saved`, which is in `file`.
    pub(crate) fn new(
        saved: SavedState<S>,
        settings: &Settings,
        file: StateFile,
        clock: Clock,
        events: Sender<Event<InLoop<S>>>,
    ) -> Self {
        let SavedState { state, at, records, length_bytes } = saved;
        let backend = Self {
            state,
            own: settings.id,
            started_with: settings.members.clone(),
            saved: at.at.index,
            at,
            records,
            saved_bytes: length_bytes,
            unsaved_bytes: 0,
            save_after_bytes: settings.save_after_bytes,
            waits_for_room: false,
            file,
            clock,
            events,
        };
        backend.report_peers();
        backend
    }

    /// Tells the event loop to which nodes this one connects.
    fn report_peers(&self) {
        // An error means that the loop has stopped; then the events are not needed.
        let notify = |event| _ = self.events.send(event);
        if self.records.has_members() {
            if self.saved == Index::ZERO {
                // The disk is full. A new member must not be reached before the log is cut.
                return;
            }
            notify(Event::Notice(NeedsSnapshots));
            notify(Event::Stored(self.saved));
        }
        let peers = self.records.peers(self.own, &self.at.cluster, &self.started_with);
        notify(Event::PeersChanged(peers));
    }

    /// Saves the state. On a full disk, the node refuses commands until there is space.
    fn save(&mut self) -> Result<(), Problem> {
        let saved = self.file.save(&self.at, &self.records, |file| self.state.save(file));
        let waits = match saved {
            Ok(length_bytes) => {
                self.saved = self.at.at.index;
                (self.saved_bytes, self.unsaved_bytes) = (length_bytes, 0);
                false
            }
            Err(error) if is_full(&error) => true,
            Err(error) => return Err(failed("written", &error)),
        };
        if waits != self.waits_for_room {
            self.waits_for_room = waits;
            if waits {
                warn!(
                    "no disk space to save the state: commands are rejected until space is freed"
                );
            }
            // An error means that the loop has stopped; then the event is not needed.
            let _ = self.events.send(Event::StateRoom(waits));
        }
        Ok(())
    }
}

impl<S: StateMachine> Backend for InMemory<S> {
    type Application = InLoop<S>;
    type SnapshotFiles = StateFile;
    type Pieces = Pieces;

    fn apply(
        &mut self,
        entries: &Entries,
        waiters: Vec<(Index, Waiter<S>)>,
    ) -> Result<(), Problem> {
        let (mut commands, mut indexes) = (Vec::new(), Vec::new());
        let mut changes_members = false;
        for entry in entries.iter() {
            match &entry.payload {
                Payload::Command(command) => {
                    self.unsaved_bytes += command.len() as u64 + BYTES_PER_COMMAND;
                    match decode(command)? {
                        NodeCommand::ForState(command) => {
                            commands.push(command);
                            indexes.push(entry.at.index);
                        }
                        NodeCommand::Record { id, member, is_new } => {
                            self.records.record(id, member, is_new);
                            changes_members = true;
                        }
                    }
                }
                Payload::Noop => {}
                Payload::Config(cluster) => {
                    self.records.follow(cluster);
                    self.at.cluster = cluster.clone();
                    changes_members = true;
                }
            }
            self.at.at = entry.at;
        }
        let answers = self.state.apply_batch(&commands);
        if changes_members {
            if self.records.has_members() && self.saved == Index::ZERO {
                self.save()?;
            }
            self.report_peers();
        }
        let mut answers = indexes.into_iter().zip(answers).peekable();
        for (index, waiter) in waiters {
            // The clients of other nodes wait there.
            while answers.next_if(|(at, _)| *at < index).is_some() {}
            waiter.answer(match answers.next_if(|(at, _)| *at == index) {
                Some((_, answer)) => Outcome::Applied(answer),
                None => Outcome::Changed,
            });
        }
        Ok(())
    }

    fn query(&mut self, query: PendingQuery<InLoop<S>>) -> Result<(), Problem> {
        let PendingQuery { waiter, query, deadline, .. } = query;
        let outcome = match (deadline.check(self.clock.now()), query) {
            (Err(why), _) => Outcome::Failed(why),
            (Ok(()), Query::Status(Some(node))) => {
                let members = self.records.members(&self.at.cluster, &self.started_with);
                let (applied, saved) = (self.applied(), self.saved);
                Outcome::Status(Box::new(Status { node: *node, members, applied, saved }))
            }
            (Ok(()), Query::Transferred) => Outcome::Changed,
            (Ok(()), Query::Read | Query::Status(None)) => Outcome::State(&self.state),
        };
        waiter.answer(outcome);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Problem> {
        let is_due = self.unsaved_bytes > self.save_after_bytes.max(self.saved_bytes);
        // On a full disk, `check` tries again.
        if is_due && !self.waits_for_room { self.save() } else { Ok(()) }
    }

    fn next_check_in(&self) -> Duration {
        if self.waits_for_room { RETRY_PAUSE } else { Duration::MAX }
    }

    fn check(&mut self) -> Result<(), Problem> {
        if self.waits_for_room {
            self.save()?;
            self.report_peers();
        }
        Ok(())
    }

    fn applied(&self) -> Index {
        self.at.at.index
    }

    fn stored(&self) -> Index {
        self.saved
    }

    fn version(&self) -> ClusterVersion {
        ClusterVersion { feature_level: 0, timeline: self.records.timeline() }
    }

    fn snapshot(&mut self, request: &SendSnapshot) -> Result<(Snapshot, Pieces), String> {
        if self.saved < request.at_least {
            self.save().map_err(|problem| problem.to_string())?;
        }
        let saved = self.file.pieces().map_err(|error| error.to_string())?;
        saved.ok_or_else(|| "no state has been saved yet".to_owned())
    }

    fn install(&mut self, (): ()) -> Result<(), Problem> {
        let incoming = self.file.open_incoming().and_then(SavedState::read);
        let incoming = incoming.map_err(|error| failed("read", &error))?;
        self.file.install_incoming().map_err(|error| failed("replaced", &error))?;
        let SavedState { state, at, records, length_bytes } = incoming;
        (self.state, self.saved, self.at, self.records) = (state, at.at.index, at, records);
        (self.saved_bytes, self.unsaved_bytes) = (length_bytes, 0);
        self.report_peers();
        info!("installed a snapshot from another node, up to {}", self.at.at);
        Ok(())
    }
}

/// Every entry was written by a node of this cluster.
fn decode(command: &[u8]) -> Result<NodeCommand<'_>, Problem> {
    let failed = |why| Problem::StateFailed(format!("cannot decode a command: {why}"));
    NodeCommand::decode(command).map_err(failed)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn failed(what: &str, error: &io::Error) -> Problem {
    Problem::StateFailed(format!("the saved state cannot be {what}: {error}"))
}

impl<S> fmt::Debug for InLoop<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InLoop")
    }
}

impl<S: StateMachine> fmt::Debug for Waiter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Waiter")
    }
}
