//! Earlier digests of the state, so that nodes can compare their states although they are never at
//! the same index at the same time.

use std::collections::VecDeque;

use kv_proto::{DigestsReply, StateDigest};

/// Nodes compare their digests at multiples of this index.
const STEP: u64 = 64;

/// The number of stored digests, in 512 KiB. A node that is further behind is compared when it has
/// caught up.
const MAX_DIGESTS: usize = 1 << 16;

/// The distance between the oldest checkpoints of a reply.
const MAX_STEP: u64 = 4096;

/// Going back from the applied index, the step doubles each time the distance reaches this many.
const STEPS_PER_DOUBLING: u64 = 4;

/// The digests of a state after each of its latest entries.
#[derive(Clone, Debug)]
pub(crate) struct DigestHistory {
    /// The index of the first digest.
    first: u64,
    digests: VecDeque<u64>,
}

impl DigestHistory {
    /// Begins with the digest of the state at `index`.
    pub(crate) fn new((index, digest): (u64, u64)) -> Self {
        Self { first: index, digests: VecDeque::from([digest]) }
    }

    /// Stores the digest after the next entry.
    pub(crate) fn note(&mut self, digest: u64) {
        if self.digests.len() == MAX_DIGESTS {
            self.digests.pop_front();
            self.first += 1;
        }
        self.digests.push_back(digest);
    }

    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        let offset = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.digests.get(offset).copied()
    }

    /// Returns the reply to another node; the argument is the current index and digest.
    ///
    /// Idle nodes exchange replies too, so older checkpoints are further apart. A node that is
    /// behind uses the same or a smaller step at each index, so it has those checkpoints as well.
    pub(crate) fn reply(&self, (index, digest): (u64, u64)) -> DigestsReply {
        let is_selected = |earlier: &u64| {
            let step = ((index - earlier) / STEPS_PER_DOUBLING).next_power_of_two();
            earlier.is_multiple_of(step.min(MAX_STEP))
        };
        let checkpoint = |index| Some(StateDigest { index, digest: self.at(index)? });

        let multiples = (self.first.max(1).div_ceil(STEP)..=index / STEP).map(|nth| nth * STEP);
        let selected = multiples.filter(is_selected).filter_map(checkpoint).collect();
        let applied = StateDigest { index, digest };
        DigestsReply { applied, checkpoints: selected, difference: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up_to(last: u64) -> DigestHistory {
        let mut history = DigestHistory::new((0, 0));
        (1..=last).for_each(|index| history.note(index * 7));
        history
    }

    #[test]
    fn two_nodes_that_are_not_too_far_apart_have_a_checkpoint_in_common() {
        for (ahead, behind) in [(70, 65), (100_000, 99_000), (100_000, 40_000), (1 << 20, 1 << 20)]
        {
            let one = up_to(ahead).reply((ahead, 0));
            let other = up_to(behind).reply((behind, 0));
            assert!(one.checkpoints.len() <= 29);
            let shared = one.checkpoints.iter().filter(|at| other.checkpoints.contains(at)).count();
            assert!(shared > 0, "{ahead} and {behind}");
        }
    }

    #[test]
    fn close_nodes_share_a_recent_checkpoint() {
        let history = up_to(100_000);
        let ahead = history.reply((100_000, 0)).checkpoints;

        for lag in (0..60_000).step_by(97) {
            let index = 100_000 - lag;
            let behind = history.reply((index, 0)).checkpoints;
            let shared = behind.iter().rfind(|it| ahead.contains(it)).expect("a shared one");
            assert!(index - shared.index <= lag.clamp(STEP, MAX_STEP), "a lag of {lag}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let history = up_to(1 << 20);
        assert_eq!(history.digests.len(), MAX_DIGESTS);
        let found = [15 << 16, 1 << 20, (1 << 20) + 1].map(|index| history.at(index));
        assert_eq!(found, [None, Some(7 << 20), None]);
    }
}
