//! The clients: what they ask, what they are told, and what every answer is held to.

use std::time::Duration;

use kv_proto::{Consistency, Header, Outcome, Revision, RpcError, RpcReply};
use kv_server::testing::{Call, Event, Reply, Request, RequestId};
use kv_store::Applied;
use raft_core::{NodeId, Time};

use super::asked::What;
use super::driver_mutations::DriverMutation;
use super::node::client_address;
use super::plan::Plan;
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::rng::Rng;
use crate::violation::{Checked, Violation, check};

/// How much longer than it said a client waits before it goes on.
const GRACE: Duration = Duration::from_secs(1);

const LINEARIZABLE: &str = "the history of the clients is linearizable";

/// All clients, and all that they ever asked.
#[derive(Debug)]
pub(super) struct Clients {
    rng: Rng,
    asked: Vec<Asked>,
    /// Where each client believes the leader to be.
    leaders: Vec<Option<usize>>,
}

/// One request.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    number: usize,
    what: What,
    is_write: bool,
    /// Whose next question waits for it, if anybody's does.
    client: Option<usize>,
    at: usize,
    start: u64,
    invoked: u64,
    since: Time,
    timeout: Duration,
    pub(super) fate: Fate,
}

/// What has become of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It waits.
    Open,
    /// It has succeeded.
    Answered,
    /// The store has answered it with an error.
    Failed,
    /// It never took and will never take effect.
    Refused,
    /// Nobody knows: its server said so, or is gone.
    Unknown,
}

impl Clients {
    pub(super) fn new(plan: &Plan) -> Self {
        let leaders = vec![None; plan.workload.clients];
        Self { rng: Rng::new(plan.seed, "clients"), asked: Vec::new(), leaders }
    }

    pub(super) fn count(&self) -> usize {
        self.leaders.len()
    }

    pub(super) fn asked(&self) -> usize {
        self.asked.len()
    }

    pub(super) fn fate(&self, number: usize) -> &Fate {
        &self.asked[number].fate
    }

    /// How many requests wait.
    pub(super) fn open(&self) -> usize {
        self.asked.iter().filter(|asked| asked.fate == Fate::Open).count()
    }

    pub(super) fn is_open(&self, number: usize) -> bool {
        self.asked[number].fate == Fate::Open
    }
}

impl World {
    /// A client thinks, and then asks.
    pub(super) fn think(&mut self, client: usize) {
        let think = self.clients.rng.around(self.plan.workload.think);
        self.later(think, ScheduledEvent::Ask(client));
    }

    /// A client asks somebody something.
    pub(super) fn ask(&mut self, client: usize) -> Checked {
        if self.recovery.as_ref().is_some_and(|recovery| !recovery.is_loaded()) {
            return Ok(());
        }
        let (workload, rng) = (&self.plan.workload, &mut self.clients.rng);
        let what = match workload.request(rng, self.ledger.copy().revision()) {
            What::Write(change) if rng.chance(workload.identified_per_mille) => {
                self.sessions.request(client, change)
            }
            other => other,
        };
        let anybody = self.clients.rng.place(self.nodes.len());
        let is_faithful = self.clients.rng.chance(900);
        let at = self.clients.leaders[client].filter(|_| is_faithful).unwrap_or(anybody);
        let timeout = self.plan.workload.timeout;
        if self.ask_of(at, what, timeout, Some(client))?.is_none() {
            self.clients.leaders[client] = None;
            self.think(client);
        }
        Ok(())
    }

    /// Asks this of a node; returns the number of the request, unless nobody is there.
    pub(super) fn ask_of(
        &mut self,
        at: usize,
        what: What,
        timeout: Duration,
        client: Option<usize>,
    ) -> Result<Option<usize>, Violation> {
        let (now, invoked) = (self.now, self.steps);
        let Some(process) = &mut self.nodes[at].process else { return Ok(None) };
        let (start, number) = (process.start, self.clients.asked.len());
        let mut sent = what;
        if let (true, What::Read { consistency, .. }) =
            (self.plan.has(DriverMutation::StaleRead), &mut sent)
        {
            *consistency = Consistency::Stale;
        }
        let call = sent.call(number as u64);
        self.ledger.open(number, what, now);
        self.clients.asked.push(Asked {
            number,
            what,
            is_write: matches!(call, Call::Write(_)),
            client,
            at,
            start,
            invoked,
            since: now,
            timeout,
            fate: Fate::Open,
        });
        self.note(|| format!("#{number} asks node {} for {what:?}", at + 1));
        if client.is_some() {
            self.later(timeout + GRACE, ScheduledEvent::ClientTimeout(number));
        }
        let tag = RequestId { connection: 1, request: number as u64, ..RequestId::default() };
        let request = Request { waiter: tag, timeout, call };
        self.turn(at, vec![Event::Requests(vec![request])])?;
        Ok(Some(number))
    }

