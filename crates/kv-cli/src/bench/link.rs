//! A connection of a bench, with its unanswered requests.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kv_client::kv_proto::write_id::WriteIds;
use kv_client::kv_proto::{
    Command, Consistency, Feature, Outcome, Put, Range, Revision, Rpc, RpcError, RpcReply,
    RpcResponse, WriteId,
};
use kv_client::{Connection, ConnectionError, Deadline};

use crate::bench::keys::Keys;
use crate::bench::values::Values;

/// Time beyond the timeout until a connection without answers counts as lost. The server itself
/// reports a timeout earlier.
const ANSWER_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    Get(Consistency),
}

/// A connection with its unanswered requests.
pub(crate) struct Link {
    connection: Connection,
    window: usize,
    /// In the order of sending, which is nearly the order of the answers.
    waiting: VecDeque<Waiting>,
    timeout: Duration,
    /// The node is no longer the right one: wait for the remaining answers and send nothing more.
    is_draining: bool,
    /// Address of the leader, if the server named it.
    leader: Option<String>,
    /// Whether any request has succeeded on this connection.
    has_answered: bool,
    /// The bench never retries; it sends write IDs to include their cost.
    write_ids: Option<WriteIds>,
    store_time: Option<u64>,
    opened_at: Instant,
    command: Vec<u8>,
    values: Values,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiting {
    id: u64,
    pub(crate) key: u64,
    pub(crate) due: Instant,
    sent: Instant,
    is_write: bool,
    write_id: Option<WriteId>,
}

pub(crate) enum Answer {
    /// A write succeeded at this revision.
    Written(Waiting, Revision),
    Read(Waiting),
    Failed {
        why: String,
        /// Whether it is a write that may have been applied anyway.
        is_unknown: bool,
    },
}

impl Link {
    /// Wraps `connection`, for at most `in_flight` requests at a time.
    pub(crate) fn new(
        mut connection: Connection,
        in_flight: usize,
        timeout: Duration,
        has_identities: bool,
    ) -> Result<Self, ConnectionError> {
        let (opened_at, mut write_ids) = (Instant::now(), has_identities.then(WriteIds::default));
        let mut store_time = None;
        if let Some(ids) = &mut write_ids {
            let time = connection.call(Rpc::Time, &Deadline::after(timeout))?.reply;
            let RpcReply::Time(millis @ Some(_)) = time else {
                return Err(RpcError::LevelMissing(Feature::WriteIds).into());
            };
            ids.learn_time(millis, Duration::ZERO);
            store_time = millis;
        }
        connection.set_nonblocking()?;
        let window = in_flight.min(connection.welcome().limits.max_in_flight as usize);
        let waiting = VecDeque::with_capacity(window);
        Ok(Self {
            connection,
            window,
            waiting,
            timeout,
            is_draining: false,
            leader: None,
            has_answered: false,
            write_ids,
            store_time,
            opened_at,
            command: Vec::new(),
            values: Values::new(),
        })
    }

    pub(crate) fn address(&self) -> &str {
        self.connection.address()
    }

    /// Returns whether another request can be sent.
    pub(crate) fn has_room(&self) -> bool {
        !self.is_draining && self.waiting.len() < self.window
    }

    /// Returns whether the connection is drained: it accepts no requests and has all answers.
    pub(crate) fn is_over(&self) -> bool {
        self.is_draining && self.waiting.is_empty()
    }

    /// Returns the address of the leader, if the server named it.
    pub(crate) fn leader(&self) -> Option<&str> {
        self.leader.as_deref()
    }

