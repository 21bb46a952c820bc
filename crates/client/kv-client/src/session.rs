//! [`Session`]: drives the [retry policy](kv_proto::retry), and chooses the node for each attempt.
//!
//! This is the one implementation of a call. A `Client` blocks on a session that it keeps, and a
//! `Kv` or an `AsyncKv` creates one for each call. Dropping one of its futures cancels the call.
//!
//! Separate blocking and asynchronous implementations would differ in the rare cases that matter.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use kv_proto::retry::{Attempt, Decision, Retry};
use kv_proto::{
    AdminCall, AdminReply, Command, Compact, CompactReply, Delete, DeleteReply, Forward, KeyValue,
    LeaseCommand, LeaseQuery, LeaseReply, Limits, Outcome, Put, PutReply, Range, RangeReply, Rpc,
    RpcError, RpcReply, Transaction, Write, WriteId, WriteOutcome,
};
use log::debug;

use crate::answer::{Answer, TransactionAnswer, WRONG_REPLY};
use crate::attempt::{FailedAttempt, Failure};
use crate::background::{locked, sleep};
use crate::clock::since_boot;
use crate::config::Options;
use crate::deadline::Deadline;
use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::link::Priority;
use crate::namespace::Namespace;
use crate::resolve::{Resolution, Unanswered};
use crate::shared::SharedCluster;
use crate::transport::{Request, Transport};

/// Number of redirects that are followed without a pause. After a leader dies, the other nodes
/// still name it for a moment. Without this limit the client would follow them in circles.
const FREE_REDIRECTS: u32 = 2;

/// Builds the function that unpacks one kind of reply.
macro_rules! reply {
    ($kind:ident) => {
        |reply| if let RpcReply::$kind(reply) = reply { Some(reply) } else { None }
    };
}

/// The state of calls that are made one after the other.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) shared: Arc<SharedCluster>,
    pub(crate) options: Options,
    pub(crate) endpoints: Endpoints,
    pub(crate) namespace: Namespace,
    pub(crate) priority: Priority,
    /// Whether values have the size limit of etcd's API.
    pub(crate) has_long_values: bool,
    /// Whether writes get an ID, which can take a request for the time first.
    pub(crate) uses_write_ids: bool,
    /// Receives every write whose outcome remains unknown.
    pub(crate) tracker: Option<mpsc::Sender<Unanswered>>,
    transport: Transport,
    /// The latest write, while it may have been applied without a response. Its ID is not released
    /// yet, so the store keeps its outcome however many writes other sessions make.
    in_doubt: Option<WriteId>,
}

/// How an operation ended, if a node has decided it.
enum Ending {
    Done(Answer<RpcReply>),
    Rejected(RpcError),
    /// The write was not applied, and needs a new ID.
    IdExpired,
}

/// How an attempt is meant to reach the leader.
#[derive(Debug)]
enum Route {
    /// The request goes to the current endpoint, whichever node that is.
    Direct,
    /// The current endpoint should be this leader, says the follower at `from`.
    Redirected { leader: u64, from: String },
    /// The connected follower forwards it.
    Forwarded,
}

impl Session {
    /// Creates a session with a connection of its own. Its futures block.
    pub(crate) fn exclusive(shared: Arc<SharedCluster>, options: Options) -> Self {
        let mut session = Self::new(shared, options);
        session.transport = Transport::Own(None);
        session
    }

    /// Creates a session on the shared links.
    pub(crate) fn new(shared: Arc<SharedCluster>, options: Options) -> Self {
        shared.note_timeout(options.timeout);
        Self {
            endpoints: shared.endpoints(),
            shared,
            options,
            namespace: Namespace::default(),
            priority: Priority::Normal,
            has_long_values: false,
            uses_write_ids: true,
            tracker: None,
            transport: Transport::Shared(None),
            in_doubt: None,
        }
    }

    pub(crate) async fn get(&mut self, key: &[u8]) -> Result<Answer<Option<KeyValue>>, Error> {
        let Answer { header, reply } = self.range(&Range::key(key)).await?;
        Ok(Answer { header, reply: reply.kvs.into_iter().next() })
    }

    pub(crate) async fn range(&mut self, range: &Range) -> Result<Answer<RangeReply>, Error> {
        let (key, range_end) = self.namespace.span(&range.key, &range.range_end);
        let range = Range { key, range_end, options: range.options };
        range.validate(&locked(&self.shared.limits)).map_err(Error::Server)?;
        self.call(&Rpc::Range(range), reply!(Range)).await
    }

    pub(crate) async fn put(&mut self, put: Put<'_>) -> Result<Answer<PutReply>, Error> {
        self.write(&Write::Command(Command::Put(put)), reply!(Put)).await
    }

