//! The clients: each asks one thing after the other, and checks the order of all answers.
//!
//! Every operation has a place in the log: that of its command, or that up to which the state was
//! that a read saw. A history is linearizable if no operation has an earlier place than one that
//! was answered before it began.

use std::time::Duration;

use raft_core::Index;
use raft_node::RequestError;
use raft_node::replica::{Call, Event, Request};

use crate::cluster::{Cluster, Happening};
use crate::ledger::envelope;
use crate::operator::OPERATOR;
use crate::parts::violation::{Checked, check};

/// The mean time between an answer and the next request.
const THINK_TIME: Duration = Duration::from_millis(20);

/// How long a client waits for an answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits on slow hardware, where a commit alone can take four seconds.
const SLOW_TIMEOUT: Duration = Duration::from_secs(7);

/// How many requests in a thousand are reads.
const READS_PER_MILLE: u64 = 300;

/// A request of a client.
pub(crate) struct Asked {
    /// The client that waits for the answer, if it still does.
    client: Option<usize>,
    is_write: bool,
    is_answered: bool,
    /// The last place in the log that was answered before this request.
    after: Index,
}

impl Cluster<'_> {
    /// Lets a client ask again, after a while.
    pub(crate) fn think(&mut self, client: usize) {
        let pause = self.rng.around(THINK_TIME);
        self.later(pause, Happening::Ask(client));
    }

    /// A client asks a node, usually the leader.
    pub(crate) fn ask(&mut self, client: usize) -> Checked {
        if self.is_served(client) {
            return Ok(());
        }
        let any = self.rng.place(self.nodes.len());
        let at = self.leader().filter(|_| self.rng.chance(800)).unwrap_or(any);
        if self.nodes[at].process.is_none() {
            self.think(client);
            return Ok(());
        }
        let number = self.asked.len();
        let is_write = self.is_calm() || !self.rng.chance(READS_PER_MILLE);
        let call = if is_write {
            let command = (self.programs[self.nodes[at].program].command)(&mut self.commands);
            if !self.accepts(at, &command)? {
                self.think(client);
                return Ok(());
            }
            self.note(|| format!("#{number} \"{}\" to node {}", command.escape_ascii(), at + 1));
            Call::Write(envelope(number, &command))
        } else {
            self.note(|| format!("#{number} a read to node {}", at + 1));
            Call::Read(())
        };
        let (client, after) = (Some(client), self.answered_up_to);
        self.asked.push(Asked { client, is_write, is_answered: false, after });
        let timeout = if self.conditions.is_some() { SLOW_TIMEOUT } else { TIMEOUT };
        // The node answers before, unless its process ends.
        self.later(2 * timeout, Happening::GiveUp(number));
        let request = Request { waiter: number, timeout, call };
        self.turn(at, vec![Event::Requests(vec![request])])
    }

    /// A client does not wait any longer.
    pub(crate) fn give_up(&mut self, number: usize) {
        if let Some(client) = self.asked[number].client.take() {
            self.think(client);
        }
    }

    /// A request was carried out, at this place in the log.
    pub(crate) fn answered(&mut self, number: usize, at: Index) -> Checked {
        if number == OPERATOR {
            return Ok(());
        }
        let asked = &self.asked[number];
        let is_in_order = if asked.is_write { at > asked.after } else { at >= asked.after };
        check(is_in_order, "the history of the clients is linearizable", || {
            format!("#{number} is answered from {at}, and {} was before it", asked.after)
        })?;
        self.answered_up_to = self.answered_up_to.max(at);
        self.reached.reach(if asked.is_write { "commands acknowledged" } else { "reads answered" });
        if let Some(client) = asked.client.filter(|_| asked.is_write && self.is_calm()) {
            self.served[client] = true;
        }
        self.finish(number, || format!("done at {at}"))
    }

    /// A request has failed.
    pub(crate) fn failed(&mut self, number: usize, why: &RequestError) -> Checked {
        if number == OPERATOR {
            self.note(|| format!("the operator's request fails: {why}"));
            return Ok(());
        }
        if self.asked[number].is_write && !why.may_be_applied() {
            self.ledger.refuse(number)?;
        }
        self.finish(number, || why.to_string())
    }

    fn finish(&mut self, number: usize, outcome: impl Fn() -> String) -> Checked {
        self.note(|| format!("#{number} {}", outcome()));
        let is_answered = std::mem::replace(&mut self.asked[number].is_answered, true);
        check(!is_answered, "a request gets one response", || format!("#{number} {}", outcome()))?;
        self.give_up(number);
        Ok(())
    }
}
