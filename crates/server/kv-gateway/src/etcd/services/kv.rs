//! The service `KV`: reads, writes and compactions.

use std::sync::atomic::Ordering;

use etcd_messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, SortOrder, SortTarget,
};
use kv_proto::{
    Command, Compact, CompactReply, Consistency, Delete, Direction, Filters, Header, LeaseChange,
    Limits, Put, PutReply, Query, Range, RangeReply, Revision, RpcError, RpcReply, SortBy, Write,
};
use prost::Message;

use super::unary::{Large, Unary};
use crate::calls::unexpected;
use crate::etcd::basics::blocking::run_blocking;
use crate::etcd::basics::status::{
    Code, EMPTY_KEY, INVALID_SORT, LEASE_GIVEN, Result, Status, VALUE_GIVEN,
};
use crate::etcd::encoding::convert::{asked_revision, key_value, key_values, lease, signed};
use crate::etcd::encoding::grpc;
use crate::etcd::encoding::stream::Responder;
use crate::etcd::large::delivery::Effect;
use crate::etcd::large::lists::{self, List};
use crate::etcd::large::ranges::{self, Encoded, Pages};
use crate::etcd::state::server::Etcd;
use crate::node::Node;

const NO_SORTED_STREAM: Status =
    Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders");
const NO_FILTERED_STREAM: Status =
    Status::new(Code::Unimplemented, "RangeStream does not support revision filters");

/// The maximum size of the pairs in one message of a stream. Many clients accept only 4 MiB.
const CHUNK_BYTES: u32 = 1 << 20;

/// Compacts nothing more, and removes a part of what earlier compactions have left.
const KEEP_ALL: Compact = Compact::Keep(u64::MAX);

