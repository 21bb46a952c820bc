//! [`FullDiskBudget`]: which entries of a leader a node accepts while its disk is full.
//!
//! It always accepts entries that are not commands: they are few, and a leader needs them. It
//! accepts commands within a budget, so that it stays useful to the next leader:
//!
//! 1. If only the state file has no space, the log still has some. The node holds such commands in
//!    memory, so their size is limited to half of the unwritten data at which a store blocks
//!    applying, and with it all reads.
//! 2. Commands of earlier terms have a second budget that does not depend on the free space. A new
//!    leader with such commands can confirm reads only after a majority has stored them.
//! 3. A command uses up budget when it is written, and only once. Entries that are retransmitted
//!    because the disk is slow, or that do not fit into the log, use up nothing.
//! 4. The first rejected entry ends the accepted part of a message, because a log has no gaps.

use raft_core::{Entries, Entry, Payload, Term};

/// The budget while only the state file has no space: 8 MiB.
const HELD_BYTES: usize = 8 << 20;

/// The additional budget for commands of earlier terms: 2 MiB.
const EARLIER_BYTES: usize = 2 << 20;

/// The part of the disk that has no space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskShortage {
    /// The state file. The log still has enough.
    StateFile,
    /// The log.
    Log,
}

/// The total size of the commands that a node accepts while its disk is full.
#[derive(Clone, Copy, Debug)]
pub struct FullDiskBudget {
    /// The budget while only the state file has no space, in bytes. The default is 8 MiB.
    pub held_bytes: usize,
    /// The additional budget for commands of earlier terms, in bytes. The default is 2 MiB.
    pub earlier_bytes: usize,
}

impl Default for FullDiskBudget {
    fn default() -> Self {
        Self { held_bytes: HELD_BYTES, earlier_bytes: EARLIER_BYTES }
    }
}

impl FullDiskBudget {
    /// Returns the number of entries to accept from a message of this term.
    pub(crate) fn count(mut self, entries: &Entries, term: Term, shortage: DiskShortage) -> usize {
        entries.iter().take_while(|entry| self.try_spend(entry, term, shortage)).count()
    }

    /// Subtracts entries that are written in this term.
    pub(crate) fn spend(&mut self, entries: &Entries, term: Term, shortage: DiskShortage) {
        for entry in entries.iter() {
            // An entry beyond the budget was already under way when the disk became full.
            self.try_spend(entry, term, shortage);
        }
    }

    /// Subtracts an entry from the budget. Returns false, and subtracts nothing, if it does not
    /// fit.
    fn try_spend(&mut self, entry: &Entry, term: Term, shortage: DiskShortage) -> bool {
        // A leader needs its noop and changes of the members, and they are small.
        let Payload::Command(_) = entry.payload else { return true };
        let fits = |left_bytes: &mut usize| {
            let rest_bytes = left_bytes.checked_sub(entry.size_bytes());
            *left_bytes = rest_bytes.unwrap_or(*left_bytes);
            rest_bytes.is_some()
        };
        // A command of an earlier term uses the general budget first, so that its own one is left
        // for the time when the log has no space either.
        shortage == DiskShortage::StateFile && fits(&mut self.held_bytes)
            || entry.at.term < term && fits(&mut self.earlier_bytes)
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Index, Position};

    use super::*;

    /// Commands of this term, of a MiB each.
    fn commands(term: u64, count: u64) -> Entries {
        let command = |index| {
            let at = Position::new(Term::new(term), Index::new(index));
            Entry { at, payload: Payload::Command(vec![0; (1 << 20) - 1024].into()) }
        };
        (1..=count).map(command).collect::<Vec<_>>().into()
    }

    #[test]
    fn only_written_entries_use_up_the_budget() {
        let (mut budget, term) = (FullDiskBudget::default(), Term::new(3));
        for _ in 0..2 {
            assert_eq!(budget.count(&commands(3, 20), term, DiskShortage::StateFile), 8);
            assert_eq!(budget.count(&commands(2, 20), term, DiskShortage::StateFile), 10);
            assert_eq!(budget.count(&commands(3, 20), term, DiskShortage::Log), 0);
            assert_eq!(budget.count(&commands(2, 20), term, DiskShortage::Log), 2);
        }
        budget.spend(&commands(3, 20), term, DiskShortage::StateFile);
        assert_eq!(budget.count(&commands(3, 20), term, DiskShortage::StateFile), 0);
        assert_eq!(budget.count(&commands(2, 20), term, DiskShortage::StateFile), 2);
        budget.spend(&commands(2, 1), term, DiskShortage::Log);
        assert_eq!(budget.count(&commands(2, 20), term, DiskShortage::StateFile), 1);
    }

    #[test]
    fn other_entries_are_accepted_up_to_the_first_refused_command() {
        let mut entries = commands(3, 2).to_vec();
        entries[0].payload = Payload::Noop;
        let entries = Entries::from(entries);
        let taken = FullDiskBudget::default().count(&entries, Term::new(3), DiskShortage::Log);
        assert_eq!(taken, 1);
    }
}
