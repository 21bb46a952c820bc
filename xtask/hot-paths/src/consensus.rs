//! raft-core: three nodes on one thread, with disks and a network that take no time.

use std::mem;

use raft_core::{
    Action, Boot, ClusterConfig, Command, Config, Input, NodeId, Raft, RoleKind, Ticket, Time,
    Write,
};

use crate::samples;

/// Proposes a batch of `depth` puts in each step. The step ends when all nodes have committed and
/// applied them.
pub(crate) fn commit(depth: usize) -> Box<dyn FnMut()> {
    let mut cluster = Cluster::start();
    let command = Command::from(samples::put(1));

    Box::new(move || {
        let ticket = Ticket::new(7);
        let command = command.clone();
        cluster.nodes[0].step(match depth {
            1 => Input::ProposeOne(ticket, command),
            _ => Input::Propose(vec![(ticket, command); depth]),
        });

        cluster.settle();
        assert_eq!(mem::take(&mut cluster.applied), depth, "the leader has applied them");
    })
}

struct Cluster {
    nodes: [Node; 3],
    /// An empty queue, which [`Cluster::settle`] swaps with the queue of a node.
    actions: Vec<Action>,
    /// Number of entries that the leader has applied since the last check.
    applied: usize,
}

struct Node {
    core: Raft,
    actions: Vec<Action>,
}

impl Node {
    fn step(&mut self, input: Input) {
        self.core.step(Time::ZERO, input, &mut self.actions);
    }
}

impl Cluster {
    /// Starts a cluster whose first node leads.
    fn start() -> Self {
        let ids = [1, 2, 3].map(NodeId::new);
        let nodes = ids.map(|id| {
            let boot = Boot::new(ClusterConfig::of_voters(ids));
            let core = Raft::restore(Config::new(id), boot, Time::ZERO);
            Node { core: core.expect("the configuration fits"), actions: Vec::new() }
        });
        let mut cluster = Self { nodes, actions: Vec::new(), applied: 0 };

        cluster.nodes.iter_mut().for_each(|node| node.step(Input::Wake));
        cluster.nodes[0].step(Input::Campaign);
        cluster.settle();
        assert_eq!(cluster.nodes[0].core.status().role, RoleKind::Leader);

        cluster.applied = 0;
        cluster
    }

    /// Executes the actions of all nodes until there are none left.
    fn settle(&mut self) {
        let mut actions = mem::take(&mut self.actions);
        while let Some(node) = self.nodes.iter().position(|node| !node.actions.is_empty()) {
            // Swapping with the empty queue avoids an allocation.
            mem::swap(&mut self.nodes[node].actions, &mut actions);
            for action in actions.drain(..) {
                self.execute(node, action);
            }
        }
        self.actions = actions;
    }

    fn execute(&mut self, node: usize, action: Action) {
        match action {
            Action::Send(message) => {
                let to = usize::try_from(message.to.get() - 1).expect("nodes are few");
                self.nodes[to].step(Input::Message(message));
            }
            Action::Persist(Write { id, .. }) => self.nodes[node].step(Input::Persisted(id)),
            Action::Apply(entries) if node == 0 => self.applied += entries.len(),
            _ => {}
        }
    }
}