impl<N: Node> Etcd<N> {
    /// Reads a few keys for another service.
    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        let (header, reply) = ranges::read(&self.calls, query(&request)?).await?;
        Ok(RangeResponse { header: Some(self.header(&header)), ..range_response(reply) })
    }

    /// Reads a range of any length for a client.
    pub(crate) async fn serve_range(&self, request: RangeRequest) -> Result<Unary> {
        let (header, reply, mut pages) = self.begin_range(&request).await?;
        if pages.needs_sorting(&reply) {
            drop((pages, reply));
            return Box::pin(self.serve_sorted(query(&request)?)).await;
        }

        let header = self.header(&header);
        let memory = &self.shared.memory;
        if pages.has_more(&reply) || lists::size_bytes(&reply.kvs) > memory.small_bytes() {
            pages.pin(&self.calls);
            let list = List::new(header, pages, reply, memory);
            return Ok(Unary::Large(Large::List(Box::new(list))));
        }

        let response = RangeResponse { header: Some(header), ..range_response(reply) };
        Ok(Unary::new(grpc::encode(&response), memory))
    }

    /// Returns the first page of a range, and the reader for the following ones.
    async fn begin_range(&self, request: &RangeRequest) -> Result<(Header, RangeReply, Pages)> {
        if request.serializable {
            self.calls.catch_up().await;
        }

        let mut pages = Pages::new(query(request)?);
        let (header, reply) = pages.read(&self.calls).await?;
        Ok((header, reply, pages))
    }

    /// Reads a range that needs several pages, and is not in the order of its keys.
    async fn serve_sorted(&self, query: Query) -> Result<Unary> {
        let _permit = self.shared.assembly.acquire().await;
        let options = query.range.options;
        let message = if options.limit.is_none() && options.sort_by != SortBy::Value {
            let all = Encoded::read(&self.calls, query).await?;
            let header = Some(self.header(&all.header));
            let count = signed(all.count);
            let rest = RangeResponse { header, count, ..RangeResponse::default() };
            run_blocking(move || all.into_message(&rest)).await??.into()
        } else {
            let (header, reply) = ranges::read_sorted(&self.calls, query).await?;
            let header = Some(self.header(&header));
            run_blocking(|| grpc::encode(&RangeResponse { header, ..range_response(reply) }))
                .await?
        };
        Ok(Unary::new(message, &self.shared.memory))
    }

    /// Reads a range, and sends each page as it comes.
    pub(crate) async fn range_stream(
        &self,
        request: RangeRequest,
        responder: &Responder,
    ) -> Result<()> {
        let mut query = query(&request)?;
        let is_sorted = !query.range.options.is_by_key_ascending();
        if is_sorted && request.sort_order != SortOrder::None as i32 {
            return Err(NO_SORTED_STREAM);
        }
        if query.filters != Filters::default() {
            return Err(NO_FILTERED_STREAM);
        }

        if is_sorted {
            return self.sorted_stream(request, responder).await;
        }
        if request.serializable {
            self.calls.catch_up().await;
        }

        query.range.options.max_bytes = Some(CHUNK_BYTES);
        let mut pages = Pages::new(query);
        let (header, first) = pages.read(&self.calls).await?;
        let memory = &self.shared.memory;
        let list = List::new(self.header(&header), pages, first, memory);
        list.send_stream(&self.calls, self.paced(responder)).await
    }

    /// Streams a range with a sort target. Its first pair is known only when all were read.
    async fn sorted_stream(&self, request: RangeRequest, responder: &Responder) -> Result<()> {
        let (mut header, mut reply, pages) = self.begin_range(&request).await?;
        let mut permit = None;
        if pages.needs_sorting(&reply) {
            drop(reply);
            permit = Some(self.shared.assembly.acquire().await);
            (header, reply) = Box::pin(ranges::read_sorted(&self.calls, query(&request)?)).await?;
        }
        drop(pages);

        // Full chunks are split off `last`, so only the final message has the header and the count.
        let header = Some(self.header(&header));
        let mut last = RangeResponse { header, ..range_response(reply) };
        let mut messages = Vec::new();
        let mut chunk_bytes = 0;
        let mut add = |response| {
            let response = RangeStreamResponse { range_response: Some(response) };
            messages.extend_from_slice(&grpc::encode(&response));
            responder.count_message();
        };
        for pair in std::mem::take(&mut last.kvs) {
            chunk_bytes += pair.encoded_len();
            if chunk_bytes > CHUNK_BYTES as usize && !last.kvs.is_empty() {
                let kvs = std::mem::take(&mut last.kvs);
                add(RangeResponse { kvs, ..RangeResponse::default() });
                chunk_bytes = pair.encoded_len();
            }
            last.kvs.push(pair);
        }
        add(last);

        let charge = self.shared.memory.charge(messages.len());
        drop(permit);
        self.paced(responder).message(messages.into(), charge, Effect::Read).await
    }

    pub(crate) async fn put(&self, request: PutRequest) -> Result<PutResponse> {
        let write = Write::Command(Command::Put(put(&request)?));
        match self.write(&write).await? {
            (header, RpcReply::Put(reply)) => Ok(self.put_response(&header, reply)),
            _ => Err(unexpected().into()),
        }
    }

    pub(crate) fn put_response(&self, header: &Header, reply: PutReply) -> PutResponse {
        PutResponse { header: Some(self.header(header)), prev_kv: reply.prev.map(key_value) }
    }

    pub(crate) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse> {
        let write = Write::Command(Command::Delete(delete(&request)?));
        match self.write(&write).await? {
            (header, RpcReply::Delete(delete)) => Ok(DeleteRangeResponse {
                header: Some(self.header(&header)),
                deleted: signed(delete.deleted),
                prev_kvs: key_values(delete.prev),
            }),
            _ => Err(unexpected().into()),
        }
    }

    pub(crate) async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse> {
        // A new store counts as compacted at its first revision, while a new etcd does not. So the
        // first compaction at revision 0 or 1 succeeds here, without reaching the store.
        if matches!(request.revision, 0 | 1)
            && self.node.report().await?.store.compacted_revision <= 1
            && self.shared.first_compaction.fetch_max(request.revision, Ordering::Relaxed)
                < request.revision
        {
            return Ok(CompactionResponse { header: Some(self.current_header().await?) });
        }

        // Every store has reached revision 0, so a negative revision gets the same response.
        let revision = asked_revision(request.revision).unwrap_or(Revision::ZERO);
        let (header, mut reply) = self.compact_once(Compact::Revision(revision)).await?;
        while request.physical && reply.overdue > 0 {
            (_, reply) = self.compact_once(KEEP_ALL).await?;
        }

        // A watch or a serializable read at this node must find the compaction in effect.
        self.calls.confirm_while_led().await;
        Ok(CompactionResponse { header: Some(self.header(&header)) })
    }

    async fn compact_once(&self, compact: Compact) -> Result<(Header, CompactReply)> {
        let write = Write::Command(Command::Compact(compact));
        let mut done = self.calls.write(&write).await;
        // Compactions are not deduplicated. If the retry finds the revision compacted, the first
        // attempt was applied, and the client must not see an error.
        if done.as_ref().is_err_and(|error| *error == RpcError::LeadershipLost) {
            done = self.calls.write(&write).await;
            if let Err(RpcError::Compacted { .. }) = done {
                done = self.calls.write(&Write::Command(Command::Compact(KEEP_ALL))).await;
            }
        }

        match done? {
            (header, RpcReply::Compact(reply)) => Ok((header, reply)),
            _ => Err(unexpected().into()),
        }
    }
}

