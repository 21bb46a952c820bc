//! The service `Maintenance`, except for snapshots and alarms.

use std::time::Duration;

use etcd_messages::{
    DefragmentRequest, DefragmentResponse, DowngradeAction, DowngradeInfo, DowngradeRequest,
    DowngradeResponse, HashKVRequest, HashKVResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, StatusRequest, StatusResponse,
};
use kv_proto::{AdminCall, Consistency, KeyValue, LeaseId, Range, Rpc, RpcError};
use tokio::time::{Instant, sleep};

use crate::etcd::basics::status::{
    BAD_TRANSFEREE, Code, NO_LEADER, NOT_LEADER, Result, Status, TIMED_OUT,
};
use crate::etcd::encoding::convert::{asked_revision, revision, signed};
use crate::etcd::large::ranges::Pages;
use crate::etcd::state::server::{CLUSTER_VERSION, Etcd, VERSION};
use crate::node::{Node, QueryError};

/// The hash of an empty store. Clients take 0 for a missing hash.
const EMPTY_HASH: u32 = 1;

/// A transfer of leadership fails after one election timeout. If that is shorter than etcd's, the
/// transfer is retried for this long.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause before a transfer is retried, in which the writes that have waited proceed.
const TRANSFER_PAUSE: Duration = Duration::from_millis(100);

const DEFRAGMENT_POLL: Duration = Duration::from_millis(20);

/// The code is not `Unavailable`, because clients would retry after that.
const NOT_TRANSFERRED: Status = Status::new(
    Code::FailedPrecondition,
    "etcdserver: the transferee did not take over: it is down or behind, or its disk is full or \
     was recently slow",
);

const BAD_VERSION: Status = Status::invalid("etcdserver: wrong downgrade target version format");

impl From<QueryError> for Status {
    fn from(why: QueryError) -> Self {
        match why {
            QueryError::TimedOut => TIMED_OUT,
            QueryError::Rejected => RpcError::ShuttingDown.into(),
        }
    }
}

impl<N: Node> Etcd<N> {
    pub(crate) async fn status(&self, _: StatusRequest) -> Result<StatusResponse> {
        let header = self.current_header().await?;
        let report = self.node.report().await?;
        let alarms = report.all_alarms().into_iter();
        let alarms = alarms
            .map(|(kind, id)| format!("memberID:{} alarm:{} ", self.translate(id), kind.name()));
        let no_leader = report.raft.leader.is_none().then(|| NO_LEADER.message.into_owned());

        Ok(StatusResponse {
            header: Some(header),
            version: VERSION.to_owned(),
            db_size: signed(report.store.size_bytes),
            leader: self.translate(report.raft.leader.unwrap_or_default()),
            raft_index: report.raft.commit_index,
            raft_term: report.raft.term,
            raft_applied_index: report.raft.applied_index,
            errors: no_leader.into_iter().chain(alarms).collect(),
            // Tools divide by this size, and JSON would leave a zero out.
            db_size_in_use: signed(report.store.in_use_bytes.max(1)),
            // etcd reports the negative number that disables its quota.
            db_size_quota: report.store.quota_bytes.map_or(-1, signed),
            is_learner: report.raft.is_learner,
            storage_version: CLUSTER_VERSION.to_owned(),
            downgrade_info: Some(DowngradeInfo::default()),
        })
    }

    /// Responds when this node's state files have no compacted value left. It serves meanwhile.
    pub(crate) async fn defragment(&self, _: DefragmentRequest) -> Result<DefragmentResponse> {
        // The node cannot begin while it is still removing the versions of a compaction. Once it
        // has begun, it returns a function that checks for completion.
        let poll_done = loop {
            match self.node.defragment().await? {
                Some(poll_done) => break poll_done,
                None => sleep(DEFRAGMENT_POLL).await,
            }
        };

        while !poll_done().map_err(|reason| RpcError::Internal { reason })? {
            sleep(DEFRAGMENT_POLL).await;
        }
        Ok(DefragmentResponse::default())
    }

