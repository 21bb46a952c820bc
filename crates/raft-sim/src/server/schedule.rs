//! [`Schedule`]: what will happen, and when.

use raft_core::{Message, Time};

use super::faults::FaultEnd;

#[derive(Debug)]
pub(super) enum ScheduledEvent {
    /// A message arrives that was sent then.
    Arrival {
        message: Message,
        sent: Time,
    },
    /// The process of a node does its next step, if it is still this start of it.
    Step {
        at: usize,
        start: u64,
        step: Step,
    },
    Ask(usize),
    Watch(usize),
    /// The client of this request waits no longer.
    ClientTimeout(usize),
    /// The next piece of a snapshot arrives.
    Piece(u64),
    Operate,
    Configure,
    Administer,
    /// The next node gets the current release.
    Upgrade,
    Strike,
    FaultEnd(FaultEnd),
    /// It is looked whether the cluster has recovered.
    Probe,
}

/// What the real server has threads and clocks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The timer of the loop goes off, unless it was set again.
    Wake(Time),
    /// The log is done with what was handed to it.
    Log,
    /// The log looks whether a full disk has room.
    LookForRoom,
    /// Another thread wakes up, unless its timer was set again.
    Timer(Timer, Time),
    /// A client reads the large response to this request.
    Fetch(u64),
}

/// The work of the threads around the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// The apply thread comes to its queue.
    Apply,
    /// The idle apply thread checks the state, and does a slice of background work.
    Check,
    Read,
    Password,
    Hub,
    /// The state is written behind, or looks for room.
    Save,
}

pub(super) type Schedule = raft_node_sim::parts::schedule::Schedule<ScheduledEvent>;
