//! Typed calls, and the retry loop behind them.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kv_proto::{
    AnyCall, AnyReply, AnyRequest, AnyResponse, Call, ClusterCommand, Command, Compact,
    CompactReply, Delete, DeleteReply, Forward, HEADER_BYTES, Header, Import, KeyValue,
    LeaseCommand, LeaseQuery, LeaseReply, Limits, MemberCommand, Outcome, Put, PutReply, Range,
    RangeReply, Reply, Response, StatusReply, Transaction, TransactionReply,
};
use log::debug;
use pacing::Backoff;

use crate::connection::{Connection, ConnectionError};
use crate::deadline::Deadline;
use crate::endpoints::{Endpoints, MEMBERS_INTERVAL};
use crate::error::{Error, with_hint};
use crate::identity::Identities;
use crate::pages::Pages;
use crate::pin::{Mismatch, OpenError, Pin};
use crate::shared::Connections;
use crate::transport::Transport;
use crate::version::expect_version;

/// An attempt gets at most this fraction of the remaining time, so that a hanging node leaves time
/// for the others.
pub(crate) const ATTEMPT_PARTS: u32 = 3;

/// Number of redirects that are followed without a pause. After a leader dies, the other nodes
/// still name it for a moment. Without this limit the client would follow them in circles.
const FREE_REDIRECTS: u32 = 2;

/// Pause before the second attempt. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// Longest pause between two attempts. An election with the fast preset takes a few hundred
/// milliseconds, and longer pauses would only add to it.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// How long a refused client waits for the addresses of the other nodes. A later attempt requests
/// them again.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(250);

/// The reason of a failure if the answer does not fit the request.
pub(crate) const WRONG_ANSWER: &str = "an answer of another kind";

/// Options of a [`Client`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Maximum duration of one call, including all attempts and pauses.
    pub timeout: Duration,
}

impl Default for Options {
    /// Five seconds.
    fn default() -> Self {
        Self { timeout: Duration::from_secs(5) }
    }
}

/// A successful answer and its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<T> {
    /// The node that answered, and the revision of its store.
    pub header: Header,
    /// The result of the call.
    pub reply: T,
}

impl<T> Answer<T> {
    fn map<U>(self, change: impl FnOnce(T) -> U) -> Answer<U> {
        Answer { header: self.header, reply: change(self.reply) }
    }
}

/// A client of one cluster. It connects on first use, stays connected to the node that answered
/// last, and finds another one when that node fails.
#[derive(Debug)]
pub struct Client {
    options: Options,
    endpoints: Endpoints,
    connection: Option<Transport>,
    /// Connections that this client shares with others. `None` if it has one of its own.
    shared: Option<Arc<Connections>>,
    /// The cluster of this client, and of those that share its connections.
    pub(crate) pin: Pin,
    /// The limits of the last connected node.
    limits: Limits,
    /// The connected node has not returned the addresses of the other nodes yet.
    awaits_members: bool,
    /// When these addresses were last requested.
    members_asked: Instant,
    /// The identities of its writes.
    pub(crate) identities: Identities,
}

/// What a call changes, and so whether it may be repeated once it may have been carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It changes nothing, or nothing more when it is repeated.
    None,
    /// Every copy may change something.
    EachTime,
}

/// How an attempt is meant to reach the leader.
#[derive(Debug)]
enum Route {
    /// It goes to the current endpoint, whichever node that is.
    Direct,
    /// The current endpoint should be this leader, says the follower at `from`.
    Redirected { leader: u64, from: String },
    /// The connected follower forwards it.
    Forwarded,
}

