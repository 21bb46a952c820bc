//! [`Marks`]: how far a prefix has grown since it reached its size limit.
//!
//! A full prefix takes no new key, but its values must still be able to grow: Kubernetes enlarges
//! an object several times to delete it, and the size of its leases varies. So growth is measured
//! from what the prefix held when it closed, however far above its limit that is. Once the prefix
//! is overfull, each pair has an *allowance* of its own, which no other pair can use up.
//!
//! The marks are local, like the counts, so the leader enforces the allowances before a write
//! enters the log, and the log only says that the prefix is full. Writes in flight can evade that
//! check. The log's further steps, which are stricter, are the backstop for those.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use kv_proto::quota::Fullness;

use crate::apply::less_margin;

/// How much each put may enlarge a value in an overfull prefix. Results of the log depend on it.
pub(crate) const SMALL_STEP_BYTES: u64 = 512;

/// A pair may always grow to this multiple of its size when its prefix became overfull.
const ALLOWANCE_FACTOR: u64 = 2;

/// The log takes its next step when a prefix has grown by this factor, which no allowance permits.
const BACKSTOP_FACTOR: u64 = ALLOWANCE_FACTOR + 1;

#[derive(Debug)]
pub(super) struct Marks {
    pub(super) limit_bytes: u64,
    /// The lowest size of the prefix since it closed.
    lowest_bytes: u64,
    pub(super) step: Fullness,
    /// The step that the log should have.
    backstop: Fullness,
    /// The size of the prefix when it became overfull, or when the log took that step.
    backstop_bytes: u64,
    /// The earlier size of each pair that was resized while the prefix is overfull, by the hash of
    /// its key. A collision only shifts an allowance.
    pair_bytes: BTreeMap<u64, u64>,
}

impl Marks {
    pub(super) fn new(limit_bytes: u64, bytes: u64) -> Self {
        Self {
            limit_bytes,
            lowest_bytes: bytes,
            step: Fullness::Full,
            backstop: Fullness::Full,
            backstop_bytes: bytes,
            pair_bytes: BTreeMap::new(),
        }
    }

    /// Follows the size of the prefix, and returns the step that should replace the `logged` one.
    pub(super) fn follow(&mut self, bytes: u64, logged: Fullness) -> Fullness {
        self.lowest_bytes = self.lowest_bytes.min(bytes);
        let base = self.lowest_bytes.max(self.limit_bytes);

        let steps = [(Fullness::Sealed, 2), (Fullness::Overfull, 1)];
        let reached = steps.into_iter().find(|(step, extra_quarters)| {
            let threshold = base.saturating_add(base.div_ceil(4) * extra_quarters);
            bytes >= if self.step >= *step { less_margin(threshold) } else { threshold }
        });
        let Some((step, _)) = reached else {
            *self = Self::new(self.limit_bytes, self.lowest_bytes);
            return Fullness::Full;
        };

        // What enters the log ahead of a step is no reason for the next one.
        if self.step == Fullness::Full || logged < self.backstop {
            self.backstop_bytes = bytes;
        } else if bytes >= self.backstop_bytes.saturating_mul(BACKSTOP_FACTOR) {
            let is_first = self.backstop == Fullness::Full;
            self.backstop = if is_first { Fullness::Overfull } else { Fullness::Sealed };
            self.backstop_bytes = bytes;
        }

        self.step = step;
        self.backstop
    }

    /// Notes that a pair of the size `old` now has the size `new`. `None` is a missing key.
    pub(super) fn note(&mut self, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if self.step == Fullness::Full || old == new {
            return;
        }

        match old.zip(new) {
            Some((old, _)) => _ = self.pair_bytes.entry(hash(key)).or_insert(old),
            None => _ = self.pair_bytes.remove(&hash(key)),
        }
    }

    /// Returns the size up to which a put may enlarge a pair of this size, if that is limited.
    pub(super) fn allowance(&self, key: &[u8], bytes: u64) -> Option<u64> {
        let step_bytes = match self.step {
            Fullness::Open | Fullness::Full => return None,
            Fullness::Overfull => SMALL_STEP_BYTES,
            Fullness::Sealed => 0,
        };

        let earlier_bytes = self.pair_bytes.get(&hash(key)).unwrap_or(&bytes);
        Some((bytes + step_bytes).max(ALLOWANCE_FACTOR * earlier_bytes))
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}
