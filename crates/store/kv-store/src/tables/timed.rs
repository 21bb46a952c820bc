//! The tables that depend on time: the store's clock, the leases, and the outcomes of writes.
//! The staged changes of a standby are stored in the same way.
//!
//! They may be large, or change with nearly every entry, so the state file does not hold them as a
//! whole. It has a journal of their [changes](TableChange). To load them is to apply the journal to
//! empty tables, with the code that changed them first: the result cannot differ.

use std::collections::BTreeMap;

use kv_proto::standby::PART_BYTES;
use kv_proto::{Bytes, LeaseId, Revision, WriteId};

use super::leases::{Lease, Leases};
use super::outcomes::{Entry, Outcome, Outcomes};
use crate::codec::{Cursor, put_bytes, put_number};

/// The clock of the store, and everything that expires by that clock.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct TimedTables {
    /// The time, in milliseconds. Only ticks of the log advance it.
    pub(crate) now: u64,
    pub(crate) leases: Leases,
    /// The user that granted each lease, if authentication was enabled.
    pub(crate) granters: BTreeMap<LeaseId, u32>,
    /// The number of leases of each user in `granters`.
    pub(crate) leases_by_user: BTreeMap<u32, u64>,
    pub(crate) outcomes: Outcomes,
    /// The parts of the changes that a standby has received but not applied, by their numbers.
    pub(crate) staged: BTreeMap<u32, Bytes>,
}

/// A change of these tables. Applied to tables without the changed item, it does nothing or creates
/// the item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TableChange {
    /// The clock has advanced to this time.
    Time(u64),
    Lease(LeaseId, Lease),
    LeaseEnded(LeaseId),
    /// The TTL of every lease restarts: after a freeze, or in the initial state of a new cluster,
    /// which the lease's owner has yet to find.
    AllRenewed,
    /// A write has an outcome. Its identity confirms earlier ones.
    Outcome(WriteId, Outcome),
    /// A client has the responses to all its writes below this number.
    Confirmed {
        client: u64,
        lowest_unanswered: u64,
    },
    /// A client whose outcomes follow.
    Client {
        client: u64,
        lowest_unanswered: u64,
        until: u64,
    },
    /// The outcomes and clients up to this `until` are forgotten.
    OutcomesForgotten {
        until: u64,
        /// The latest `until` of all that was forgotten.
        forgotten_until: u64,
    },
    Granter {
        lease: LeaseId,
        user: u32,
    },
    Owner {
        client: u64,
        user: u32,
    },
    Staged(u32, Bytes),
    StagedCleared,
}

/// The first byte of a change.
const TIME: u8 = 0;
const LEASE: u8 = 1;
const LEASE_ENDED: u8 = 2;
const ALL_RENEWED: u8 = 3;
const PUT_OUTCOME: u8 = 4;
const NOT_APPLIED_OUTCOME: u8 = 5;
const RESPONSE_OUTCOME: u8 = 6;
const CONFIRMED: u8 = 7;
const CLIENT: u8 = 8;
const OUTCOMES_FORGOTTEN: u8 = 9;
const GRANTER: u8 = 10;
const OWNER: u8 = 11;
const STAGED: u8 = 12;
const STAGED_CLEARED: u8 = 13;

