//! [`Node`]: what the gateway asks of the node behind it.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_node::admission::Action;
use kv_node::known_timeline::BootstrapKind;
use kv_node::member_ids::MemberIds;
use kv_node::memory::ResponseMemory;
use kv_node::request_memory::RequestMemory;
use kv_proto::auth::CertifiedUser;
use kv_proto::{
    Bytes, Caller, ClusterSettings, Consistency, LeaseId, Principal, RpcError, RpcRequest, Setting,
    Welcome,
};
use kv_report::Report;
use tokio::sync::mpsc::{self, Sender};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::watches::WatchCall;

/// The maximum number of pending queries about the node. Further ones wait.
pub const MAX_PENDING_QUERIES: usize = 16;

/// The node behind the gateway. Every method that takes a [`Caller`] passes the node's admission.
///
/// No method may block: results arrive later, from any thread. Dropping a [`Responder`] rejects the
/// query.
pub trait Node: Send + Sync + 'static {
    /// A request that the node has admitted.
    type Request: Send;

    /// Admits a request, like that of a native client. An error is the response to the request.
    fn admit(&self, caller: Caller, request: RpcRequest<'_>) -> Result<Self::Request, RpcError>;

    /// Admits an action that the gateway executes by itself.
    fn admit_action(&self, caller: Caller, action: Action) -> Result<(), RpcError>;

    /// Tells the audit log about an operation that the gateway has executed or denied by itself.
    fn audit(&self, _caller: Caller, _operation: Audited<'_>, _denial: Option<&RpcError>) {}

    /// Returns whom a credential stands for, or `None` if the node may have to catch up to tell.
    fn identify(&self, _credential: Credential<'_>) -> Option<Principal> {
        Some(Principal::Anonymous)
    }

    /// Executes requests. Their responses return through
    /// [`Connections::respond`](crate::Connections::respond).
    fn submit(&self, requests: Vec<Self::Request>);

    /// Creates, queries or cancels the watches of a stream.
    fn watch(&self, caller: Caller, stream: u64, call: WatchCall) -> Result<(), RpcError>;

    /// Returns the node's metrics. The request must pass through the same threads as any other, so
    /// that a response also shows that they are running.
    fn report(&self, caller: Caller, responder: Responder<Report>);

    /// Responds when this node could serve a linearizable read.
    fn confirm_read(&self, caller: Caller, responder: Responder<()>);

    /// Opens a connection to another member, and to no one else.
    fn connect(&self, id: u64, responder: Responder<MemberConnection>) {
        drop((id, responder));
    }

    /// Responds with the state of this node, once it could serve a read of this consistency.
    fn snapshot(
        &self,
        caller: Caller,
        consistency: Consistency,
        responder: Responder<OpenSnapshot>,
    ) {
        drop((caller, consistency, responder));
    }

    /// Responds with the leases in the state of this node, which may be stale. The one that expires
    /// first comes first.
    fn own_leases(&self, caller: Caller, responder: Responder<Result<Vec<LeaseId>, RpcError>>) {
        drop((caller, responder));
    }

    /// Begins to remove all garbage from this node's files. Responds with `None` if it is too early
    /// for that, because a compaction is still being worked off.
    fn defragment(&self, caller: Caller, responder: Responder<Option<Defragmentation>>) {
        drop((caller, responder));
    }

    /// Returns the content type and the text of the web console's file at this path.
    fn console_file(&self, _path: &str) -> Option<(&'static str, &'static str)> {
        None
    }

    /// Executes a call of the web console. Responds with an HTTP status and JSON.
    fn console_call(
        &self,
        caller: Caller,
        name: String,
        body: Vec<u8>,
        responder: Responder<(u16, String)>,
    ) {
        drop((caller, name, body, responder));
    }

    /// Responds with the keys of a lease that follow `after`, or with the first ones once this node
    /// could serve a linearizable read. The gateway must check the right to read them.
    fn lease_keys(&self, lease: LeaseId, after: Option<Bytes>, responder: Responder<LeaseKeys>) {
        drop((lease, after, responder));
    }

    /// Keeps the revisions that are readable now, and all later ones, for
    /// [pinned](kv_proto::Query::is_pinned) reads on this node.
    fn pin(&self) -> Pin {
        Arc::new(())
    }

    /// Returns the budget for the requests of all protocols.
    fn request_memory(&self) -> RequestMemory {
        RequestMemory::default()
    }

    /// Returns the memory that large reads on this node wait for.
    fn response_memory(&self) -> ResponseMemory {
        ResponseMemory::default()
    }

    /// Returns how the cluster was bootstrapped, or `None` while the state of this node does not
    /// show it. Cheap enough for every request.
    fn bootstrap(&self) -> Option<BootstrapKind> {
        Some(BootstrapKind::WithoutTimeline)
    }

    /// Returns the IDs of the members in etcd's API. Cheap enough for every request.
    fn member_ids(&self) -> MemberIds {
        MemberIds::default()
    }

    /// Returns the value that a limit of the cluster has now. Cheap enough for every request.
    fn limit(&self, setting: Setting) -> u64 {
        ClusterSettings::default().limit(setting)
    }
}

/// Completes a [`Node`] whose test only sends requests. The trait has no such defaults, so that a
/// real node cannot omit its admission.
#[cfg(test)]
macro_rules! stub_other_methods {
    () => {
        fn report(&self, _: Caller, _: Responder<Report>) {}
        fn confirm_read(&self, _: Caller, _: Responder<()>) {}

        fn admit_action(&self, _: Caller, _: Action) -> Result<(), RpcError> {
            Ok(())
        }

        fn watch(&self, _: Caller, _: u64, _: WatchCall) -> Result<(), RpcError> {
            Ok(())
        }
    };
}
#[cfg(test)]
pub(crate) use stub_other_methods;

/// A node for tests that reports each request, and responds to none.
#[cfg(test)]
#[derive(Default)]
pub(crate) struct Unresponsive {
    pub(crate) admitted: tokio::sync::Notify,
}

#[cfg(test)]
impl Node for Unresponsive {
    type Request = ();

    fn admit(&self, _: Caller, _: RpcRequest<'_>) -> Result<(), RpcError> {
        self.admitted.notify_one();
        Ok(())
    }

    fn submit(&self, _: Vec<()>) {}
    stub_other_methods!();
}

/// Keys of a lease in order, and whether there are more.
pub type LeaseKeys = (Vec<Bytes>, bool);

/// Keeps revisions until its last clone is dropped.
pub type Pin = Arc<dyn Send + Sync>;

/// Returns the content of a snapshot. It waits for the disk, and so does the content.
pub type OpenSnapshot = Box<dyn FnOnce(IsWanted) -> io::Result<Box<dyn etcd_file::Content>> + Send>;

/// Returns whether a defragmentation is done, or why it has failed.
pub type Defragmentation = Box<dyn Fn() -> Result<bool, String> + Send + Sync>;

/// Returns false once the client has left.
pub type IsWanted = Box<dyn Fn() -> bool>;

/// The name of an operation in the audit log, and its key.
pub type Audited<'a> = (&'static str, Option<&'a [u8]>);

/// What a request identifies its sender with.
#[derive(Clone, Copy)]
pub enum Credential<'a> {
    Token(&'a [u8]),
    /// The user in a verified client certificate.
    Certificate(&'a CertifiedUser),
}

impl fmt::Debug for Credential<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credential")
    }
}

