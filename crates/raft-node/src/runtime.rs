//! [`Runtime`]: what the event loop does to the world.

use std::collections::BTreeMap;
use std::fmt::Debug;

use raft_core::{Index, Message, NodeId, ReadLog, Write};
use raft_net_tcp::SnapshotSender;

use crate::replica::{Application, ApplyWork, ClusterVersion};

/// Carries out the effects of the replica. The thread of the event loop calls it, so no method may
/// wait for a disk or a socket.
pub trait Runtime<A: Application>: Debug + Send {
    /// Sends a message to another node.
    fn send(&self, message: Message);
    /// Queues a write for the log.
    fn persist(&self, write: Write);
    /// Requests entries from the log.
    fn read_log(&self, read: ReadLog);
    /// Removes the entries up to this index from the log.
    fn compact(&self, upto: Index);
    /// Deletes the files that the log keeps for reuse, to free disk space.
    fn free_log_room(&self);
    /// Discards the snapshot that has arrived.
    fn discard_snapshot(&self);
    /// Sets the feature level and timeline that connections to other nodes must agree on.
    fn follow_cluster(&self, cluster: ClusterVersion);
    /// Connects to these nodes, at these addresses, and to no others.
    fn follow_peers(&self, peers: BTreeMap<NodeId, String>);
    /// Queues work for the apply thread.
    fn apply(&self, work: ApplyWork<A>);
    /// Answers requests that have failed.
    fn fail(&self, failures: Vec<(A::Waiter, A::Error)>);
    /// Returns the sender of snapshots, so that the loop can follow their progress. Without one,
    /// their rate does not adapt to writes, and the core's time limit for them applies.
    fn snapshot_sender(&self) -> Option<SnapshotSender> {
        None
    }
}
