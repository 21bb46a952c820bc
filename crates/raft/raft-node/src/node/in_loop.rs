//! [`InLoop`]: the part of a [`Node`](super::Node) that runs in the event loop.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use raft_core::{
    ClusterConfig, Command, Message, NodeId, Raft, Rejection, RoleChange, RoleKind, Status, Time,
};
use raft_driver::replica::{
    Application, Call, ClusterVersion, CommandClass, NodeStatus, RequestError,
};

use super::changes::Published;
use super::dispatcher::Waiter;
use super::envelope::{Envelope, Purpose, shortfall};
use super::forwarding::Verdict;
use super::levels::{ENVELOPES, Levels, Obstacle, level_of};
use super::member::NodeCommand;
use super::rejoin_filter::RejoinFilter;
use super::ticker::Ticker;
use crate::state::store::StateStore;

/// A request that changes no state.
#[derive(Clone, Copy, Debug)]
pub(super) enum Query {
    /// Read the state.
    Read,
    /// Return the status of the node.
    Status,
    /// Respond that the leadership was transferred.
    Transferred,
}

/// A response of the event loop itself.
#[derive(Debug)]
pub(super) enum Response {
    Failed(RequestError),
    /// A command may not enter the log, because of a member's feature level.
    Unsupported(Verdict),
    /// The status does not wait for the apply thread, which may be saving or hang.
    Status(Box<NodeStatus>),
}

/// What the apply thread tells the loop.
#[derive(Debug)]
pub(super) enum Notice {
    /// A node with an empty log may not know the state with which the founders began, so the log
    /// alone would give it another state.
    NeedsSnapshots,
    /// Whether the idempotency keys of a [`TypedState`](crate::TypedState) exceed their space.
    KeysFull(bool),
}

pub(super) struct InLoop<S> {
    /// The random name that this node gives the timeline if it founds the cluster.
    timeline: u64,
    /// The record of the [first state](super::first_state), which this node logs if it founds the
    /// cluster.
    first_state: Vec<u8>,
    is_founding: bool,
    needs_snapshots: bool,
    rejoins: RejoinFilter,
    levels: Levels,
    ticker: Ticker,
    published: Arc<Published>,
    state: PhantomData<fn(S)>,
}

impl<S: StateStore> InLoop<S> {
    pub(super) fn new(
        timeline: u64,
        first_state: Vec<u8>,
        levels: Levels,
        published: Arc<Published>,
    ) -> Self {
        Self {
            timeline,
            first_state,
            is_founding: false,
            needs_snapshots: false,
            rejoins: RejoinFilter::default(),
            levels,
            ticker: Ticker::default(),
            published,
            state: PhantomData,
        }
    }

    /// Checks that every member can read a command.
    fn check_members(
        &mut self,
        command: &[u8],
        status: &dyn Fn() -> NodeStatus,
    ) -> Result<(), Response> {
        let (Some(envelope), _) = Envelope::open(command) else { return Ok(()) };
        if !self.levels.has_reached(envelope.level) {
            self.check_raise(envelope.level, &status().raft)?;
        }

        self.ticker.has_command |= envelope.is_typed();
        Ok(())
    }

    /// Checks that a command may raise the level of the cluster.
    fn check_raise(&self, level: u32, raft: &Status) -> Result<(), Response> {
        // A follower rejects the command here, as it could be elected before the core sees it.
        if raft.role != RoleKind::Leader {
            let why = Rejection::NotLeader { leader: raft.leader };
            return Err(Response::Failed(RequestError::Rejected(why)));
        }

        let verdict = match self.levels.obstacle(level, raft) {
            None => return Ok(()),
            Some(Obstacle::Outdated(member, has)) => {
                Verdict::Unreadable { member: member.get(), reason: shortfall(has, level) }
            }
            Some(Obstacle::Silent(member)) => Verdict::Silent { member: member.get() },
        };
        Err(Response::Unsupported(verdict))
    }

    /// Returns the first command of a cluster.
    fn founding_command(&mut self) -> Option<Command> {
        let first_state = std::mem::take(&mut self.first_state);
        let command = NodeCommand::timeline(self.timeline, &first_state).encode().ok()?;

        // A new cluster begins at the level of its founders, so that one of them may fail before
        // the first command.
        let level = self.levels.of_founders(level_of(S::VERSION));
        Envelope { level, purpose: Purpose::Plain }.seal(&command).ok()
    }
}

impl<S: StateStore> Application for InLoop<S> {
    type Waiter = Waiter<S>;
    type Query = Query;
    type Error = Response;
    type Notice = Notice;

    fn explain(&self, why: RequestError) -> Response {
        Response::Failed(why)
    }

    /// Redirects a read after nine tenths of its timeout. A read runs the program's code on this
    /// node's state, so it waits for that. But programs rely on the error that names the leader,
    /// which must arrive before the request times out.
    fn redirect_after(&self, _: &Query, timeout: Duration) -> Duration {
        timeout / 10 * 9
    }

    /// Treats the record of a member as maintenance. A member with a full disk must be replaceable.
    fn classify(&self, command: &[u8]) -> CommandClass {
        match NodeCommand::decode(command) {
            Ok(NodeCommand::Record { .. }) => CommandClass::Maintenance,
            _ => CommandClass::Ordinary,
        }
    }

    fn check(
        &mut self,
        call: &mut Call<Query>,
        status: &dyn Fn() -> NodeStatus,
    ) -> Result<(), Response> {
        match call {
            Call::Local(Query::Status) => Err(Response::Status(Box::new(status()))),
            Call::Write(command) => self.check_members(command, status),
            _ => Ok(()),
        }
    }

    fn notice(&mut self, notice: Notice) {
        match notice {
            Notice::NeedsSnapshots => self.needs_snapshots = true,
            Notice::KeysFull(is_full) => self.ticker.is_full = is_full,
        }
    }

    fn needs_snapshots(&self) -> bool {
        self.needs_snapshots || self.rejoins.is_snapshot_awaited
    }

    fn admits_message(&mut self, message: &Message, raft: &Raft) -> bool {
        !S::IS_DURABLE || self.rejoins.admits(message, raft)
    }

    fn introduced(&mut self, peer: NodeId, feature_level: u32) {
        self.levels.on_introduced(peer, feature_level);
    }

    fn cluster_changed(&mut self, cluster: ClusterVersion) {
        self.levels.on_raised(cluster.feature_level);
    }

    fn role_changed(&mut self, RoleChange { role, term, leader }: RoleChange) {
        self.published.update(|it| {
            it.role = role;
            it.term = term;
            it.leader = leader;
        });
    }

    fn founds(&mut self) {
        self.is_founding = true;
    }

    fn leads(&mut self) {
        self.ticker.on_elected();
    }

    fn due_command(&mut self, now: Time, _: &ClusterConfig) -> Option<Command> {
        // Each command is put in front of the earlier ones, and the founding must come first.
        if let Some(typed) = S::TYPED
            && let Some((elapsed, is_full)) = self.ticker.due(now)
        {
            let tick = NodeCommand::for_state(&(typed.tick)(elapsed, is_full)?);
            return Envelope { level: ENVELOPES, purpose: Purpose::Plain }.seal(&tick).ok();
        }

        // Only a leader without any command in its log founds, so no log gets two timelines.
        if std::mem::take(&mut self.is_founding) { self.founding_command() } else { None }
    }
}

impl<S> fmt::Debug for InLoop<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InLoop")
    }
}