    /// A client has waited for long enough; its request may still be answered.
    pub(super) fn time_out(&mut self, number: usize) {
        if let Some(client) = self.clients.asked[number].client.take() {
            self.tally.reach("answers not waited for");
            self.clients.leaders[client] = None;
            self.think(client);
        }
    }

    /// A node answers.
    pub(super) fn answered(&mut self, at: usize, reply: Reply) -> Checked {
        let Reply { request_id: tag, result } = reply;
        let number = usize::try_from(tag.request).unwrap_or(usize::MAX);
        self.note(|| format!("#{number} node {} answers {}", at + 1, brief(&result)));
        let start = self.process(at).map_or(0, |process| process.start);
        let asked = self.clients.asked.get(number).cloned();
        let asked = asked.filter(|asked| asked.at == at && asked.start == start);
        let asked = asked.ok_or_else(|| Violation {
            rule: "an answer belongs to a request",
            detail: format!("node {} answers #{number}", at + 1),
        })?;
        check(asked.fate == Fate::Open, "a request is answered once", || {
            format!("#{number} is answered with {result:?}, and was {:?}", asked.fate)
        })?;
        let hint = match &result {
            Err(RpcError::NotLeader { leader, client_address }) => {
                self.check_redirect(*leader, client_address.as_ref())?;
                usize::try_from(*leader - 1).ok()
            }
            // The store has answered, so the node works.
            Err(
                RpcError::Compacted { .. }
                | RpcError::FutureRevision { .. }
                | RpcError::KeyNotFound
                | RpcError::LeaseNotFound { .. },
            )
            | Ok(_) => Some(at),
            Err(_) => None,
        };
        let revision = result.as_ref().map_or(Revision::ZERO, |(header, _)| header.revision);
        let answer = Applied { revision, result: result.map(|(_, reply)| reply) };
        let fate = match &answer.result {
            Ok(_) => self.check_reply(&asked, &answer).map(|()| Fate::Answered)?,
            Err(_) if self.ledger.allows(number, &answer) => Fate::Failed,
            Err(error) => self.check_failure(&asked, error)?,
        };
        self.ledger.close(number, fate == Fate::Refused)?;
        if let What::Identified(write) | What::Outcome(write) = asked.what {
            self.sessions.hear(&write.identity, &answer.result);
        }
        let asked = &mut self.clients.asked[number];
        asked.fate = fate;
        if let Some(client) = asked.client.take() {
            self.clients.leaders[client] = hint;
            self.think(client);
        }
        Ok(())
    }

    fn check_redirect(&self, leader: u64, address: Option<&String>) -> Checked {
        let is_node = (1..=self.nodes.len() as u64).contains(&leader);
        let right = is_node.then(|| client_address(NodeId::new(leader)));
        check(
            is_node && (address.is_none() || address == right.as_ref()),
            "a redirect leads to a node",
            || format!("node {leader} at {address:?}"),
        )
    }

    /// What was asked for was done, and this came of it.
    fn check_reply(&mut self, asked: &Asked, answer: &Applied) -> Checked {
        let Asked { number, what, .. } = *asked;
        let detail = || format!("#{number} {what:?} is answered with {answer:?}");
        match (what, &answer.result) {
            (What::Status, Ok(RpcReply::Status(_))) => return Ok(()),
            (What::Digests, Ok(RpcReply::Digests(digests))) => {
                let mut all = digests.checkpoints.iter().chain([&digests.applied]);
                return all
                    .try_for_each(|it| self.ledger.check_digest(asked.at, (it.index, it.digest)));
            }
            (What::Time, Ok(RpcReply::Time(time))) => {
                if let Some(client) = asked.client {
                    self.sessions.learn_time(client, *time);
                }
                return Ok(());
            }
            (What::Read { key, revision, consistency }, Ok(RpcReply::Range(range))) => {
                let all = self.ledger.history().at(revision.unwrap_or(answer.revision));
                let held = all.iter().filter(|pair| key.is_none_or(|key| *pair.key == [key]));
                check(held.eq(&range.kvs), "a read shows one state that there was", detail)?;
                if revision.is_some_and(|revision| revision < answer.revision) {
                    self.tally.reach("old revisions read");
                }
                if consistency == Consistency::Stale {
                    self.tally.reach("stale reads");
                    return Ok(());
                }
            }
            (What::Write(_), Ok(RpcReply::Transaction(reply))) => {
                self.tally.reach(if reply.succeeded { "guards held" } else { "guards failed" });
            }
            _ if what.changes_members() => self.tally.reach("changes of members accepted"),
            _ => {}
        }
        let (reached, rule) = if asked.is_write {
            ("writes acknowledged", "a write is answered with what it did")
        } else {
            ("linearizable reads", LINEARIZABLE)
        };
        self.tally.reach(reached);
        check(self.ledger.allows(number, answer), rule, detail)
    }

