//! What a message promises must be on its sender's disk before it leaves.

use raft_core::{Body, Index, Message, NodeId};

use super::{Oracle, Vote};
use crate::node::{Node, index_of};
use crate::show;
use crate::violation::{Checked, check};

impl Oracle {
    /// Checks a message that a node sends.
    pub(crate) fn sent(&mut self, nodes: &[Node], node_index: usize, message: &Message) -> Checked {
        let node = &nodes[node_index];
        let shown = || show::message(message);
        let is_addressed = message.from == node.id && message.to != node.id;
        check(is_addressed, "a message names its sender, and another node", shown)?;

        let newest = &node.storage.newest;
        let durable = &node.storage.durable;
        // The step that asks a learner may also win the pre-vote, and enter the term that it names.
        let is_overtaken = matches!(message.body, Body::PreVote { .. })
            && (message.term, newest.hard_state.vote) == (newest.hard_state.term, Some(node.id))
            && message.term == durable.hard_state.term.next();
        if is_overtaken {
            return Ok(());
        }

        let spoken = match message.body {
            // Pre-votes name a future term, which the sender has not entered.
            Body::PreVote { .. } | Body::PreVoteReply { granted: true } => newest.hard_state.term,
            _ => message.term,
        };
        check(spoken == newest.hard_state.term, "nothing is said in a term that is over", shown)?;
        check(spoken == durable.hard_state.term, "no term is told before it is durable", shown)?;

        match &message.body {
            Body::Vote { last } | Body::TransferVote { last } => {
                let is_durable = newest.holds(*last) && node.has_durably(*last);
                check(is_durable, "a candidate does not speak of what it could lose", shown)?;
                self.vote(node, message.from, Vote::Granted, message)
            }
            Body::VoteReply { granted: true } => {
                self.vote(node, message.to, Vote::Granted, message)
            }
            // The response to a pre-vote looks the same, but promises nothing. A reservation that
            // is sent before it is durable is not recorded either, so it elects nobody.
            Body::Recover { id: 0, .. } if durable.hard_state.vote == Some(message.to) => {
                self.vote(node, message.to, Vote::Reserved, message)
            }
            Body::Append { prev, entries, commit } => {
                let holds = |at| newest.holds(at) || at.index < newest.start().index;
                let is_own = holds(*prev) && entries.iter().all(|entry| holds(entry.at));
                check(is_own, "a leader sends its own log", shown)?;
                check(*commit <= self.commit(), "nothing uncommitted is told as committed", shown)
            }
            Body::Appended { matched } => self.acknowledged(nodes, node, message, *matched),
            Body::Snapshot(_) => check(false, "the driver sends the snapshots", shown),
            Body::Heartbeat { commit, .. } => {
                let receiver = &nodes[index_of(message.to)];
                let log = &receiver.storage.durable;
                let held = log.last().index.max(receiver.saved.applied.index);
                // A receiver with a damaged log may lack entries that it has acknowledged.
                let is_excused = receiver.is_recovering() || log.hard_state.recovering;
                let is_held = is_excused || held >= *commit;
                check(is_held, "a heartbeat commits what its receiver holds", shown)
            }
            _ => Ok(()),
        }
    }

    /// Checks that a vote is durable, and is the node's only vote in that term.
    fn vote(&mut self, node: &Node, candidate: NodeId, vote: Vote, message: &Message) -> Checked {
        let shown = || show::message(message);
        let is_durable = node.storage.durable.hard_state.vote == Some(candidate);
        check(is_durable, "no vote is told before it is durable", shown)?;

        let (first, told) = self.votes.entry((node.id, message.term)).or_insert((candidate, vote));
        // A vote that was granted before the log was damaged stays granted.
        *told = vote.max(*told);
        check(*first == candidate, "one vote a node and term", || {
            format!("{} voted for {first}, and now {}", node.id, shown())
        })
    }

    /// Checks that acknowledged entries are durable, and match the leader's log.
    fn acknowledged(
        &self,
        nodes: &[Node],
        node: &Node,
        message: &Message,
        matched: Index,
    ) -> Checked {
        let shown = || show::message(message);
        let newest = &node.storage.newest;
        if matched < newest.start().index {
            return check(matched <= self.commit(), "what is acknowledged is durable", shown);
        }

        let promised = newest.position(matched).filter(|at| node.has_durably(*at));
        let Some(promised) = promised else {
            return check(false, "what is acknowledged is durable", shown);
        };

        let leader = &nodes[index_of(message.to)];
        let leads = leader.seen.leads && leader.seen.led == message.term;
        let log = &leader.storage.newest;
        let is_equal = log.holds(promised) || matched < log.start().index;
        check(!leads || is_equal, "what is acknowledged is the leader's", shown)
    }
}
