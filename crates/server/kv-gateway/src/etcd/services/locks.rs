//! Locks and elections: the services `Lock` and `Election`.
//!
//! Both are queues of keys `NAME/LEASE`, with the lease in hexadecimal digits. The oldest key holds
//! the lock, or leads. Clients that do the same by themselves, with transactions and watches, use
//! the same keys, so their form is a part of the API.

use std::sync::Arc;
use std::time::Duration;

use etcd_messages::{
    CampaignRequest, CampaignResponse, Compare, CompareResult, CompareTarget, CompareTargetUnion,
    DeleteRangeRequest, KeyValue, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest,
    LockRequest, LockResponse, ProclaimRequest, ProclaimResponse, PutRequest, RangeRequest,
    RangeResponse, RequestOp, RequestOpRequest, ResignRequest, ResignResponse, ResponseHeader,
    ResponseOpResponse, SortOrder, SortTarget, TxnRequest, TxnResponse, UnlockRequest,
    UnlockResponse,
};
use kv_node::watches::{SharedEvent, SharedReply};
use kv_proto::{Caller, Event, EventKind, Revision, Watch, WatchEnd, prefix_end};
use prost::bytes::Bytes;

use crate::drain::Hold;
use crate::etcd::basics::status::{AT_CONNECTION_LIMIT, Code, Result, STOPPED, Status};
use crate::etcd::encoding::convert::{key_value, revision};
use crate::etcd::encoding::stream::{Requests, Responder};
use crate::etcd::large::watch_stream::WatchStream;
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// The TTL of the lease that is granted to a client without one, in seconds.
const LEASE_SECONDS: i64 = 60;

/// The pause before another look at a key, if it cannot be watched.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

const NO_LEADER_FIELD: Status = Status::new(Code::Unknown, "\"leader\" field must be provided");
const NOT_LEADER: Status = Status::new(Code::Unknown, "election: not leader");
const NO_LEADER: Status = Status::new(Code::Unknown, "election: no leader");
const EXPIRED: Status = Status::new(Code::Unknown, "mutex: session is expired");

/// A client's key in a queue. If this is dropped before it is settled, the client has given up
/// waiting, and the key is deleted.
struct Contender<N: Node> {
    etcd: Arc<Etcd<N>>,
    prefix: Vec<u8>,
    key: Bytes,
    lease: i64,
    /// The revision that created the key, which decides its position in the queue.
    created: i64,
    header: Option<ResponseHeader>,
    /// The key has had its turn, or has left already.
    is_settled: bool,
    /// A node that stops waits until the key has left.
    hold: Hold,
}

impl<N: Node> Drop for Contender<N> {
    fn drop(&mut self) {
        if !self.is_settled {
            // The caller may have lost its rights while it waited, and its key would then come to
            // hold the lock.
            let etcd = self.etcd.for_caller(Caller::Local);
            let key = self.key.clone();
            let created = self.created;
            let hold = self.hold.clone();
            tokio::spawn(async move {
                // If the delete fails, the key expires with its lease.
                let _ = etcd.leave(key, created).await;
                drop(hold);
            });
        }
    }
}

impl<N: Node> Etcd<N> {
    pub(crate) async fn lock(self: &Arc<Self>, request: LockRequest) -> Result<LockResponse> {
        let mut contender = self.join(&request.name, request.lease, Bytes::new()).await?;
        if let Some(header) = self.wait_for_turn(&mut contender).await? {
            contender.header = Some(header);
        }
        contender.is_settled = true;
        Ok(LockResponse { header: contender.header.take(), key: contender.key.clone() })
    }

    pub(crate) async fn unlock(&self, request: UnlockRequest) -> Result<UnlockResponse> {
        let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
        Ok(UnlockResponse { header: self.delete_range(delete).await.map_err(passed_on)?.header })
    }

    pub(crate) async fn campaign(
        self: &Arc<Self>,
        request: CampaignRequest,
    ) -> Result<CampaignResponse> {
        let mut contender = self.join(&request.name, request.lease, request.value).await?;
        self.wait_for_turn(&mut contender).await?;
        contender.is_settled = true;

        let leader = LeaderKey {
            name: request.name,
            key: contender.key.clone(),
            rev: contender.created,
            lease: contender.lease,
        };
        Ok(CampaignResponse { header: contender.header.take(), leader: Some(leader) })
    }

    pub(crate) async fn proclaim(&self, request: ProclaimRequest) -> Result<ProclaimResponse> {
        let leader = request.leader.ok_or(NO_LEADER_FIELD)?;
        let header = self.update_value(leader.key, leader.rev, request.value, leader.lease).await?;
        Ok(ProclaimResponse { header })
    }

