//! [`LogTail`]: the state of a log after its last record, which the next record has to continue.

use raft_core::{HardState, Index, Position};

use crate::record::Header;

/// The state of a log after its last record.
///
/// The rules for the next record are written once, in [`LogTail::check`]. They are applied before a
/// record is written, and again when it is read back. So a record that breaks a rule when it is
/// read was not written by this program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogTail {
    /// The number of the last record; 0 if there is none.
    pub(crate) sequence: u64,
    /// The checksum of the first sector of that record; 0 if there is none.
    pub(crate) checksum: u32,
    /// The position of the last entry.
    pub(crate) last: Position,
    /// The latest term, vote and count of starts.
    pub(crate) hard_state: HardState,
    /// The highest index known to be committed; never beyond `last`.
    pub(crate) commit: Index,
}

impl LogTail {
    /// Checks whether a record with this header may come next. Returns the rule that it breaks.
    ///
    /// 1. Its number is the next one, and it names the checksum of the record before it. So a
    ///    record that is missing, stale or from another history breaks the chain.
    /// 2. It names an earlier record as durable.
    /// 3. Its entries begin at or before the end of the log, and after everything committed. A
    ///    record without entries names the last entry of the log. A record that resets the log may
    ///    begin anywhere after the committed entries.
    /// 4. Terms, votes and the count of starts never go back. No entry has a later term than the
    ///    node.
    /// 5. It commits only entries that exist.
    pub(crate) fn check(&self, header: &Header) -> Result<(), &'static str> {
        let rules = [
            (header.sequence == self.sequence.wrapping_add(1), "it is not the next record"),
            (
                header.previous_checksum == self.checksum,
                "it does not continue the record before it",
            ),
            (header.durable < header.sequence, "it claims that later records were durable"),
            (
                header.is_reset || header.prev.index <= self.last.index,
                "there is a gap before its first entry",
            ),
            (header.prev.index >= self.commit, "it replaces committed entries"),
            (
                header.is_reset || header.entries > 0 || header.prev == self.last,
                "its last entry does not match",
            ),
            (header.last().term >= header.prev.term, "its terms decrease"),
            (vote_continues(self.hard_state, header.hard_state), "it reverts a term or a vote"),
            (
                header.last().term <= header.hard_state.term,
                "its entries have a higher term than its hard state",
            ),
            (header.hard_state.boots >= self.hard_state.boots, "it decreases the boot count"),
            (header.commit <= header.last().index, "it commits entries that do not exist"),
        ];

        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, broken)) => Err(broken),
            None => Ok(()),
        }
    }

    /// Returns the tail after a record that passed [`LogTail::check`]. `checksum` is that of its
    /// first sector.
    pub(crate) fn after(&self, header: &Header, checksum: u32) -> Self {
        Self {
            sequence: header.sequence,
            checksum,
            last: header.last(),
            hard_state: header.hard_state,
            commit: self.commit.max(header.commit),
        }
    }
}

/// Whether `after` may follow `before`. A node votes once in a term (Raft paper, §5.2): a vote may
/// appear, but not change.
fn vote_continues(before: HardState, after: HardState) -> bool {
    let same_vote = before.vote.is_none() || after.vote == before.vote;
    after.term > before.term || (after.term == before.term && same_vote)
}

#[cfg(test)]
mod tests {
    use raft_core::{NodeId, Term};

    use super::*;

    fn hard_state(term: u64, vote: Option<u64>) -> HardState {
        HardState {
            term: Term::new(term),
            vote: vote.map(NodeId::new),
            boots: 0,
            recovering: false,
        }
    }

    #[test]
    fn a_vote_may_appear_but_not_change_within_a_term() {
        assert!(vote_continues(hard_state(3, None), hard_state(3, Some(1))));
        assert!(vote_continues(hard_state(3, Some(1)), hard_state(4, Some(2))));
        assert!(vote_continues(hard_state(3, Some(1)), hard_state(4, None)));
        assert!(!vote_continues(hard_state(3, Some(1)), hard_state(3, Some(2))));
        assert!(!vote_continues(hard_state(3, Some(1)), hard_state(3, None)));
        assert!(!vote_continues(hard_state(3, Some(1)), hard_state(2, None)));
    }
}