    pub(crate) async fn hash(&self, _: HashRequest) -> Result<HashResponse> {
        let HashKVResponse { header, hash, .. } = self.hash_kv(HashKVRequest::default()).await?;
        Ok(HashResponse { header, hash })
    }

    /// Hashes every key as it was at a revision. All members have the same result.
    pub(crate) async fn hash_kv(&self, request: HashKVRequest) -> Result<HashKVResponse> {
        let mut all = Range::prefix(b"");
        let asked = asked_revision(request.revision);
        all.options.revision = asked;
        if !self.node.has_leader().await? {
            // A linearizable read needs a leader, so hash the state that this node has.
            all.options.consistency = Consistency::Stale;
        }

        let mut pages = Pages::new(all.into());
        let (header, first) = pages.next(&self.calls).await?;
        let mut hash = first.kvs.iter().fold(EMPTY_HASH, hash_pair);
        while pages.continues {
            let (_, page) = pages.next(&self.calls).await?;
            hash = page.kvs.iter().fold(hash, hash_pair);
        }

        Ok(HashKVResponse {
            header: Some(self.header(&header)),
            hash,
            compact_revision: match self.node.report().await?.store.compacted_revision {
                // A store that was never compacted reports its first revision, 1. etcd reports -1.
                0 | 1 => -1,
                compacted => signed(compacted),
            },
            hash_revision: revision(asked.unwrap_or(header.revision)),
        })
    }

    pub(crate) async fn move_leader(
        &self,
        request: MoveLeaderRequest,
    ) -> Result<MoveLeaderResponse> {
        let report = self.node.report().await?;
        let target = self.translate(request.target_id);
        if !report.raft.is_leader {
            return Err(NOT_LEADER);
        }
        if target == self.node_id {
            return Ok(MoveLeaderResponse::default());
        }
        if !report.peers.iter().any(|peer| peer.id == target && !peer.is_learner) {
            return Err(BAD_TRANSFEREE);
        }

        let give_up_at = Instant::now() + TRANSFER_TIMEOUT;
        let transfer = AdminCall::TransferLeadership { to: Some(target) };
        // The call is not forwarded: only this node's own leadership is to be transferred.
        while let Err(error) = self.calls.call_here(Rpc::Admin(transfer)).await {
            if error.is_denial() {
                return Err(error.into());
            }

            sleep(TRANSFER_PAUSE).await;
            if self.node.report().await?.raft.leader == Some(target) {
                break;
            }
            if Instant::now() >= give_up_at {
                return Err(NOT_TRANSFERRED);
            }
        }
        Ok(MoveLeaderResponse::default())
    }

    /// Checks the format of the target version, and otherwise does nothing.
    ///
    /// Every release reads the data of the one before it, and writes nothing that the other members
    /// do not know. So there is nothing to prepare.
    pub(crate) async fn downgrade(&self, request: DowngradeRequest) -> Result<DowngradeResponse> {
        let numbers: Option<Vec<u32>> =
            request.version.split('.').map(|it| it.parse().ok()).collect();
        let is_version = numbers.is_some_and(|numbers| matches!(numbers.len(), 2 | 3));
        if !is_version && request.action != DowngradeAction::Cancel as i32 {
            return Err(BAD_VERSION);
        }

        let header = Some(self.current_header().await?);
        Ok(DowngradeResponse { header, version: CLUSTER_VERSION.to_owned() })
    }
}

fn hash_pair(mut hash: u32, pair: &KeyValue) -> u32 {
    let lease = pair.lease.map_or(0, LeaseId::get);
    for number in [pair.create_revision.get(), pair.mod_revision.get(), pair.version, lease] {
        hash = crc32c::crc32c_append(hash, &number.to_le_bytes());
    }

    // The length keeps the key and the value apart.
    hash = crc32c::crc32c_append(hash, &pair.key.len().to_le_bytes());
    hash = crc32c::crc32c_append(hash, &pair.key);
    crc32c::crc32c_append(hash, &pair.value)
}