    pub(crate) async fn delete(
        &mut self,
        delete: Delete<'_>,
    ) -> Result<Answer<DeleteReply>, Error> {
        self.write(&Write::Command(Command::Delete(delete)), reply!(Delete)).await
    }

    pub(crate) async fn transaction(
        &mut self,
        transaction: &Transaction<'_>,
    ) -> Result<TransactionAnswer, Error> {
        let write = Write::Transaction(transaction.clone());
        let Answer { header, reply } = self.write(&write, reply!(Transaction)).await?;
        Ok(TransactionAnswer { header, reply })
    }

    pub(crate) async fn compact(
        &mut self,
        compact: Compact,
    ) -> Result<Answer<CompactReply>, Error> {
        self.write(&Write::Command(Command::Compact(compact)), reply!(Compact)).await
    }

    pub(crate) async fn change_leases(
        &mut self,
        command: &LeaseCommand,
    ) -> Result<Answer<LeaseReply>, Error> {
        self.write(&Write::Lease(command.clone()), reply!(Lease)).await
    }

    pub(crate) async fn query_leases(
        &mut self,
        query: LeaseQuery,
    ) -> Result<Answer<LeaseReply>, Error> {
        self.call(&Rpc::Lease(query), reply!(Lease)).await
    }

    /// Executes a write, with a write ID if it needs one and the cluster supports them.
    pub(crate) async fn write<T>(
        &mut self,
        write: &Write<'_>,
        unpack: fn(RpcReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let limits = *locked(&self.shared.limits);
        let bytes = match self.encode(write, limits) {
            Ok(bytes) => bytes,
            Err(_) => Box::pin(self.encode_under_current_limits(write)).await?,
        };

        if !(self.uses_write_ids && write.can_have_id()) {
            return self.call(&Rpc::Write(&bytes), unpack).await;
        }

        let deadline = Deadline::after(self.options.timeout);
        self.give_up_write();

        // A write ID expires by the cluster's clock, which the client may have to read first.
        let mut needs_time = locked(&self.shared.write_ids).needs_time(since_boot());

        loop {
            if needs_time {
                self.request_time(&deadline).await?;
            }

            // The write is in doubt from the start, because this future may be dropped at any time.
            self.in_doubt = locked(&self.shared.write_ids).allocate();
            let call = self.in_doubt.map_or(Rpc::Write(&bytes), |id| Rpc::WriteOnce(id, &bytes));
            let ending = self.execute(&call, &deadline).await;

            needs_time = matches!(ending, Ok(Ending::IdExpired));
            if needs_time {
                self.release_write();
                continue;
            }

            let result = ending.and_then(|ending| self.unpack(&call, ending, unpack));
            if !matches!(result, Err(Error::NoAnswer { .. })) {
                self.release_write();
            }
            return result;
        }
    }

    fn encode(&self, write: &Write<'_>, limits: Limits) -> Result<Vec<u8>, Error> {
        let limits = if self.has_long_values { limits.for_long_writes() } else { limits };
        self.namespace.encode(write, &limits).map_err(Error::Server)
    }

    /// Asks the cluster for its limits before a write is rejected. The client may not have
    /// connected yet, or the settings may have changed since the handshake.
    async fn encode_under_current_limits(&mut self, write: &Write<'_>) -> Result<Vec<u8>, Error> {
        // A write that no cluster accepts needs no request.
        self.encode(write, Limits::highest())?;

        let unpack = |reply| {
            let RpcReply::Admin(reply) = reply else { return None };
            let AdminReply::Settings { in_force, .. } = *reply else { return None };
            Some(Limits::of(&in_force))
        };
        let limits = self.call(&Rpc::Admin(AdminCall::Settings), unpack).await?.reply;
        self.encode(write, limits)
    }

    /// Lets the store forget the latest write. After the next one, it can no longer be applied.
    fn release_write(&mut self) {
        if let Some(id) = self.in_doubt.take() {
            locked(&self.shared.write_ids).release(id);
        }
    }

    /// Passes a write whose outcome is unknown to the tracker, or else releases it.
    fn give_up_write(&mut self) {
        if let Some(tracker) = self.tracker.clone()
            && let Some(write) = self.take_unanswered()
        {
            // Fails if this session has outlived `track`.
            let _ = tracker.send(write);
        }
        self.release_write();
    }

    /// Returns the latest write if its outcome is unknown, and lets the store keep that outcome.
    pub(crate) fn take_unanswered(&mut self) -> Option<Unanswered> {
        let pin = &self.shared.connector.pin;
        let cluster_id = pin.cluster_id()?;
        let timeline = pin.timeline();
        let id = self.in_doubt.take()?;

        locked(&self.shared.write_ids).abandon(id);
        Some(Unanswered { id, cluster_id, timeline })
    }

    pub(crate) async fn resolve(&mut self, write: &Unanswered) -> Result<Resolution, Error> {
        let Unanswered { id, cluster_id, timeline } = *write;

        // Another cluster has never seen the write, and would report it as not applied.
        let pin = &self.shared.connector.pin;
        if pin.admit(cluster_id, timeline.or(pin.timeline())).is_err() {
            let timeline = timeline.map_or_default(|id| format!(", timeline {id:x}"));
            let reason =
                format!("the write was sent to cluster {cluster_id:x}{timeline}: resolve it there");
            return Err(RpcError::invalid(reason).into());
        }

        let deadline = Deadline::after(self.options.timeout);
        Ok(match self.execute(&Rpc::Outcome(id), &deadline).await? {
            Ending::Done(response) => match response.reply {
                RpcReply::Outcome(WriteOutcome::NotApplied) => Resolution::NotApplied,
                RpcReply::Outcome(WriteOutcome::Forgotten) => Resolution::Forgotten,
                _ => Resolution::Applied(response),
            },
            Ending::Rejected(error) => Resolution::Failed(error),
            Ending::IdExpired => Resolution::NotApplied,
        })
    }

    /// Learns the cluster's time, for new write IDs.
    async fn request_time(&mut self, deadline: &Deadline) -> Result<(), Error> {
        let requested_at = since_boot();
        let ending = self.execute(&Rpc::Time, deadline).await?;
        let time = self.unpack(&Rpc::Time, ending, reply!(Time))?.reply;

        locked(&self.shared.write_ids).learn_time(time, requested_at);
        Ok(())
    }

    /// Executes an operation that has no write ID.
    pub(crate) async fn call<T>(
        &mut self,
        call: &Rpc<'_>,
        unpack: fn(RpcReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        let ending = self.execute(call, &Deadline::after(self.options.timeout)).await?;
        self.unpack(call, ending, unpack)
    }

    /// Converts the ending of `call` into its typed result. A write with an unusable reply fails
    /// with an unknown outcome.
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
            _ => Error::Unavailable { waited: Duration::ZERO, address, reason: reason.into() },
        })
    }

    /// Makes attempts until the policy stops, or the deadline passes.
    async fn execute(&mut self, call: &Rpc<'_>, deadline: &Deadline) -> Result<Ending, Error> {
        let can_fail_over = true;
        let mut retry = Retry::new(call, can_fail_over);
        let mut route = Route::Direct;
        let mut free_redirects = FREE_REDIRECTS;
        let mut most_informative: Option<FailedAttempt> = None;
        let mut attempts = 0;

        loop {
            let address = self.endpoints.current().to_owned();
            let sent = match call {
                Rpc::WriteOnce(id, _) if retry.is_resolving() => &Rpc::Outcome(*id),
                _ => call,
            };
            let result = self.attempt(sent, &route, &retry, deadline).await;
            self.endpoints.learn_from(&self.shared.endpoints());

            let failure = match result {
                Err(failure) => failure,
                Ok(mut response) => {
                    self.shared.note_term(response.header.term, &address);
                    self.namespace.strip(&mut response.reply);
                    let reason = "its outcome is no longer known";
                    return match retry.after(Attempt::Response(Ok(&response.reply))) {
                        Decision::Return => Ok(Ending::Done(response)),
                        Decision::NewId => Ok(Ending::IdExpired),
                        _ => Err(Error::NoAnswer { address, reason: reason.into() }),
                    };
                }
            };

            debug!("{address}: {}", failure.reason());
            let decision = retry.after(failure.as_attempt());
            if decision != Decision::Retry {
                self.choose_next_endpoint(&failure);
                self.note_move(&address, &failure);
                return match (decision, failure, call) {
                    (Decision::Return, Failure::Rejected(error), _) => Ok(Ending::Rejected(error)),
                    (_, Failure::Rejected(error), Rpc::Outcome(_)) => Err(error.into()),
                    (_, failure, _) => {
                        Err(Error::NoAnswer { address, reason: failure.reason().to_string() })
                    }
                };
            }

            route = self.choose_route(&route, &failure);
            self.note_move(&address, &failure);

            // Following a redirect needs no pause, unless the nodes name a leader that is gone.
            let pause = if failure.redirect().is_some() && free_redirects > 0 {
                free_redirects -= 1;
                Duration::ZERO
            } else if matches!(route, Route::Forwarded) {
                Duration::ZERO
            } else {
                retry.next_pause(since_boot().subsec_micros())
            };

            // Give up if no time would be left after the pause.
            let latest = FailedAttempt { address, failure: self.explain(failure) };
            let failed = latest.or(most_informative.take());
            attempts += 1;
            if deadline.remaining().is_none_or(|left| left <= pause) {
                let address = failed.address;
                let reason = failed.failure.reason();
                let has_tried_all = attempts >= self.endpoints.all().len();
                return Err(match call {
                    Rpc::WriteOnce(..) if retry.is_in_doubt() => {
                        Error::NoAnswer { address, reason: reason.to_string() }
                    }
                    _ if let Failure::Mismatch(why) = failed.failure
                        && why.is_foreign()
                        && has_tried_all =>
                    {
                        why.into_permanent()
                    }
                    _ => Error::Unavailable { waited: deadline.allowed(), address, reason },
                });
            }

            most_informative = Some(failed);
            self.log_retry(&route, pause);
            sleep(pause).await;
        }
    }

    fn log_retry(&self, route: &Route, pause: Duration) {
        let address = self.endpoints.current();
        match route {
            Route::Direct => debug!("retrying at {address} in {} ms", pause.as_millis()),
            Route::Redirected { leader, .. } => debug!("redirected to node {leader} at {address}"),
            Route::Forwarded => debug!("asking {address} to forward the request to the leader"),
        }
    }

    /// Lets new calls follow this one away from `address`, unless they would have waited there.
    fn note_move(&self, address: &str, failure: &Failure) {
        let is_silent = matches!(failure, Failure::TimedOut | Failure::NoResponse(_));
        if !(is_silent && self.shared.is_hasty(self.options.timeout, address)) {
            self.shared.note_move(address, &self.endpoints);
        }
    }

    /// Makes one attempt: connects if needed, sends the request and waits for its response.
    async fn attempt(
        &mut self,
        call: &Rpc<'_>,
        route: &Route,
        retry: &Retry,
        deadline: &Deadline,
    ) -> Result<Answer<RpcReply>, Failure> {
        let node = self.transport.connect(&self.shared, self.endpoints.current(), deadline).await?;
        *locked(&self.shared.limits) = node.limits;
        if call.is_unknown_to(node.protocol_version) {
            return Err(Failure::Rejected(RpcError::LevelMissing(kv_proto::Feature::Other)));
        }

        // A loopback or load balancer address may lead to another node than the leader.
        if let Route::Redirected { leader, .. } = *route
            && leader != node.id
        {
            self.endpoints.note_dead_end(leader, format!("it leads to node {}", node.id));
        }

        let body;
        let call = if let Route::Forwarded = route {
            body = call.to_body().map_err(Failure::Rejected)?;
            Rpc::Forward(Forward::new(&body))
        } else {
            call.clone()
        };

        let request = Request {
            call,
            deadline: *deadline,
            may_resend: retry.may_resend(),
            priority: self.priority,
        };
        self.transport.exchange(request, &self.shared, &mut self.endpoints).await
    }

    /// Chooses the route and the endpoint of the next attempt, after one on the route `last`.
    fn choose_route(&mut self, last: &Route, failure: &Failure) -> Route {
        if let Route::Redirected { leader, from } = last
            && let Some(reason) = failure.why_not_reached()
        {
            self.endpoints.note_dead_end(*leader, reason);
            // The other addresses that the cluster has named are probably no better.
            self.transport.disconnect();
            self.endpoints.redirect(from);
            return Route::Direct;
        }

        let Failure::Rejected(RpcError::NotLeader { leader, client_address }) = failure else {
            self.choose_next_endpoint(failure);
            return Route::Direct;
        };

        let is_unreachable = client_address.is_none() || self.endpoints.dead_end(*leader).is_some();
        if is_unreachable && !matches!(last, Route::Forwarded) {
            return Route::Forwarded;
        }

        let from = self.endpoints.current().to_owned();
        self.choose_next_endpoint(failure);
        match client_address {
            Some(_) => Route::Redirected { leader: *leader, from },
            None => Route::Direct,
        }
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
            // The server is only busy: stay with it. If it has refused the connection itself,
            // another server may accept one.
            Failure::Rejected(
                RpcError::Busy | RpcError::TooManyInFlight { .. } | RpcError::Overwritten,
            ) if self.transport.is_connected() => {}
            // The request is invalid, not the node: stay with it.
            Failure::Rejected(error)
                if !error.is_temporary() && error.outcome() == Outcome::NotApplied => {}
            _ => {
                self.transport.disconnect();
                match failure.redirect() {
                    Some(address) => self.endpoints.redirect(address),
                    None => self.endpoints.advance(),
                }
            }
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.give_up_write();
    }
}
