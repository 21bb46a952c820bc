//! [`Client`]: drives the [retry policy](kv_proto::retry), and chooses the node for each attempt.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use kv_proto::auth::AuthError;
use kv_proto::retry::{Attempt, Decision, Retry};
use kv_proto::write_id::WriteIds;
use kv_proto::{
    Forward, Limits, Outcome, Rpc, RpcError, RpcReply, RpcResponse, StatusReply, Write, WriteId,
};
use log::debug;

pub use crate::answer::Answer;
use crate::answer::WRONG_REPLY;
use crate::attempt::{FailedAttempt, Failure};
use crate::clock::since_boot;
use crate::config::Config;
pub use crate::config::Options;
use crate::connection::{ConnectionError, Connector};
use crate::deadline::Deadline;
use crate::endpoints::{Endpoints, MEMBERS_INTERVAL};
use crate::error::Error;
use crate::pin::OpenError;
use crate::shared::Connections;
use crate::transport::Transport;
use crate::version::expect_version;

/// An attempt gets at most this fraction of the remaining time, so that a hanging node leaves time
/// for the others.
pub(crate) const ATTEMPT_PARTS: u32 = 3;

/// Number of redirects that are followed without a pause. After a leader dies, the other nodes
/// still name it for a moment. Without this limit the client would follow them in circles.
const FREE_REDIRECTS: u32 = 2;

/// How long a refused client waits for the addresses of the other nodes. A later attempt requests
/// them again.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(250);

/// A single-threaded client. It connects lazily, stays on the node that last responded, and fails
/// over to another when that node fails.
#[derive(Debug)]
pub struct Client {
    options: Options,
    endpoints: Endpoints,
    connection: Option<Transport>,
    /// Connections that this client shares with others. `None` if it has one of its own.
    shared: Option<Arc<Connections>>,
    pub(crate) connector: Connector,
    /// The limits of the last connected node.
    pub(crate) limits: Limits,
    /// Whether [`with_long_values`](Self::with_long_values) is running.
    has_long_values: bool,
    /// The connected node has not returned the addresses of the other nodes yet.
    awaits_members: bool,
    /// When these addresses were last requested.
    members_asked: Instant,
    pub(crate) write_ids: WriteIds,
    /// The latest write, if it may have been applied without a response.
    pub(crate) in_doubt: Option<WriteId>,
}