impl Client {
    /// Creates a client for the cluster whose nodes serve clients at these addresses (`HOST:PORT`).
    /// One address is enough, because the client learns the others from it. Opens no connection
    /// yet.
    ///
    /// # Errors
    ///
    /// [`Error::BadEndpoint`] and [`Error::NoEndpoints`].
    pub fn new(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self, Error> {
        Ok(Self {
            options,
            endpoints: Endpoints::new(endpoints)?,
            connection: None,
            shared: None,
            pin: Pin::default(),
            limits: Limits::default(),
            members_asked: Instant::now(),
            awaits_members: false,
            identities: Identities::default(),
        })
    }

    /// Lets the client share connections with others.
    pub(crate) fn sharing(self, connections: Arc<Connections>) -> Self {
        Self { shared: Some(connections), ..self }
    }

    /// Creates a client that knows what this one has learned, and has no connection yet.
    pub(crate) fn sibling(&self) -> Self {
        Self {
            options: self.options,
            endpoints: self.endpoints.clone(),
            connection: None,
            shared: self.shared.clone(),
            pin: self.pin.clone(),
            limits: self.limits,
            members_asked: self.members_asked,
            awaits_members: false,
            identities: Identities::default(),
        }
    }

    /// Returns the known addresses of the nodes.
    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Adopts what another client of the same cluster has learned.
    pub(crate) fn follow(&mut self, other: &Self) {
        if self.endpoints != other.endpoints {
            if self.endpoints.current() != other.endpoints.current() {
                self.connection = None;
            }
            self.endpoints.follow(&other.endpoints);
        }
        self.limits = other.limits;
        self.identities.follow(&other.identities);
    }

    pub(crate) fn set_options(&mut self, options: Options) {
        self.options = options;
    }

    pub(crate) fn endpoints_mut(&mut self) -> &mut Endpoints {
        &mut self.endpoints
    }

    /// Returns the options.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Reads the pair at `key`, linearizably.
    ///
    /// # Errors
    ///
    /// [`Error`]. A missing key is no error.
    pub fn get(&mut self, key: &[u8]) -> Result<Answer<Option<KeyValue>>, Error> {
        let answer = self.range(&Range::key(key))?;
        Ok(answer.map(|range| range.kvs.into_iter().next()))
    }

    /// Stores `value` at `key`.
    ///
    /// # Errors
    ///
    /// [`Error`]. Its [`outcome`](Error::outcome) tells whether the write may have been applied.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Answer<PutReply>, Error> {
        self.put_with(Put::new(key, value))
    }

