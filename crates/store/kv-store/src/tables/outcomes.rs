//! The outcomes of writes with a write ID, so that no write is applied twice.
//!
//! With each write, a client *confirms* the earlier writes whose responses it has received, and
//! their outcomes are dropped. So an active client has one outcome here per write in flight. A
//! client that has gone leaves its last few, until they are too old.
//!
//! The `until` of a write is its deadline on the store's clock. It is never applied after that.
//!
//! A table with only the latest number of each client would forget either too early or never.
//! Keeping outcomes costs some throughput, because every node looks up, digests and stores each of
//! them: `cargo xtask bench --peer identities --shapes put` measures that.
//!
//! An unconfirmed outcome stays for ten minutes after its `until`. If the table is full, and all
//! outcomes are less than two minutes old, writes are rejected as busy. A response above 2 KiB is
//! stored without its pairs and nested responses, so a retry learns only the revision, the branch
//! that was taken and the number of deleted keys.
//!
//! # Invariants
//!
//! 1. What is in the tables follows from their changes alone, however the journal was rewritten.
//! 2. `forgotten_until` is at or after the `until` of every outcome and of every client that was
//!    dropped for its age or for space. An unconfirmed write with a later `until` was therefore
//!    never applied if there is no outcome.
//! 3. The outcomes of a client have ascending numbers, and no `until` later than the client's.
//! 4. [`Ages`] follows from the clients alone.
//!
//! [`Outcomes::check_invariants`] checks 3 and 4. The others concern a history, not one state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use kv_proto::{Revision, WriteId};

use crate::invariants::rule;

/// Generous estimates of the memory for a client, and for an outcome without its response.
const CLIENT_BYTES: usize = 256;
const OUTCOME_BYTES: usize = 48;

/// The maximum memory for all outcomes.
const MAX_BYTES: usize = 64 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write was not applied, and a client has been told so.
    NotApplied,
    /// A put without a previous pair in its response: nearly all writes.
    Put(Revision),
    /// The response, as `apply::identified` encodes it.
    Response(Box<[u8]>),
}

/// There is no space for another outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableFull;

