//! How much history is kept.

/// How many old revisions stay readable. The current value of a key always stays.
///
/// It never changes the result of a command, only which old revisions can be read. Still, give
/// every replica the same values, so that all of them answer alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The number of revisions before the current one that can be read.
    pub revisions: u64,
    /// The approximate maximum size of superseded versions. Above it, the oldest versions are
    /// compacted, even if fewer `revisions` remain.
    pub history_bytes: u64,
}

impl Retention {
    /// The default from feature level 3 on: 1 GiB.
    pub const BY_LOG: Self = Self { revisions: u64::MAX, history_bytes: 1 << 30 };

    /// Keeps everything, until a command compacts it.
    pub(crate) const ALL: Self = Self { revisions: u64::MAX, history_bytes: u64::MAX };
}

impl Default for Retention {
    /// The default below feature level 3: 10 000 revisions, and 64 MiB.
    fn default() -> Self {
        Self { revisions: 10_000, history_bytes: 64 << 20 }
    }
}
