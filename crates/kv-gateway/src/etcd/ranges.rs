//! Reads ranges of any length. The node answers in pages, and etcd's clients expect everything.

use std::cmp::Ordering;

use kv_proto::{
    Bytes, Direction, Header, KeyValue, Query, RangeOptions, RangeReply, RpcError, SortBy,
};

use crate::calls::Calls;
use crate::node::Node;

/// Reads a whole range, in as many pages as it needs.
pub(super) async fn read<N: Node>(
    calls: &Calls<N>,
    query: Query,
) -> Result<(Header, RangeReply), RpcError> {
    let mut pages = Pages::new(query);
    let (header, mut all) = pages.next(calls).await?;
    if pages.is_unordered {
        return Box::pin(read_and_sort(calls, pages.query)).await;
    }
    while pages.continues {
        let (_, page) = pages.next(calls).await?;
        all.kvs.extend(page.kvs);
        all.more = page.more;
    }
    Ok((header, all))
}

/// Reads a range in the order of its keys, and sorts it here: an answer of the node with another
/// order cannot be continued.
async fn read_and_sort<N: Node>(
    calls: &Calls<N>,
    mut query: Query,
) -> Result<(Header, RangeReply), RpcError> {
    let asked = query.range.options;
    let options = &mut query.range.options;
    (options.sort_by, options.direction, options.limit) = (SortBy::Key, Direction::Ascending, None);
    options.keys_only &= asked.sort_by != SortBy::Value;
    let (header, reply) = read(calls, query).await?;
    Ok((header, sort_and_cut(reply, &asked)))
}

/// Sorts all pairs of a range, and leaves out what `options` do not ask for.
pub(super) fn sort_and_cut(mut reply: RangeReply, options: &RangeOptions) -> RangeReply {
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

/// The pages of a range, all from one revision.
pub(super) struct Pages {
    /// The query for the next page.
    query: Query,
    /// There is another page.
    pub(super) continues: bool,
    /// The answer is not whole, and its order does not allow to continue.
    is_unordered: bool,
}

impl Pages {
    pub(super) fn new(query: Query) -> Self {
        Self { query, continues: true, is_unordered: false }
    }

    pub(super) async fn next<N: Node>(
        &mut self,
        calls: &Calls<N>,
    ) -> Result<(Header, RangeReply), RpcError> {
        let (header, page) = calls.read(self.query.clone()).await?;
        let options = &mut self.query.range.options;
        let taken = u32::try_from(page.kvs.len()).unwrap_or(u32::MAX);
        let left = options.limit.map(|limit| limit.saturating_sub(taken));
        self.continues = page.more && left != Some(0);
        if !self.continues {
            return Ok((header, page));
        }
        match (&page.next_key, page.kvs.last(), options.direction, options.sort_by) {
            (Some(next), ..) => self.query.range.key = next.to_vec(),
            // Backwards, the last key is the end of what is left.
            (None, Some(last), Direction::Descending, SortBy::Key) => {
                self.query.range.range_end = last.key.to_vec();
            }
            _ => {
                (self.continues, self.is_unordered) = (false, true);
                return Ok((header, page));
            }
        }
        options.limit = left;
        options.revision = options.revision.or(Some(header.revision));
        Ok((header, page))
    }
}

/// Compares two pairs as a sort in ascending order has them.
fn order(sort_by: SortBy, one: &KeyValue, other: &KeyValue) -> Ordering {
    match sort_by {
        SortBy::Key => one.key.cmp(&other.key),
        SortBy::Version => one.version.cmp(&other.version),
        SortBy::CreateRevision => one.create_revision.cmp(&other.create_revision),
        SortBy::ModRevision => one.mod_revision.cmp(&other.mod_revision),
        SortBy::Value => one.value.cmp(&other.value),
    }
}
