//! Earlier digests of the state, so that nodes can compare their states although they are never at
//! the same index at the same time.

use std::collections::VecDeque;

use kv_proto::{DigestsReply, StateDigest};

/// Digests are stored at every multiple of this index, so that all nodes store those of equal
/// indexes.
const STEP: u64 = 64;

/// The number of stored digests: those of the last 65 536 entries, in 16 KiB. A node that is
/// further behind is compared when it has caught up.
const MAX_CHECKPOINTS: usize = 1024;

const MAX_IN_REPLY: usize = 128;

/// The digests of a state at multiples of `STEP`, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct DigestHistory(VecDeque<StateDigest>);

impl DigestHistory {
    /// Stores the digest of the state at `index`, if that is a multiple of `STEP`.
    pub(crate) fn note(&mut self, (index, digest): (u64, u64)) {
        if !index.is_multiple_of(STEP) {
            return;
        }
        if self.0.len() == MAX_CHECKPOINTS {
            self.0.pop_front();
        }
        self.0.push_back(StateDigest { index, digest });
    }

    /// Returns the reply to another node; the argument is the current index and digest. If there
    /// are too many digests, the reply has only those at multiples of a larger step, so that nodes
    /// whose indexes are far apart still have some in common.
    pub(crate) fn reply(&self, (index, digest): (u64, u64)) -> DigestsReply {
        let mut step = STEP;
        let selected = loop {
            let selected = |at: &&StateDigest| at.index.is_multiple_of(step);
            if self.0.iter().filter(selected).count() <= MAX_IN_REPLY {
                break self.0.iter().filter(selected).copied().collect();
            }
            step *= 2;
        };
        let applied = StateDigest { index, digest };
        DigestsReply { applied, checkpoints: selected, difference: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up_to(last: u64) -> DigestHistory {
        let mut history = DigestHistory::default();
        (1..=last).for_each(|index| history.note((index, index * 7)));
        history
    }

    #[test]
    fn two_nodes_that_are_not_too_far_apart_have_a_checkpoint_in_common() {
        for (ahead, behind) in [(70, 65), (100_000, 99_000), (100_000, 40_000), (1 << 20, 1 << 20)]
        {
            let (one, other) = (up_to(ahead).reply((0, 0)), up_to(behind).reply((0, 0)));
            assert!(one.checkpoints.len() <= MAX_IN_REPLY);
            let shared = one.checkpoints.iter().filter(|at| other.checkpoints.contains(at)).count();
            assert!(shared > 0, "{ahead} and {behind}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        assert_eq!(up_to(1 << 20).0.len(), MAX_CHECKPOINTS);
    }
}
