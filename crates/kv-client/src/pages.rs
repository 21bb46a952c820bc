//! Pagination of ranges that exceed the response size limit.

use kv_proto::{Range, RangeReply};

use crate::answer::Answer;
use crate::client::Client;
use crate::error::Error;

/// An iterator over the pages of a range, which share one revision and so form a consistent
/// snapshot. Stops after the first error. Any order but ascending by key yields only one page.
#[derive(Debug)]
pub struct Pages<'a> {
    client: &'a mut Client,
    /// The next request, or `None` at the end.
    next: Option<Range>,
}

impl Client {
    /// Reads a whole range in pages, at the first page's revision. Each page has its own timeout.
    pub fn pages(&mut self, range: Range) -> Pages<'_> {
        Pages { client: self, next: Some(range) }
    }

    /// Reads all key-value pairs under `prefix`, in pages.
    pub fn list(&mut self, prefix: &[u8]) -> Pages<'_> {
        self.pages(Range::prefix(prefix))
    }
}

impl Iterator for Pages<'_> {
    type Item = Result<Answer<RangeReply>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let range = self.next.take()?;
        let answer = match self.client.range(&range) {
            Ok(answer) => answer,
            Err(error) => return Some(Err(error)),
        };
        self.next = answer.continuation(range);
        Some(Ok(answer))
    }
}

impl Answer<RangeReply> {
    /// Returns the request for the rest of `range`, if this is an incomplete answer to it.
    pub(crate) fn continuation(&self, mut range: Range) -> Option<Range> {
        let next_key = self.reply.next_key.as_ref().filter(|_| self.reply.more)?;
        // A faulty server could return a key at or before the current one, and the client would
        // then read the same page for ever.
        if **next_key <= *range.key {
            return None;
        }
        range.key = next_key.to_vec();
        range.options.revision.get_or_insert(self.header.revision);
        Some(range)
    }
}
