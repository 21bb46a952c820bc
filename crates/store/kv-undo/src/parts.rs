//! Recognises a command that has needed several transactions.
//!
//! The store does not record which revisions belong to one command. But a command begins another
//! transaction only when one is full.

/// The maximum number of puts in a transaction of `import`.
pub const MAX_IMPORT_KEYS: usize = 100;

/// The maximum size of the keys and values in a transaction of `import`, unless a single pair is
/// larger.
pub const MAX_IMPORT_BYTES: usize = 256 << 10;

/// Returns whether `import`, `apply`, `undo`, `cp` or `mv` may have closed a transaction because it
/// was full. `keys` counts the keys of that transaction, and `bytes` also covers the next one.
pub fn may_be_full(keys: usize, bytes: usize, max_operations: usize) -> bool {
    // An import halves its transactions until the cluster accepts them.
    keys >= MAX_IMPORT_KEYS.min(max_operations / 2) || bytes > MAX_IMPORT_BYTES
}
