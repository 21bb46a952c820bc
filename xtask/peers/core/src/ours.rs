//! Drives `raft-core`.

use std::mem;

use raft_core::{
    Action, Boot, ClusterConfig, Command, Config, Input, NodeId, Outcome, Raft, RoleKind, Ticket,
    Time, Write,
};

use crate::Cluster;

/// A cluster of `raft-core`, with its default limits.
#[derive(Debug)]
pub struct RaftCore {
    nodes: Vec<Node>,
    /// An empty queue, which `settle` swaps with the queue of a node.
    actions: Vec<Action>,
    command: Command,
    committed: usize,
    /// Number of commands that the leader has applied.
    applied: usize,
}

#[derive(Debug)]
struct Node {
    core: Raft,
    actions: Vec<Action>,
}

impl Node {
    fn start(id: NodeId, nodes: &[NodeId]) -> Self {
        let boot = Boot::new(ClusterConfig::of_voters(nodes.iter().copied()));
        let core = Raft::restore(Config::new(id), boot, Time::ZERO);
        Self { core: core.expect("the configuration is valid"), actions: Vec::new() }
    }

    /// Steps with a clock that does not tick.
    fn step(&mut self, input: Input) {
        self.core.step(Time::ZERO, input, &mut self.actions);
    }
}

impl Cluster for RaftCore {
    fn start(nodes: u64, command_bytes: usize) -> Self {
        let ids: Vec<_> = (1..=nodes).map(NodeId::new).collect();
        let command = vec![7_u8; command_bytes].into();
        let nodes = ids.iter().map(|id| Node::start(*id, &ids)).collect();
        let mut cluster = Self { nodes, actions: Vec::new(), command, committed: 0, applied: 0 };

        cluster.nodes.iter_mut().for_each(|node| node.step(Input::Wake));
        cluster.settle();

        cluster.nodes[0].step(Input::Campaign);
        cluster.settle();
        assert_eq!(cluster.nodes[0].core.status().role, RoleKind::Leader);
        cluster
    }

    fn commit(&mut self, depth: usize) {
        self.committed = 0;
        self.applied = 0;

        let ticket = Ticket::new(7);
        let command = self.command.clone();
        self.nodes[0].step(match depth {
            1 => Input::ProposeOne(ticket, command),
            _ => Input::Propose(vec![(ticket, command); depth]),
        });

        self.settle();
        assert_eq!((self.committed, self.applied), (depth, depth));
    }
}

impl RaftCore {
    /// Executes the actions of all nodes until there are none left.
    fn settle(&mut self) {
        let mut actions = mem::take(&mut self.actions);
        while let Some(node) = self.nodes.iter().position(|node| !node.actions.is_empty()) {
            // Swapping with the empty queue avoids an allocation.
            mem::swap(&mut self.nodes[node].actions, &mut actions);
            for action in actions.drain(..) {
                self.carry_out(node, action);
            }
        }
        self.actions = actions;
    }

    fn carry_out(&mut self, node: usize, action: Action) {
        match action {
            Action::Send(message) => {
                let to = usize::try_from(message.to.get() - 1).expect("nodes are few");
                self.nodes[to].step(Input::Message(message));
            }
            Action::Persist(Write { id, .. }) => self.nodes[node].step(Input::Persisted(id)),
            Action::Apply(entries) if node == 0 => self.applied += entries.len(),
            Action::Resolved(_, Outcome::Committed(_)) => self.committed += 1,
            Action::Resolved(_, outcome) => panic!("a proposal ended as {outcome:?}"),
            Action::ReadLog(read) => panic!("{read:?} should be in memory"),
            _ => {}
        }
    }
}
