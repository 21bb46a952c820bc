//! [`FullDiskBudget`]: which entries of a leader a node accepts while its disk is full.
//!
//! It always accepts entries that are not commands: they are few, and a leader needs them. It
//! accepts commands within a budget, so that it stays useful to the next leader:
//!
//! 1. If only the state file has no space, the log still has some. The node holds such commands in
//!    memory until the state includes them durably, so their size is limited to half of the
//!    unwritten data at which a store blocks applying, and with it all reads. A state that reports
//!    a full disk early, and continues to write, returns this budget as it does.
//! 2. Commands of earlier terms have a second budget that does not depend on the free space. A new
//!    leader with such commands can confirm reads only after a majority has stored them.
//! 3. Commands that free space have a last, small budget that no other command can use. Deletions
//!    get only half of it, so that the compaction after them fits. The rest of the log's space
//!    is left for votes.
//! 4. A command uses up budget when it is written, and only once. Entries that are retransmitted
//!    because the disk is slow, or that do not fit into the log, use up nothing.
//! 5. The first rejected entry ends the accepted part of a message, because a log has no gaps.

use std::collections::VecDeque;

use raft_core::{Entries, Entry, Index, Payload, Term};

use super::CommandClass;

/// The budget while only the state file has no space: 8 MiB.
const HELD_BYTES: usize = 8 << 20;

/// The additional budget for commands of earlier terms: 2 MiB.
const EARLIER_BYTES: usize = 2 << 20;

/// The last budget is this fraction of the held one: 256 KiB. A restart renews it, so it must be
/// far below the space for votes.
const LAST_DIVISOR: usize = 32;

/// The minimum size of a write to the log.
const SECTOR_BYTES: usize = 512;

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

/// The use that a node has made of its [`FullDiskBudget`].
#[derive(Debug)]
pub(crate) struct Account {
    budget: FullDiskBudget,
    balance: Balance,
    /// The entries that have used the held budget and are not stored yet, with their sizes.
    held: VecDeque<(Index, usize)>,
}

/// The bytes that are left of each budget.
#[derive(Clone, Copy, Debug)]
struct Balance {
    /// For any command, while only the state file has no space (rule 1).
    held: usize,
    /// For commands of earlier terms (rule 2).
    earlier: usize,
    /// For commands that free space (rule 3).
    last: usize,
    /// The part of `last` that deletions cannot use.
    for_maintenance: usize,
}

/// Returns the class of a command.
pub(crate) type Classify<'a> = &'a dyn Fn(&[u8]) -> CommandClass;

impl Account {
    pub(crate) fn new(budget: FullDiskBudget) -> Self {
        let FullDiskBudget { held_bytes: held, earlier_bytes: earlier } = budget;
        let last = held / LAST_DIVISOR;
        let balance = Balance { held, earlier, last, for_maintenance: last / 2 };
        Self { budget, balance, held: VecDeque::new() }
    }

    /// Restores the whole budget.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.budget);
    }

    /// Returns the number of entries to accept from a message of this term.
    pub(crate) fn count(
        &self,
        entries: &Entries,
        (term, shortage): (Term, DiskShortage),
        classify: Classify<'_>,
    ) -> usize {
        let mut balance = self.balance;
        entries.iter().take_while(|it| balance.try_spend(it, term, shortage, classify)).count()
    }

    /// Returns true if a leader can append an entry of this size and class.
    pub(crate) fn fits(&self, bytes: usize, class: CommandClass, shortage: DiskShortage) -> bool {
        let mut balance = self.balance;
        balance.try_hold(bytes, shortage) || balance.try_spend_last(bytes, class)
    }

    /// Subtracts entries that are written in this term.
    pub(crate) fn spend(
        &mut self,
        entries: &Entries,
        (term, shortage): (Term, DiskShortage),
        classify: Classify<'_>,
    ) {
        for entry in entries.iter() {
            // An entry that is replaced will never be stored.
            while let Some((_, bytes)) = self.held.pop_back_if(|(at, _)| *at >= entry.at.index) {
                self.balance.held += bytes;
            }

            let before = self.balance.held;
            // An entry beyond the budget was already in flight when the disk became full.
            self.balance.try_spend(entry, term, shortage, classify);
            if self.balance.held < before {
                self.held.push_back((entry.at.index, before - self.balance.held));
            }
        }
    }

    /// Notes that the state up to this index is durable.
    pub(crate) fn on_stored(&mut self, upto: Index, shortage: Option<DiskShortage>) {
        while let Some((_, bytes)) = self.held.pop_front_if(|(at, _)| *at <= upto) {
            self.balance.held += bytes;
        }

        // Storing the state frees memory, but not the log's reserve.
        if shortage != Some(DiskShortage::Log) {
            self.balance.last = self.budget.held_bytes / LAST_DIVISOR;
        }
    }
}

