//! The identities of the protocol: nodes, terms, indexes, positions, tickets and time.
//!
//! Each is a newtype with a private field, so that a term cannot be passed for an index and a
//! missing node is `None`, never zero.

use core::fmt;
use core::ops::{Add, Sub};
use core::time::Duration;

/// The id of a server. It is unique in its cluster and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct NodeId(u64);

impl NodeId {
    /// Creates an id. Every value is valid.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the id as a number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// A period with at most one leader; the logical clock of Raft (paper §5.1).
///
/// Term 0 is the time before the first election; only the origin of the log has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Term(u64);

impl Term {
    /// The term before the first election.
    pub const ZERO: Self = Self(0);

    /// Creates a term from a number.
    pub const fn new(term: u64) -> Self {
        Self(term)
    }

    /// Returns the term as a number.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next term, in which a candidate campaigns. Saturates: 2^64 elections cannot
    /// happen, but a forged message can carry any term.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The index of a log entry. The first entry has index 1; index 0 is the origin, before the first
/// entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Index(u64);

impl Index {
    /// The origin of the log, before the first entry.
    pub const ZERO: Self = Self(0);

    /// Creates an index from a number.
    pub const fn new(index: u64) -> Self {
        Self(index)
    }

    /// Returns the index as a number.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next index.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous index, saturating at the origin.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns the index `count` entries later.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    /// Whether this index is far enough from overflow for any number of real appends. Without a
    /// bound, a forged message could move a log to the maximum index.
    pub(crate) const fn is_far_from_overflow(self) -> bool {
        self.0 < u64::MAX / 2
    }

    /// Returns the number of entries after `earlier`, up to and including this one; 0 if none.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// An index and the term of the entry there. By Log Matching (paper §5.3), two logs that hold the
/// same position are equal up to it.
///
/// Its ordering *is* the voting rule of paper §5.4.1: a log is at least as up to date as another if
/// the position of its last entry is greater or equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Position {
    // The order of the fields is the order of the comparison.
    /// The term of the entry.
    pub term: Term,
    /// The index of the entry.
    pub index: Index,
}

impl Position {
    /// The origin: before the first entry of every log.
    pub const ORIGIN: Self = Self { term: Term::ZERO, index: Index::ZERO };

    /// Creates the position of the entry at `index` that was appended in `term`.
    pub const fn new(term: Term, index: Index) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

/// The caller's id for a proposal or read. The core returns it once, in
/// [`Action::Resolved`](crate::Action::Resolved), with [one exception](crate#guarantees). It is
/// opaque to the core and need not be unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Ticket(u64);

impl Ticket {
    /// Creates a ticket from a number.
    pub const fn new(ticket: u64) -> Self {
        Self(ticket)
    }

    /// Returns the ticket as a number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// The id of a [`Write`](crate::Write). Ids increase by one with each write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct PersistId(u64);

impl PersistId {
    /// Before the first write.
    pub const ZERO: Self = Self(0);

    /// Creates an id from a number.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the id as a number.
    pub const fn get(self) -> u64 {
        self.0
    }

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns this id if the writes after `origin` are numbered from 1, or 0 for an earlier write.
    pub(crate) const fn counted_from(self, origin: Self) -> Self {
        Self(self.0.saturating_sub(origin.0))
    }
}

/// A point in time on a monotonic clock, in nanoseconds since an origin that the caller chooses.
/// The core never reads a clock: it learns the time from its inputs, and ignores a time that goes
/// backwards. Arithmetic saturates at 0 and 2^64 - 1 (584 years).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Time(u64);

impl Time {
    /// The origin of the caller's clock.
    pub const ZERO: Self = Self(0);

    /// Creates a time from nanoseconds since the origin.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Creates a time from milliseconds since the origin.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1_000_000))
    }

    /// Returns the nanoseconds since the origin.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(nanos))
    }
}

impl Sub<Duration> for Time {
    type Output = Self;

    fn sub(self, span: Duration) -> Self {
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(nanos))
    }
}
