//! The clients, which each send one request at a time, and the check of linearizability.
//!
//! Every operation has a log index: that of its command, or the applied index of the state that a
//! read saw. A history is linearizable if no operation has a lower index than an operation that
//! completed before it began.

use std::time::Duration;

use raft_core::Index;
use raft_node::RequestError;
use raft_node::replica::{Call, Event, Request};

use crate::cluster::{Cluster, SimEvent};
use crate::ledger::envelope;
use crate::operator::OPERATOR;
use crate::parts::violation::{Checked, check};

/// The mean time between a response and the next request.
const THINK_TIME: Duration = Duration::from_millis(20);

/// How long a client waits for a response.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits on slow hardware, where a commit alone can take four seconds.
const SLOW_TIMEOUT: Duration = Duration::from_secs(7);

/// How many requests in a thousand are reads.
const READS_PER_MILLE: u64 = 300;

pub(crate) struct ClientRequest {
    /// The client that waits for the response, unless it has given up.
    client: Option<usize>,
    is_write: bool,
    has_response: bool,
    /// The highest log index at which a request had succeeded when this one was sent.
    after: Index,
}

impl Cluster<'_> {
    /// Schedules the next request of a client, after a random think time.
    pub(crate) fn schedule_request(&mut self, client: usize) {
        let pause = self.rng.around(THINK_TIME);
        self.schedule_after(pause, SimEvent::SendRequest(client));
    }

    /// Sends a client's next request to a node, usually the leader.
    pub(crate) fn send_request(&mut self, client: usize) -> Checked {
        if self.is_served(client) {
            return Ok(());
        }

        let any = self.rng.place(self.nodes.len());
        let node_index = self.leader().filter(|_| self.rng.chance(800)).unwrap_or(any);
        if self.nodes[node_index].process.is_none() {
            self.schedule_request(client);
            return Ok(());
        }

        let number = self.requests.len();
        let is_write = self.is_calm() || !self.rng.chance(READS_PER_MILLE);
        let call = if is_write {
            let command =
                (self.programs[self.nodes[node_index].program].command)(&mut self.commands);
            if !self.accepts(node_index, &command)? {
                self.schedule_request(client);
                return Ok(());
            }
            self.note(|| {
                format!("#{number} \"{}\" to node {}", command.escape_ascii(), node_index + 1)
            });
            Call::Write(envelope(number, &command))
        } else {
            self.note(|| format!("#{number} a read to node {}", node_index + 1));
            Call::Read(())
        };

        self.requests.push(ClientRequest {
            client: Some(client),
            is_write,
            has_response: false,
            after: self.acknowledged_up_to,
        });

        let timeout = if self.conditions.is_some() { SLOW_TIMEOUT } else { TIMEOUT };
        // The node responds before the client gives up, unless its process exits.
        self.schedule_after(2 * timeout, SimEvent::GiveUp(number));
        let request = Request { waiter: number, timeout, call };
        self.turn(node_index, vec![Event::Requests(vec![request])])
    }

    /// Lets the client of this request stop waiting, and move on to its next request.
    pub(crate) fn give_up(&mut self, number: usize) {
        if let Some(client) = self.requests[number].client.take() {
            self.schedule_request(client);
        }
    }

    /// Records that a request has succeeded at this log index, and checks linearizability.
    pub(crate) fn succeeded(&mut self, number: usize, at: Index) -> Checked {
        if number == OPERATOR {
            return Ok(());
        }

        let request = &self.requests[number];
        let is_in_order = if request.is_write { at > request.after } else { at >= request.after };
        check(is_in_order, "the history of the clients is linearizable", || {
            format!("#{number} is answered from {at}, and {} was before it", request.after)
        })?;

        self.acknowledged_up_to = self.acknowledged_up_to.max(at);
        self.reached.reach(if request.is_write {
            "commands acknowledged"
        } else {
            "reads answered"
        });
        if let Some(client) = request.client.filter(|_| request.is_write && self.is_calm()) {
            self.served[client] = true;
        }
        self.finish(number, || format!("done at {at}"))
    }

    /// Records that a request has failed. A write that was rejected must never be applied.
    pub(crate) fn failed(&mut self, number: usize, why: &RequestError) -> Checked {
        if number == OPERATOR {
            self.note(|| format!("the operator's request fails: {why}"));
            return Ok(());
        }

        if self.requests[number].is_write && !why.may_be_applied() {
            self.ledger.reject(number)?;
        }
        self.finish(number, || why.to_string())
    }

    fn finish(&mut self, number: usize, outcome: impl Fn() -> String) -> Checked {
        self.note(|| format!("#{number} {}", outcome()));
        let has_response = std::mem::replace(&mut self.requests[number].has_response, true);
        check(!has_response, "a request gets one response", || format!("#{number} {}", outcome()))?;
        self.give_up(number);
        Ok(())
    }
}