impl TableChange {
    /// Appends the change: its kind, then its numbers in base 128.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |kind, numbers: &[u64]| {
            out.push(kind);
            for number in numbers {
                put_number(*number, out);
            }
        };

        match self {
            Self::Time(now) => put(TIME, &[*now]),
            Self::Lease(id, Lease { ttl, ends_at }) => put(LEASE, &[id.get(), *ttl, *ends_at]),
            Self::LeaseEnded(id) => put(LEASE_ENDED, &[id.get()]),
            Self::AllRenewed => put(ALL_RENEWED, &[]),
            Self::Outcome(
                WriteId { client, number, lowest_unanswered, until_millis, .. },
                outcome,
            ) => {
                let numbers = [*client, *number, *lowest_unanswered, *until_millis];
                match outcome {
                    Outcome::NotApplied => put(NOT_APPLIED_OUTCOME, &numbers),
                    Outcome::Put(revision) => {
                        put(PUT_OUTCOME, &numbers);
                        put_number(revision.get(), out);
                    }
                    Outcome::Response(response) => {
                        put(RESPONSE_OUTCOME, &numbers);
                        put_bytes(response, out);
                    }
                }
            }
            Self::Confirmed { client, lowest_unanswered } => {
                put(CONFIRMED, &[*client, *lowest_unanswered]);
            }
            Self::Client { client, lowest_unanswered, until } => {
                put(CLIENT, &[*client, *lowest_unanswered, *until]);
            }
            Self::OutcomesForgotten { until, forgotten_until } => {
                put(OUTCOMES_FORGOTTEN, &[*until, *forgotten_until]);
            }
            Self::Granter { lease, user } => put(GRANTER, &[lease.get(), (*user).into()]),
            Self::Owner { client, user } => put(OWNER, &[*client, (*user).into()]),
            Self::Staged(part, bytes) => {
                put(STAGED, &[(*part).into()]);
                put_bytes(bytes, out);
            }
            Self::StagedCleared => put(STAGED_CLEARED, &[]),
        }
    }

    pub(crate) fn are_valid(bytes: &[u8]) -> bool {
        let mut cursor = Cursor(bytes);
        while !cursor.is_empty() {
            if Self::decode(&mut cursor).is_none() {
                return false;
            }
        }
        true
    }

    /// Decodes the next change, and advances `cursor` past it.
    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Option<Self> {
        let kind = cursor.byte()?;
        Some(match kind {
            TIME => Self::Time(cursor.number()?),
            LEASE => {
                let id = LeaseId::new(cursor.number()?);
                Self::Lease(id, Lease { ttl: cursor.number()?, ends_at: cursor.number()? })
            }
            LEASE_ENDED => Self::LeaseEnded(LeaseId::new(cursor.number()?)),
            ALL_RENEWED => Self::AllRenewed,
            PUT_OUTCOME | NOT_APPLIED_OUTCOME | RESPONSE_OUTCOME => {
                let client = cursor.number()?;
                let number = cursor.number()?;
                let lowest_unanswered = cursor.number()?;
                let until = cursor.number()?;
                let identity = WriteId::new(client, number, lowest_unanswered, until);

                let outcome = match kind {
                    PUT_OUTCOME => Outcome::Put(Revision::new(cursor.number()?)),
                    RESPONSE_OUTCOME => Outcome::Response(cursor.bytes()?.into()),
                    _ => Outcome::NotApplied,
                };
                Self::Outcome(identity, outcome)
            }
            CONFIRMED => {
                Self::Confirmed { client: cursor.number()?, lowest_unanswered: cursor.number()? }
            }
            CLIENT => Self::Client {
                client: cursor.number()?,
                lowest_unanswered: cursor.number()?,
                until: cursor.number()?,
            },
            OUTCOMES_FORGOTTEN => Self::OutcomesForgotten {
                until: cursor.number()?,
                forgotten_until: cursor.number()?,
            },
            GRANTER => {
                Self::Granter { lease: LeaseId::new(cursor.number()?), user: cursor.number_u32()? }
            }
            OWNER => Self::Owner { client: cursor.number()?, user: cursor.number_u32()? },
            STAGED => Self::Staged(cursor.number_u32()?, cursor.bytes()?.into()),
            STAGED_CLEARED => Self::StagedCleared,
            _ => return None,
        })
    }
}

/// The clock of the store, for the leader that advances it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// The time, in milliseconds.
    pub now: u64,
    /// The time at which the next lease ends.
    pub next_end: Option<u64>,
    /// The shortest TTL of all leases, in milliseconds.
    pub shortest_ttl: Option<u64>,
    /// Whether anything waits for time to pass. Otherwise the clock need not advance.
    pub is_awaited: bool,
    /// Whether the leases are frozen.
    pub is_frozen: bool,
}

impl TimedTables {
    pub(crate) fn clock(&self) -> Clock {
        Clock {
            now: self.now,
            next_end: self.leases.next_end(),
            shortest_ttl: self.leases.shortest_ttl(),
            is_awaited: self.is_awaiting(),
            is_frozen: false,
        }
    }