    /// The request failed, for this reason.
    fn check_failure(&mut self, asked: &Asked, error: &RpcError) -> Result<Fate, Violation> {
        let (number, is_write) = (asked.number, asked.is_write);
        let deposed = self.process(asked.at).map_or(0, |it| it.deposed_at) >= asked.invoked;
        let stops = self.process(asked.at).is_some_and(|it| it.is_stopping);
        let is_late = self.now.since(asked.since) >= asked.timeout;
        let fate = match error {
            RpcError::NotLeader { .. }
            | RpcError::NoLeader
            | RpcError::Busy
            | RpcError::LevelMissing(_) => Some(Fate::Refused),
            RpcError::ShuttingDown if stops => Some(Fate::Refused),
            RpcError::NoSpace { .. } if is_write => {
                self.tally.reach("writes refused for room");
                Some(Fate::Refused)
            }
            RpcError::Overwritten if is_write => {
                self.tally.reach("writes overwritten");
                Some(Fate::Refused)
            }
            RpcError::Timeout { outcome: Outcome::NotApplied, .. } if is_late || stops => {
                Some(Fate::Refused)
            }
            RpcError::Timeout { outcome: Outcome::Unknown, .. } if is_write => {
                (is_late || stops || deposed).then_some(Fate::Unknown)
            }
            RpcError::LeadershipLost if is_write && deposed => {
                self.tally.reach("writes unknown: leadership lost");
                Some(Fate::Unknown)
            }
            // Such as too few voters that run.
            RpcError::InvalidArgument { .. } if asked.what.changes_members() => {
                self.tally.reach("changes of members refused");
                Some(Fate::Failed)
            }
            // The single copy has not failed like this, so only a stale read may.
            RpcError::Compacted { .. } | RpcError::FutureRevision { .. } => {
                let is_stale =
                    matches!(asked.what, What::Read { consistency: Consistency::Stale, .. });
                check(is_stale, LINEARIZABLE, || format!("#{number} fails with {error:?}"))?;
                Some(Fate::Failed)
            }
            _ => None,
        };
        let rule = "a failure is of a kind that was promised";
        fate.ok_or_else(|| Violation {
            rule,
            detail: format!("#{number} {:?} fails with {error:?}", asked.what),
        })
    }

    /// A server that has stopped has answered everybody.
    pub(super) fn check_all_answered(&mut self, at: usize) -> Checked {
        let start = self.process(at).map_or(0, |process| process.start);
        let asked = self.clients.asked.iter();
        let open = asked.filter(|it| it.at == at && it.start == start && it.fate == Fate::Open);
        let open: Vec<_> = open.map(|asked| asked.number).collect();
        check(open.is_empty(), "a server that stops has answered everybody", || {
            format!("node {} has not answered {open:?}", at + 1)
        })
    }

    /// The process of a node is gone: nobody will answer what it was asked.
    pub(super) fn forget_requests(&mut self, at: usize, start: u64) -> Checked {
        let mut free = Vec::new();
        for asked in &mut self.clients.asked {
            if asked.at == at && asked.start == start && asked.fate == Fate::Open {
                asked.fate = Fate::Unknown;
                self.ledger.close(asked.number, false)?;
                free.extend(asked.client.take());
            }
        }
        for client in free {
            self.clients.leaders[client] = None;
            self.think(client);
        }
        Ok(())
    }
}

/// An answer in few words.
fn brief(result: &Result<(Header, RpcReply), RpcError>) -> String {
    match result {
        Ok((header, reply)) => {
            let mut words = format!("{reply:?}");
            words.truncate(words.floor_char_boundary(120));
            format!("at revision {}: {words}", header.revision)
        }
        Err(error) => format!("{error:?}"),
    }
}
