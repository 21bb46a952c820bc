//! Pagination of ranges that exceed the response size limit.

use std::collections::HashSet;

use kv_proto::{Direction, KeyValue, Range, RangeOptions, RangeReply, RpcError, SortBy};

use crate::answer::Answer;
use crate::background::block_on;
use crate::client::Client;
use crate::error::Error;
use crate::session::Session;

/// An iterator over the pages of a range, which share one revision and so form a consistent
/// snapshot. It yields every pair of the range, or stops after an error.
///
/// In ascending order of the keys, a `limit` is the size of each page. In any other order, it is
/// the total, as for "the five oldest". A server can continue only a range that is sorted by key.
/// Otherwise the second page has all remaining pairs, which the client sorts in memory.
#[derive(Debug)]
pub struct Pages<'a> {
    client: &'a mut Client,
    pager: Pager,
}

impl Client {
    /// Reads a whole range in pages, at the first page's revision. Each request has its own
    /// timeout.
    pub fn pages(&mut self, range: Range) -> Pages<'_> {
        Pages { client: self, pager: Pager::At(range) }
    }

    /// Reads all key-value pairs under `prefix`, in pages.
    pub fn list(&mut self, prefix: &[u8]) -> Pages<'_> {
        self.pages(Range::prefix(prefix))
    }
}

impl Iterator for Pages<'_> {
    type Item = Result<Answer<RangeReply>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.pager.next(&mut self.client.session)).transpose()
    }
}

/// What is left of a range.
#[derive(Debug)]
pub(crate) enum Pager {
    /// The request for the next page.
    At(Range),
    /// A range that is not sorted by key, and the keys that its first page has already returned.
    Unsorted(Range, HashSet<Vec<u8>>),
    /// The last page was incomplete, and does not say where the next one begins.
    Stuck,
    Done,
}

impl Pager {
    pub(crate) async fn next(
        &mut self,
        session: &mut Session,
    ) -> Result<Option<Answer<RangeReply>>, Error> {
        match std::mem::replace(self, Self::Done) {
            Self::Unsorted(range, seen) => sorted_rest(session, range, &seen).await.map(Some),
            other => {
                let Some(range) = other.request()? else { return Ok(None) };
                let page = session.range(&range).await?;
                *self = Self::after(range, &page);
                Ok(Some(page))
            }
        }
    }

    /// Returns the request for the next page, or `None` after the last one.
    fn request(self) -> Result<Option<Range>, Error> {
        match self {
            Self::At(range) | Self::Unsorted(range, _) => Ok(Some(range)),
            Self::Stuck => Err(Error::Server(RpcError::malformed(
                "the range has more pairs, but its response does not say where they begin",
            ))),
            Self::Done => Ok(None),
        }
    }

    /// Returns what is left of `range` after this page of it.
    fn after(mut range: Range, Answer { header, reply }: &Answer<RangeReply>) -> Self {
        if !reply.more || range.options.count_only {
            return Self::Done;
        }

        // Except in ascending key order, the limit is the total of all pages.
        if !range.options.is_by_key_ascending()
            && let Some(limit) = &mut range.options.limit
        {
            *limit = limit.saturating_sub(reply.kvs.len().try_into().unwrap_or(u32::MAX));
            if *limit == 0 {
                return Self::Done;
            }
        }

        // All further pages are read at the revision of the first one.
        range.options.revision.get_or_insert(header.revision);
        if range.options.sort_by != SortBy::Key {
            return Self::Unsorted(range, reply.kvs.iter().map(|pair| pair.key.to_vec()).collect());
        }

        // The range must shrink, or the client would read the same page forever.
        let is_inside = |key: &[u8]| key > &*range.key;
        match (range.options.direction, &reply.next_key, reply.kvs.last()) {
            (Direction::Ascending, Some(next), _) if is_inside(next) => range.key = next.to_vec(),
            // As the end of a range, a zero byte would mean all keys.
            (Direction::Descending, _, Some(KeyValue { key, .. }))
                if is_inside(key) && **key != [0] && **key != *range.range_end =>
            {
                range.range_end = key.to_vec();
            }
            _ => return Self::Stuck,
        }
        Self::At(range)
    }
}

/// Reads a range in the order of its keys, and sorts the pairs that are not `seen`.
async fn sorted_rest(
    session: &mut Session,
    mut range: Range,
    seen: &HashSet<Vec<u8>>,
) -> Result<Answer<RangeReply>, Error> {
    let RangeOptions { sort_by, direction, keys_only, revision, consistency, .. } = range.options;
    let limit = range.options.limit.map_or(usize::MAX, |limit| limit as usize);
    let needs_values = !keys_only || sort_by == SortBy::Value;
    range.options =
        RangeOptions { revision, consistency, keys_only: !needs_values, ..RangeOptions::default() };

    let mut all = session.range(&range).await?;
    let mut rest = Pager::after(range, &all);
    while let Some(range) = rest.request()? {
        let page = session.range(&range).await?;
        rest = Pager::after(range, &page);
        all.reply.kvs.extend(page.reply.kvs);
    }

    let RangeReply { mut kvs, count, .. } = all.reply;
    kvs.retain(|pair| !seen.contains(&*pair.key));
    // Equal pairs stay in the order of their keys.
    kvs.sort_by(|a, b| {
        let order = match sort_by {
            SortBy::Key => a.key.cmp(&b.key),
            SortBy::Version => a.version.cmp(&b.version),
            SortBy::CreateRevision => a.create_revision.cmp(&b.create_revision),
            SortBy::ModRevision => a.mod_revision.cmp(&b.mod_revision),
            SortBy::Value => a.value.cmp(&b.value),
        };
        if direction == Direction::Descending { order.reverse() } else { order }
    });

    let more = kvs.len() > limit;
    kvs.truncate(limit);
    if keys_only {
        for pair in &mut kvs {
            pair.value = [].into();
        }
    }
    Ok(Answer { header: all.header, reply: RangeReply { kvs, count, more, next_key: None } })
}