    pub(crate) async fn resign(&self, request: ResignRequest) -> Result<ResignResponse> {
        let leader = request.leader.ok_or(NO_LEADER_FIELD)?;
        Ok(ResignResponse { header: self.leave(leader.key, leader.rev).await?.header })
    }

    pub(crate) async fn leader(&self, request: LeaderRequest) -> Result<LeaderResponse> {
        let (header, leader) = self.first(&prefix(&request.name)).await?;
        Ok(LeaderResponse { header, kv: Some(leader.ok_or(NO_LEADER)?) })
    }

    /// Reports each leader, and what it proclaims.
    pub(crate) async fn observe(
        self: &Arc<Self>,
        mut requests: Requests,
        responder: &Responder,
    ) -> Result<()> {
        let LeaderRequest { name } = requests.only().await?;
        let prefix = prefix(&name);

        loop {
            let (header, leader) = self.first(&prefix).await?;
            let after = read_at(header.as_ref());
            let mut key = leader.as_ref().map(|leader| leader.key.to_vec());
            if leader.is_some() {
                responder.send(&LeaderResponse { header: header.clone(), kv: leader }).await?;
            } else {
                // The client may campaign only once this call has returned its head.
                responder.begin().await?;
            }

            let mut changes = Changes::new(self, Watch::prefix(&prefix), after)?;
            while let Some(event) = changes.next().await? {
                // In an empty queue, the first key leads.
                if **key.get_or_insert_with(|| event.kv.key.to_vec()) != *event.kv.key {
                    continue;
                }
                if event.kind == EventKind::Delete {
                    break;
                }

                let revision = revision(event.kv.mod_revision);
                let header = header.clone().map(|header| ResponseHeader { revision, ..header });
                let kv = Some(key_value(event.kv));
                responder.send(&LeaderResponse { header, kv }).await?;
            }
        }
    }

    /// Puts the key of a client into a queue, unless it is there.
    async fn join(self: &Arc<Self>, name: &[u8], lease: i64, value: Bytes) -> Result<Contender<N>> {
        let lease = match lease {
            0 => self.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }).await?.id,
            lease => lease,
        };

        let prefix = prefix(name);
        let mut key = prefix.clone();
        key.extend_from_slice(hex(lease).as_bytes());
        let key = Bytes::from(key);

        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let request = TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: vec![put(&key, &value, lease)],
            failure: vec![operation(RequestOpRequest::RequestRange(get))],
        };
        let hold = self.drain.hold();
        let TxnResponse { header, responses, .. } = self.txn(request).await.map_err(passed_on)?;

        let found = responses.into_iter().next().and_then(|it| it.response);
        let found = match found {
            Some(ResponseOpResponse::ResponseRange(found)) => found.kvs.into_iter().next(),
            _ => None,
        };
        let created = match &found {
            Some(found) => found.create_revision,
            None => header.as_ref().map_or(0, |header| header.revision),
        };

        let contender = Contender {
            etcd: Arc::clone(self),
            prefix,
            key,
            lease,
            created,
            header,
            is_settled: false,
            hold,
        };

        // The client was in the queue already, with another value.
        if let Some(found) = found.filter(|found| found.value != value) {
            self.update_value(found.key, created, value, lease).await?;
        }
        Ok(contender)
    }

    /// Waits until no older key is in the queue. Returns the header of that moment, unless there
    /// was none from the start.
    async fn wait_for_turn(
        self: &Arc<Self>,
        contender: &mut Contender<N>,
    ) -> Result<Option<ResponseHeader>> {
        let mut has_waited = false;
        loop {
            // Each client watches only its predecessor, so a release wakes a single waiter.
            let predecessor = RangeRequest {
                limit: 1,
                max_create_revision: contender.created - 1,
                sort_order: SortOrder::Descend as i32,
                sort_target: SortTarget::Create as i32,
                ..prefix_range(&contender.prefix)
            };
            let RangeResponse { header, kvs, .. } = self.range(predecessor).await?;
            let Some(predecessor) = kvs.first() else { break };
            has_waited = true;
            if self.is_in_reserve {
                return Err(self.give_up(contender, AT_CONNECTION_LIMIT).await);
            }

            let predecessor = Watch::key(predecessor.key.to_vec());
            let mut changes = Changes::new(self, predecessor, read_at(header.as_ref()))?;
            tokio::select! {
                deleted = changes.next_delete() => deleted?,
                () = self.drain.begun() => return Err(self.give_up(contender, STOPPED).await),
            }
        }
        if !has_waited {
            return Ok(None);
        }

        // The lease may have ended meanwhile, and the key with it.
        let own = RangeRequest { key: contender.key.clone(), ..RangeRequest::default() };
        let own = self.range(own).await?;
        let is_there =
            own.kvs.first().is_some_and(|pair| pair.create_revision == contender.created);
        if is_there { Ok(own.header) } else { Err(EXPIRED) }
    }

    /// Deletes a waiting key before its client gets `status`. A retry at another node would
    /// otherwise take the key for its own, and then lose it.
    async fn give_up(&self, contender: &mut Contender<N>, status: Status) -> Status {
        let _ = self.leave(contender.key.clone(), contender.created).await;
        contender.is_settled = true;
        status
    }

    /// Returns the oldest key of a queue.
    async fn first(&self, prefix: &[u8]) -> Result<(Option<ResponseHeader>, Option<KeyValue>)> {
        let sort_target = SortTarget::Create as i32;
        let oldest = RangeRequest { limit: 1, sort_target, ..prefix_range(prefix) };
        let RangeResponse { header, kvs, .. } = self.range(oldest).await?;
        Ok((header, kvs.into_iter().next()))
    }

    /// Changes the value of a key, if it is still the one from the revision `created`.
    async fn update_value(
        &self,
        key: Bytes,
        created: i64,
        value: Bytes,
        lease: i64,
    ) -> Result<Option<ResponseHeader>> {
        let request = TxnRequest {
            compare: vec![created_at(&key, created)],
            success: vec![put(&key, &value, lease)],
            failure: Vec::new(),
        };
        let done = self.txn(request).await.map_err(passed_on)?;
        if done.succeeded { Ok(done.header) } else { Err(NOT_LEADER) }
    }

    /// Deletes a key, if it is still the one from the revision `created`.
    async fn leave(&self, key: Bytes, created: i64) -> Result<TxnResponse> {
        let compare = vec![created_at(&key, created)];
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        let success = vec![operation(RequestOpRequest::RequestDeleteRange(delete))];
        self.txn(TxnRequest { compare, success, failure: Vec::new() }).await
    }
}