impl Balance {
    /// Subtracts an entry. Returns false, and subtracts nothing, if it does not fit.
    fn try_spend(
        &mut self,
        entry: &Entry,
        term: Term,
        shortage: DiskShortage,
        classify: Classify<'_>,
    ) -> bool {
        // A leader needs its noop and changes of the members, and they are small.
        let Payload::Command(command) = &entry.payload else { return true };
        let bytes = entry.size_bytes();

        // The budgets for special commands come last, so that they are left for the time when the
        // log has no space either.
        self.try_hold(bytes, shortage)
            || entry.at.term < term && try_subtract(&mut self.earlier, bytes, 0)
            || self.try_spend_last(bytes, classify(command))
    }

    fn try_hold(&mut self, bytes: usize, shortage: DiskShortage) -> bool {
        shortage == DiskShortage::StateFile && try_subtract(&mut self.held, bytes, 0)
    }

    fn try_spend_last(&mut self, bytes: usize, class: CommandClass) -> bool {
        let floor = match class {
            CommandClass::Ordinary => return false,
            CommandClass::Deletion => self.for_maintenance,
            CommandClass::Maintenance => 0,
        };
        // These commands are small, so most of the space that they take is padding.
        try_subtract(&mut self.last, bytes + SECTOR_BYTES, floor)
    }
}

/// Subtracts `bytes` if at least `floor` remains.
fn try_subtract(left: &mut usize, bytes: usize, floor: usize) -> bool {
    match left.checked_sub(bytes) {
        Some(rest) if rest >= floor => {
            *left = rest;
            true
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Position;

    use super::*;

    /// Commands of this term, of a MiB each.
    fn commands(term: u64, count: u64) -> Entries {
        let command = |index| {
            let at = Position::new(Term::new(term), Index::new(index));
            Entry { at, payload: Payload::Command(vec![0; (1 << 20) - 1024].into()) }
        };
        (1..=count).map(command).collect::<Vec<_>>().into()
    }

    const STATE: (Term, DiskShortage) = (Term::new(3), DiskShortage::StateFile);
    const LOG: (Term, DiskShortage) = (Term::new(3), DiskShortage::Log);

    fn ordinary(_: &[u8]) -> CommandClass {
        CommandClass::Ordinary
    }

    #[test]
    fn only_written_entries_use_up_the_budget() {
        let mut account = Account::new(FullDiskBudget::default());
        for _ in 0..2 {
            assert_eq!(account.count(&commands(3, 20), STATE, &ordinary), 8);
            assert_eq!(account.count(&commands(2, 20), STATE, &ordinary), 10);
            assert_eq!(account.count(&commands(3, 20), LOG, &ordinary), 0);
            assert_eq!(account.count(&commands(2, 20), LOG, &ordinary), 2);
        }
        account.spend(&commands(3, 20), STATE, &ordinary);
        assert_eq!(account.count(&commands(3, 20), STATE, &ordinary), 0);
        assert_eq!(account.count(&commands(2, 20), STATE, &ordinary), 2);
        account.spend(&commands(2, 21).slice(20..21), LOG, &ordinary);
        assert_eq!(account.count(&commands(2, 20), STATE, &ordinary), 1);
    }

    #[test]
    fn entries_that_are_stored_or_replaced_return_their_budget() {
        let mut account = Account::new(FullDiskBudget::default());
        account.spend(&commands(3, 8), STATE, &ordinary);
        account.on_stored(Index::new(3), Some(DiskShortage::StateFile));
        assert_eq!(account.count(&commands(3, 20), STATE, &ordinary), 3);
        account.spend(&commands(3, 6).slice(5..6), STATE, &ordinary);
        assert_eq!(account.count(&commands(3, 20), STATE, &ordinary), 5);
    }

    #[test]
    fn other_entries_are_accepted_up_to_the_first_refused_command() {
        let mut entries = commands(3, 2).to_vec();
        entries[0].payload = Payload::Noop;
        let account = Account::new(FullDiskBudget::default());
        assert_eq!(account.count(&entries.into(), LOG, &ordinary), 1);
    }
}
