//! [`Etcd`]: the state that all services of etcd's API share.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_messages::ResponseHeader;
use kv_http2::WrittenBytes;
use kv_node::buffers::Buffers;
use kv_node::memory::ResponseMemory;
use kv_proto::{Caller, Header};
use kv_report::Report;
use tokio::sync::Semaphore;

use super::json_turns::JsonTurns;
use super::renewals::Renewals;
use crate::calls::{Calls, raise};
use crate::drain::Drain;
use crate::etcd::basics::meters::Meters;
use crate::etcd::basics::status::Result;
use crate::etcd::encoding::convert;
use crate::etcd::encoding::decoding::Decoding;
use crate::node::{Node, NodeQueries};
use crate::settings::Settings;

/// The version of etcd whose API the node follows. Clients compare it with the version that they
/// need, and expect numbers.
pub const VERSION: &str = "3.7.4";

/// The cluster version: as in etcd, [`VERSION`] with a patch number of 0.
pub(crate) const CLUSTER_VERSION: &str = "3.7.0";

/// The maximum number of concurrent snapshots. Further ones wait.
const MAX_SNAPSHOTS: usize = 4;

/// How long a node may take to connect to the other members, as it does after its start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which a node without a leader checks whether it reaches a quorum.
pub(crate) const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// etcd's API for one caller on one thread. Each service adds its handlers in its own module.
pub(crate) struct Etcd<N: Node> {
    /// Executes operations, on this node or on the leader.
    pub(crate) calls: Calls<N>,
    /// Queries the state of this node.
    pub(crate) node: NodeQueries<N>,
    pub(crate) node_id: u64,
    /// The client's connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// Those of the client's connection.
    pub(crate) buffers: Buffers,
    /// Those of the client's connection, if it speaks HTTP/2.
    pub(crate) written: WrittenBytes,
    /// The client's connection is beyond the limit, and will soon be asked to leave.
    pub(crate) is_in_reserve: bool,
    /// Shared by the callers of one thread, like `renewals` and `json_turns`.
    pub(crate) drain: Drain,
    pub(crate) renewals: Arc<Renewals>,
    pub(crate) json_turns: Arc<JsonTurns>,
    /// The token that the caller has presented.
    pub(crate) token: Option<hyper::header::HeaderValue>,
    /// This service for the last request of the connection that had credentials.
    pub(crate) last_sender: Mutex<Option<Arc<Self>>>,
    pub(crate) shared: Arc<GlobalState>,
}

/// The state that all callers share, on all threads.
pub(crate) struct GlobalState {
    pub(crate) settings: Settings,
    /// The cluster id in headers is final.
    pub(crate) has_final_cluster_id: AtomicBool,
    /// The highest term in any response. Some clients leave a node whose term goes down, which may
    /// happen because some responses come from other nodes.
    term: AtomicU64,
    /// The highest compaction at revision 0 or 1, which the store does not record; otherwise -1.
    pub(crate) first_compaction: AtomicI64,
    pub(crate) memory: ResponseMemory,
    /// Its holder is the next to get `memory` for events that are read again.
    pub(crate) memory_queue: tokio::sync::Mutex<()>,
    /// One permit, for the response that is being assembled as a whole. It may take all free
    /// memory. It counts against `memory` only when it is complete, or it could wait for itself.
    pub(crate) assembly: Arc<Semaphore>,
    pub(crate) decoding: Decoding,
    pub(crate) snapshots: Semaphore,
    meters: Arc<Meters>,
}

impl<N: Node> Etcd<N> {
    /// Creates the service with the node itself as its caller.
    pub(crate) fn new(node: Arc<N>, settings: Settings) -> Self {
        let memory = node.response_memory();
        Self {
            calls: Calls::new(Arc::clone(&node), settings.response_timeout),
            node: NodeQueries::new(node, settings.response_timeout),
            node_id: settings.node_id,
            drain: Drain::default(),
            renewals: Arc::default(),
            json_turns: Arc::default(),
            is_encrypted: false,
            buffers: Buffers::Wide,
            written: WrittenBytes::default(),
            is_in_reserve: false,
            token: None,
            last_sender: Mutex::default(),
            shared: Arc::new(GlobalState {
                settings,
                has_final_cluster_id: AtomicBool::new(false),
                term: AtomicU64::new(0),
                first_compaction: AtomicI64::new(-1),
                memory,
                memory_queue: tokio::sync::Mutex::default(),
                assembly: Arc::new(Semaphore::new(1)),
                decoding: Decoding::new(),
                snapshots: Semaphore::new(MAX_SNAPSHOTS),
                meters: Arc::new(Meters::new()),
            }),
        }
    }

    /// Returns the service for the node itself on another thread.
    pub(crate) fn for_thread(&self, thread: usize) -> Self {
        Self {
            calls: self.calls.for_thread(thread),
            drain: Drain::default(),
            renewals: Arc::default(),
            json_turns: Arc::default(),
            ..self.for_caller(Caller::Local)
        }
    }

    pub(crate) fn for_caller(&self, caller: Caller) -> Self {
        Self {
            calls: self.calls.for_caller(caller),
            node: self.node.for_caller(caller),
            node_id: self.node_id,
            is_encrypted: self.is_encrypted,
            buffers: self.buffers,
            written: self.written.clone(),
            is_in_reserve: self.is_in_reserve,
            drain: self.drain.clone(),
            renewals: Arc::clone(&self.renewals),
            json_turns: Arc::clone(&self.json_turns),
            token: None,
            last_sender: Mutex::default(),
            shared: Arc::clone(&self.shared),
        }
    }

    pub(crate) fn calls(&self) -> &Calls<N> {
        &self.calls
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    pub(crate) fn drain(&self) -> &Drain {
        &self.drain
    }

    pub(crate) fn meters(&self) -> &Arc<Meters> {
        &self.shared.meters
    }

    /// Waits until this node has no leader, and reaches too few voters to expect one. An election
    /// does not end the wait, however long it takes.
    pub(crate) async fn quorum_lost(&self) {
        tokio::time::sleep(CONNECT_TIMEOUT).await;

        let node = self.node.for_caller(Caller::Local);
        while !node.report().await.is_ok_and(|report| has_lost_quorum(&report)) {
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    pub(crate) fn header(&self, header: &Header) -> ResponseHeader {
        let term = raise(&self.shared.term, header.term);
        ResponseHeader {
            cluster_id: self.visible_cluster_id(),
            // Even if the response comes from the leader, the client talks to this node.
            member_id: self.translate(self.node_id),
            revision: convert::revision(header.revision),
            raft_term: term,
        }
    }

    /// Translates between the ID of a node and its member ID, in either direction.
    pub(crate) fn translate(&self, id: u64) -> u64 {
        self.calls.node().member_ids().translate(id)
    }

    /// Returns a header with the revision that this node has.
    pub(crate) async fn current_header(&self) -> Result<ResponseHeader> {
        self.calls.catch_up().await;
        let (header, _) = self.calls.status().await?;
        Ok(self.header(&header))
    }
}

pub(crate) fn has_lost_quorum(Report { raft, peers, .. }: &Report) -> bool {
    let own = usize::from(!raft.is_learner);
    let others = peers.iter().filter(|peer| !peer.is_learner);
    let voters = own + others.clone().count();
    let connected = own + others.filter(|peer| peer.is_connected).count();

    raft.leader.is_none() && 2 * connected <= voters
}
