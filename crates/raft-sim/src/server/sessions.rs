//! [`Sessions`]: the clients' side of writes with an identity.
//!
//! A session repeats a write, or asks for its outcome, until it has a final answer. Some sessions
//! are cut off before the answer arrives, and come back much later. The network keeps every copy,
//! and delivers old ones again.

use std::collections::BTreeMap;

use kv_proto::identity::MAX_VALID_MILLIS;
use kv_proto::{AnyReply, Error, Identity, WriteOutcome};

use super::asked::{Change, Identified, What};
use super::plan::Plan;
use crate::rng::Rng;

/// The most writes of a session that have no answer.
const MAX_UNANSWERED: usize = 4;

/// All sessions that there ever were.
#[derive(Debug)]
pub(super) struct Sessions {
    rng: Rng,
    /// By the numbers that they have in identities.
    all: BTreeMap<u64, Session>,
    /// The current session of each client.
    current: Vec<u64>,
    /// The first copy of every write.
    sent: Vec<Identified>,
}

#[derive(Debug, Default)]
struct Session {
    /// The time of the store, as some node has told it.
    time: Option<u64>,
    last_number: u64,
    unanswered: BTreeMap<u64, Identified>,
    /// The writes that were not applied, and need another identity.
    not_applied: Vec<(u64, Change)>,
}

impl Sessions {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed, "sessions");
        let current = (0..plan.workload.clients).map(|_| rng.next()).collect();
        Self { rng, all: BTreeMap::new(), current, sent: Vec::new() }
    }

    /// Returns the request of a client that wants to make this change. Earlier writes may come
    /// first.
    pub(super) fn request(&mut self, client: usize, change: Change) -> What {
        let late = match self.rng.below(20) {
            0 => self.late_duplicate(),
            1 => self.repetition(),
            _ => None,
        };
        if let Some(late) = late {
            return late;
        }
        let client = self.current[client];
        let session = self.all.entry(client).or_default();
        if session.unanswered.len() > self.rng.place(MAX_UNANSWERED) {
            return session.repeat(&mut self.rng);
        }
        let Some(time) = session.time else { return What::Time };
        let (name, change) = session.not_applied.pop().unwrap_or((self.sent.len() as u64, change));
        session.last_number += 1;
        let number = session.last_number;
        let lowest_unanswered = session.unanswered.keys().next().copied().unwrap_or(number);
        let until_millis = time + self.rng.pick(&[2000, MAX_VALID_MILLIS, MAX_VALID_MILLIS]);
        let identity = Identity::new(client, number, lowest_unanswered, until_millis);
        let write = Identified { identity, name, change };
        session.unanswered.insert(number, write);
        self.sent.push(write);
        What::Identified(write)
    }

    /// Returns a copy of any earlier write.
    pub(super) fn late_duplicate(&mut self) -> Option<What> {
        self.sent.get(self.rng.place(self.sent.len())).copied().map(What::Identified)
    }

    /// Returns the next request of any session that lacks an answer.
    pub(super) fn repetition(&mut self) -> Option<What> {
        let waiting: Vec<_> = self.all.values().filter(|it| !it.unanswered.is_empty()).collect();
        Some(waiting.get(self.rng.place(waiting.len()))?.repeat(&mut self.rng))
    }

    pub(super) fn learn_time(&mut self, client: usize, time: Option<u64>) {
        self.all.entry(self.current[client]).or_default().time = time;
    }

    /// Takes the store's answer about a write, unless the answer is lost.
    pub(super) fn hear(&mut self, identity: &Identity, answer: &Result<AnyReply, Error>) {
        if self.rng.chance(100) {
            // The client goes on with a new session, and the old one is cut off.
            let current = self.current.iter_mut().find(|it| **it == identity.client);
            if let Some(current) = current.filter(|_| self.rng.coin()) {
                *current = self.rng.next();
            }
            return;
        }
        let session = self.all.entry(identity.client).or_default();
        let Some(write) = session.unanswered.remove(&identity.number) else { return };
        let Ok(AnyReply::Outcome(outcome)) = answer else { return };
        session.time = None;
        if *outcome == WriteOutcome::NotApplied {
            session.not_applied.push((write.name, write.change));
        }
    }
}

impl Session {
    /// Sends the oldest write without an answer again, or asks for its outcome.
    fn repeat(&self, rng: &mut Rng) -> What {
        let mut write = *self.unanswered.values().next().expect("the caller has checked");
        write.identity.lowest_unanswered = write.identity.number;
        if rng.chance(400) { What::Outcome(write) } else { What::Identified(write) }
    }
}
