//! [`SilentPeers`]: bounds the work that a leader does for a peer that does not respond.
//!
//! Wasted work breaks no safety rule, and a cluster makes progress in spite of it. So no other
//! check notices it. Between two signs of life, and within one term, a peer may cause:
//!
//! 1. one snapshot;
//! 2. one window of appends ([`Limits`]), and one probe after its connection broke;
//! 3. a log read for each of those appends, one that a broken connection made useless, and one that
//!    failed.
//!
//! The step that handles a sign of life is not counted, because it may handle many.

use std::collections::BTreeMap;

use raft_core::{
    Action, Body, Input, Limits, Message, NodeId, Raft, ReadLog, ReadPurpose, SendSnapshot, Term,
};
use raft_node::low_level::Application;
use raft_node::replica::{ApplyWork, Effect, Event};

use super::violation::{Checked, check};

/// What each peer has cost one node since its last sign of life.
///
/// Show it everything that goes into a step of the node and comes out of it, and then call
/// [`end_step`](Self::end_step).
#[derive(Debug, Default)]
pub struct SilentPeers {
    term: Term,
    costs: BTreeMap<NodeId, Cost>,
    /// The peers that have given a sign of life in the current step.
    heard: Vec<NodeId>,
}

#[derive(Debug, Default)]
struct Cost {
    snapshots: usize,
    log_reads: usize,
    /// Only those with entries.
    appends: usize,
    bytes: usize,
    largest_append_bytes: usize,
}

impl SilentPeers {
    /// Observes an input of a core.
    pub fn observe_input(&mut self, input: &Input) {
        match input {
            Input::Message(message) => self.heard.push(message.from),
            Input::SnapshotSent { to, arrived: Some(_) } => self.heard.push(*to),
            _ => {}
        }
    }

    /// Observes an action of a core.
    pub fn observe_action(&mut self, action: &Action) {
        match action {
            Action::Send(message) => self.count_message(message),
            Action::ReadLog(read) => self.count_read(read),
            Action::SendSnapshot(request) => self.count_snapshot(request),
            _ => {}
        }
    }

    /// Observes an event for a replica.
    pub fn observe_event<A: Application>(&mut self, event: &Event<A>) {
        match event {
            Event::Message(message) => self.heard.push(message.from),
            Event::SnapshotSent { to, arrived: Some(_) } => self.heard.push(*to),
            _ => {}
        }
    }

    /// Observes an effect of a replica.
    pub fn observe_effect<A: Application>(&mut self, effect: &Effect<A>) {
        match effect {
            Effect::Send(message) => self.count_message(message),
            Effect::ReadLog(read) | Effect::Apply(ApplyWork::ReadLog(read)) => {
                self.count_read(read);
            }
            Effect::Apply(ApplyWork::SendSnapshot(request)) => self.count_snapshot(request),
            _ => {}
        }
    }

    /// Checks the bounds after a step of `raft`.
    ///
    /// # Errors
    ///
    /// If a peer has cost too much.
    pub fn end_step(&mut self, raft: &Raft) -> Checked {
        // A new leader knows nothing of its peers, and neither does one that adds a peer again.
        if self.term != raft.term() {
            self.term = raft.term();
            self.costs.clear();
        }
        self.costs.retain(|peer, _| raft.cluster().is_member(*peer) && !self.heard.contains(peer));
        self.heard.clear();

        let config = raft.config();
        self.costs.iter().try_for_each(|(peer, cost)| {
            check(cost.is_bounded(&config.limits), "a silent peer costs a bounded amount", || {
                format!("since {} last heard from {peer}: {cost:?}", config.id)
            })
        })
    }

    fn count_message(&mut self, message: &Message) {
        if let Body::Append { entries, .. } = &message.body
            && !entries.is_empty()
        {
            let cost = self.costs.entry(message.to).or_default();
            cost.appends += 1;
            cost.bytes += entries.size_bytes();
            cost.largest_append_bytes = cost.largest_append_bytes.max(entries.size_bytes());
        }
    }

    fn count_read(&mut self, read: &ReadLog) {
        if let ReadPurpose::Replicate(peer) = read.purpose {
            self.costs.entry(peer).or_default().log_reads += 1;
        }
    }

    fn count_snapshot(&mut self, request: &SendSnapshot) {
        self.costs.entry(request.to).or_default().snapshots += 1;
    }
}

impl Cost {
    fn is_bounded(&self, limits: &Limits) -> bool {
        // The append that fills the window may exceed it, and the probe comes on top.
        let max_bytes = limits.max_inflight_bytes.saturating_add(2 * self.largest_append_bytes);

        self.snapshots <= 1
            && self.appends <= limits.max_inflight_messages.saturating_add(1)
            && self.bytes <= max_bytes
            && self.log_reads <= self.appends + 2
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Boot, ClusterConfig, Config, Entry, Index, Payload, Position, Time};

    use super::*;

    const OWN: NodeId = NodeId::new(1);
    const PEER: NodeId = NodeId::new(2);

    fn append(size_bytes: usize) -> Action {
        let at = Position::new(Term::new(1), Index::new(1));
        let entries = Entry { at, payload: Payload::Command(vec![0; size_bytes].into()) }.into();
        let body = Body::Append { prev: Position::ORIGIN, entries, commit: Index::ZERO };
        Action::Send(Message { from: OWN, to: PEER, term: at.term, body })
    }

    #[test]
    fn each_kind_of_work_is_bounded_until_the_peer_responds() {
        let mut config = Config::new(OWN);
        config.limits.max_inflight_messages = 10;
        config.limits.max_inflight_bytes = 1000;
        let boot = Boot::new(ClusterConfig::of_voters([OWN, PEER]));
        let raft = Raft::restore(config, boot, Time::ZERO).unwrap();

        let term = Term::ZERO;
        let first = Index::new(1);
        let snapshot = SendSnapshot { from: OWN, to: PEER, term, at_least: first };
        let purpose = ReadPurpose::Replicate(PEER);
        let read = ReadLog { purpose, first, last: first, max_bytes: 1 };
        let reply = Message { from: PEER, to: OWN, term, body: Body::HeartbeatReply { round: 1 } };

        let mut peers = SilentPeers::default();
        for (action, allowed) in [
            (Action::SendSnapshot(snapshot), 1),
            (Action::ReadLog(read), 2),
            (append(1), 11),
            (append(2000), 2),
        ] {
            for count in 1..=allowed + 1 {
                peers.observe_action(&action);
                assert_eq!(peers.end_step(&raft).is_ok(), count <= allowed, "{count}: {peers:?}");
            }

            peers.observe_input(&Input::Message(reply.clone()));
            assert_eq!(peers.end_step(&raft), Ok(()));
        }
    }
}
