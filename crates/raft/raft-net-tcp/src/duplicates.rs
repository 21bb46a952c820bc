//! Detects two processes that run as the same peer: one uses a copy of the other's data directory.
//!
//! Both have the peer's id and directory, but each run of a process has a random number. The newer
//! connection of a peer ends the older one, so the two processes replace each other again and
//! again. After a restart of one process, the earlier number never returns.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use raft_core::NodeId;

/// How often an earlier run must return before it counts as a second process. The first returns may
/// be connections that a process opened right before its end.
const RETURNS: u32 = 3;

/// The two latest runs of each peer.
#[derive(Debug, Default)]
pub(crate) struct Duplicates(BTreeMap<NodeId, Runs>);

#[derive(Debug)]
struct Runs {
    latest: Run,
    earlier: Option<Run>,
    /// How many times in a row the earlier run has replaced the latest one.
    returns: u32,
}

#[derive(Debug)]
struct Run {
    number: u64,
    origin: String,
}

impl Duplicates {
    /// Forgets the runs of a removed peer.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.0.remove(&peer);
    }

    /// Records that the run `number` of `peer` connected from `origin`. Returns the origins of both
    /// processes if there are two.
    pub(crate) fn connected(
        &mut self,
        peer: NodeId,
        number: u64,
        origin: String,
    ) -> Option<(&str, &str)> {
        let run = Run { number, origin };
        let runs = match self.0.entry(peer) {
            Entry::Vacant(entry) => {
                entry.insert(Runs { latest: run, earlier: None, returns: 0 });
                return None;
            }
            Entry::Occupied(entry) => entry.into_mut(),
        };

        if runs.latest.number == number {
            runs.latest = run;
            return None;
        }

        let is_back = runs.earlier.as_ref().is_some_and(|earlier| earlier.number == number);
        runs.returns = if is_back { runs.returns.saturating_add(1) } else { 0 };

        let before = std::mem::replace(&mut runs.latest, run);
        let earlier = runs.earlier.insert(before);
        (runs.returns >= RETURNS).then_some((&*runs.latest.origin, &*earlier.origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_that_take_turns_are_named_with_their_places() {
        let mut duplicates = Duplicates::default();
        let peer = NodeId::new(2);
        for (number, origin) in [(1, "here"), (2, "there"), (1, "here"), (2, "there"), (2, "there")]
        {
            assert_eq!(duplicates.connected(peer, number, origin.into()), None);
        }
        let found = duplicates.connected(peer, 1, "here again".into());
        assert_eq!(found, Some(("here again", "there")));
        assert_eq!(duplicates.connected(NodeId::new(3), 2, "there".into()), None, "another peer");
    }

    #[test]
    fn a_node_that_is_started_again_and_again_is_one() {
        let mut duplicates = Duplicates::default();
        // The last connection of each run arrives behind the first one of the next.
        for number in 0..10_u64 {
            for number in [number, number + 1, number] {
                let found = duplicates.connected(NodeId::new(2), number, "here".into());
                assert_eq!(found, None);
            }
        }
    }
}
