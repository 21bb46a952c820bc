//! [`Submissions`]: decides when a command may be sent again without being applied twice.
//!
//! Each attempt carries a [`Tag`]: a unique name, and the term of the leader that it is sent to.
//! Every node skips a command that is in the log under another term. The submitting node applies
//! the log itself, so it needs no response from the leader:
//!
//! 1. If it applies its tag, it has the result.
//! 2. If it applies an entry of a later term first, the attempt will never be applied, because
//!    terms do not decrease along the log. Only then, or after an explicit rejection, is the
//!    command sent again.
//! 3. A snapshot may contain the attempt unseen. Then rule 2 proves nothing, and the outcome is
//!    reported as unknown.
//!
//! So the log never has two effective copies, and the state needs no table of duplicates.
//!
//! Results never cross the network, so they need not be serialisable. The cost is that the outcome
//! is also unknown if the connection breaks while the leader remains.

use std::collections::BTreeMap;
use std::collections::btree_map::OccupiedEntry;

use raft_core::Term;

use super::member::Tag;

/// The attempts of this node whose outcome is unknown. `J` is their request.
#[derive(Debug)]
pub(super) struct Submissions<J> {
    run: u64,
    last_number: u64,
    /// The highest term that was applied or used. So terms do not decrease with the numbers.
    term: Term,
    attempts: BTreeMap<u64, Attempt<J>>,
}

#[derive(Debug)]
pub(super) struct Attempt<J> {
    pub(super) job: J,
    term: Term,
    /// Whether a snapshot may have applied the attempt unseen (rule 3).
    pub(super) may_be_in_snapshot: bool,
}

impl<J> Submissions<J> {
    /// `run` is a random name for this start of the node.
    pub(super) fn new(run: u64) -> Self {
        Self { run, last_number: 0, term: Term::ZERO, attempts: BTreeMap::new() }
    }

    /// Begins an attempt for the leader of `term`. Returns `None` if that term is over.
    pub(super) fn begin(&mut self, term: Term, job: J) -> Option<Tag> {
        if term < self.term {
            return None;
        }

        self.term = term;
        self.last_number += 1;
        self.attempts.insert(self.last_number, Attempt { job, term, may_be_in_snapshot: false });
        Some(Tag { run: self.run, number: self.last_number, term })
    }

    /// Ends an attempt that was rejected.
    pub(super) fn take(&mut self, number: u64) -> Option<J> {
        self.attempts.remove(&number).map(|attempt| attempt.job)
    }

    /// Ends the attempt that was applied, if it is of this node (rule 1).
    pub(super) fn take_applied(&mut self, tag: Tag) -> Option<J> {
        if tag.run == self.run { self.take(tag.number) } else { None }
    }

    /// Ends the attempts of earlier terms than that of the last applied entry (rule 2).
    pub(super) fn take_outdated(&mut self, applied: Term) -> Vec<Attempt<J>> {
        self.term = self.term.max(applied);
        std::iter::from_fn(|| self.pop_if(|attempt| attempt.term < applied)).collect()
    }

    /// Notes that a snapshot which ends in this term has replaced the state (rule 3).
    pub(super) fn on_snapshot(&mut self, term: Term) {
        for attempt in self.attempts.values_mut() {
            attempt.may_be_in_snapshot |= attempt.term <= term;
        }
    }

    /// Forgets the oldest attempts for which nobody waits.
    pub(super) fn prune(&mut self, is_open: impl Fn(&J) -> bool) {
        while self.pop_if(|attempt| !is_open(&attempt.job)).is_some() {}
    }

    fn pop_if(&mut self, is_due: impl FnOnce(&Attempt<J>) -> bool) -> Option<Attempt<J>> {
        self.attempts.first_entry().filter(|first| is_due(first.get())).map(OccupiedEntry::remove)
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.attempts.contains_key(&number)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outdated(submissions: &mut Submissions<char>, term: u64) -> Vec<(char, bool)> {
        let attempts = submissions.take_outdated(Term::new(term));
        attempts.into_iter().map(|it| (it.job, it.may_be_in_snapshot)).collect()
    }

    #[test]
    fn an_attempt_ends_once_and_only_a_later_term_allows_the_next() {
        let mut submissions = Submissions::new(7);
        let [a, _] = ['a', 'b'].map(|job| submissions.begin(Term::new(1), job).unwrap());
        assert_eq!(submissions.take_applied(Tag { run: 8, ..a }), None, "of another node or run");
        assert_eq!(submissions.take_applied(a), Some('a'));
        assert_eq!(outdated(&mut submissions, 1), []);
        assert_eq!(outdated(&mut submissions, 2), [('b', false)]);
        assert_eq!(submissions.take(2), None, "a late rejection causes no second retry");
        assert_eq!(submissions.begin(Term::new(1), 'b'), None);
    }

    #[test]
    fn a_snapshot_hides_the_outcome_of_the_terms_that_it_reaches() {
        let mut submissions = Submissions::new(7);
        for (term, job) in [(1, 'a'), (2, 'b'), (3, 'c')] {
            submissions.begin(Term::new(term), job);
        }
        submissions.on_snapshot(Term::new(2));
        assert_eq!(outdated(&mut submissions, 4), [('a', true), ('b', true), ('c', false)]);
    }
}
