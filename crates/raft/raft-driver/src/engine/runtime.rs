//! [`Runtime`]: the event loop's interface to the log, the network and the apply thread.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use raft_core::{ClusterConfig, Index, Message, NodeId, ReadLog, Write};
use raft_net_tcp::SnapshotSender;

use crate::replica::{Application, ApplyWork, ClusterVersion};

/// Executes the replica's effects. It is called on the event loop's thread, so no method may block
/// on a disk or a socket.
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
    /// Discards the received snapshot.
    fn discard_snapshot(&self);
    /// Sets the feature level and timeline that connections to other nodes must agree on.
    fn follow_cluster(&self, cluster: ClusterVersion);
    /// Connects to these nodes, at these addresses, and to no others.
    fn follow_peers(&self, peers: BTreeMap<NodeId, String>);
    /// Notes the latest configuration, so that other nodes can be told who votes.
    fn follow_members(&self, _members: &Arc<ClusterConfig>) {}
    /// Queues work for the apply thread.
    fn apply(&self, work: ApplyWork<A>);
    /// Sends error responses for failed requests.
    fn fail(&self, failures: Vec<(A::Waiter, A::Error)>);
    /// Returns the snapshot sender, so that the loop can track transfers. Without one, the transfer
    /// rate does not adapt to the write load, and the core's timeout for snapshots applies.
    fn snapshot_sender(&self) -> Option<SnapshotSender> {
        None
    }
    /// Returns the total size of the entries that the apply thread has applied, if it is known: see
    /// [`Replica::note_applied`](crate::replica::Replica::note_applied).
    fn applied_bytes(&self) -> Option<u64> {
        None
    }
}