/// The changes of some keys. They end when the client should look at the keys again.
struct Changes<N: Node> {
    stream: WatchStream<N>,
    events: std::vec::IntoIter<SharedEvent>,
}

impl<N: Node> Changes<N> {
    /// Watches keys after a revision.
    fn new(etcd: &Etcd<N>, watch: Watch, after: Revision) -> Result<Self> {
        let stream = WatchStream::new(&etcd.calls);
        stream.create(0, watch.from_revision(after.next()))?;
        Ok(Self { stream, events: Vec::new().into_iter() })
    }

    /// Waits until a key is deleted, or the changes end.
    async fn next_delete(&mut self) -> Result<()> {
        while self.next().await?.is_some_and(|event| event.kind != EventKind::Delete) {}
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Event>> {
        loop {
            if let Some(event) = self.events.next() {
                return Ok(Some(Event::clone(&event)));
            }
            match self.stream.next().await.reply {
                SharedReply::Events { events, .. } => self.events = events.into_iter(),
                SharedReply::Ended(WatchEnd::Failed(error)) if !error.is_temporary() => {
                    return Err(error.into());
                }
                SharedReply::Ended(_) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    return Ok(None);
                }
                _ => {}
            }
        }
    }
}

/// etcd's locks are clients of its store, and pass a rejection on without its code. The codes that
/// let a client try again or log in stay.
fn passed_on(status: Status) -> Status {
    if status.code == Code::Unavailable || status.is_denial() {
        status
    } else {
        Status { code: Code::Unknown, ..status }
    }
}

/// Returns the revision that a read has seen.
fn read_at(header: Option<&ResponseHeader>) -> Revision {
    Revision::new(header.map_or(0, |header| header.revision).unsigned_abs())
}

fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Writes a lease as Go does: with a sign instead of the highest bit.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn prefix_range(prefix: &[u8]) -> RangeRequest {
    let key = prefix.to_vec().into();
    let range_end = prefix_end(prefix).into();
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

fn operation(request: RequestOpRequest) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put(key: &Bytes, value: &Bytes, lease: i64) -> RequestOp {
    let key = key.clone();
    let value = value.clone();
    operation(RequestOpRequest::RequestPut(PutRequest { key, value, lease, ..Default::default() }))
}

fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(CompareTargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_written_as_other_clients_write_them() {
        assert_eq!(
            [hex(0x0694_d8f2), hex(-255), hex(i64::MIN)],
            ["694d8f2", "-ff", "-8000000000000000"]
        );
    }
}