/// How an operation ended, if a node has decided it.
pub(crate) enum Ending {
    Done(Answer<RpcReply>),
    Rejected(RpcError),
    /// The write was not applied, and needs a new ID.
    IdExpired,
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
    /// Creates a client from the nodes' client addresses (`HOST:PORT`), without connecting. One
    /// address is enough: the client discovers the others.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadEndpoint`] or [`Error::NoEndpoints`] for an invalid or empty list.
    pub fn new(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self, Error> {
        Self::with_config(endpoints, options.into())
    }

    /// Like [`new`](Self::new), with a full configuration.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn with_config(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        config: Config,
    ) -> Result<Self, Error> {
        Ok(Self {
            options: Options { timeout: config.timeout },
            endpoints: Endpoints::new(
                endpoints.into_iter().map(|it| config.address_of(it.into())),
            )?,
            connection: None,
            shared: None,
            connector: Connector::new(config),
            limits: Limits::default(),
            has_long_values: false,
            members_asked: Instant::now(),
            awaits_members: false,
            write_ids: WriteIds::default(),
            in_doubt: None,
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
            connector: self.connector.clone(),
            limits: self.limits,
            has_long_values: false,
            members_asked: self.members_asked,
            awaits_members: false,
            write_ids: WriteIds::default(),
            in_doubt: None,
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
        self.write_ids.follow(&other.write_ids);
    }

    pub(crate) fn set_options(&mut self, options: Options) {
        self.options = options;
    }

    pub(crate) fn endpoints_mut(&mut self) -> &mut Endpoints {
        &mut self.endpoints
    }

    /// Returns the configuration, for another client of the same cluster.
    pub fn config(&self) -> Config {
        Config { timeout: self.options.timeout, ..self.connector.config.clone() }
    }

    /// Returns the options.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Runs `calls` with the value size limit of etcd's API, where a value may fill its request.
    /// This is for copying values that an etcd client has written.
    pub fn with_long_values<T>(&mut self, calls: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.has_long_values, true);
        let result = calls(self);
        self.has_long_values = before;
        result
    }

    /// Executes a write, with a write ID if it needs one and the cluster supports them.
    pub(crate) fn write<T>(
        &mut self,
        write: &Write<'_>,
        unpack: fn(RpcReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let limits =
            if self.has_long_values { self.limits.with_long_values() } else { self.limits };
        write.validate(&limits).map_err(Error::Server)?;
        let mut bytes = Vec::new();
        write.encode(&mut bytes).map_err(Error::Server)?;
        if !write.can_have_id() {
            return self.call(&Rpc::Write(&bytes), unpack);
        }
        let deadline = Deadline::after(self.options.timeout);
        self.in_doubt = None;
        let mut needs_time = self.write_ids.needs_time(since_boot());
        loop {
            if needs_time {
                self.request_time(&deadline)?;
            }
            let id = self.write_ids.allocate();
            let call = id.map_or(Rpc::Write(&bytes), |id| Rpc::WriteOnce(id, &bytes));
            let ending = self.execute(&call, &deadline);
            if let Some(id) = id {
                self.write_ids.release(id);
            }
            needs_time = matches!(ending, Ok(Ending::IdExpired));
            if !needs_time {
                let result = ending.and_then(|ending| self.unpack(&call, ending, unpack));
                self.in_doubt = id.filter(|_| matches!(result, Err(Error::NoAnswer { .. })));
                return result;
            }
        }
    }

    fn request_time(&mut self, deadline: &Deadline) -> Result<(), Error> {
        let requested_at = since_boot();
        let time = match self.execute(&Rpc::Time, deadline)? {
            Ending::Done(Answer { reply: RpcReply::Time(millis), .. }) => millis,
            // A node of the first release: the write goes without an ID.
            Ending::Rejected(RpcError::LevelMissing(_) | RpcError::UnsupportedVersion { .. })
            | Ending::Done(_)
            | Ending::IdExpired => None,
            Ending::Rejected(error) => return Err(error.into()),
        };
        self.write_ids.learn_time(time, requested_at);
        Ok(())
    }

    /// Executes an operation that has no write ID.
    pub(crate) fn call<T>(
        &mut self,
        call: &Rpc<'_>,
        unpack: fn(RpcReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let ending = self.execute(call, &Deadline::after(self.options.timeout))?;
        self.unpack(call, ending, unpack)
    }

    fn unpack<T>(
        &self,
        call: &Rpc<'_>,
        ending: Ending,
        unpack: fn(RpcReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let reason = match ending {
            Ending::Done(Answer { header, reply: RpcReply::Outcome(_) }) => format!(
                "it was applied at revision {}, but its result was too large to keep",
                header.revision
            ),
            Ending::Done(Answer { header, reply }) => match unpack(reply) {
                Some(reply) => return Ok(Answer { header, reply }),
                None => WRONG_REPLY.into(),
            },
            Ending::Rejected(error) => return Err(error.into()),
            Ending::IdExpired => WRONG_REPLY.into(),
        };
        let address = self.endpoints.current().into();
        Err(match call {
            Rpc::Write(_) | Rpc::WriteOnce(..) | Rpc::Trace(_) => {
                Error::NoAnswer { address, reason }
            }
            _ => Error::Unavailable { waited: Duration::ZERO, address, reason },
        })
    }

    /// Makes attempts until the policy stops, or the deadline passes.
    pub(crate) fn execute(&mut self, call: &Rpc<'_>, deadline: &Deadline) -> Result<Ending, Error> {
        let mut retry = Retry::new(call, true);
        let (mut route, mut free_redirects) = (Route::Direct, FREE_REDIRECTS);
        let mut best: Option<FailedAttempt> = None;
        loop {
            let address = self.endpoints.current().to_owned();
            let sent = match call {
                Rpc::WriteOnce(id, _) if retry.is_resolving() => &Rpc::Outcome(*id),
                _ => call,
            };
            let failure = match self.attempt(sent, &route, &retry, deadline) {
                Err(failure) => failure,
                Ok(answer) => {
                    let reason = "its outcome is no longer known";
                    return match retry.after(Attempt::Response(Ok(&answer.reply))) {
                        Decision::Return => Ok(Ending::Done(answer)),
                        Decision::NewId => Ok(Ending::IdExpired),
                        _ => Err(Error::NoAnswer { address, reason: reason.into() }),
                    };
                }
            };
            debug!("{address}: {failure:?}");
            let decision = retry.after(failure.as_attempt());
            if decision != Decision::Retry {
                self.choose_next_endpoint(&failure);
                return match (decision, failure, call) {
                    (Decision::Return, Failure::Rejected(error), _) => Ok(Ending::Rejected(error)),
                    (_, Failure::Rejected(error), Rpc::Outcome(_)) => Err(error.into()),
                    (_, failure, _) => Err(Error::NoAnswer { address, reason: failure.reason() }),
                };
            }
            // Following a redirect needs no pause, unless the nodes name a leader that is gone.
            let is_free = failure.redirect().is_some() && free_redirects > 0;
            free_redirects -= u32::from(is_free);
            route = self.choose_route(&route, &failure);
            let is_free = is_free || matches!(route, Route::Forwarded);
            let pause = if is_free {
                Duration::ZERO
            } else {
                retry.next_pause(since_boot().subsec_micros())
            };
            let failed = FailedAttempt { address, failure: self.explain(failure) }.or(best.take());
            if deadline.remaining().is_none_or(|left| left <= pause) {
                let (address, reason) = (failed.address, failed.failure.reason());
                return Err(match call {
                    Rpc::WriteOnce(..) if retry.is_in_doubt() => {
                        Error::NoAnswer { address, reason }
                    }
                    _ => Error::Unavailable { waited: deadline.allowed(), address, reason },
                });
            }
            best = Some(failed);
            thread::sleep(pause);
        }
    }

    /// Makes one attempt: connects if needed, sends the request and waits for its response.
    fn attempt(
        &mut self,
        call: &Rpc<'_>,
        route: &Route,
        retry: &Retry,
        deadline: &Deadline,
    ) -> Result<Answer<RpcReply>, Failure> {
        let mut connection = self.connected(deadline)?;
        let node = connection.welcome().node_id;
        if let Route::Redirected { leader, .. } = *route
            && leader != node
        {
            self.endpoints.note_dead_end(leader, format!("it leads to node {node}"));
        }
        if let Err(error) = expect_version(call, connection.welcome().version) {
            self.connection = Some(connection);
            return Err(Failure::Rejected(error));
        }
        // If the request cannot be sent again, there is nothing to save time for.
        let mut wait_until =
            if retry.may_resend() { deadline.part(ATTEMPT_PARTS) } else { *deadline };
        let body;
        let call = if let Route::Forwarded = route {
            body = call.to_body().map_err(Failure::Rejected)?;
            Rpc::Forward(Forward::new(&body))
        } else {
            call.clone()
        };
        // The request carries the deadline of the whole call, not of this attempt: the server
        // should give up only when the caller does.
        let sent = connection.queue(call, deadline);
        let id = sent.and_then(|id| connection.flush(&wait_until).map(|()| id))?;
        loop {
            let response = connection.next_response(&wait_until);
            match response.map_err(|error| Failure::NoResponse(error.to_string()))? {
                RpcResponse::Done { id: done, header, reply } if done == id => {
                    self.connection = Some(connection);
                    return Ok(Answer { header, reply });
                }
                RpcResponse::Failed { id: failed, error } if failed == id => {
                    let error = self.log_in_again(&mut connection, error, &wait_until);
                    if error.is_temporary() && self.endpoints.all().len() == 1 {
                        self.await_members(&mut connection, deadline);
                    }
                    self.connection = Some(connection);
                    return Err(Failure::Rejected(error));
                }
                // The server has responded to every request that it accepted, so not to this one.
                RpcResponse::Closing { error: error @ RpcError::ShuttingDown } => {
                    return Err(Failure::Rejected(error));
                }
                RpcResponse::Closing { error } => {
                    return Err(Failure::NoResponse(error.to_string()));
                }
                RpcResponse::Done { reply: RpcReply::Status(status), .. } => {
                    // The node is alive. If it is merely slow, the others are probably slow too. If
                    // it is partitioned, it will return an error. Both are reasons to keep waiting.
                    if self.awaits_members {
                        wait_until = *deadline;
                    }
                    self.learn(&status);
                }
                RpcResponse::Done { reply, .. } => self.connector.config.note_renewal(&reply),
                // A late response to a request that this client has abandoned.
                _ => {}
            }
        }
    }

    /// Logs in if `error` asks for that: authentication was enabled, or the password was set again,
    /// since the connection was opened. Returns the error that the attempt ends with.
    fn log_in_again(&self, connection: &mut Transport, error: RpcError, by: &Deadline) -> RpcError {
        let Some(login) = error.needs_login().then(|| self.connector.config.login()).flatten()
        else {
            return error;
        };
        let exchange = || {
            let id = connection.queue(login, by)?;
            connection.flush(by)?;
            loop {
                let response = connection.next_response(by)?;
                if response.id() == Some(id) {
                    return Ok::<_, ConnectionError>(response.into_result());
                }
            }
        };
        match exchange() {
            // The policy retries this error on the same connection, and the last one on another.
            Ok(Ok(_) | Err(RpcError::Auth(AuthError::NotEnabled))) => RpcError::Overwritten,
            Ok(Err(error)) => error,
            Err(_) => RpcError::NoLeader,
        }
    }

    /// Returns the open connection, or opens a new one to the current endpoint.
    fn connected(&mut self, deadline: &Deadline) -> Result<Transport, Failure> {
        if let Some(mut connection) = self.connection.take()
            && connection.is_open()
        {
            if self.members_asked.elapsed() >= MEMBERS_INTERVAL {
                self.ask_for_members(&mut connection, deadline)?;
                if let Some(renewal) = self.connector.config.renewal() {
                    connection.queue(renewal, deadline)?;
                }
            }
            return Ok(connection);
        }
        let attempt_deadline = deadline.part(ATTEMPT_PARTS);
        let address = self.endpoints.current();
        let connect = || self.connector.open_pinned(address, &attempt_deadline);
        let opened = match &self.shared {
            Some(connections) => connections.channel(address, connect).map(Transport::Shared),
            None => connect().map(|connection| Transport::Own(Box::new(connection))),
        };
        let mut connection = opened.map_err(|error| match error {
            OpenError::Connection(error) => error.into(),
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
        let sent = connection.queue(Rpc::Status, deadline);
        sent.map(drop).map_err(Failure::from)
    }

    /// Waits for the addresses of the other nodes, if they are still on their way. A node can
    /// refuse a request before it returns them, and without them a client that knows only this
    /// node could not go to another one.
    fn await_members(&mut self, connection: &mut Transport, deadline: &Deadline) {
        let left = deadline.remaining().unwrap_or_default();
        let deadline = Deadline::after(left.min(MEMBERS_TIMEOUT));
        while self.awaits_members {
            match connection.next_response(&deadline) {
                Ok(RpcResponse::Done { reply: RpcReply::Status(status), .. }) => {
                    self.learn(&status);
                }
                Ok(RpcResponse::Failed { .. } | RpcResponse::Closing { .. }) | Err(_) => return,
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
        let can_forward = self.connector.pin.timeline().is_some();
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
        let Failure::Rejected(RpcError::NotLeader { leader, client_address }) = failure else {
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
        if let Failure::Rejected(error @ RpcError::NotLeader { leader, .. }) = &failure
            && let Some(reason) = self.endpoints.dead_end(*leader)
        {
            return Failure::DeadEnd(format!(
                "{error}, but this client cannot reach the leader at that address ({reason}); \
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
            Failure::Rejected(
                RpcError::Busy | RpcError::TooManyInFlight { .. } | RpcError::Overwritten,
            ) if self.connection.is_some() => {}
            // The request is invalid, not the node: stay with it.
            Failure::Rejected(error)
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
