//! Whether a history of registers is linearizable (Herlihy and Wing): whether each operation can
//! be given one moment between its invocation and its response, such that all responses are those
//! of a single copy.
//!
//! Linearizability is local, so each key is checked by itself, by the search of Wing and Gong with
//! Lowe's memoization. An operation without a response is *open*: it may have taken effect at any
//! moment after its invocation, or never.
//!
//! What makes the search short:
//!
//! 1. No two puts have one value, so a register holds each value once. It is not replaced while
//!    anything is left that has seen it.
//! 2. If the value of an open put was never seen, neither by a read nor as what another write
//!    replaced, the put can be left out: in any valid order, what comes right after it must be
//!    another open write, which does not care.
//! 3. For the same reason, no open write needs to come right after another one.
//! 4. Open deletes are all alike: of those that were asked for, the earliest may stand for any.
//!    One that finds nothing to delete can be left out.

use std::collections::{BTreeMap, HashMap, HashSet};

pub use crate::machine::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    pub key: u8,
    pub call: Call,
    pub invoked: u64,
    /// The response, or `None` if the outcome is unknown. An operation that certainly had no effect
    /// does not belong in a history.
    pub answer: Option<Answer>,
}

/// What can be asked of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Read,
    /// Stores this value. No two puts of a history have the same value.
    Write(Value),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The time of the response. An operation invoked at the same time counts as concurrent.
    pub at: u64,
    /// What a read found, or what a write replaced.
    pub value: Value,
}

/// Why a history was not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the history of key {key} has no valid order; the longest beginning found is {order:?}"
    )]
    NotLinearizable {
        key: u8,
        /// The longest valid prefix that was found, as indexes into the history.
        order: Vec<usize>,
    },
    /// The search has exceeded its step limit.
    #[error("{steps} steps were not enough to judge the history of key {key}")]
    GaveUp { key: u8, steps: u64 },
}

/// A search that takes more steps than this gives up. Correct histories take a few per operation.
const MAX_STEPS: u64 = 1_000_000;

/// Judges a history.
///
/// # Errors
///
/// The first key whose operations have no valid order, or were too many to tell.
pub fn check(history: &[Operation]) -> Result<(), Refusal> {
    let mut keys: BTreeMap<u8, Vec<(usize, Operation)>> = BTreeMap::new();
    for (place, operation) in history.iter().enumerate() {
        keys.entry(operation.key).or_default().push((place, *operation));
    }
    keys.into_iter().try_for_each(|(key, operations)| Search::new(key, relevant(operations)).run())
}

/// The operations that can make a difference.
fn relevant(operations: Vec<(usize, Operation)>) -> Vec<(usize, Operation)> {
    let answers = operations.iter().filter_map(|(_, operation)| operation.answer);
    let seen: HashSet<Value> = answers.map(|answer| answer.value).collect();
    let matters = |operation: &Operation| match (operation.call, operation.answer) {
        (_, Some(_)) => true,
        (Call::Read, None) => false,
        (Call::Write(value), None) => seen.contains(&value),
    };
    operations.into_iter().filter(|(_, operation)| matters(operation)).collect()
}

/// An invocation or a response, in a list ordered by time from which operations are taken out and
/// put back (Lowe's "dancing" list).
#[derive(Clone, Copy, Debug)]
struct Link {
    operation: usize,
    is_response: bool,
    prev: usize,
    next: usize,
}

/// The sentinel before the first link and after the last one.
const ENDS: usize = 0;

struct Search {
    key: u8,
    /// The operations on `key`, with their indexes in the history for error messages.
    operations: Vec<(usize, Operation)>,
    /// Link 0 is both ends of the list.
    list: Vec<Link>,
    /// For each operation, where its invocation and its response are in the list.
    places: Vec<(usize, Option<usize>)>,
    /// In the order of their invocation.
    open_deletes: Vec<usize>,
    /// How many operations that are not done have seen each value.
    unseen: HashMap<Value, u32>,
    /// Whether a register may hold nothing more than once.
    has_deletes: bool,

    state: Value,
    /// A bit set of the operations in `order`.
    done: Vec<u64>,
    /// Operations in the order that is being tried, each with the state before it.
    order: Vec<(usize, Value)>,
    /// What was done, with which state after it, and whether an open write came last.
    tried: HashSet<(Vec<u64>, Value, bool)>,
    longest: Vec<usize>,
    steps: u64,
}

impl Search {
    fn new(key: u8, operations: Vec<(usize, Operation)>) -> Self {
        // At equal times, invocations sort before responses, which makes the two concurrent.
        let mut moments: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * operations.len());
        for (number, (_, operation)) in operations.iter().enumerate() {
            moments.push((operation.invoked, false, number));
            moments.extend(operation.answer.map(|answer| (answer.at, true, number)));
        }
        moments.sort_unstable();

        let ends = Link { operation: usize::MAX, is_response: false, prev: moments.len(), next: 1 };
        let mut list = vec![ends];
        let mut places = vec![(ENDS, None); operations.len()];
        for (before, (_, is_response, operation)) in moments.into_iter().enumerate() {
            list.push(Link { operation, is_response, prev: before, next: before + 2 });
            if is_response {
                places[operation].1 = Some(before + 1);
            } else {
                places[operation].0 = before + 1;
            }
        }
        if let Some(last) = list.last_mut() {
            last.next = ENDS;
        }

