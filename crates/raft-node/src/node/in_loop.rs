//! [`InLoop`]: the part of a [`Node`](super::Node) that runs in the event loop.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use raft_core::{ClusterConfig, Command, Index, NodeId, PeerStatus, RoleChange, RoleKind, Time};

use super::changes::Published;
use super::dispatcher::Waiter;
use super::forwarding::Verdict;
use crate::member::{FEATURE_LEVEL, NodeCommand};
use crate::replica::{
    Application, Call, ClusterVersion, CommandClass, NodeStatus, RequestError, is_running,
};
use crate::state_store::StateStore;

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
    /// A submitted command may not enter the log, because of a member's release.
    Unsupported(Verdict),
    /// The status does not wait for the apply thread, which may be saving or hang.
    Status(Box<NodeStatus>),
}

/// The cluster has got a new member. It does not know the state with which the founders began, so
/// the log alone would give it another state.
#[derive(Debug)]
pub(super) struct NeedsSnapshots;

pub(super) struct InLoop<S> {
    /// The random name that this node gives the timeline if it founds the cluster.
    timeline: u64,
    is_founding: bool,
    needs_snapshots: bool,
    /// The feature levels of the peers, until all members are known to read submitted commands.
    levels: Option<BTreeMap<NodeId, u32>>,
    published: Arc<Published>,
    state: PhantomData<fn(S)>,
}

impl<S> InLoop<S> {
    pub(super) fn new(
        timeline: u64,
        may_have_old_members: bool,
        published: Arc<Published>,
    ) -> Self {
        Self {
            timeline,
            is_founding: false,
            needs_snapshots: false,
            levels: may_have_old_members.then(BTreeMap::new),
            published,
            state: PhantomData,
        }
    }

    /// Checks that every member can read a submitted command. Applying the first one raises the
    /// cluster's feature level, and from then on the network rejects earlier releases.
    fn check_members(&self, status: &dyn Fn() -> NodeStatus) -> Result<(), Response> {
        let Some(levels) = &self.levels else { return Ok(()) };
        let raft = status().raft;
        let others = raft.cluster.members().filter(|id| *id != raft.id);
        let known: Vec<_> = others.map(|id| levels.get(&id)).collect();
        // A member that is down may return with an earlier release than it has announced.
        let responds = |it: &PeerStatus| it.matched > Index::ZERO && is_running(it.id, &raft);
        if raft.role != RoleKind::Leader {
            Err(Response::Unsupported(Verdict::NotLeader))
        } else if known.iter().flatten().any(|level| **level < FEATURE_LEVEL) {
            Err(Response::Unsupported(Verdict::OldMember))
        } else if known.contains(&None) || !raft.peers.iter().all(responds) {
            Err(Response::Unsupported(Verdict::UnmetMember))
        } else {
            Ok(())
        }
    }
}

impl<S: StateStore> Application for InLoop<S> {
    type Waiter = Waiter<S>;
    type Query = Query;
    type Error = Response;
    type Notice = NeedsSnapshots;

    fn explain(&self, why: RequestError) -> Response {
        Response::Failed(why)
    }

    /// A member with a full disk must be replaceable.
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
            Call::Write(command) if NodeCommand::is_submitted(command) => {
                self.check_members(status)
            }
            _ => Ok(()),
        }
    }

    fn notice(&mut self, NeedsSnapshots: NeedsSnapshots) {
        self.needs_snapshots = true;
    }

    fn needs_snapshots(&self) -> bool {
        self.needs_snapshots
    }

    fn introduced(&mut self, peer: NodeId, feature_level: u32) {
        if let Some(levels) = &mut self.levels {
            levels.insert(peer, feature_level);
        }
    }

    fn cluster_changed(&mut self, cluster: ClusterVersion) {
        self.levels.take_if(|_| cluster.feature_level >= FEATURE_LEVEL);
    }

    fn role_changed(&mut self, RoleChange { role, term, leader }: RoleChange) {
        self.published.update(|it| (it.role, it.term, it.leader) = (role, term, leader));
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

impl<S> fmt::Debug for InLoop<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InLoop")
    }
}