    /// As [`put`](Self::put), with all options.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn put_with(&mut self, put: Put<'_>) -> Result<Answer<PutReply>, Error> {
        self.write(Command::Put(put), |reply| match reply {
            AnyReply::Reply(Reply::Put(put)) => Some(put),
            _ => None,
        })
    }

    /// Deletes `key`. A missing key is no error.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn delete(&mut self, key: &[u8]) -> Result<Answer<DeleteReply>, Error> {
        self.delete_with(Delete::key(key))
    }

    /// As [`delete`](Self::delete), with all options.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn delete_with(&mut self, delete: Delete<'_>) -> Result<Answer<DeleteReply>, Error> {
        self.write(Command::Delete(delete), |reply| match reply {
            AnyReply::Reply(Reply::Delete(delete)) => Some(delete),
            _ => None,
        })
    }

    /// Compares keys, and carries out the operations that depend on it, as one change.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use kv_client::kv_proto::{Compare, Put, Transaction};
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = fake::Fake::real_store();
    /// # let address = server.address.as_str();
    /// # let mut client = kv_client::Client::new([address], Default::default())?;
    /// let lock = Put::new(b"lock", b"me");
    /// let create = Transaction::new([Compare::missing(b"lock")], [lock.into()]);
    /// let is_mine = client.transaction(&create)?.reply.succeeded;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put). A comparison that does not hold is no error.
    pub fn transaction(
        &mut self,
        transaction: &Transaction<'_>,
    ) -> Result<Answer<TransactionReply>, Error> {
        transaction.validate(&self.limits).map_err(Error::Server)?;
        let mut bytes = Vec::new();
        transaction.encode(&mut bytes).map_err(Error::Server)?;
        let expected = |reply| match reply {
            AnyReply::Transaction(transaction) => Some(transaction),
            _ => None,
        };
        if transaction.is_read_only() {
            return self.write_freely(&bytes, expected);
        }
        self.write_once(&bytes, expected)
    }

    /// Discards old revisions. Repeating a successful compaction can be an error.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn compact(&mut self, compact: Compact) -> Result<Answer<CompactReply>, Error> {
        self.write(Command::Compact(compact), |reply| match reply {
            AnyReply::Reply(Reply::Compact(compact)) => Some(compact),
            _ => None,
        })
    }

    /// Changes the members of the cluster. The cluster records what is wanted, and the leader then
    /// carries it out step by step.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn change_members(&mut self, command: MemberCommand) -> Result<Answer<()>, Error> {
        let mut bytes = Vec::new();
        ClusterCommand::Members(command).encode(&mut bytes).map_err(Error::Server)?;
        self.call(&AnyCall::Call(Call::Write(&bytes)), |reply| {
            matches!(reply, AnyReply::Reply(Reply::Compact(_))).then_some(())
        })
    }

    /// Creates, renews or ends leases. A renewal is repeated whatever happens, because that changes
    /// nothing else.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn change_leases(&mut self, command: &LeaseCommand) -> Result<Answer<LeaseReply>, Error> {
        command.validate().map_err(Error::Server)?;
        let mut bytes = Vec::new();
        command.encode(&mut bytes).map_err(Error::Server)?;
        if matches!(command, LeaseCommand::Renew { .. }) {
            return self.write_freely(&bytes, lease_reply);
        }
        self.write_once(&bytes, lease_reply)
    }

    /// Asks about leases.
    ///
    /// # Errors
    ///
    /// [`Error`]. An unknown lease is no error.
    pub fn query_leases(&mut self, query: LeaseQuery) -> Result<Answer<LeaseReply>, Error> {
        self.call(&AnyCall::Lease(query), lease_reply)
    }

    /// Takes over content of another store.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn import(&mut self, import: &Import<'_>) -> Result<Answer<()>, Error> {
        import.validate(&self.limits).map_err(Error::Server)?;
        let mut bytes = Vec::new();
        import.encode(&mut bytes).map_err(Error::Server)?;
        self.call(&AnyCall::Call(Call::Write(&bytes)), |reply| {
            matches!(reply, AnyReply::Reply(Reply::Compact(_))).then_some(())
        })
    }

    /// Reads a range once. The server's limits can truncate the answer: [`pages`](Self::pages)
    /// reads everything.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn range(&mut self, range: &Range) -> Result<Answer<RangeReply>, Error> {
        range.validate(&self.limits).map_err(Error::Server)?;
        self.call(&AnyCall::Call(Call::Range(range.clone())), |reply| match reply {
            AnyReply::Reply(Reply::Range(range)) => Some(range),
            _ => None,
        })
    }

    /// Reads a range to its end, in several answers at the revision of the first one. Each answer
    /// has its own timeout.
    pub fn pages(&mut self, range: Range) -> Pages<'_> {
        Pages::new(self, range)
    }

    /// Reads every pair whose key begins with `prefix`, in pages.
    pub fn list(&mut self, prefix: &[u8]) -> Pages<'_> {
        self.pages(Range::prefix(prefix))
    }

    fn write<T>(
        &mut self,
        command: Command<'_>,
        expected: fn(AnyReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        command.validate(&self.limits).map_err(Error::Server)?;
        let mut bytes = Vec::new();
        command.encode(&mut bytes).map_err(Error::Server)?;
        match command {
            // Another copy does no harm, so it has no identity.
            Command::Compact(_) => self.call(&AnyCall::Call(Call::Write(&bytes)), expected),
            _ => self.write_once(&bytes, expected),
        }
    }

    /// Repeats a write whose copies do no harm, as if it were a read.
    fn write_freely<T>(
        &mut self,
        bytes: &[u8],
        expected: fn(AnyReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let deadline = Deadline::after(self.options.timeout);
        self.repeat(&AnyCall::Call(Call::Write(bytes)), Effect::None, expected, &deadline)
    }

    /// Retries until an attempt succeeds, a retry is not safe, or the time is over.
    pub(crate) fn call<T>(
        &mut self,
        call: &AnyCall<'_>,
        expected: fn(AnyReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let is_write = matches!(call, AnyCall::Call(Call::Write(_)) | AnyCall::Trace(_));
        let effect = if is_write { Effect::EachTime } else { Effect::None };
        self.repeat(call, effect, expected, &Deadline::after(self.options.timeout))
    }

    /// As [`call`](Self::call). Notes a write with an identity as soon as its outcome is in doubt.
    pub(crate) fn repeat<T>(
        &mut self,
        call: &AnyCall<'_>,
        effect: Effect,
        expected: fn(AnyReply) -> Option<T>,
        deadline: &Deadline,
    ) -> Result<Answer<T>, Error> {
        let is_write = effect == Effect::EachTime;
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        let mut free_redirects = FREE_REDIRECTS;
        let mut last_failure: Option<FailedAttempt> = None;
        let mut route = Route::Direct;
        loop {
            let address = self.endpoints.current().to_owned();
            let failure = match self.attempt(call, &route, is_write, expected, deadline) {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            debug!("{address}: {failure:?}");
            if let AnyCall::Write(identity, _) = call
                && failure.may_be_applied()
            {
                self.identities.in_doubt = Some(*identity);
            }
            // The leader has yet to hear what another node said when it was asked for the time.
            let comes_soon = matches!(call, AnyCall::Write(..) | AnyCall::Outcome(_))
                && failure.is_level_missing();
            if let Some(error) = failure.verdict(is_write, &address).filter(|_| !comes_soon) {
                self.choose_next_endpoint(&failure);
                return Err(error);
            }
            let is_free = failure.redirect().is_some() && free_redirects > 0;
            free_redirects -= u32::from(is_free);
            route = self.choose_route(&route, &failure);
            let is_free = is_free || matches!(route, Route::Forwarded);
            let failure = self.explain(failure);
            last_failure = Some(FailedAttempt::more_informative(
                last_failure,
                FailedAttempt { address, failure },
            ));
            let pause = if is_free { Duration::ZERO } else { backoff.next_wait() };
            match deadline.remaining() {
                Some(left) if pause < left => thread::sleep(pause),
                _ => return Err(FailedAttempt::unavailable(last_failure, deadline.allowed())),
            }
        }
    }

    /// Makes one attempt: connects if needed, sends the request and waits for its answer.
    fn attempt<T>(
        &mut self,
        call: &AnyCall<'_>,
        route: &Route,
        is_write: bool,
        expected: fn(AnyReply) -> Option<T>,
        deadline: &Deadline,
    ) -> Result<Answer<T>, Failure> {
        let mut connection = self.connected(deadline)?;
        let node = connection.welcome().node_id;
        if let Route::Redirected { leader, .. } = *route
            && leader != node
        {
            self.endpoints.note_dead_end(leader, format!("it leads to node {node}"));
        }
        if let Err(error) = expect_version(call, connection.welcome().version) {
            self.connection = Some(connection);
            return Err(Failure::Refused(error));
        }
        // A write must not be repeated once it is sent, so waiting is all that is left to do.
        let mut attempt_deadline = if is_write { *deadline } else { deadline.part(ATTEMPT_PARTS) };
        // The request carries the deadline of the whole call, not of this attempt: the server
        // should give up only when the caller does.
        let mut inner = Vec::new();
        let call = match route {
            Route::Forwarded => forwarded(call, &mut inner).map_err(Failure::Refused)?,
            _ => call.clone(),
        };
        let sent = connection
            .send(call, deadline)
            .and_then(|id| connection.flush(&attempt_deadline).map(|()| id));
        let id = sent.map_err(Failure::from_before_sending)?;
        loop {
            let response = connection.receive_any(&attempt_deadline);
            let (header, reply) = match response.map_err(|error| Failure::after_sending(&error))? {
                AnyResponse::Response(Response::Done { id: done, header, reply }) if done == id => {
                    (header, reply.into())
                }
                AnyResponse::Transaction { id: done, header, reply } if done == id => {
                    (header, AnyReply::Transaction(reply))
                }
                AnyResponse::Lease { id: done, header, reply } if done == id => {
                    (header, AnyReply::Lease(reply))
                }
                AnyResponse::Time { id: done, header, millis } if done == id => {
                    (header, AnyReply::Time(millis))
                }
                AnyResponse::Outcome { id: done, header, outcome } if done == id => {
                    (header, AnyReply::Outcome(outcome))
                }
                AnyResponse::Admin { id: done, header, reply } if done == id => {
                    (header, AnyReply::Admin(reply))
                }
                AnyResponse::Response(Response::Failed { id: failed, error }) if failed == id => {
                    if error.is_temporary() && self.endpoints.all().len() == 1 {
                        self.await_members(&mut connection, deadline);
                    }
                    self.connection = Some(connection);
                    return Err(Failure::Refused(error));
                }
                AnyResponse::Response(Response::Closing { error }) => {
                    return Err(match error {
                        // The server has answered every request that it accepted, so it did not
                        // accept this one.
                        kv_proto::Error::ShuttingDown => Failure::Refused(error),
                        error => Failure::NoAnswer(error.to_string()),
                    });
                }
                AnyResponse::Response(Response::Done { reply: Reply::Status(status), .. }) => {
                    // The node is alive. If it is merely slow, the others are probably slow too. If
                    // it is cut off, it will answer with an error. Both are reasons to keep waiting
                    // for it.
                    if self.awaits_members {
                        attempt_deadline = *deadline;
                    }
                    self.learn(&status);
                    continue;
                }
                // A late answer to a request that this client has given up.
                _ => continue,
            };
            let Some(reply) = expected(reply) else {
                return Err(Failure::NoAnswer(WRONG_ANSWER.into()));
            };
            self.connection = Some(connection);
            return Ok(Answer { header, reply });
        }
    }

    /// Returns the open connection, or opens a new one to the current endpoint.
    fn connected(&mut self, deadline: &Deadline) -> Result<Transport, Failure> {
        if let Some(mut connection) = self.connection.take()
            && connection.is_open()
        {
            if self.members_asked.elapsed() >= MEMBERS_INTERVAL {
                self.ask_for_members(&mut connection, deadline)?;
            }
            return Ok(connection);
        }
        let attempt_deadline = deadline.part(ATTEMPT_PARTS);
        let address = self.endpoints.current();
        let opened = match &self.shared {
            Some(connections) => {
                connections.channel(address, &self.pin, &attempt_deadline).map(Transport::Shared)
            }
            None => Connection::open_pinned(address, &self.pin, &attempt_deadline)
                .map(|connection| Transport::Own(Box::new(connection))),
        };
        let mut connection = opened.map_err(|error| match error {
            OpenError::Connection(error) => Failure::from_before_sending(error),
            OpenError::Mismatch(mismatch) => Failure::Mismatch(mismatch),
        })?;
        self.limits = connection.welcome().limits;
        self.ask_for_members(&mut connection, deadline)?;
        self.awaits_members = true;
        Ok(connection)
    }

    /// Queues a request for the addresses of the nodes. It is sent together with the next one.
    fn ask_for_members(
        &mut self,
        connection: &mut Transport,
        deadline: &Deadline,
    ) -> Result<(), Failure> {
        self.members_asked = Instant::now();
        let sent = connection.send(AnyCall::Call(Call::Status), deadline);
        sent.map(drop).map_err(Failure::from_before_sending)
    }

    /// Waits for the addresses of the other nodes, if they are still on their way. A node can
    /// refuse a request before it returns them, and without them a client that knows only this
    /// node could not go to another one.
    fn await_members(&mut self, connection: &mut Transport, deadline: &Deadline) {
        let left = deadline.remaining().unwrap_or_default();
        let deadline = Deadline::after(left.min(MEMBERS_TIMEOUT));
        while self.awaits_members {
            match connection.receive_any(&deadline) {
                Ok(AnyResponse::Response(Response::Done {
                    reply: Reply::Status(status), ..
                })) => self.learn(&status),
                Ok(AnyResponse::Response(Response::Failed { .. } | Response::Closing { .. }))
                | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    fn learn(&mut self, status: &StatusReply) {
        self.awaits_members = false;
        self.endpoints.learn_members(status);
    }

    /// Chooses the route and the endpoint of the next attempt, after one on the route `last`.
    fn choose_route(&mut self, last: &Route, failure: &Failure) -> Route {
        // Only nodes of this release have a timeline, and a pinned client connects to no other.
        let can_forward = self.pin.timeline().is_some();
        if let Route::Redirected { leader, from } = last
            && let Some(reason) = failure.why_not_reached()
        {
            self.endpoints.note_dead_end(*leader, reason);
            if can_forward {
                // The other addresses that the cluster has named are probably no better.
                self.connection = None;
                self.endpoints.redirect(from);
                return Route::Direct;
            }
        }
        let Failure::Refused(kv_proto::Error::NotLeader { leader, client_address }) = failure
        else {
            self.choose_next_endpoint(failure);
            return Route::Direct;
        };
        let is_useless = client_address.is_none() || self.endpoints.dead_end(*leader).is_some();
        if is_useless && can_forward && !matches!(last, Route::Forwarded) {
            return Route::Forwarded;
        }
        let from = self.endpoints.current().to_owned();
        self.choose_next_endpoint(failure);
        client_address
            .as_ref()
            .map_or(Route::Direct, |_| Route::Redirected { leader: *leader, from })
    }

    /// Adds to a redirect why following it has not helped.
    fn explain(&self, failure: Failure) -> Failure {
        if let Failure::Refused(error @ kv_proto::Error::NotLeader { leader, .. }) = &failure
            && let Some(reason) = self.endpoints.dead_end(*leader)
        {
            return Failure::DeadEnd(format!(
                "{error}, but this client does not reach the leader at that address ({reason}); \
                 check that node and its --client-advertise"
            ));
        }
        failure
    }

    /// Chooses the endpoint of the next attempt.
    fn choose_next_endpoint(&mut self, failure: &Failure) {
        match failure {
            // The server is only busy: stay with it. (Without a connection it had no room for this
            // client, and another server may have some.)
            Failure::Refused(
                kv_proto::Error::Busy
                | kv_proto::Error::TooManyInFlight { .. }
                | kv_proto::Error::Overwritten,
            ) if self.connection.is_some() => {}
            // The request is invalid, not the node: stay with it.
            Failure::Refused(error)
                if !error.is_temporary() && error.outcome() == Outcome::NotApplied => {}
            _ => {
                self.connection = None;
                match failure.redirect() {
                    Some(address) => self.endpoints.redirect(address),
                    None => self.endpoints.advance(),
                }
            }
        }
    }
}

/// Wraps a call, so that a follower forwards it. `frame` takes its bytes.
fn forwarded<'a>(
    call: &AnyCall<'_>,
    frame: &'a mut Vec<u8>,
) -> Result<AnyCall<'a>, kv_proto::Error> {
    AnyRequest::new(0, 0, call.clone()).write(frame)?;
    Ok(AnyCall::Forward(Forward::new(&frame[HEADER_BYTES..])))
}

fn lease_reply(reply: AnyReply) -> Option<LeaseReply> {
    match reply {
        AnyReply::Lease(reply) => Some(reply),
        _ => None,
    }
}

/// A failed attempt and its endpoint.
#[derive(Debug)]
struct FailedAttempt {
    address: String,
    failure: Failure,
}

impl FailedAttempt {
    /// Returns the failure that explains more to the user. An error from a server explains more
    /// than a broken connection. Of two equal ones, the later counts.
    fn more_informative(before: Option<Self>, now: Self) -> Self {
        match before {
            Some(before) if before.failure.rank() > now.failure.rank() => before,
            _ => now,
        }
    }

    fn unavailable(last: Option<Self>, waited: Duration) -> Error {
        let (address, reason) = match last {
            Some(last) => (last.address, last.failure.reason()),
            None => (String::new(), "there was no time to try".into()),
        };
        Error::Unavailable { waited, address, reason }
    }
}

/// Reason why an attempt failed.
#[derive(Debug)]
enum Failure {
    /// The time was over before the request was sent.
    TimedOut,
    /// The server certainly did not receive the request.
    NotSent(String),
    /// The request was not sent, because the node may not be one of this client's cluster.
    Mismatch(Mismatch),
    /// The server has named a leader that this client could not reach.
    DeadEnd(String),
    /// The server answered with an error.
    Refused(kv_proto::Error),
    /// The request was sent, but no valid answer came.
    NoAnswer(String),
}

impl Failure {
    fn from_before_sending(error: ConnectionError) -> Self {
        match error {
            ConnectionError::Refused(error) => Self::Refused(error),
            ConnectionError::TimedOut => Self::TimedOut,
            other => Self::NotSent(other.to_string()),
        }
    }

    fn after_sending(error: &ConnectionError) -> Self {
        Self::NoAnswer(error.to_string())
    }

    fn is_level_missing(&self) -> bool {
        matches!(self, Self::Refused(error) if error.is_level_missing())
    }

    /// Returns whether a write that failed like this may have been applied, or may be later.
    fn may_be_applied(&self) -> bool {
        match self {
            Self::TimedOut | Self::NotSent(_) | Self::Mismatch(_) | Self::DeadEnd(_) => false,
            Self::Refused(error) => error.outcome() == Outcome::Unknown,
            Self::NoAnswer(_) => true,
        }
    }

    /// Returns the final error of the call, or `None` if another attempt is safe.
    fn verdict(&self, is_write: bool, address: &str) -> Option<Error> {
        match self {
            Self::NoAnswer(reason) if is_write => {
                Some(Error::NoAnswer { address: address.into(), reason: reason.clone() })
            }
            Self::TimedOut
            | Self::NotSent(_)
            | Self::Mismatch(_)
            | Self::DeadEnd(_)
            | Self::NoAnswer(_) => None,
            Self::Refused(error) if error.outcome() == Outcome::Unknown => {
                is_write.then(|| Error::Server(error.clone()))
            }
            Self::Refused(error) if error.is_temporary() => None,
            Self::Refused(error) => Some(Error::Server(error.clone())),
        }
    }

    /// Ranks failures by how much they explain.
    fn rank(&self) -> u8 {
        match self {
            // The end of the call cuts the last attempt short, which says nothing about the server.
            Self::TimedOut => 0,
            Self::NotSent(_) => 1,
            Self::Mismatch(_) => 2,
            // A redirect only says that a leader exists, not why that leader did not answer.
            Self::Refused(kv_proto::Error::NotLeader { .. }) => 3,
            Self::DeadEnd(_) => 4,
            Self::NoAnswer(_) => 5,
            Self::Refused(_) => 6,
        }
    }

    /// Returns the reason if the attempt has not reached a node of the cluster.
    fn why_not_reached(&self) -> Option<String> {
        match self {
            Self::TimedOut => Some(ConnectionError::TimedOut.to_string()),
            Self::NotSent(reason) => Some(reason.clone()),
            Self::Mismatch(mismatch) => Some(mismatch.to_string()),
            Self::DeadEnd(_) | Self::Refused(_) | Self::NoAnswer(_) => None,
        }
    }

    /// Returns the leader's address, if the server named it.
    fn redirect(&self) -> Option<&str> {
        match self {
            Self::Refused(kv_proto::Error::NotLeader { client_address, .. }) => {
                client_address.as_deref()
            }
            _ => None,
        }
    }

    fn reason(self) -> String {
        match self {
            Self::TimedOut => with_hint(&ConnectionError::TimedOut.to_string()),
            Self::NotSent(reason) => with_hint(&reason),
            Self::Mismatch(mismatch) => mismatch.to_string(),
            Self::DeadEnd(reason) | Self::NoAnswer(reason) => reason,
            Self::Refused(error) => error.to_string(),
        }
    }
}
