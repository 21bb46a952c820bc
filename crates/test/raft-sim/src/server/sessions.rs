//! [`Sessions`]: the clients' side of writes with an ID, driven by the product's retry policy.
//!
//! A session retries a write, or requests its outcome, until the policy stops. If the policy says
//! that the write was not applied, the session submits it again under a new ID, so the ledger sees
//! a wrong decision as a write that is applied twice. Some sessions are cut off before the response
//! arrives, and come back much later. The network keeps every copy, and delivers old ones again.

use std::collections::BTreeMap;

use kv_proto::retry::{Attempt, Decision, Retry};
use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{Rpc, RpcError, RpcReply, WriteId};

use super::plan::Plan;
use super::request::{Change, ClientRequest, Identified};
use crate::rng::Rng;

/// The maximum number of pending writes in a session.
const MAX_UNANSWERED: usize = 4;

#[derive(Debug)]
pub(super) struct Sessions {
    rng: Rng,
    /// All sessions, by the client id in their [`WriteId`]s.
    all: BTreeMap<u64, Session>,
    /// The current session of each client.
    current: Vec<u64>,
    /// The first copy of every write.
    sent: Vec<Identified>,
    last_name: u64,
}

#[derive(Debug, Default)]
struct Session {
    /// The time of the store, as some node has told it.
    time: Option<u64>,
    last_number: u64,
    unanswered: BTreeMap<u64, Pending>,
    /// The writes that were not applied, and need another identity.
    not_applied: Vec<(u64, Change)>,
}

/// A write for which the policy has not stopped.
#[derive(Debug)]
struct Pending {
    write: Identified,
    retry: Retry,
    /// The last attempt has no response yet.
    is_in_flight: bool,
}

impl Sessions {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed, "sessions");
        let current = (0..plan.workload.clients).map(|_| rng.next()).collect();
        Self { rng, all: BTreeMap::new(), current, sent: Vec::new(), last_name: 0 }
    }

    /// Returns the request of a client that wants to make this change. Earlier writes may come
    /// first.
    pub(super) fn request(&mut self, client: usize, change: Change) -> ClientRequest {
        let late = match self.rng.below(20) {
            0 => self.late_duplicate(),
            1 => self.next_retry(),
            _ => None,
        };
        if let Some(late) = late {
            return late;
        }

        let client = self.current[client];
        let session = self.all.entry(client).or_default();
        if session.unanswered.len() > self.rng.place(MAX_UNANSWERED) {
            return session.retry_oldest(&mut self.rng);
        }
        let Some(time) = session.time else { return ClientRequest::Time };

        self.last_name += 1;
        let (name, change) = session.not_applied.pop().unwrap_or((self.last_name, change));

        session.last_number += 1;
        let number = session.last_number;
        let lowest_unanswered = session.unanswered.keys().next().copied().unwrap_or(number);
        let until_millis = time + self.rng.pick(&[2000, MAX_VALID_MILLIS, MAX_VALID_MILLIS]);
        let identity = WriteId::new(client, number, lowest_unanswered, until_millis);
        let write = Identified { identity, name, change };

        // Native clients can fail over, and the gateway cannot.
        let can_fail_over = self.rng.coin();
        let retry = Retry::new(&Rpc::WriteOnce(identity, &[]), can_fail_over);
        session.unanswered.insert(number, Pending { write, retry, is_in_flight: true });
        self.sent.push(write);
        ClientRequest::Identified(write)
    }

    /// Returns a copy of any earlier write.
    pub(super) fn late_duplicate(&mut self) -> Option<ClientRequest> {
        let write = *self.sent.get(self.rng.place(self.sent.len()))?;
        let WriteId { client, number, .. } = write.identity;

        // A copy can still arrive only if it got no response, so the policy must know of that.
        if let Some(pending) = self.all.get_mut(&client)?.unanswered.get_mut(&number) {
            pending.retry.after(Attempt::NoResponse);
        }
        Some(ClientRequest::Identified(write))
    }

    /// Returns the next attempt of a random session with a pending write.
    pub(super) fn next_retry(&mut self) -> Option<ClientRequest> {
        let mut waiting: Vec<_> =
            self.all.values_mut().filter(|it| !it.unanswered.is_empty()).collect();
        let place = self.rng.place(waiting.len());
        Some(waiting.get_mut(place)?.retry_oldest(&mut self.rng))
    }

    pub(super) fn learn_time(&mut self, client: usize, time: Option<u64>) {
        self.all.entry(self.current[client]).or_default().time = time;
    }

    /// Passes the response to a write to its retry policy. Some responses are lost instead.
    pub(super) fn observe(&mut self, identity: &WriteId, response: &Result<RpcReply, RpcError>) {
        let is_temporary = response.as_ref().is_err_and(RpcError::is_temporary);
        if !is_temporary && self.rng.chance(100) {
            // The client goes on with a new session, and the old one is cut off.
            let current = self.current.iter_mut().find(|it| **it == identity.client);
            if let Some(current) = current.filter(|_| self.rng.coin()) {
                *current = self.rng.next();
            }
            return;
        }

        let session = self.all.entry(identity.client).or_default();
        let Some(pending) = session.unanswered.get_mut(&identity.number) else { return };
        pending.is_in_flight = false;
        let write = pending.write;

        match pending.retry.after(Attempt::Response(response.as_ref())) {
            Decision::Retry => return,
            Decision::NewId => {
                session.time = None;
                session.not_applied.push((write.name, write.change));
            }
            // The caller has a promise that nothing was applied. No copy is left in the network.
            Decision::Return if is_temporary => {
                self.sent.retain(|sent| sent.identity != write.identity);
                session.not_applied.push((write.name, write.change));
            }
            Decision::Unknown => session.time = None,
            Decision::Return => {}
        }
        session.unanswered.remove(&identity.number);
    }
}

impl Session {
    /// Makes the next attempt for the oldest pending write.
    fn retry_oldest(&mut self, rng: &mut Rng) -> ClientRequest {
        let Pending { write, retry, is_in_flight } =
            self.unanswered.values_mut().next().expect("the caller has checked");
        if std::mem::replace(is_in_flight, true) {
            retry.after(Attempt::NoResponse);
        }

        let mut write = *write;
        write.identity.lowest_unanswered = write.identity.number;
        // A program may also request the outcome by itself.
        let resolves = retry.is_resolving() || retry.is_in_doubt() && rng.chance(400);
        if resolves { ClientRequest::Outcome(write) } else { ClientRequest::Identified(write) }
    }
}