/// A connection of the native protocol to another member, after its handshake.
#[derive(Debug)]
pub struct MemberConnection {
    pub stream: Arc<dyn wire::transport::Transport>,
    /// The member's part of the handshake.
    pub welcome: Welcome,
}

/// The channel on which the node responds to a query. Only the first response counts.
pub struct Responder<T>(Sender<T>);

impl<T> Responder<T> {
    /// Runs a query, and waits for its response. Returns `None` if the node drops the channel.
    pub(crate) async fn ask(query: impl FnOnce(Self)) -> Option<T> {
        let (sender, mut receiver) = mpsc::channel(1);
        query(Self(sender));
        receiver.recv().await
    }

    pub fn send(&self, response: T) {
        // The client may have left, or may have a response already.
        let _ = self.0.try_send(response);
    }
}

// Derived implementations would require `T: Clone` and `T: Debug`.
impl<T> Clone for Responder<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> fmt::Debug for Responder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Responder")
    }
}

/// Queries the node, with a timeout and a limit on concurrency.
pub(crate) struct NodeQueries<N> {
    node: Arc<N>,
    caller: Caller,
    permits: Arc<Semaphore>,
    timeout: Duration,
}

/// Why a query got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("request timed out")]
    TimedOut,
    #[error("the node rejected the request")]
    Rejected,
}

impl<N: Node> NodeQueries<N> {
    pub(crate) fn new(node: Arc<N>, timeout: Duration) -> Self {
        Self {
            node,
            caller: Caller::Local,
            permits: Arc::new(Semaphore::new(MAX_PENDING_QUERIES)),
            timeout,
        }
    }

    pub(crate) fn for_caller(&self, caller: Caller) -> Self {
        Self { node: Arc::clone(&self.node), caller, permits: Arc::clone(&self.permits), ..*self }
    }

    pub(crate) async fn report(&self) -> Result<Report, QueryError> {
        self.ask(|responder| self.node.report(self.caller, responder)).await
    }

    pub(crate) async fn confirm_read(&self) -> Result<(), QueryError> {
        self.ask(|responder| self.node.confirm_read(self.caller, responder)).await
    }

    pub(crate) async fn snapshot(
        &self,
        consistency: Consistency,
    ) -> Result<OpenSnapshot, QueryError> {
        self.ask(|responder| self.node.snapshot(self.caller, consistency, responder)).await
    }

    pub(crate) async fn own_leases(&self) -> Result<Result<Vec<LeaseId>, RpcError>, QueryError> {
        self.ask(|responder| self.node.own_leases(self.caller, responder)).await
    }

    pub(crate) async fn defragment(&self) -> Result<Option<Defragmentation>, QueryError> {
        self.ask(|responder| self.node.defragment(self.caller, responder)).await
    }

    /// Returns false while the node knows no leader. etcd's tools for a cluster that has lost its
    /// quorum then expect the node's own state.
    pub(crate) async fn has_leader(&self) -> Result<bool, QueryError> {
        Ok(self.report().await?.raft.leader.is_some())
    }

    pub(crate) async fn lease_keys(
        &self,
        lease: LeaseId,
        after: Option<Bytes>,
    ) -> Result<LeaseKeys, QueryError> {
        self.ask(|responder| self.node.lease_keys(lease, after, responder)).await
    }

    async fn ask<T>(&self, query: impl FnOnce(Responder<T>)) -> Result<T, QueryError> {
        let pending = async {
            let _permit: Option<SemaphorePermit<'_>> = self.permits.acquire().await.ok();
            Responder::ask(query).await
        };
        match timeout(self.timeout, pending).await {
            Ok(response) => response.ok_or(QueryError::Rejected),
            Err(_) => Err(QueryError::TimedOut),
        }
    }
}
