//! [`Asked`]: a request to a node, and its outcome.

use raft_core::{Index, NodeId, Position};

use crate::linearizability::Answer;
use crate::machine::Command;

/// One operation. Its number is both its ticket and its index in the list of all operations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub(crate) by: Asker,
    pub(crate) what: What,
    pub(crate) node: NodeId,
    /// The incarnation of that node: how often the node had started.
    pub(crate) start: u64,
    /// The step in which the operation was invoked.
    pub(crate) at: u64,
    /// The commit index of the cluster when the operation was invoked.
    pub(crate) floor: Index,
    pub(crate) fate: Fate,
    /// Whether the operation's entry is committed, even if the client has not been told.
    pub(crate) is_committed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Read(u8),
    Write(Command),
    /// A membership change. The operator keeps the [`ConfigChange`](raft_core::ConfigChange).
    Change,
    Transfer(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// This client, who waits.
    Client(usize),
    /// A client who waits no longer.
    Gone,
    /// A client that can reach only one node, and keeps reading there without waiting.
    Stranded,
    /// The operator, who never waits.
    Operator,
    /// The simulator itself.
    Probe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Open,
    /// The write is committed, but the node that received it has yet to apply it.
    Committed(Position),
    Answered(Answer),
    /// The membership change or leadership transfer has succeeded.
    Done,
    /// The node has reported that the operation has no effect, and never will.
    Refused,
    /// The outcome will never be reported, for example because the node has crashed.
    Lost,
}

impl Asked {
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.fate, Fate::Open | Fate::Committed(_))
    }
}

/// Where and when an operation is invoked. See [`Asked`] for the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occasion {
    pub(crate) node: NodeId,
    pub(crate) start: u64,
    pub(crate) at: u64,
    pub(crate) floor: Index,
}

impl Occasion {
    pub(crate) fn ask(self, by: Asker, what: What) -> Asked {
        let Self { node, start, at, floor } = self;
        Asked { by, what, node, start, at, floor, fate: Fate::Open, is_committed: false }
    }
}
