//! Write IDs, which make it safe to retry a write.
//!
//! A client gives every write a [`WriteId`], and sends the same one with every retry. The store
//! applies the write at most once, records the outcome, and returns it for every duplicate.
//!
//! [`WriteIds`] allocates them. It picks a random client number, numbers the writes from 1, and
//! lets each expire at most [`MAX_VALID_MILLIS`] after the store's logical time, which the client
//! requests with [`Rpc::Time`](crate::Rpc::Time) about once a minute.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::RpcError;

/// How long a known logical time is used for new IDs.
const TIME_LIFETIME: Duration = Duration::from_millis(MAX_VALID_MILLIS / 2);

/// How long to wait after a response without a time. A follower of 0.5.0 sends one until it has
/// applied the first entries of its log.
const ABSENCE_LIFETIME: Duration = Duration::from_secs(1);

/// How far a client's write numbers may run ahead of its lowest pending one.
pub const MAX_UNANSWERED: u64 = 10_000;

/// How long a write ID is valid after the store time that its client last saw, in milliseconds.
pub const MAX_VALID_MILLIS: u64 = 120_000;

/// Identifies a write. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriteId {
    /// The random number of the client.
    pub client: u64,
    /// The client's number for the write.
    pub number: u64,
    /// The client's lowest pending number. The store forgets lower ones and never applies them.
    pub lowest_unanswered: u64,
    /// The last logical time at which the write may be applied, in milliseconds.
    pub until_millis: u64,
}

impl WriteId {
    /// Creates a write ID.
    pub const fn new(client: u64, number: u64, lowest_unanswered: u64, until_millis: u64) -> Self {
        Self { client, number, lowest_unanswered, until_millis }
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`RpcError::InvalidArgument`] unless the number is 0 to [`MAX_UNANSWERED`] above the lowest
    /// pending one.
    pub fn validate(&self) -> Result<(), RpcError> {
        let Self { number, lowest_unanswered, .. } = self;
        match number.checked_sub(*lowest_unanswered) {
            Some(0..=MAX_UNANSWERED) => Ok(()),
            _ => Err(RpcError::invalid(format!(
                "write {number} must be 0 to {MAX_UNANSWERED} after the client's oldest pending \
                 write, {lowest_unanswered}: wait for that response"
            ))),
        }
    }
}

/// The outcome of a write with an ID, where no ordinary reply describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WriteOutcome {
    /// The write was not applied, and never will be.
    NotApplied,
    /// It is no longer known whether the write was applied.
    Forgotten,
    /// Applied at the header's revision, but the returned key-value pairs were too large to keep.
    WithoutPairs {
        /// See [`TransactionReply::succeeded`](crate::TransactionReply). True for other writes.
        succeeded: bool,
        /// The number of deleted keys.
        deleted: u64,
    },
}

/// Allocates the write IDs of one client. It has no clock: `now` is any monotonic time.
#[derive(Debug, Default)]
pub struct WriteIds {
    /// The store's time, if the cluster supports write IDs, and when the client requested it.
    time: Option<(Option<u64>, Duration)>,
    /// New IDs come from the last series. The others still have pending writes.
    series: Vec<Series>,
}

/// The IDs with one client number. A slow write limits how far the numbers may advance, so a busy
/// client continues with another series.
#[derive(Debug)]
struct Series {
    client: u64,
    next: u64,
    pending: BTreeSet<u64>,
}

impl Series {
    /// Returns whether the numbers have run as far ahead of the lowest pending one as they may.
    fn is_full(&self) -> bool {
        self.pending.first().is_some_and(|lowest| self.next - lowest >= MAX_UNANSWERED)
    }
}

impl WriteIds {
    /// Returns whether the client must request the store's time before the next write.
    pub fn needs_time(&self, now: Duration) -> bool {
        let Some((millis, requested_at)) = self.time else { return true };
        let lifetime = if millis.is_some() { TIME_LIFETIME } else { ABSENCE_LIFETIME };
        now.saturating_sub(requested_at) >= lifetime
    }

    /// Records the response to a request for the time that was sent at `requested_at`.
    pub fn learn_time(&mut self, millis: Option<u64>, requested_at: Duration) {
        // The responding node may lag behind the one that was asked before. But an old time must
        // not win forever: the store's clock goes back if its data is rolled back.
        let known = self.time.filter(|_| !self.needs_time(requested_at));
        let (known, at) = known.unwrap_or_default();
        self.time = Some((millis.max(known), requested_at.max(at)));
    }

    /// Adopts the time that another client of the same cluster has learned.
    pub fn follow(&mut self, other: &Self) {
        let recency = |ids: &Self| ids.time.map(|(millis, requested_at)| (requested_at, millis));
        if recency(other) > recency(self) {
            self.time = other.time;
        }
    }

    /// Returns the ID for a new write, or `None` if no time is known.
    /// Pass the ID to [`release`](Self::release) or [`abandon`](Self::abandon) later.
    pub fn allocate(&mut self) -> Option<WriteId> {
        let (store_millis, _) = self.time?;
        let until_millis = store_millis?.saturating_add(MAX_VALID_MILLIS);

        if self.series.last().is_none_or(Series::is_full) {
            // Every `RandomState` has different keys, so the hash is a random number.
            let client = RandomState::new().hash_one(0);
            self.series.push(Series { client, next: 1, pending: BTreeSet::new() });
        }

        let series = self.series.last_mut()?;
        let number = series.next;
        series.next += 1;
        series.pending.insert(number);

        let lowest_pending = *series.pending.first()?;
        Some(WriteId::new(series.client, number, lowest_pending, until_millis))
    }

    /// Lets the store forget the outcome of a write, with the next write of its series.
    pub fn release(&mut self, id: WriteId) {
        if let Some(series) = self.series.iter_mut().find(|series| series.client == id.client) {
            series.pending.remove(&id.number);
        }

        // The last series stays even without pending writes, because new IDs come from it.
        let last = self.series.last().map(|last| last.client);
        self.series.retain(|it| !it.pending.is_empty() || Some(it.client) == last);
    }

    /// Returns whether any ID has not been released yet.
    pub fn has_pending(&self) -> bool {
        self.series.iter().any(|series| !series.pending.is_empty())
    }

    /// Ends the series of a write, so that the store keeps its outcome for a later query.
    pub fn abandon(&mut self, id: WriteId) {
        self.series.retain(|series| series.client != id.client);
    }
}
