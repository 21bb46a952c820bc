//! One connection of a benchmark: encodes its requests, and matches responses to them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kv_client::kv_proto::write_id::WriteIds;
use kv_client::kv_proto::{
    Command, Consistency, Feature, Outcome, Put, Range, Revision, Rpc, RpcError, RpcReply,
    RpcResponse, WriteId,
};
use kv_client::{Connection, ConnectionError, Deadline};

use crate::bench::keys::Keys;
use crate::bench::plan::Plan;
use crate::bench::values::Values;

/// Time beyond the timeout until a connection without responses counts as lost. The server itself
/// reports a timeout earlier.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    Get(Consistency),
}

/// A connection with its pending requests.
pub(crate) struct Link {
    connection: Connection,
    /// The maximum number of pending requests.
    window: usize,
    /// In the order of sending, which is nearly the order of the responses.
    pending: VecDeque<PendingRequest>,
    timeout: Duration,
    /// Whether another node must serve the requests. The link then only awaits its responses.
    is_draining: bool,
    /// Address of the leader, if the server named it.
    leader: Option<String>,
    /// Whether any request has succeeded on this connection.
    has_succeeded: bool,
    /// The benchmark never retries. It sends write IDs to include their cost.
    write_ids: Option<WriteIds>,
    /// The store's clock as the node last reported it, in milliseconds. Write IDs need that time.
    store_time: Option<u64>,
    opened_at: Instant,
    /// A buffer for encoding puts.
    command: Vec<u8>,
    values: Values,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRequest {
    id: u64,
    pub(crate) key: u64,
    pub(crate) due: Instant,
    sent: Instant,
    is_write: bool,
    write_id: Option<WriteId>,
}

pub(crate) enum Response {
    /// A write succeeded at this revision.
    Written(PendingRequest, Revision),
    Read(PendingRequest),
    Failed {
        reason: String,
        /// Whether it is a write that may have been applied anyway.
        is_unknown: bool,
    },
}

impl Response {
    fn from_reply(request: PendingRequest, reply: &RpcReply, revision: Revision) -> Self {
        match reply {
            RpcReply::Put(_) => Self::Written(request, revision),
            RpcReply::Range(range) if range.kvs.is_empty() => Self::Failed {
                reason: "a key that was written is missing".into(),
                is_unknown: false,
            },
            RpcReply::Range(_) => Self::Read(request),
            _ => Self::Failed {
                reason: "the write ID of a put had expired".into(),
                is_unknown: request.is_write,
            },
        }
    }
}

impl Link {
    pub(crate) fn new(mut connection: Connection, plan: &Plan) -> Result<Self, ConnectionError> {
        let Plan { in_flight, timeout, .. } = *plan;
        let opened_at = Instant::now();

        let mut write_ids = plan.has_write_ids.then(WriteIds::default);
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
        let pending = VecDeque::with_capacity(window);
        Ok(Self {
            connection,
            window,
            pending,
            timeout,
            is_draining: false,
            leader: None,
            has_succeeded: false,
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
    pub(crate) fn has_capacity(&self) -> bool {
        !self.is_draining && self.pending.len() < self.window
    }

    /// Returns whether the link is draining, and has no pending request left.
    pub(crate) fn is_drained(&self) -> bool {
        self.is_draining && self.pending.is_empty()
    }

    /// Returns the address of the leader, if the server named it.
    pub(crate) fn leader(&self) -> Option<&str> {
        self.leader.as_deref()
    }

    /// Returns whether any request has succeeded on this connection.
    pub(crate) fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn pending_writes(&self) -> usize {
        self.pending.iter().filter(|request| request.is_write).count()
    }

    /// Queues a request that was due at `due`.
    pub(crate) fn queue(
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
        self.pending.push_back(PendingRequest { id, key, due, sent: now, is_write, write_id });
        Ok(())
    }

    /// Writes as much as the socket accepts.
    pub(crate) fn flush(&mut self) -> Result<(), ConnectionError> {
        self.connection.try_flush().map(drop)
    }

    pub(crate) fn next_response(&mut self) -> Result<Option<Response>, ConnectionError> {
        while let Some(response) = self.connection.try_next_response()? {
            match response {
                RpcResponse::Done { reply: RpcReply::Time(millis), .. } => {
                    self.store_time = millis;
                    if let Some(ids) = &mut self.write_ids {
                        ids.learn_time(millis, Duration::ZERO);
                    }
                }
                RpcResponse::Done { id, header, reply } => {
                    let Some(request) = self.complete(id) else { continue };
                    self.has_succeeded = true;
                    return Ok(Some(Response::from_reply(request, &reply, header.revision)));
                }
                RpcResponse::Failed { id, error } => {
                    let Some(request) = self.complete(id) else { continue };
                    self.follow_leader(&error);

                    let is_unknown = request.is_write && error.outcome() == Outcome::Unknown;
                    return Ok(Some(Response::Failed { reason: error.to_string(), is_unknown }));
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

    /// Returns whether the oldest request has waited for too long to still get a response.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        let timeout = self.timeout + RESPONSE_GRACE;
        self.pending.front().is_some_and(|request| now.duration_since(request.sent) > timeout)
    }

    /// Removes a request that has its response, and releases its write ID.
    fn complete(&mut self, id: u64) -> Option<PendingRequest> {
        let position = self.pending.iter().position(|request| request.id == id)?;
        let request = self.pending.remove(position)?;

        if let Some(ids) = &mut self.write_ids
            && let Some(write_id) = request.write_id
        {
            ids.release(write_id);
        }
        Some(request)
    }
}
