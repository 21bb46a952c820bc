//! Reads ranges of any length. The node responds in pages, and etcd's clients expect everything.

use std::cmp::Ordering;

use etcd_messages::RangeResponse;
use kv_proto::{
    Bytes, Consistency, Direction, Header, KeyValue, Outcome, Query, RangeOptions, RangeReply,
    RpcError, SortBy,
};
use prost::Message;

use super::assembly::Assembly;
use crate::calls::Calls;
use crate::etcd::basics::blocking::run_blocking;
use crate::etcd::basics::status::{RESPONSE_TOO_LONG, Status};
use crate::etcd::encoding::convert::key_value;
use crate::etcd::encoding::grpc;
use crate::etcd::encoding::pair_fields::encoded_bytes;
use crate::node::{Node, Pin};

/// Reads a whole range, in as many pages as it needs.
pub(crate) async fn read<N: Node>(
    calls: &Calls<N>,
    query: Query,
) -> Result<(Header, RangeReply), RpcError> {
    let mut pages = Pages::new(query.clone());
    let (header, mut all) = pages.read(calls).await?;
    if pages.needs_sorting(&all) {
        return read_sorted(calls, query).await;
    }

    let mut assembly = Assembly::new(calls);
    assembly.add_pairs(&all.kvs)?;
    pages.advance(&all);
    while pages.continues {
        let (_, page) = pages.next(calls).await?;
        assembly.add_pairs(&page.kvs)?;
        all.kvs.extend(page.kvs);
        all.more = page.more;
    }
    Ok((header, all))
}

/// Reads a range in the order of its keys, and sorts it here: a response of the node with another
/// order cannot be continued.
pub(crate) async fn read_sorted<N: Node>(
    calls: &Calls<N>,
    mut query: Query,
) -> Result<(Header, RangeReply), RpcError> {
    let asked = query.range.options;
    let options = &mut query.range.options;
    options.sort_by = SortBy::Key;
    options.direction = Direction::Ascending;
    options.limit = None;
    options.keys_only &= asked.sort_by != SortBy::Value;

    let mut pages = Pages::new(query);
    let (header, mut all) = pages.next(calls).await?;
    let mut assembly = Assembly::new(calls);
    assembly.add_pairs(&all.kvs)?;

    // With a limit, only the best pairs so far are kept. One beyond it shows that there are more.
    let limit = asked.limit.map(|limit| limit.saturating_add(1));
    let best = RangeOptions { limit, keys_only: false, ..asked };
    while pages.continues {
        if limit.is_some_and(|limit| all.kvs.len() / 2 > limit as usize) {
            all = run_blocking(move || sort_and_cut(all, &best)).await?;
            assembly = Assembly::new(calls);
            assembly.add_pairs(&all.kvs)?;
        }

        let (_, page) = pages.next(calls).await?;
        assembly.add_pairs(&page.kvs)?;
        all.kvs.extend(page.kvs);
    }

    Ok((header, run_blocking(move || sort_and_cut(all, &asked)).await?))
}

/// All pairs of a range that is sorted by a number, encoded.
///
/// To free a million pairs at the end would leave the allocator with work that stalls the node's
/// next request. So each page is encoded as it comes, and only its locations are sorted.
pub(crate) struct Encoded {
    pub(crate) header: Header,
    pub(crate) count: u64,
    /// The pairs as fields of a response.
    fields: Vec<u8>,
    locations: Vec<PairLocation>,
}

/// Where an encoded pair is. The derived order is that of the response: by rank, then by key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PairLocation {
    rank: u64,
    start: usize,
    end: usize,
}

impl Encoded {
    /// Reads a range without a limit.
    pub(crate) async fn read<N: Node>(
        calls: &Calls<N>,
        mut query: Query,
    ) -> Result<Self, RpcError> {
        let options = &mut query.range.options;
        let sort_by = options.sort_by;
        let is_descending = options.direction == Direction::Descending;
        options.sort_by = SortBy::Key;
        options.direction = Direction::Ascending;

        let mut pages = Pages::new(query);
        let (header, mut page) = pages.next(calls).await?;
        let locations = Vec::with_capacity(usize::try_from(page.count).unwrap_or_default());
        let mut all = Self { header, count: page.count, fields: Vec::new(), locations };
        let mut assembly = Assembly::new(calls);
        assembly.add(all.locations.capacity() * size_of::<PairLocation>())?;

        loop {
            // Unused capacity would count as memory in use.
            all.fields.reserve_exact(encoded_bytes(&page.kvs));

            let mut field = RangeResponse::default();
            for pair in page.kvs {
                let rank = if is_descending { !rank(sort_by, &pair) } else { rank(sort_by, &pair) };
                let start = all.fields.len();
                field.kvs.push(key_value(pair));
                // Encoding into a vector cannot fail.
                let _ = field.encode(&mut all.fields);
                field.kvs.clear();

                let end = all.fields.len();
                all.locations.push(PairLocation { rank, start, end });
                assembly.add(end - start)?;
            }

            if !pages.continues {
                return Ok(all);
            }
            page = pages.next(calls).await?.1;
        }
    }

    /// Sorts the pairs, and returns them as one message with the fields of `rest`.
    pub(crate) fn into_message(mut self, rest: &RangeResponse) -> Result<Vec<u8>, Status> {
        let length = rest.encoded_len() + self.fields.len();
        let prefix =
            grpc::prefix(i32::try_from(length).map_err(|_| RESPONSE_TOO_LONG)?.cast_unsigned());

        let mut message = Vec::with_capacity(prefix.len() + length);
        message.extend(prefix);
        message.extend(
            RangeResponse { header: rest.header.clone(), ..RangeResponse::default() }
                .encode_to_vec(),
        );

        self.locations.sort_unstable();
        for PairLocation { start, end, .. } in self.locations {
            message.extend_from_slice(&self.fields[start..end]);
        }
        message.extend(RangeResponse { header: None, ..rest.clone() }.encode_to_vec());
        Ok(message)
    }
}

