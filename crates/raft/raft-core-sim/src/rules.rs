//! The obligations that are checked. A [`Failure`](crate::Failure) names one of them.

/// No call but a read may return an error.
pub const SUCCEEDS: &str = "every call that the core can cause succeeds";

/// A panic in the storage is reported like any other failure, unless panics abort the process.
pub const NO_PANIC: &str = "nothing panics";

/// Otherwise, a node can vote twice in a term.
pub const KEEPS_TERM_AND_VOTE: &str = "the term and the vote of the last write survive a restart";

/// Otherwise, a node can mistake an old reply for a new one, or vote without its lost entries.
pub const KEEPS_BOOTS_AND_RECOVERING: &str =
    "`boots` and `recovering` of the last write survive a restart";

/// A snapshot can be a node's first message of a term. A crash between its installation and the
/// write of that term leaves a state that [`Raft::restore`](raft_core::Raft::restore) rejects.
pub const TERM_COVERS_STATE: &str =
    "if an installed snapshot has a later term than the hard state, `Boot` has that term";

/// Otherwise, a committed entry can be lost.
pub const KEEPS_ENTRIES: &str = "every acknowledged entry survives a restart";

/// A new leader overwrites the end of a log, and its entries may be fewer than those it replaces.
pub const TRUNCATES: &str = "a write removes all old entries from its first index on";

/// That includes the entries after the position of the reset.
pub const RESETS: &str = "a write with `reset` discards the whole log, which then starts there";

/// The state machine may not have stored the later entries.
pub const COMPACTS_NO_MORE: &str = "a compaction keeps every entry after its index";

/// The leader compares that position with the logs of its followers.
pub const KNOWS_START: &str = "`Boot::start` is the term and index before the first retained entry";

/// The core knows the terms of stored entries only from this list.
pub const LISTS_TERMS: &str = "`Boot::term_starts` has the first position of every term in the log";

/// A configuration is in force as soon as it is in the log.
pub const LISTS_CONFIGS: &str = "`Boot::configs` has the configurations in the log, unchanged";

/// A restarted node applies the entries up to that index without asking a leader.
pub const COMMIT_IS_KNOWN: &str = "`Boot::commit` is known to be committed, and at least `start`";

/// The log before that position may have been discarded.
pub const KEEPS_STATE: &str = "`Boot::applied` is where the last saved or installed state ends";

/// An earlier membership is sufficient if the log holds the later one.
pub const KEEPS_MEMBERS: &str = "`Boot::cluster` is the membership of the stored state";

/// [`Raft::restore`](raft_core::Raft::restore) has its own checks.
pub const BOOTS: &str = "the core accepts the `Boot`";

/// A read may be short, but not empty for good.
pub const READS_WRITES: &str = "a read finds every written entry, from `first` to `last` inclusive";

/// Otherwise, a large entry is never replicated or applied.
pub const READS_ONE: &str = "a read returns at least one entry, even if it exceeds `max_bytes`";

/// The core relies on the order.
pub const READS_IN_ORDER: &str = "a read returns consecutive entries that begin at `first`";

/// An empty command is not a no-op, and a configuration has outgoing voters and learners.
pub const READS_UNCHANGED: &str = "a read returns each entry exactly as it was written";