        let is_open_delete = |link: &Link| match operations.get(link.operation) {
            Some((_, Operation { call, answer, .. })) => {
                answer.is_none() && *call == Call::Write(None)
            }
            None => false,
        };
        let open_deletes = list.iter().filter(|link| is_open_delete(link));
        let open_deletes = open_deletes.map(|link| link.operation).collect();

        let mut unseen = HashMap::new();
        for answer in operations.iter().filter_map(|(_, operation)| operation.answer) {
            *unseen.entry(answer.value).or_default() += 1;
        }

        let is_delete = |(_, it): &(usize, Operation)| it.call == Call::Write(None);
        let has_deletes = operations.iter().any(is_delete);

        Self {
            key,
            done: vec![0; operations.len().div_ceil(64)],
            operations,
            list,
            places,
            open_deletes,
            unseen,
            has_deletes,
            state: None,
            order: Vec::new(),
            tried: HashSet::new(),
            longest: Vec::new(),
            steps: 0,
        }
    }

    fn run(mut self) -> Result<(), Refusal> {
        let mut at = self.list[ENDS].next;
        let mut open_answers = self.places.iter().filter(|(_, answer)| answer.is_some()).count();
        while open_answers > 0 {
            self.steps += 1;
            if self.steps > MAX_STEPS {
                return Err(Refusal::GaveUp { key: self.key, steps: self.steps });
            }

            let Link { operation, is_response, next, .. } = self.list[at];
            if !is_response && at != ENDS {
                at = if self.take(operation) {
                    open_answers -= usize::from(self.places[operation].1.is_some());
                    self.list[ENDS].next
                } else {
                    next
                };
                continue;
            }

            // This response precedes every invocation that has not been tried: backtrack.
            let Some(undone) = self.put_back() else {
                return Err(self.refusal());
            };
            open_answers += usize::from(self.places[undone].1.is_some());
            at = self.list[self.places[undone].0].next;
        }
        Ok(())
    }

    /// Linearizes this operation next. Returns false if that is impossible or was tried before.
    fn take(&mut self, operation: usize) -> bool {
        let Operation { call, answer, .. } = self.operations[operation].1;
        let after = match call {
            Call::Read => self.state,
            Call::Write(value) => value,
        };
        let is_possible = if let Some(answer) = answer {
            answer.value == self.state
        } else {
            let is_new = after.is_some() || self.is_first_delete(operation);
            is_new && after != self.state && !self.is_after_open_write()
        };
        if !is_possible || (matches!(call, Call::Write(_)) && !self.may_replace(answer.is_some())) {
            return false;
        }

        let word = operation / 64;
        let bit = 1 << (operation % 64);
        self.done[word] |= bit;
        if !self.tried.insert((self.done.clone(), after, answer.is_none())) {
            self.done[word] &= !bit;
            return false;
        }

        self.order.push((operation, self.state));
        if self.order.len() > self.longest.len() {
            self.longest = self.order.iter().map(|(operation, _)| *operation).collect();
        }
        self.count_unseen(operation, u32::wrapping_sub);
        self.state = after;

        let (invocation, answer) = self.places[operation];
        self.unlink(invocation);
        if let Some(answer) = answer {
            self.unlink(answer);
        }
        true
    }

    /// Returns whether the current value may be overwritten (rule 1): no remaining operation has
    /// seen the value, except for the overwriting one.
    fn may_replace(&self, by_one_that_saw_it: bool) -> bool {
        let left = self.unseen.get(&self.state).copied().unwrap_or(0);
        let may_return = self.state.is_none() && self.has_deletes;
        may_return || left == u32::from(by_one_that_saw_it)
    }

    fn count_unseen(&mut self, operation: usize, change: fn(u32, u32) -> u32) {
        if let Some(answer) = self.operations[operation].1.answer {
            let count = self.unseen.entry(answer.value).or_default();
            *count = change(*count, 1);
        }
    }

    fn is_after_open_write(&self) -> bool {
        let latest = self.order.last().map(|(latest, _)| self.operations[*latest].1);
        latest.is_some_and(|latest| latest.answer.is_none())
    }

    /// Whether all open deletes that were asked for before this one are used up.
    fn is_first_delete(&self, operation: usize) -> bool {
        let is_done = |other: &usize| self.done[other / 64] >> (other % 64) & 1 == 1;
        self.open_deletes.iter().find(|other| !is_done(other)) == Some(&operation)
    }

    /// Undoes the latest choice; returns which operation it was.
    fn put_back(&mut self) -> Option<usize> {
        let (operation, state) = self.order.pop()?;
        self.state = state;
        self.done[operation / 64] &= !(1 << (operation % 64));
        self.count_unseen(operation, u32::wrapping_add);

        let (invocation, answer) = self.places[operation];
        if let Some(answer) = answer {
            self.link(answer);
        }
        self.link(invocation);
        Some(operation)
    }

    fn unlink(&mut self, at: usize) {
        let Link { prev, next, .. } = self.list[at];
        self.list[prev].next = next;
        self.list[next].prev = prev;
    }

    /// Puts back what was taken out last.
    fn link(&mut self, at: usize) {
        let Link { prev, next, .. } = self.list[at];
        self.list[prev].next = at;
        self.list[next].prev = at;
    }

    fn refusal(&self) -> Refusal {
        let place = |operation: &usize| self.operations[*operation].0;
        let order = self.longest.iter().map(place).collect();
        Refusal::NotLinearizable { key: self.key, order }
    }
}