    pub(crate) fn apply(&mut self, change: TableChange) {
        match change {
            TableChange::Time(now) => self.now = now,
            TableChange::Lease(id, lease) => self.leases.set(id, lease),
            TableChange::LeaseEnded(id) => {
                self.leases.remove(id);
                self.remove_granter(id);
            }
            TableChange::Granter { lease, user } => {
                self.remove_granter(lease);
                self.granters.insert(lease, user);
                *self.leases_by_user.entry(user).or_default() += 1;
            }
            TableChange::Owner { client, user } => self.outcomes.set_owner(client, user),
            TableChange::Staged(part, bytes) => _ = self.staged.insert(part, bytes),
            TableChange::StagedCleared => self.staged.clear(),
            TableChange::AllRenewed => self.leases.renew_all(self.now),
            TableChange::Outcome(identity, outcome) => self.outcomes.add(&identity, outcome),
            TableChange::Confirmed { client, lowest_unanswered } => {
                self.outcomes.confirm(client, lowest_unanswered);
            }
            TableChange::Client { client, lowest_unanswered, until } => {
                self.outcomes.set_client(client, lowest_unanswered, until);
            }
            TableChange::OutcomesForgotten { until, forgotten_until } => {
                self.outcomes.forget(until);
                self.outcomes.set_forgotten_until(forgotten_until);
            }
        }
    }

    fn remove_granter(&mut self, lease: LeaseId) {
        let Some(user) = self.granters.remove(&lease) else { return };
        match self.leases_by_user.get_mut(&user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.leases_by_user.remove(&user),
        }
    }

    /// Whether anything waits for time to pass.
    pub(crate) fn is_awaiting(&self) -> bool {
        self.leases.len() > 0 || !self.outcomes.is_empty()
    }

    /// The approximate size of the journal that creates these tables.
    pub(crate) fn size_bytes(&self) -> usize {
        const LEASE_BYTES: usize = 20;
        let lease_bytes = (self.leases.len() + self.granters.len()) * LEASE_BYTES;
        lease_bytes + self.outcomes.size_bytes() + self.staged.len() * PART_BYTES
    }
}

/// How far the content of the tables was written. Begins before everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    lease_slot: usize,
    client: Option<u64>,
    staged_part: u32,
    has_time: bool,
}

impl TimedTables {
    /// Appends the changes that create the next items behind `progress`, until `out` has at least
    /// `end` bytes. Returns whether all items are written.
    pub(crate) fn write(&self, progress: &mut Progress, out: &mut Vec<u8>, end: usize) -> bool {
        if !progress.has_time {
            progress.has_time = true;
            TableChange::Time(self.now).encode(out);
            let forgotten_until = self.outcomes.forgotten_until();
            TableChange::OutcomesForgotten { until: 0, forgotten_until }.encode(out);
        }

        for (slot, id, lease) in self.leases.by_slot(progress.lease_slot) {
            if out.len() >= end {
                return false;
            }
            TableChange::Lease(id, lease).encode(out);
            if let Some(&user) = self.granters.get(&id) {
                TableChange::Granter { lease: id, user }.encode(out);
            }
            progress.lease_slot = slot + 1;
        }

        for (id, client) in self.outcomes.clients_after(progress.client) {
            if out.len() >= end {
                return false;
            }

            let lowest_unanswered = client.lowest_unanswered;
            TableChange::Client { client: id, lowest_unanswered, until: client.until }.encode(out);
            if let Some(user) = client.owner {
                TableChange::Owner { client: id, user }.encode(out);
            }
            for Entry { number, until, outcome } in &client.outcomes {
                let identity = WriteId::new(id, *number, lowest_unanswered, *until);
                TableChange::Outcome(identity, outcome.clone()).encode(out);
            }
            progress.client = Some(id);
        }

        for (part, bytes) in self.staged.range(progress.staged_part..) {
            if out.len() >= end {
                return false;
            }
            TableChange::Staged(*part, Bytes::clone(bytes)).encode(out);
            progress.staged_part = part + 1;
        }
        true
    }
}
