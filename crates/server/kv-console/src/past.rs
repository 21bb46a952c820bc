//! [`Past`]: the retained changes of the store, as far as the caller may read them.
//!
//! They come from the store's feed, as for a watch, so the apply thread does not read them.

use std::thread;
use std::time::{Duration, Instant};

use kv_proto::{KeyValue, Principal, Revision, RpcError, Write};
use kv_store::{Change, Feed, FeedError, FeedPosition, Lookup, Need, Previous};

use crate::failure::{Failure, Result};
use crate::node::Node;

/// The size of the changes that are read at a time.
const STEP_BYTES: usize = 256 << 10;

/// How long the changes of a large deletion may take to appear in the feed.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(15);
const SWEEP_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Past {
    feed: Feed,
    principal: Principal,
}

/// Identifies a change in the store's feed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeId {
    number: u64,
    pub(crate) revision: Revision,
}

impl Past {
    pub(crate) fn open(node: &impl Node) -> Result<Self> {
        let principal = node.principal();
        let feed = node
            .inspect(move |store| store.authorize(principal, Need::AnyUser).map(|()| store.feed()));
        Ok(Self { feed: feed??.ok_or_else(Failure::unexpected)?, principal })
    }

    /// As [`open`](Self::open), but includes every revision that the node has applied. A large
    /// deletion takes effect immediately, whereas its changes reach the feed later.
    pub(crate) fn open_current(node: &impl Node) -> Result<Self> {
        let past = Self::open(node)?;
        let applied = past.feed.revision();

        let deadline = Instant::now() + SWEEP_TIMEOUT;
        while past.newest() < applied {
            if Instant::now() >= deadline {
                let why = "this node is still recording a large deletion: try again";
                return Err(Failure::Invalid(why.into()));
            }
            thread::sleep(SWEEP_PAUSE);
        }
        Ok(past)
    }

    pub(crate) fn newest(&self) -> Revision {
        self.feed.end().revision
    }

    /// Returns the oldest readable revision. The changes after it are retained.
    pub(crate) fn oldest(&self) -> Revision {
        self.feed.compacted().max(Revision::FRESH)
    }

    pub(crate) fn require_read(&self, key: &[u8], range_end: &[u8]) -> Result<()> {
        Ok(self.feed.auth().authorize(self.principal, Need::Read(key, range_end))?)
    }

    /// Ignores the rights to leases, which only the store can check.
    pub(crate) fn may_write(&self, write: &Write<'_>) -> bool {
        self.feed.auth().authorize(self.principal, Need::Write(write)).is_ok()
    }

    /// Counts the changes of all keys after one revision and up to another.
    pub(crate) fn count(&self, after: Revision, until: Revision) -> Result<u64> {
        let first = self.feed.after(after)?.next;
        Ok(self.feed.after(until)?.next.saturating_sub(first))
    }

    /// Shows `visit` the changes of the keys with a prefix after one revision and up to another, in
    /// order. `may_continue` is asked between two reads.
    pub(crate) fn scan(
        &self,
        prefix: &[u8],
        (after, until): (Revision, Revision),
        mut may_continue: impl FnMut() -> Result<()>,
        mut visit: impl FnMut(ChangeId, Change<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut at = self.feed.after(after)?;
        let end = self.feed.after(until)?.next;

        while at.next < end {
            may_continue()?;
            let changes = self.feed.read(at, STEP_BYTES)?;
            if changes.is_empty() {
                return Err(Failure::unexpected());
            }

            // The rights are fetched after the read, because the changes may follow a revocation.
            let auth = self.feed.auth();
            let is_wanted = |it: &Change<'_>| {
                it.revision() <= until
                    && it.key().starts_with(prefix)
                    && auth.authorize(self.principal, Need::Read(it.key(), b"")).is_ok()
            };
            for change in changes.iter().filter(is_wanted) {
                visit(ChangeId { number: change.number, revision: change.revision() }, change)?;
            }
            at = changes.end();
        }
        Ok(())
    }

    /// Returns the pair that a change has replaced.
    pub(crate) fn before(&self, id: ChangeId) -> Result<Option<KeyValue>> {
        let pair = self
            .feed
            .previous_pairs(Lookup::MemoryAndFile)
            .get(id.number)
            .map_err(FeedError::from)?;

        // A compacted pair looks like a key that did not exist, which an undo would delete.
        let oldest = self.oldest();
        match pair {
            Previous::Known(pair) if pair.is_some() || id.revision > oldest => Ok(pair),
            _ => Err(FeedError::Compacted(oldest).into()),
        }
    }

    /// Returns the pair that a change has put.
    pub(crate) fn after(
        &self,
        ChangeId { number, revision }: ChangeId,
    ) -> Result<Option<KeyValue>> {
        let from = FeedPosition { next: number, revision: Revision::new(revision.get() - 1) };
        let until = FeedPosition { next: number + 1, ..from };
        let changes = self.feed.read_only(&[number], from, until, usize::MAX)?;
        let change = changes.iter().next().ok_or_else(Failure::unexpected)?;
        Ok(change.value().map(|_| change.event(None).kv))
    }
}

pub(crate) fn value(pair: Option<&KeyValue>) -> Option<&[u8]> {
    pair.map(|pair| &*pair.value)
}

impl From<FeedError> for Failure {
    fn from(error: FeedError) -> Self {
        match error {
            FeedError::Compacted(oldest) => Self::Compacted(oldest),
            FeedError::Failed(why) => Self::Rpc(RpcError::Internal { reason: why.to_string() }),
        }
    }
}
