//! One Raft group on one host: passes inputs to the core, and executes its actions.
//!
//! Nothing here waits. The core itself holds back whatever depends on a write, until the disk
//! thread responds with `Input::Persisted`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_core::{
    Action, DropReason, Entry, Event, Index, Input, Outcome, Raft, ReadMode, Rejection, RoleKind,
    Ticket, Time,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::network::{Network, Packet};
use crate::shard::{GroupId, Request, Shard};
use crate::storage::{Job, Storage};

/// The number of entries between two saves of the shard. A real program would choose thousands.
const SAVE_INTERVAL: u64 = 5;

/// The number of entries that a compaction keeps, so that a slow follower needs no snapshot.
const KEPT_ENTRIES: u64 = 2;

/// What the groups of a host share.
pub(crate) struct Context {
    /// The origin of the cores' time.
    pub(crate) started: Instant,
    pub(crate) network: Network,
    pub(crate) storage: Storage,
    pub(crate) snapshots_installed: AtomicUsize,
}

pub(crate) struct Group {
    id: GroupId,
    raft: Raft,
    shard: Shard,
    context: Arc<Context>,
    last_ticket: u64,
    /// The calls that wait for the core's outcome.
    unresolved: BTreeMap<Ticket, Call>,
    /// The committed calls that wait for their entry to be applied.
    unapplied: BTreeMap<Index, Call>,
    /// The contents of the snapshot whose message the core is handling.
    received: Option<Shard>,
}

impl Group {
    pub(crate) fn new(id: GroupId, raft: Raft, shard: Shard, context: Arc<Context>) -> Self {
        Self {
            id,
            raft,
            shard,
            context,
            last_ticket: 0,
            unresolved: BTreeMap::new(),
            unapplied: BTreeMap::new(),
            received: None,
        }
    }

    /// Returns when `Input::Wake` is due. Every step may change that.
    pub(crate) fn deadline(&self) -> Instant {
        self.context.started + self.raft.deadline().since(Time::ZERO)
    }

    pub(crate) fn on_call(&mut self, call: Call) {
        self.last_ticket += 1;
        let ticket = Ticket::new(self.last_ticket);
        let input = match &call.request {
            Request::Get { .. } => Input::Read(ticket, ReadMode::Confirmed),
            Request::Put(put) => Input::ProposeOne(ticket, put.encode()),
            Request::Change { change, .. } => Input::ChangeConfig(ticket, change.clone()),
        };

        self.unresolved.insert(ticket, call);
        self.step(input);
    }

    pub(crate) fn on_packet(&mut self, packet: Packet) {
        // The core asks to install a snapshot in this step, or never.
        self.received = packet.snapshot;
        self.step(Input::Message(packet.message));
        self.received = None;
    }

    pub(crate) fn step(&mut self, input: Input) {
        let now = Time::ZERO + self.context.started.elapsed();
        let mut actions = Vec::new();
        self.raft.step(now, input, &mut actions);

        for action in actions {
            self.execute(action);
        }
    }

    fn execute(&mut self, action: Action) {
        let group = self.id;
        let Context { network, storage, .. } = &*self.context;

        match action {
            Action::Send(message) => network.send(group, message),

            // These share a queue, so a read sees all earlier writes.
            Action::Persist(write) => storage.submit(group, Job::Persist(write)),
            Action::ReadLog(read) => storage.submit(group, Job::Read(read)),
            Action::Compact(upto) => storage.submit(group, Job::Compact(upto)),

            Action::Apply(entries) => entries.iter().for_each(|entry| self.apply(entry)),
            Action::Resolved(ticket, outcome) => self.resolve(ticket, outcome),

            Action::SendSnapshot(request) => {
                let message = request.message(self.shard.applied.clone());
                network.send_snapshot(group, message, self.shard.clone());
            }
            Action::InstallSnapshot(_) => self.install_snapshot(),

            Action::RoleChanged(change) if change.role == RoleKind::Leader => {
                println!("  {} leads group {group}", self.raft.config().id);
            }
            Action::Trace(Event::MessageDropped {
                reason: DropReason::ConflictsWithCommitted,
                from,
            }) => panic!("{from} leads group {group}, but has lost committed entries"),

            // The network connects on demand, so it need not know the members.
            Action::ConfigChanged(_) | Action::RoleChanged(_) | Action::Trace(_) => {}
        }
    }

    fn resolve(&mut self, ticket: Ticket, outcome: Outcome) {
        let call = self.unresolved.remove(&ticket).expect("each ticket has one outcome");
        match (outcome, &call.request) {
            // The shard has applied every entry that the read must see.
            (Outcome::ReadAt(_), &Request::Get { key }) => call.respond(Ok(self.shard.get(key))),

            // The entry's `Apply` comes later, unless a snapshot has included it.
            (Outcome::Committed(at), _) if at.index > self.shard.applied.at.index => {
                self.unapplied.insert(at.index, call);
            }

            // An earlier attempt has made this change.
            (Outcome::Rejected(Rejection::NoChange), _) => call.respond(Ok(None)),

            (Outcome::Rejected(why), _) => call.respond(Err(Failure::Rejected(why))),
            _ => call.respond(Err(Failure::NoResult)),
        }
    }

    fn apply(&mut self, entry: &Entry) {
        let index = entry.at.index;
        let result = self.shard.apply(entry);
        if let Some(call) = self.unapplied.remove(&index) {
            call.respond(Ok(result));
        }

        // The log may be compacted only when the shard that replaces it is durable.
        if index.get().is_multiple_of(SAVE_INTERVAL) {
            self.save_then(Input::Compact { upto: index, keep: KEPT_ENTRIES });
        }
    }

    fn install_snapshot(&mut self) {
        self.shard = self.received.take().expect("a snapshot's message comes with its contents");
        self.save_then(Input::SnapshotInstalled(true));
        self.context.snapshots_installed.fetch_add(1, Ordering::Relaxed);

        // These commands took effect, but this host will never compute their results.
        for call in std::mem::take(&mut self.unapplied).into_values() {
            call.respond(Err(Failure::NoResult));
        }
    }

    /// Saves the shard. The core gets `response` when that is durable.
    fn save_then(&self, response: Input) {
        self.context.storage.submit(self.id, Job::Save { shard: self.shard.clone(), response });
    }
}

/// A request, and the client that waits for it.
pub(crate) struct Call {
    pub(crate) request: Request,
    pub(crate) client: oneshot::Sender<Response>,
}

impl Call {
    fn respond(self, response: Response) {
        // The client may have timed out.
        let _ = self.client.send(response);
    }
}

pub(crate) type Response = Result<Option<String>, Failure>;

#[derive(Debug)]
pub(crate) enum Failure {
    /// The request had no effect. Usually, another host leads the group.
    Rejected(Rejection),
    /// The request may or may not have taken effect.
    NoResult,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(why) => why.fmt(f),
            Self::NoResult => f.write_str("the result of the request is unknown"),
        }
    }
}

impl std::error::Error for Failure {}