/// Sorts all pairs of a range, and leaves out what `options` do not ask for.
pub(crate) fn sort_and_cut(mut reply: RangeReply, options: &RangeOptions) -> RangeReply {
    reply.kvs.sort_by(|one, other| {
        let order = order(options.sort_by, one, other);
        let order =
            if options.direction == Direction::Descending { order.reverse() } else { order };
        order.then_with(|| one.key.cmp(&other.key))
    });

    let limit = options.limit.map_or(usize::MAX, |limit| limit as usize);
    reply.more = reply.kvs.len() > limit;
    reply.kvs.truncate(limit);
    if options.keys_only {
        reply.kvs.iter_mut().for_each(|pair| pair.value = Bytes::default());
    }
    reply
}

/// The pages of a range, all from one revision, which no compaction takes away.
#[derive(Clone)]
pub(crate) struct Pages {
    query: Query,
    /// There is another page to read.
    pub(crate) continues: bool,
    pin: Option<Pin>,
    /// A page was read, which has fixed the revision.
    has_begun: bool,
}

impl Pages {
    pub(crate) fn new(query: Query) -> Self {
        Self { query, continues: true, pin: None, has_begun: false }
    }

    /// Reads the next page, and moves on.
    pub(crate) async fn next<N: Node>(
        &mut self,
        calls: &Calls<N>,
    ) -> Result<(Header, RangeReply), RpcError> {
        let (header, page) = self.read(calls).await?;
        self.advance(&page);
        Ok((header, page))
    }

    /// Reads the next page. Until [`advance`](Self::advance), that is the same one every time.
    pub(crate) async fn read<N: Node>(
        &mut self,
        calls: &Calls<N>,
    ) -> Result<(Header, RangeReply), RpcError> {
        if self.has_begun {
            return Box::pin(self.read_pinned(calls)).await;
        }

        // The pin precedes the read, because a compaction could come between them otherwise. Most
        // reads are of one key, and need no pin.
        if !self.query.range.range_end.is_empty() {
            self.pin(calls);
        }

        let (header, page) = calls.read(self.query.clone()).await?;
        self.query.range.options.revision.get_or_insert(header.revision);
        self.has_begun = true;
        self.query.is_pinned = true;
        Ok((header, page))
    }

    async fn read_pinned<N: Node>(
        &self,
        calls: &Calls<N>,
    ) -> Result<(Header, RangeReply), RpcError> {
        let read = |consistency| {
            let mut query = self.query.clone();
            query.range.options.consistency = consistency;
            calls.read(query)
        };

        // A revision never changes, so the leader need not confirm it.
        let mut page = read(Consistency::Stale).await;
        if let Err(RpcError::FutureRevision { .. }) = page {
            // The first page came from the leader, because this node lags.
            page = read(Consistency::Linearizable).await;
        }

        page.map_err(|error| match error {
            // The pin is lost. The request was valid, and clients retry after this error.
            RpcError::Compacted { .. } => {
                RpcError::Timeout { waited_millis: 0, outcome: Outcome::NotApplied }
            }
            error => error,
        })
    }

    /// Pins the revision, unless it is already.
    pub(crate) fn pin<N: Node>(&mut self, calls: &Calls<N>) {
        self.pin.get_or_insert_with(|| calls.node().pin());
    }

    /// Returns whether the node's limits, and not the client's, have ended the page just read.
    pub(crate) fn has_more(&self, page: &RangeReply) -> bool {
        is_cut(&self.query, page)
    }

    /// Returns whether the page just read is incomplete, in an order that cannot be continued.
    pub(crate) fn needs_sorting(&self, page: &RangeReply) -> bool {
        self.has_more(page) && self.query.range.options.sort_by != SortBy::Key
    }

    /// Moves past the page just read.
    pub(crate) fn advance(&mut self, page: &RangeReply) {
        self.continues = self.has_more(page) && !self.needs_sorting(page);

        let range = &mut self.query.range;
        let taken = u32::try_from(page.kvs.len()).unwrap_or(u32::MAX);
        range.options.limit = range.options.limit.map(|limit| limit.saturating_sub(taken));
        match (&page.next_key, page.kvs.last()) {
            (Some(next), _) => range.key = next.to_vec(),
            // Backwards, the last key is the end of what is left.
            (None, Some(last)) => range.range_end = last.key.to_vec(),
            (None, None) => self.continues = false,
        }
    }
}

/// Returns whether a page lacks pairs that the limit of its query allows.
pub(crate) fn is_cut(query: &Query, page: &RangeReply) -> bool {
    page.more && query.range.options.limit.is_none_or(|limit| page.kvs.len() < limit as usize)
}

/// Compares two pairs as a sort in ascending order has them.
fn order(sort_by: SortBy, one: &KeyValue, other: &KeyValue) -> Ordering {
    match sort_by {
        SortBy::Key => one.key.cmp(&other.key),
        SortBy::Value => one.value.cmp(&other.value),
        _ => rank(sort_by, one).cmp(&rank(sort_by, other)),
    }
}

/// Returns the number that a pair is sorted by, if there is one.
fn rank(sort_by: SortBy, pair: &KeyValue) -> u64 {
    match sort_by {
        SortBy::Key | SortBy::Value => 0,
        SortBy::Version => pair.version,
        SortBy::CreateRevision => pair.create_revision.get(),
        SortBy::ModRevision => pair.mod_revision.get(),
    }
}