/// What is known of a write that arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known<'a> {
    Outcome(&'a Outcome),
    /// The write may have been applied, and that is no longer known.
    Forgotten,
    /// The write was not applied, and it is too late for that.
    TooLate,
    New,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Outcomes {
    clients: BTreeMap<u64, Client>,
    ages: Ages,
    forgotten_until: u64,
}

/// What the clients hold, and when it may be forgotten.
#[derive(Debug, Default, PartialEq)]
struct Ages {
    /// Each `until` of a client or of one of its outcomes, with that client.
    by_until: BTreeSet<(u64, u64)>,
    memory_bytes: usize,
    /// The part of that memory which the clients of each user hold.
    by_owner: BTreeMap<u32, usize>,
}

impl Ages {
    #[inline]
    fn take(&mut self, owner: Option<u32>, bytes: usize) {
        self.memory_bytes += bytes;
        if let Some(owner) = owner {
            *self.by_owner.entry(owner).or_default() += bytes;
        }
    }

    #[inline]
    fn free(&mut self, owner: Option<u32>, bytes: usize) {
        self.memory_bytes -= bytes;
        if let Some(owner) = owner
            && let Some(held) = self.by_owner.get_mut(&owner)
        {
            *held -= bytes;
            if *held == 0 {
                self.by_owner.remove(&owner);
            }
        }
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct Client {
    pub(crate) lowest_unanswered: u64,
    /// The latest `until` of its writes.
    pub(crate) until: u64,
    /// The first user that wrote with this client number.
    pub(crate) owner: Option<u32>,
    /// In the order of the numbers.
    pub(crate) outcomes: VecDeque<Entry>,
}

/// The outcome of one write of a client.
#[derive(Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) number: u64,
    pub(crate) until: u64,
    pub(crate) outcome: Outcome,
}

impl Entry {
    fn memory_bytes(&self) -> usize {
        match &self.outcome {
            Outcome::Response(response) => OUTCOME_BYTES + response.len(),
            Outcome::NotApplied | Outcome::Put(_) => OUTCOME_BYTES,
        }
    }
}

impl Client {
    fn find(&self, number: u64) -> Result<usize, usize> {
        // A new write nearly always has the highest number, which needs no search.
        match self.outcomes.back() {
            Some(last) if last.number >= number => {
                self.outcomes.binary_search_by_key(&number, |it| it.number)
            }
            _ => Err(self.outcomes.len()),
        }
    }

    /// Drops the outcomes below this number. `id` is the number of this client.
    fn confirm(&mut self, id: u64, lowest_unanswered: u64, ages: &mut Ages) {
        if self.lowest_unanswered >= lowest_unanswered {
            return;
        }

        self.lowest_unanswered = lowest_unanswered;
        while let Some(gone) = self.outcomes.pop_front_if(|it| it.number < lowest_unanswered) {
            ages.free(self.owner, gone.memory_bytes());
            self.unlist(id, gone.until, ages);
        }
        self.shrink();
    }

    /// Takes an `until` out of `ages`, unless the client still has it.
    #[inline]
    fn unlist(&self, id: u64, until: u64, ages: &mut Ages) {
        if until != self.until && self.outcomes.iter().all(|it| it.until != until) {
            ages.by_until.remove(&(until, id));
        }
    }

    /// Frees the memory of a burst of writes, which is not counted any more.
    fn shrink(&mut self) {
        // Leave slack, so that a client with a few writes in flight does not keep reallocating.
        if self.outcomes.capacity() > 4 * self.outcomes.len() + 16 {
            self.outcomes.shrink_to(2 * self.outcomes.len());
        }
    }

    /// The memory that is free when this `until` is forgotten.
    fn bytes_until(&self, until: u64) -> usize {
        let gone = self.outcomes.iter().filter(|it| it.until == until);
        let client_bytes = if self.until == until { CLIENT_BYTES } else { 0 };
        client_bytes + gone.map(Entry::memory_bytes).sum::<usize>()
    }
}

impl Outcomes {
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub(crate) fn forgotten_until(&self) -> u64 {
        self.forgotten_until
    }

    /// The approximate size of the journal that creates these outcomes.
    pub(crate) fn size_bytes(&self) -> usize {
        self.ages.memory_bytes / 4
    }

    /// Returns what is known of a write at this time.
    pub(crate) fn find(&self, identity: &WriteId, now: u64) -> Known<'_> {
        let WriteId { client, number, until_millis: until, .. } = *identity;
        if let Some(client) = self.clients.get(&client) {
            if let Ok(place) = client.find(number) {
                return Known::Outcome(&client.outcomes[place].outcome);
            }
            if number < client.lowest_unanswered {
                return Known::Forgotten;
            }
        }
        if until <= self.forgotten_until {
            Known::Forgotten
        } else if until < now {
            Known::TooLate
        } else {
            Known::New
        }
    }

    /// Returns whether [`confirm`](Self::confirm) would change nothing.
    pub(crate) fn is_confirmed(&self, client: u64, lowest_unanswered: u64) -> bool {
        let client = self.clients.get(&client);
        client.is_none_or(|client| client.lowest_unanswered >= lowest_unanswered)
    }

    /// Notes that a client has the responses to all its writes below this number.
    pub(crate) fn confirm(&mut self, id: u64, lowest_unanswered: u64) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.confirm(id, lowest_unanswered, &mut self.ages);
        }
    }

    /// Adds the outcome of a write, or replaces it.
    pub(crate) fn add(&mut self, identity: &WriteId, outcome: Outcome) {
        let WriteId { client: id, number, lowest_unanswered, until_millis: until, .. } = *identity;
        let (client, ages) = self.raised(id, lowest_unanswered, until);
        // Nearly all writes have the latest `until` of their client, which is listed already.
        if until != client.until {
            ages.by_until.insert((until, id));
        }

        let entry = Entry { number, until, outcome };
        ages.take(client.owner, entry.memory_bytes());
        match client.find(number) {
            Ok(place) => {
                let old = std::mem::replace(&mut client.outcomes[place], entry);
                ages.free(client.owner, old.memory_bytes());
                client.unlist(id, old.until, ages);
            }
            Err(place) if place == client.outcomes.len() => client.outcomes.push_back(entry),
            Err(place) => client.outcomes.insert(place, entry),
        }
    }

    /// Returns the user that a client belongs to.
    pub(crate) fn owner(&self, id: u64) -> Option<u32> {
        self.clients.get(&id)?.owner
    }

    pub(crate) fn set_owner(&mut self, id: u64, user: u32) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let bytes = CLIENT_BYTES + client.outcomes.iter().map(Entry::memory_bytes).sum::<usize>();
        self.ages.free(client.owner.replace(user), bytes);
        self.ages.take(client.owner, bytes);
    }

    /// Returns whether the clients of a user hold less than a quarter of all memory.
    pub(crate) fn has_share(&self, user: u32) -> bool {
        self.ages.by_owner.get(&user).is_none_or(|bytes| *bytes < MAX_BYTES / 4)
    }

    /// Returns the `until` up to which outcomes may be forgotten at this time, if there are any.
    pub(crate) fn expired(&self, now: u64) -> Option<u64> {
        self.ages.by_until.range(..(now, 0)).next_back().map(|(until, _)| *until)
    }

    /// Creates a client, or raises its numbers.
    pub(crate) fn set_client(&mut self, id: u64, lowest_unanswered: u64, until: u64) {
        self.raised(id, lowest_unanswered, until);
    }

    /// As [`set_client`](Self::set_client). Returns the client, so that a write searches it once.
    #[inline]
    fn raised(&mut self, id: u64, lowest_unanswered: u64, until: u64) -> (&mut Client, &mut Ages) {
        let ages = &mut self.ages;
        let client = self.clients.entry(id).or_insert_with(|| {
            ages.memory_bytes += CLIENT_BYTES;
            ages.by_until.insert((until, id));
            Client { lowest_unanswered, until, owner: None, outcomes: VecDeque::new() }
        });

        client.confirm(id, lowest_unanswered, ages);
        if until > client.until {
            let before = std::mem::replace(&mut client.until, until);
            client.unlist(id, before, ages);
            ages.by_until.insert((until, id));
        }
        (client, ages)
    }

    /// Returns the `until` up to which outcomes must be forgotten to make space for one more of
    /// this size, or `None` if it fits already. Only outcomes past their deadline can be forgotten.
    pub(crate) fn find_space(
        &self,
        response_bytes: usize,
        now: u64,
    ) -> Result<Option<u64>, TableFull> {
        let needed = CLIENT_BYTES + OUTCOME_BYTES + response_bytes;
        let Some(mut excess) = (self.ages.memory_bytes + needed).checked_sub(MAX_BYTES + 1) else {
            return Ok(None);
        };

        // Forgets a sixteenth more than it must, because the search takes time.
        excess += MAX_BYTES / 16;
        let mut last = None;
        for (until, id) in self.ages.by_until.iter().take_while(|(until, _)| *until < now) {
            if excess == 0 && last != Some(*until) {
                break;
            }
            let freed = self.clients.get(id).map_or(0, |client| client.bytes_until(*until));
            last = Some(*until);
            excess = excess.saturating_sub(freed);
        }
        last.map(Some).ok_or(TableFull)
    }

    /// Forgets every outcome and every client whose `until` is at or before this one.
    pub(crate) fn forget(&mut self, upto: u64) {
        let ages = &mut self.ages;
        let forgotten = &mut self.forgotten_until;

        while let Some((until, id)) = ages.by_until.first().copied().filter(|(it, _)| *it <= upto) {
            ages.by_until.pop_first();
            let Some(client) = self.clients.get_mut(&id) else { continue };

            client.outcomes.retain(|it| {
                let stays = it.until > until;
                if !stays {
                    ages.free(client.owner, it.memory_bytes());
                    *forgotten = (*forgotten).max(it.until);
                }
                stays
            });
            client.shrink();

            if client.until <= until {
                *forgotten = (*forgotten).max(client.until);
                ages.free(client.owner, CLIENT_BYTES);
                self.clients.remove(&id);
            }
        }
    }

    /// Sets the latest `until` of what was forgotten.
    pub(crate) fn set_forgotten_until(&mut self, until: u64) {
        self.forgotten_until = until;
    }

    /// Returns the clients behind `after`, in order.
    pub(crate) fn clients_after(&self, after: Option<u64>) -> impl Iterator<Item = (u64, &Client)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.clients.range((start, Bound::Unbounded)).map(|(id, client)| (*id, client))
    }

    /// Checks the invariants at the head of this file, and returns the first violated one.
    pub(crate) fn check_invariants(&self) -> Result<(), &'static str> {
        let mut recount = Ages::default();
        for (id, client) in &self.clients {
            let ascend = client.outcomes.iter().is_sorted_by(|a, b| a.number < b.number);
            rule(ascend, "the outcomes of a client have ascending numbers")?;

            recount.by_until.insert((client.until, *id));
            recount.take(client.owner, CLIENT_BYTES);
            for entry in &client.outcomes {
                rule(entry.until <= client.until, "no outcome outlives its client")?;
                recount.by_until.insert((entry.until, *id));
                recount.take(client.owner, entry.memory_bytes());
            }
        }

        let Ages { by_until, memory_bytes, by_owner } = recount;
        rule(self.ages.by_until == by_until, "exactly the deadlines in use are listed")?;
        rule(self.ages.memory_bytes == memory_bytes, "the size of all outcomes equals a recount")?;
        rule(self.ages.by_owner == by_owner, "the size of a user's outcomes equals a recount")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(client: u64, until_millis: u64) -> WriteId {
        WriteId::new(client, 1, 1, until_millis)
    }

    /// Clients that come once, send a write and go.
    #[test]
    fn old_outcomes_make_room_and_young_ones_do_not() {
        let mut outcomes = Outcomes::default();
        let mut client = 0;
        while outcomes.find_space(0, 0) == Ok(None) {
            client += 1;
            outcomes.add(&identity(client, 1000 + client / 1000), Outcome::NotApplied);
        }
        assert!(client > 100_000, "{client} clients");
        assert_eq!(outcomes.find_space(0, 1000), Err(TableFull));

        let until = outcomes.find_space(0, 2000).expect("many are old").expect("it is full");
        assert!((1001..1100).contains(&until), "{until}");
        outcomes.forget(until);
        assert_eq!(outcomes.find_space(0, 2000), Ok(None));
        assert_eq!(outcomes.find(&identity(1, 1000), 0), Known::Forgotten);
        let last = Known::Outcome(&Outcome::NotApplied);
        assert_eq!(outcomes.find(&identity(client, 9000), 0), last);

        outcomes.forget(u64::MAX);
        assert_eq!((outcomes.is_empty(), outcomes.ages.memory_bytes), (true, 0));
    }

    /// The limit counts clients and outcomes, so nothing else may stay.
    #[test]
    fn confirmed_writes_leave_nothing_behind() {
        let mut outcomes = Outcomes::default();
        let mut fresh = Outcomes::default();
        // Each has another `until`, and every third an earlier one than the write before.
        let until = |number: u64| 10 * number - 15 * u64::from(number.is_multiple_of(3));
        for number in 1..=5000 {
            let lowest_unanswered = if number < 5000 { 1 } else { number };
            let identity = WriteId::new(7, number, lowest_unanswered, until(number));
            outcomes.add(&identity, Outcome::NotApplied);
        }

        fresh.add(&WriteId::new(7, 5000, 5000, until(5000)), Outcome::NotApplied);
        assert_eq!(outcomes, fresh);
        assert!(outcomes.clients[&7].outcomes.capacity() <= 20);
    }
}
