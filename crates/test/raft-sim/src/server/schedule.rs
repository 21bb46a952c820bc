//! [`Schedule`]: the future events of a simulation, in the order of their times.

use raft_core::{Message, Time};

use super::faults::FaultEnd;

#[derive(Debug)]
pub(super) enum ScheduledEvent {
    /// A message between nodes arrives.
    Arrival {
        message: Message,
        sent: Time,
    },
    /// A node takes its next step, unless the incarnation `start` has exited.
    Step {
        /// The index of the node.
        at: usize,
        start: u64,
        step: Step,
    },
    /// This client sends its next request.
    Ask(usize),
    /// This watcher fetches its responses.
    Watch(usize),
    /// This mirror takes its turn.
    Mirror(usize),
    /// The client of this request waits no longer.
    ClientTimeout(usize),
    /// The next piece of a snapshot arrives.
    Piece(u64),
    /// The operator changes the members.
    Operate,
    /// The operator changes a cluster setting.
    Configure,
    /// The operator changes a quota by prefix.
    ChangeQuota,
    /// The administrator changes the users.
    Administer,
    /// The next node gets the current release.
    Upgrade,
    /// A fault is injected.
    Strike,
    FaultEnd(FaultEnd),
    /// The simulator checks whether the cluster has recovered.
    Probe,
}

/// A unit of work that a real server does on one of its threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The timer of the loop goes off, unless it was set again.
    Wake(Time),
    /// The log thread serves its queued requests.
    Log,
    /// The log checks whether a full disk has free space again.
    CheckSpace,
    /// Another thread wakes up, unless its timer was set again.
    Timer(Timer, Time),
    /// A client reads the large response to this request.
    Fetch(u64),
}

/// The work of the threads around the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// The apply thread drains its queue.
    Apply,
    /// The idle apply thread checks the state, and does a slice of background work.
    Check,
    /// A reader thread finishes a read that needed the disk.
    Read,
    /// The password thread takes a step.
    Password,
    /// The watch hub takes a step.
    Hub,
    /// The store's writer makes the state durable, or checks for free space.
    Save,
}

pub(super) type Schedule = raft_node_sim::parts::schedule::Schedule<ScheduledEvent>;
