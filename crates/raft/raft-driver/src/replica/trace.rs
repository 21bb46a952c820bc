//! [`Traces`]: records when a write reaches each disk, is committed and is applied, for a client
//! that has asked for a trace.
//!
//! All times are by the clock of the leader, from the moment when it proposes the write. A follower
//! responds when the write is on its disk, so its time includes the round trip.

use std::time::Duration;

use raft_core::{Index, NodeId, Status, Ticket, Time};

use super::Deadline;

/// The maximum number of concurrent traces. Each costs time in every iteration.
const MAX_TRACES: usize = 16;

/// When a write that was never applied is forgotten. Its client has its response by then.
const FORGET_AFTER: Duration = Duration::from_mins(1);

/// A stage of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteStage {
    /// What happened.
    pub event: StageEvent,
    /// The time since the proposal.
    pub after: Duration,
}

/// What happens to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageEvent {
    /// The write is on the disk of this node.
    Durable(NodeId),
    /// A majority has it on disk.
    Committed,
    /// The leader passes it to its state machine.
    Applied,
}

/// The writes that are followed.
#[derive(Debug)]
pub(super) struct Traces<W, Q> {
    traces: Vec<Trace<W, Q>>,
    /// How long a committed write waits for the last followers.
    grace: Duration,
}

#[derive(Debug)]
struct Trace<W, Q> {
    ticket: Ticket,
    index: Index,
    begun: Time,
    stages: Vec<WriteStage>,
    /// The client that waits for the stages, once the write is committed.
    client: Option<Waiting<W, Q>>,
}

/// A client that waits for the stages of its write.
#[derive(Debug)]
pub(super) struct Waiting<W, Q> {
    pub(super) waiter: W,
    pub(super) query: Q,
    pub(super) deadline: Deadline,
}

impl<W, Q> Traces<W, Q> {
    pub(super) fn new(grace: Duration) -> Self {
        Self { traces: Vec::new(), grace }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.traces.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.traces.len() >= MAX_TRACES
    }

    /// Follows the write that was proposed now, with this index.
    pub(super) fn begin(&mut self, ticket: Ticket, index: Index, now: Time) {
        self.traces.push(Trace { ticket, index, begun: now, stages: Vec::new(), client: None });
    }

    /// Notes that a write is committed, and who waits for its stages.
    pub(super) fn committed(&mut self, ticket: Ticket, client: Waiting<W, Q>) {
        if let Some(trace) = self.traces.iter_mut().find(|trace| trace.ticket == ticket) {
            trace.client = Some(client);
        }
    }

    /// Forgets a write that was not committed, or whose client has its response.
    pub(super) fn forget(&mut self, ticket: Ticket) {
        self.traces.retain(|trace| trace.ticket != ticket);
    }

    /// Notes the new stages of all writes. Returns those that are complete.
    #[cold]
    pub(super) fn observe(
        &mut self,
        now: Time,
        status: &Status,
    ) -> Vec<(Waiting<W, Q>, Index, Vec<WriteStage>)> {
        let grace = self.grace;
        for trace in &mut self.traces {
            note_stages(&mut trace.stages, trace.index, now.since(trace.begun), status);
        }

        let done = self.traces.extract_if(.., |trace| trace.is_done(now, grace, status));
        done.filter_map(|trace| Some((trace.client?, trace.index, trace.stages))).collect()
    }

    /// Returns the clients that still wait, for a node that stops.
    pub(super) fn take_all(&mut self) -> Vec<Waiting<W, Q>> {
        std::mem::take(&mut self.traces).into_iter().filter_map(|trace| trace.client).collect()
    }
}

impl<W, Q> Trace<W, Q> {
    fn is_done(&self, now: Time, grace: Duration, status: &Status) -> bool {
        let applied = self.stages.iter().find(|stage| stage.event == StageEvent::Applied);
        // A write that another leader has replaced in the log is never applied.
        let Some(applied) = applied else { return now.since(self.begun) >= FORGET_AFTER };

        // The wait is limited: a follower may be down, and a former leader hears from none.
        let everywhere = status.peers.iter().all(|peer| peer.matched >= self.index);
        everywhere || now.since(self.begun) >= applied.after + grace
    }
}

/// Adds the stages that the entry at `index` has newly reached, `after` its proposal.
pub(super) fn note_stages(
    stages: &mut Vec<WriteStage>,
    index: Index,
    after: Duration,
    status: &Status,
) {
    let followers = status.peers.iter().map(|peer| (peer.id, peer.matched));
    let disks = followers.chain([(status.id, status.durable)]);
    let mut events: Vec<StageEvent> = disks
        .filter(|(_, durable)| *durable >= index)
        .map(|(id, _)| StageEvent::Durable(id))
        .collect();
    events.extend((status.commit >= index).then_some(StageEvent::Committed));
    events.extend((status.handed_out >= index).then_some(StageEvent::Applied));

    for event in events {
        if stages.iter().all(|stage| stage.event != event) {
            stages.push(WriteStage { event, after });
        }
    }
}