/// Converts a read into the native protocol.
pub(crate) fn query(request: &RangeRequest) -> Result<Query> {
    if request.key.is_empty() {
        return Err(EMPTY_KEY);
    }
    let order = SortOrder::try_from(request.sort_order).map_err(|_| INVALID_SORT)?;
    let target = SortTarget::try_from(request.sort_target).map_err(|_| INVALID_SORT)?;

    let mut range = Range::new(request.key.to_vec(), request.range_end.to_vec());
    if !range.range_end.is_empty() {
        // An end beyond all keys leaves the range open, and a start beyond them makes it empty.
        if !shorten_bound(&mut range.range_end) {
            range.range_end = vec![0];
        }
        if !shorten_bound(&mut range.key) {
            range.range_end.clone_from(&range.key);
        }
    }

    let options = &mut range.options;
    options.revision = asked_revision(request.revision);
    options.limit = u32::try_from(request.limit).ok().filter(|limit| *limit > 0);
    options.sort_by = match target {
        SortTarget::Key => SortBy::Key,
        SortTarget::Version => SortBy::Version,
        SortTarget::Create => SortBy::CreateRevision,
        SortTarget::Mod => SortBy::ModRevision,
        SortTarget::Value => SortBy::Value,
    };
    if order == SortOrder::Descend {
        options.direction = Direction::Descending;
    }
    options.keys_only = request.keys_only;
    options.count_only = request.count_only;
    if request.serializable {
        options.consistency = Consistency::Stale;
    }

    Ok(Query::from(range).filtered(filters(request)))
}

fn filters(request: &RangeRequest) -> Filters {
    let mut filters = Filters::default();
    filters.min_mod_revision = revision_bound(request.min_mod_revision);
    filters.max_mod_revision = revision_bound(request.max_mod_revision);
    filters.min_create_revision = revision_bound(request.min_create_revision);
    filters.max_create_revision = revision_bound(request.max_create_revision);
    filters
}

/// Converts the bound of a filter. 0 stands for none, and a negative one is below every revision.
fn revision_bound(number: i64) -> Option<Revision> {
    (number != 0).then(|| Revision::new(u64::try_from(number).unwrap_or_default()))
}

/// Replaces a bound that is longer than any key by the next key that can exist, which selects the
/// same keys. Clients continue a list at its last key with a zero byte appended.
///
/// Returns false if there is no such key. The bound is then the highest possible key.
fn shorten_bound(bound: &mut Vec<u8>) -> bool {
    let max_bytes = Limits::default().max_key_bytes as usize;
    if bound.len() <= max_bytes {
        return true;
    }

    bound.truncate(max_bytes);
    let Some(last) = bound.iter().rposition(|byte| *byte < u8::MAX) else { return false };
    bound.truncate(last + 1);
    bound[last] += 1;
    true
}

pub(crate) fn range_response(reply: RangeReply) -> RangeResponse {
    RangeResponse {
        header: None,
        kvs: key_values(reply.kvs),
        more: reply.more,
        count: signed(reply.count),
    }
}

pub(crate) fn put(request: &PutRequest) -> Result<Put<'_>> {
    if request.key.is_empty() {
        return Err(EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(VALUE_GIVEN);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(LEASE_GIVEN);
    }

    Ok(Put {
        key: &request.key,
        value: (!request.ignore_value).then_some(&request.value),
        lease: match request.lease {
            _ if request.ignore_lease => LeaseChange::Keep,
            0 => LeaseChange::Detach,
            id => LeaseChange::Attach(lease(id)),
        },
        prev: request.prev_kv,
    })
}

pub(crate) fn delete(request: &DeleteRangeRequest) -> Result<Delete<'_>> {
    if request.key.is_empty() {
        return Err(EMPTY_KEY);
    }
    Ok(Delete { key: &request.key, range_end: &request.range_end, prev: request.prev_kv })
}
