//! Drives `raft-rs` as its documentation recommends: with its own storage in memory, a call for
//! each command, and the `Ready` loop of the crate documentation.
//!
//! This is the performance of a user who follows the manual, as [`crate::ours`] is for `raft-core`.
//!
//! * `MemStorage` keeps the log. The manual never truncates it. Here it is truncated now and then,
//!   to limit its memory.
//! * Each command is a separate proposal with its own bytes.
//! * As in the manual's example of five nodes, a node receives all messages before it is asked for
//!   a `Ready`.
//!
//! The settings make both libraries do the same work. Pre-vote and check-quorum are on, as always
//! in `raft-core`. Messages may be as large as in the example. Followers learn of a commit with the
//! next append (`skip_bcast_commit`): with the default, each commit would cost two more messages
//! and two responses, which takes 1.4 times as long at depth 1. The clock never ticks.

use std::fmt;

use raft::eraftpb::Entry;
use raft::storage::MemStorage;
use raft::{RawNode, StateRole};

use crate::Cluster;
use crate::raft_rs;

/// A cluster of `raft-rs`, driven as the manual recommends.
pub struct Documented {
    nodes: Vec<RawNode<MemStorage>>,
    command: Vec<u8>,
    /// Number of commands that the leader has applied, without the empty entry of its term.
    applied: usize,
}

/// Maximum length of a log before it is truncated.
const MAX_ENTRIES: u64 = 8192;

/// Maximum size of a message, as in the example of the manual.
const MAX_MESSAGE_BYTES: u64 = 1 << 30;

impl fmt::Debug for Documented {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Documented").field("nodes", &self.nodes.len()).finish_non_exhaustive()
    }
}

impl Cluster for Documented {
    fn start(nodes: u64, command_bytes: usize) -> Self {
        let voters: Vec<_> = (1..=nodes).collect();
        let storage = || MemStorage::new_with_conf_state((voters.clone(), vec![]));
        let node = |id: &u64| raft_rs::node(*id, MAX_MESSAGE_BYTES, storage());
        let nodes = voters.iter().map(node).collect();
        let mut cluster = Self { nodes, command: vec![7; command_bytes], applied: 0 };

        cluster.nodes[0].campaign().expect("a voter may campaign");
        cluster.settle();
        assert_eq!(cluster.nodes[0].raft.state, StateRole::Leader);
        cluster
    }

    fn commit(&mut self, depth: usize) {
        self.applied = 0;
        for _ in 0..depth {
            let proposed = self.nodes[0].propose(vec![], self.command.clone());
            proposed.expect("the leader takes proposals");
        }

        self.settle();
        assert_eq!(self.applied, depth);
    }
}

impl Documented {
    /// Executes the actions of all nodes until there are none left, one `Ready` at a time.
    fn settle(&mut self) {
        raft_rs::go_round(self.nodes.len(), |node| {
            let is_ready = self.nodes[node].has_ready();
            if is_ready {
                self.carry_out(node);
            }
            is_ready
        });
    }

    /// Handles one `Ready`, as the manual does.
    fn carry_out(&mut self, node: usize) {
        let mut ready = self.nodes[node].ready();
        raft_rs::deliver(&mut self.nodes, ready.take_messages());
        self.apply(node, ready.take_committed_entries());

        let storage = self.nodes[node].store().clone();
        storage.wl().append(ready.entries()).expect("entries follow each other");
        if let Some(hard_state) = ready.hs() {
            storage.wl().set_hardstate(hard_state.clone());
        }
        raft_rs::deliver(&mut self.nodes, ready.take_persisted_messages());

        let mut light = self.nodes[node].advance(ready);
        if let Some(commit) = light.commit_index() {
            storage.wl().mut_hard_state().set_commit(commit);
        }
        raft_rs::deliver(&mut self.nodes, light.take_messages());
        self.apply(node, light.take_committed_entries());
        self.nodes[node].advance_apply();
    }

    fn apply(&mut self, node: usize, entries: Vec<Entry>) {
        for entry in entries {
            if node == 0 && !entry.data.is_empty() {
                self.applied += 1;
            }
            if entry.index % MAX_ENTRIES == 0 {
                let mut storage = self.nodes[node].store().wl();
                storage.compact(entry.index).expect("what is applied is in the log");
            }
        }
    }
}
