//! [`RemovalEvidence`]: decides when the rosters of other nodes prove that this node was removed.
//!
//! A removed node must stop soon, because its clients keep sending requests that it cannot serve.
//! But a roster can lack a member for a while: the member is new, or the roster's node has just
//! installed a snapshot.
//!
//! Only a program that [asks for it](crate::Discovery::reports_removal_early) gets the early
//! conclusion. Others remove a node and then stop it, and must not be halted in between.

use std::time::{Duration, Instant};

/// How long a node must be missing from a roster before it counts as removed.
const GRACE: Duration = Duration::from_secs(5);

/// What one round of inquiries has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sighting {
    /// No roster shows a removal.
    Present,
    /// A roster shows a removal.
    Missing,
    /// The rosters of most peers show a removal, and the node is not new to the cluster.
    Dropped,
}

impl Sighting {
    /// Classifies a round in which `witnesses` of the node's `peers` have shown its removal.
    /// `was_member` says whether the node has been in a configuration of its own log.
    pub(crate) fn of_removal(witnesses: usize, peers: usize, was_member: bool) -> Self {
        if was_member && 2 * witnesses > peers { Self::Dropped } else { Self::Missing }
    }
}

/// What follows from the rounds so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conclusion {
    /// The node may still be a member.
    Open,
    /// The next round decides, so it should follow soon.
    Confirm,
    Removed,
}

/// The consecutive rounds that have shown a removal.
#[derive(Debug, Default)]
pub(crate) struct RemovalEvidence {
    missing_since: Option<Instant>,
    was_dropped: bool,
}

impl RemovalEvidence {
    /// Adds the result of a round.
    pub(crate) fn add(&mut self, sighting: Sighting, now: Instant) -> Conclusion {
        if sighting == Sighting::Present {
            *self = Self::default();
            return Conclusion::Open;
        }

        let is_dropped = sighting == Sighting::Dropped;
        let was_dropped = std::mem::replace(&mut self.was_dropped, is_dropped);
        let missing_since = *self.missing_since.get_or_insert(now);

        // The second round also gives the node time to pass on the response to its own removal.
        if (is_dropped && was_dropped) || now >= missing_since + GRACE {
            Conclusion::Removed
        } else if is_dropped {
            Conclusion::Confirm
        } else {
            Conclusion::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Conclusion::{Confirm, Open, Removed};
    use super::Sighting::{Dropped, Missing, Present};
    use super::*;

    #[test]
    fn only_most_peers_of_a_former_member_can_shorten_the_grace_period() {
        assert_eq!(Sighting::of_removal(2, 2, true), Dropped);
        assert_eq!(Sighting::of_removal(2, 3, true), Dropped);
        assert_eq!(Sighting::of_removal(1, 2, true), Missing);
        assert_eq!(Sighting::of_removal(2, 2, false), Missing, "the node may be new");
    }

    #[test]
    fn two_consecutive_rounds_prove_that_a_member_was_dropped() {
        let now = Instant::now();
        let mut evidence = RemovalEvidence::default();

        let rounds = [Dropped, Present, Dropped, Missing, Dropped, Dropped];
        let conclusions = rounds.map(|sighting| evidence.add(sighting, now));
        assert_eq!(conclusions, [Confirm, Open, Confirm, Open, Confirm, Removed]);
    }

    #[test]
    fn weaker_evidence_must_last_for_the_grace_period() {
        let start = Instant::now();
        let mut evidence = RemovalEvidence::default();

        assert_eq!(evidence.add(Missing, start), Open);
        assert_eq!(evidence.add(Present, start), Open);
        assert_eq!(evidence.add(Missing, start + GRACE), Open);
        assert_eq!(evidence.add(Missing, start + 2 * GRACE), Removed);
    }
}