    /// Returns whether any request has succeeded on this connection.
    pub(crate) fn has_answered(&self) -> bool {
        self.has_answered
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn waiting_writes(&self) -> usize {
        self.waiting.iter().filter(|asked| asked.is_write).count()
    }

    /// Queues a request that was due at `due`.
    pub(crate) fn ask(
        &mut self,
        operation: Operation,
        keys: &Keys,
        key: u64,
        due: Instant,
        now: Instant,
    ) -> Result<(), ConnectionError> {
        let deadline = Deadline::after(self.timeout);
        let age = now.saturating_duration_since(self.opened_at);
        if let Some(ids) = self.write_ids.as_mut().filter(|ids| ids.needs_time(age)) {
            // The known time stays in use until the response arrives.
            ids.learn_time(self.store_time, age);
            self.connection.queue(Rpc::Time, &deadline)?;
        }
        let mut write_id = None;
        let name = keys.key(key);
        let call = match operation {
            Operation::Put => {
                let value = self.values.generate(key, keys.value_size());
                self.command.clear();
                Command::Put(Put::new(&name, value))
                    .encode(&mut self.command)
                    .map_err(ConnectionError::Refused)?;
                write_id = self.write_ids.as_mut().and_then(WriteIds::allocate);
                write_id.map_or(Rpc::Write(&self.command), |id| Rpc::WriteOnce(id, &self.command))
            }
            Operation::Get(consistency) => {
                let mut range = Range::key(name);
                range.options.consistency = consistency;
                Rpc::Range(range)
            }
        };
        let id = self.connection.queue(call, &deadline)?;
        let is_write = operation == Operation::Put;
        self.waiting.push_back(Waiting { id, key, due, sent: now, is_write, write_id });
        Ok(())
    }

    /// Writes as much as the socket accepts.
    pub(crate) fn flush(&mut self) -> Result<(), ConnectionError> {
        self.connection.try_flush().map(drop)
    }

    pub(crate) fn next_answer(&mut self) -> Result<Option<Answer>, ConnectionError> {
        while let Some(response) = self.connection.try_next_response()? {
            match response {
                RpcResponse::Done { reply: RpcReply::Time(millis), .. } => {
                    self.store_time = millis;
                    self.write_ids
                        .iter_mut()
                        .for_each(|ids| ids.learn_time(millis, Duration::ZERO));
                }
                RpcResponse::Done { id, header, reply } => {
                    let Some(asked) = self.take(id) else { continue };
                    self.has_answered = true;
                    return Ok(Some(match reply {
                        RpcReply::Range(range) if range.kvs.is_empty() => {
                            let why = "a key that was written is missing".into();
                            Answer::Failed { why, is_unknown: false }
                        }
                        RpcReply::Put(_) => Answer::Written(asked, header.revision),
                        RpcReply::Range(_) => Answer::Read(asked),
                        _ => {
                            let why = "the write ID of a put had expired".into();
                            Answer::Failed { why, is_unknown: asked.is_write }
                        }
                    }));
                }
                RpcResponse::Failed { id, error } => {
                    let Some(asked) = self.take(id) else { continue };
                    self.follow_leader(&error);
                    let is_unknown = asked.is_write && error.outcome() == Outcome::Unknown;
                    return Ok(Some(Answer::Failed { why: error.to_string(), is_unknown }));
                }
                RpcResponse::Closing { error } => return Err(error.into()),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Starts to drain the connection if another node has to serve the requests. A busy server or a
    /// full disk is no reason for that, because it is part of the measurement.
    fn follow_leader(&mut self, error: &RpcError) {
        match error {
            RpcError::NotLeader { client_address, .. } => {
                self.is_draining = true;
                self.leader = client_address.clone().or(self.leader.take());
            }
            RpcError::NoLeader
            | RpcError::ShuttingDown
            | RpcError::Overwritten
            | RpcError::LeadershipLost
            | RpcError::Diverged { .. } => self.is_draining = true,
            _ => {}
        }
    }

    /// Returns whether the oldest request has waited for too long to still get an answer.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        let timeout = self.timeout + ANSWER_GRACE;
        self.waiting.front().is_some_and(|asked| now.duration_since(asked.sent) > timeout)
    }

    fn take(&mut self, id: u64) -> Option<Waiting> {
        let place = self.waiting.iter().position(|asked| asked.id == id)?;
        let asked = self.waiting.remove(place)?;
        self.write_ids.iter_mut().zip(asked.write_id).for_each(|(ids, id)| ids.release(id));
        Some(asked)
    }
}
