//! [`ClusterPin`]: the one cluster that a client talks to.
//!
//! 1. The first handshake fixes the cluster ID. Two clusters that were bootstrapped with the same
//!    flags share that ID, so the first timeline that the client learns is fixed too.
//! 2. From then on, no request goes to a node with another timeline, or with none: that node may be
//!    about to bootstrap another cluster.
//! 3. A node that has no timeline at the handshake is asked for it. It responds ahead of the first
//!    result from a state with a timeline, so the client has no such result without the timeline.
//! 4. A password or a token goes only to a node that matches the pin.
//! 5. The pin never changes, because revisions, leases and write IDs mean nothing in another
//!    cluster. So a client that finds only nodes of another cluster fails with a permanent error.

use std::sync::{Arc, OnceLock};

use kv_proto::{AdminReply, RpcError, RpcReply, RpcResponse};

use crate::error::{ConnectionError, Error};

/// The ID of the request for the timeline. Other requests count up from 1.
pub(crate) const TIMELINE_REQUEST: u64 = u64::MAX;

/// The identity of a cluster, as far as it is known. Clones share it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterPin(Arc<Identity>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Identity {
    cluster_id: OnceLock<u64>,
    timeline: OnceLock<u64>,
}

/// Reason why a node is not accepted as one of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error("the node belongs to another cluster")]
    OtherCluster,
    #[error(
        "the node belongs to another cluster with the same id, which was founded or restored \
         separately"
    )]
    OtherTimeline,
    #[error("the node does not have the state of this cluster yet")]
    NoTimeline,
}

impl Mismatch {
    /// Returns false for a node that may still be catching up with the cluster.
    pub(crate) fn is_foreign(self) -> bool {
        self != Self::NoTimeline
    }

    /// Returns the error of a client that has found no node of its own cluster either.
    pub(crate) fn into_permanent(self) -> Error {
        RpcError::invalid(format!("{self}: after a restore, read the keys again with a new client"))
            .into()
    }
}

impl From<Mismatch> for ConnectionError {
    fn from(mismatch: Mismatch) -> Self {
        let message = mismatch.to_string();
        if mismatch.is_foreign() { Self::OtherCluster(message) } else { Self::Lost(message) }
    }
}

impl ClusterPin {
    pub(crate) fn cluster_id(&self) -> Option<u64> {
        self.0.cluster_id.get().copied()
    }

    pub(crate) fn timeline(&self) -> Option<u64> {
        self.0.timeline.get().copied()
    }

    /// Checks the identity of a node, and fixes what was not known before.
    pub(crate) fn admit(&self, cluster_id: u64, timeline: Option<u64>) -> Result<(), Mismatch> {
        if *self.0.cluster_id.get_or_init(|| cluster_id) != cluster_id {
            return Err(Mismatch::OtherCluster);
        }
        self.admit_timeline(timeline)
    }

    /// Like [`admit`](Self::admit), but fixes nothing.
    pub(crate) fn check(&self, cluster_id: u64, timeline: Option<u64>) -> Result<(), Mismatch> {
        let copy = Self(Arc::new(Identity::clone(&self.0)));
        copy.admit(cluster_id, timeline)
    }

    fn admit_timeline(&self, timeline: Option<u64>) -> Result<(), Mismatch> {
        match timeline {
            Some(id) if *self.0.timeline.get_or_init(|| id) != id => Err(Mismatch::OtherTimeline),
            None if self.timeline().is_some() => Err(Mismatch::NoTimeline),
            _ => Ok(()),
        }
    }
}

/// Watches over a connection whose node had no timeline at the handshake. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct AwaitedTimeline {
    pin: ClusterPin,
    /// The node's timeline, once the node has reported it.
    of_node: Arc<OnceLock<u64>>,
}

impl AwaitedTimeline {
    pub(crate) fn new(pin: &ClusterPin) -> Self {
        Self { pin: pin.clone(), of_node: Arc::default() }
    }

    /// Fails if the connection must take no more requests. The client may have learned its timeline
    /// from another connection.
    pub(crate) fn check(&self) -> Result<(), ConnectionError> {
        let admitted = self.pin.admit_timeline(self.of_node.get().copied());
        admitted.map_err(ConnectionError::from)
    }

    /// Returns true for the response with the timeline, which no caller waits for. Fails if that is
    /// the timeline of another cluster.
    pub(crate) fn consume(&self, response: &RpcResponse) -> Result<bool, ConnectionError> {
        if let RpcResponse::Done { id: TIMELINE_REQUEST, reply: RpcReply::Admin(reply), .. } =
            response
            && let AdminReply::Timeline(timeline) = **reply
        {
            self.of_node.get_or_init(|| timeline);
            return self.check().map(|()| true);
        }
        Ok(false)
    }
}

/// Reason why a connection to the pinned cluster could not be opened.
#[derive(Clone, Debug)]
pub(crate) enum OpenError {
    Connection(ConnectionError),
    Mismatch(Mismatch),
}

impl OpenError {
    /// Returns the error for a caller that does not treat another cluster specially.
    pub(crate) fn flatten(self) -> ConnectionError {
        match self {
            Self::Connection(error) => error,
            Self::Mismatch(why) => why.into(),
        }
    }
}

impl From<ConnectionError> for OpenError {
    fn from(error: ConnectionError) -> Self {
        Self::Connection(error)
    }
}
