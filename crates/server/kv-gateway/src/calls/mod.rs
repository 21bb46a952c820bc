//! [`Calls`]: executes the operations of one caller on this node, or on the leader.
//!
//! Clients of etcd expect every node to accept every request, and they do not retry a write that
//! may have been applied. So the gateway acts as a native client for them: it forwards to the
//! leader, gives each write an ID, and drives the same [retry policy](kv_proto::retry).
//!
//! An operation has one deadline, and each attempt gets all of the remaining time. A second attempt
//! at the same leader would only queue behind the first.
//!
//! Each thread is a client of its own, with its own write IDs and connection to the leader. But a
//! program may write on one connection and read on another, so all threads share the [`Revisions`].
//! They also share one more connection to the leader, for the [`Lane`] of renewals.
//!
//! An operation that reaches its deadline has timed out. Its error blames the leader only if this
//! node knows none.
//!
//! Unlike `kv-client`, the gateway cannot move to another node. So it returns "busy" and "disk
//! full" to its client, unless the write is in doubt. A read or a write that merely lacks memory
//! queues again.
//!
//! A thread learns the leader from a redirect by its own node, and relies on that for
//! `LEADER_CACHE_TTL`. Under load, a single write fetches the next redirect early. The leader's
//! responses do not extend that time, so a follower that stops serving also stops forwarding.

mod first_attempt;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_node::admission::Action;
use kv_node::request_memory::{Login, RequestMemory};
use kv_proto::retry::{Attempt, Decision, Retry};
use kv_proto::write_id::WriteIds;
use kv_proto::{
    Caller, Filters, Header, Outcome, Query, Range, RangeReply, Rpc, RpcError, RpcReply,
    RpcRequest, RpcResult, StatusReply, Write, WriteId, WriteOutcome,
};
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use self::first_attempt::{Continuation, FirstAttempt};
use kv_http2::WaitLimit;

use crate::dispatch::Dispatcher;
use crate::lane::{Lane, Lanes};
use crate::leader::{Backlog, Leader, timed_out};
use crate::message_limit::MessageLimit;
use crate::node::{Audited, Node, Responder};

/// Unlike a client, the gateway does not try other nodes when one is overloaded or shutting down.
const CAN_FAIL_OVER: bool = false;

/// Most writes fit in this size, so encoding them takes one allocation.
const USUAL_WRITE_BYTES: usize = 512;

/// The interval for polling the node while it catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the node's view of the leader is cached: much less than an election takes.
const LEADER_CACHE_TTL: Duration = Duration::from_millis(50);

/// How long a call that cannot be retried waits for a leader after its successor is known. A leader
/// that has handed over still responds to what it had accepted.
const HANDOVER_GRACE: Duration = Duration::from_millis(250);

/// Beyond this number of users, those without a pending write get new client numbers.
const MAX_IDLE_USERS: usize = 4096;

/// How long a read may wait for memory for its response. Clients of etcd do not retry "busy".
const MAX_READ_WAIT: Duration = Duration::from_mins(10);

/// The longest pause before a write queues again. Each attempt may send all of it.
const MAX_REQUEUE_PAUSE: Duration = Duration::from_millis(500);

/// Executes operations on behalf of one caller.
pub(crate) struct Calls<N: Node> {
    pub(crate) caller: Caller,
    shared: Arc<PerThread<N>>,
    first: first_attempt::Slot,
}

/// What the calls of all callers on one thread share.
struct PerThread<N: Node> {
    dispatcher: Dispatcher<N>,
    leader: Lanes<Arc<Leader>>,
    request_memory: RequestMemory,
    timeout: Duration,
    started_at: Instant,
    state: Mutex<ClientState>,
    /// The leader according to the status of this node. The lock lets all calls that wait for a
    /// slow leader share one request for it.
    known_leader: AsyncMutex<Recent<Option<u64>>>,
    revisions: Arc<Revisions>,
}

/// Tells whether this node has every write that it has acknowledged.
#[derive(Default)]
struct Revisions {
    /// The highest revision in a response to a forwarded request. This node may not have it yet.
    written: AtomicU64,
    /// The highest revision that this node is known to have.
    applied: AtomicU64,
}

/// What a thread knows as a client of the cluster: its write IDs, and the leader.
struct ClientState {
    /// The write IDs of anonymous callers, and the store's time for all.
    write_ids: WriteIds,
    /// The store gives each client number to one user.
    of_users: HashMap<u32, WriteIds>,
    /// The leader to which this node last redirected a request.
    named_leader: Recent<u64>,
    /// Whether a write has gone to this node to renew `named_leader`.
    is_renewing_leader: bool,
    had_leader: Recent<()>,
}

impl ClientState {
    fn name_leader(&mut self, leader: u64) {
        self.named_leader = Recent::new(leader);
        self.is_renewing_leader = false;
    }

    /// Returns the leader for a write's first attempt, or `None` if the attempt goes to this node.
    fn route_write(&mut self, now: Instant) -> Option<u64> {
        let (leader, named_at) = self.named_leader.0.as_ref()?;
        let age = now - *named_at;

        // A write that this node redirects needs a task. If one write renews the name early, a
        // whole batch need not do so when the name expires.
        if age >= LEADER_CACHE_TTL / 4 && !self.is_renewing_leader {
            self.is_renewing_leader = true;
            return None;
        }
        (age < LEADER_CACHE_TTL).then_some(*leader)
    }

    fn write_ids(&mut self, caller: Caller) -> &mut WriteIds {
        let Some(user) = caller.principal().user_id() else { return &mut self.write_ids };
        if self.of_users.len() >= MAX_IDLE_USERS && !self.of_users.contains_key(&user) {
            self.of_users.retain(|_, ids| ids.has_pending());
        }

        let ids = self.of_users.entry(user).or_default();
        ids.follow(&self.write_ids);
        ids
    }
}

/// A value that is cached for [`LEADER_CACHE_TTL`].
struct Recent<T>(Option<(T, Instant)>);

impl<T: Clone> Recent<T> {
    fn new(value: T) -> Self {
        Self(Some((value, Instant::now())))
    }

    fn fresh(&self) -> Option<T> {
        let (value, at) = self.0.as_ref()?;
        (at.elapsed() < LEADER_CACHE_TTL).then(|| value.clone())
    }
}

/// When a forwarded request stops waiting for its leader, before the deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Abandon {
    /// When this node knows another leader.
    OnSuccessor,
    /// Also when it knows none: the node may be cut off, and the caller can try another one.
    OnLeaderLoss,
}

/// Releases a write ID, also if the client cancels the request.
struct AllocatedId<'a, N: Node> {
    id: WriteId,
    calls: &'a Calls<N>,
}

impl<N: Node> Drop for AllocatedId<'_, N> {
    fn drop(&mut self) {
        self.calls.release(Some(self.id));
    }
}

impl<N: Node> Calls<N> {
    /// Creates the calls of the node itself, on the first thread.
    pub(crate) fn new(node: Arc<N>, timeout: Duration) -> Self {
        let renewals = Arc::new(Leader::new(timeout, Lane::Renewals));
        Self::with_parts(Dispatcher::new(node), timeout, Arc::default(), renewals)
    }

    /// Returns the calls of the node itself on another thread.
    pub(crate) fn for_thread(&self, thread: usize) -> Self {
        let PerThread { dispatcher, timeout, revisions, leader, .. } = &*self.shared;
        let renewals = Arc::clone(&leader.renewals);
        Self::with_parts(dispatcher.for_thread(thread), *timeout, Arc::clone(revisions), renewals)
    }

    fn with_parts(
        dispatcher: Dispatcher<N>,
        timeout: Duration,
        revisions: Arc<Revisions>,
        renewals: Arc<Leader>,
    ) -> Self {
        let shared = PerThread {
            request_memory: dispatcher.node.request_memory(),
            dispatcher,
            leader: Lanes { ordinary: Arc::new(Leader::new(timeout, Lane::Ordinary)), renewals },
            timeout,
            started_at: Instant::now(),
            state: Mutex::new(ClientState {
                write_ids: WriteIds::default(),
                of_users: HashMap::new(),
                named_leader: Recent(None),
                is_renewing_leader: false,
                had_leader: Recent(None),
            }),
            known_leader: AsyncMutex::new(Recent(None)),
            revisions,
        };
        Self { caller: Caller::Local, shared: Arc::new(shared), first: None }
    }

    pub(crate) fn for_caller(&self, caller: Caller) -> Self {
        Self { caller, shared: Arc::clone(&self.shared), first: None }
    }

    /// Returns the calls for steps that the caller has not asked for, and needs no right to.
    pub(crate) fn as_node(&self) -> Self {
        self.for_caller(Caller::Local)
    }

    pub(crate) fn dispatcher(&self) -> &Dispatcher<N> {
        &self.shared.dispatcher
    }

    pub(crate) fn node(&self) -> &Arc<N> {
        &self.shared.dispatcher.node
    }

    /// Executes a write. It is retried across leader changes, and applied at most once.
    pub(crate) async fn write(&self, write: &Write<'_>) -> RpcResult {
        let mut bytes = Vec::with_capacity(USUAL_WRITE_BYTES);
        write.encode(&mut bytes)?;
        if matches!(write, Write::Transaction(transaction) if transaction.is_read_only()) {
            return Box::pin(self.execute_read(&Rpc::Write(&bytes))).await;
        }

        let now = self.first_attempt().map_or_else(Instant::now, |(began, _)| began);
        let deadline = now + self.shared.timeout;
        let mut needs_time = self.state().write_ids.needs_time(now - self.shared.started_at);
        while write.can_have_id() {
            if needs_time {
                Box::pin(self.learn_time(self.as_node().call(&Rpc::Time))).await;
            }

            let id = self.first_attempt().and_then(|(_, id)| id);
            let id = id.or_else(|| self.state().write_ids(self.caller).allocate());
            let Some(guard) = id.map(|id| AllocatedId { id, calls: self }) else { break };
            if let Some(result) = self.execute(&Rpc::WriteOnce(guard.id, &bytes), deadline).await {
                return result;
            }

            // The ID had the time of a node that lags far behind, so let that node catch up.
            if Instant::now() + POLL_INTERVAL >= deadline {
                return Err(RpcError::Overwritten);
            }
            sleep(POLL_INTERVAL).await;
            needs_time = true;
        }

        self.execute(&Rpc::Write(&bytes), deadline).await.unwrap_or_else(|| Err(unexpected()))
    }

    /// Learns the store's time, which write IDs contain, from the response to `request`.
    ///
    /// If the request fails, the write goes without an ID, and the next one tries again.
    #[cold]
    async fn learn_time(&self, request: impl Future<Output = RpcResult>) {
        let requested_at = self.shared.started_at.elapsed();
        if let Ok((_, RpcReply::Time(millis))) = request.await {
            self.state().write_ids.learn_time(millis, requested_at);
        }
    }

    pub(crate) async fn read(&self, query: Query) -> Result<(Header, RangeReply), RpcError> {
        let is_plain = query.filters == Filters::default() && !query.is_pinned;
        let call = if is_plain { Rpc::Range(query.range) } else { Rpc::Query(Box::new(query)) };
        match self.execute_read(&call).await? {
            (header, RpcReply::Range(reply)) => Ok((header, reply)),
            _ => Err(unexpected()),
        }
    }

    /// Executes a read, which queues again if it did not get its turn within the timeout.
    async fn execute_read(&self, call: &Rpc<'_>) -> RpcResult {
        let mut now = self.first_attempt().map_or_else(Instant::now, |(began, _)| began);
        let give_up_at = now + MAX_READ_WAIT;
        loop {
            match self.execute(call, now + self.shared.timeout).await {
                Some(Err(RpcError::Busy)) if now < give_up_at => {}
                result => return result.unwrap_or_else(|| Err(unexpected())),
            }
            sleep(POLL_INTERVAL).await;
            now = Instant::now();
        }
    }

    /// Returns what this node knows of itself and of the cluster.
    pub(crate) async fn status(&self) -> Result<(Header, StatusReply), RpcError> {
        match self.as_node().call(&Rpc::Status).await? {
            (header, RpcReply::Status(status)) => Ok((header, status)),
            _ => Err(unexpected()),
        }
    }

    /// Waits until this node has every write that any node has acknowledged. A node that is far
    /// behind only makes sure that there is a leader.
    pub(crate) async fn confirm(&self) -> Result<(), RpcError> {
        self.as_node().read(nothing().into()).await.map(|_| ())
    }

    /// Waits as [`confirm`](Self::confirm) does, but fails on a node that stays behind.
    pub(crate) async fn confirm_here(&self) -> Result<(), RpcError> {
        let node = self.as_node();
        let deadline = Instant::now() + self.shared.timeout;
        loop {
            match node.call_here(Rpc::Range(nothing())).await {
                // Another read would have to reach a later index, and be redirected too.
                Err(RpcError::NotLeader { .. }) if self.catches_up_by(deadline).await => {
                    return Ok(());
                }
                Err(error) if error.is_temporary() && Instant::now() < deadline => {}
                result => return result.map(drop),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn catches_up_by(&self, deadline: Instant) -> bool {
        let confirmed =
            Responder::ask(|responder| self.node().confirm_read(Caller::Local, responder));
        timeout_at(deadline, confirmed).await == Ok(Some(()))
    }

    /// Runs a check of the caller's rights. A denial counts only after this node has caught up,
    /// because it may lack a permission that was granted a moment ago.
    pub(crate) async fn unless_denied(
        &self,
        operation: Audited<'_>,
        mut check: impl FnMut() -> Result<(), RpcError>,
    ) -> Result<(), RpcError> {
        match check() {
            Err(error) if error.is_denial() => {
                Box::pin(self.confirm()).await?;
                check().inspect_err(|error| self.node().audit(self.caller, operation, Some(error)))
            }
            result => result,
        }
    }

    /// Executes an operation that has no write ID, with retries.
    pub(crate) async fn call(&self, call: &Rpc<'_>) -> RpcResult {
        let result = self.execute(call, Instant::now() + self.shared.timeout).await;
        result.unwrap_or_else(|| Err(unexpected()))
    }

    /// Makes one attempt, for a caller that retries by itself.
    pub(crate) async fn call_once(&self, call: &Rpc<'_>, timeout: Duration) -> RpcResult {
        let retry = Retry::new(call, CAN_FAIL_OVER);
        let abandon =
            if may_start_over(call, retry) { Abandon::OnLeaderLoss } else { Abandon::OnSuccessor };

        self.attempt(call, retry, timeout, abandon).await
    }

    /// Sends one request to this node, and never forwards it.
    pub(crate) async fn call_here(&self, call: Rpc<'_>) -> RpcResult {
        self.dispatcher().send(self.caller, call, self.shared.timeout).await
    }

    /// Makes attempts until the policy stops, or the deadline passes. Returns `None` if the write
    /// needs a new ID.
    async fn execute(&self, call: &Rpc<'_>, deadline: Instant) -> Option<RpcResult> {
        let mut retry = Retry::new(call, CAN_FAIL_OVER);
        let mut has_lost_leader = false;
        let error = loop {
            let now = Instant::now();
            let left = deadline.saturating_duration_since(now);
            let half_time = self.half_time(now, left);

            let pause = {
                let result = match call {
                    Rpc::WriteOnce(id, _) if retry.is_resolving() => {
                        Box::pin(async {
                            self.attempt(&Rpc::Outcome(*id), retry, left, Abandon::OnSuccessor)
                                .await
                        })
                        .await
                    }
                    _ => self.attempt(call, retry, left, Abandon::OnSuccessor).await,
                };

                has_lost_leader |= result.as_ref().is_err_and(blames_leader);

                let attempt = Attempt::Response(result.as_ref().map(|(_, reply)| reply));
                let pause = match retry.after(attempt) {
                    Decision::Return if must_requeue(call, &result, half_time) => {
                        let waited = self.shared.timeout.saturating_sub(left);
                        waited.clamp(POLL_INTERVAL, MAX_REQUEUE_PAUSE)
                    }
                    Decision::Return => return Some(result),
                    Decision::NewId => return None,
                    // Clients of etcd know this error as "may have been applied".
                    Decision::Unknown => return Some(Err(RpcError::LeadershipLost)),
                    Decision::Retry => {
                        retry.next_pause(self.shared.started_at.elapsed().subsec_micros())
                    }
                };

                match result {
                    Err(error) if Instant::now() + pause >= deadline => break error,
                    _ => pause,
                }
            };
            sleep(pause).await;
        };

        // Finding the leader takes a request for the status, which must not start another one.
        let is_leaderless = has_lost_leader
            && (matches!(call, Rpc::Status) || Box::pin(self.known_leader()).await.is_none());
        Some(Err(self.explain_deadline(error, retry, is_leaderless)))
    }

    /// Returns the error of an operation that has no time for another attempt after `last`.
    fn explain_deadline(&self, last: RpcError, retry: Retry, is_leaderless: bool) -> RpcError {
        let timeout = self.shared.timeout;
        match last {
            RpcError::Timeout { outcome: Outcome::Unknown, .. } => last,
            _ if retry.is_in_doubt() && is_leaderless => RpcError::LeadershipLost,
            _ if retry.is_in_doubt() => timed_out(timeout),
            // The leader was too slow to accept a connection, or has been replaced.
            _ if blames_leader(&last) && !is_leaderless => {
                let waited_millis = timeout.as_millis().try_into().unwrap_or(u64::MAX);
                RpcError::Timeout { waited_millis, outcome: last.outcome() }
            }
            _ => last,
        }
    }

    pub(crate) fn request_memory(&self) -> &RequestMemory {
        &self.shared.request_memory
    }

    /// Returns how long a request that arrives now may wait for memory, given its own timeout.
    pub(crate) fn wait_limit(&self, timeout: Option<Duration>) -> WaitLimit {
        WaitLimit::new(timeout, self.shared.timeout)
    }

    /// Returns whether the caller has a login, according to what this node has applied so far.
    pub(crate) fn login(&self) -> Login {
        Login::of(&self.node().admit_action(self.caller, Action::Observe))
    }

    pub(crate) fn message_limit(&self) -> MessageLimit {
        let node: &N = self.node();
        MessageLimit::of(node)
    }

    /// Sends a request to this node, or to the leader that it names.
    async fn attempt(
        &self,
        call: &Rpc<'_>,
        retry: Retry,
        timeout: Duration,
        abandon: Abandon,
    ) -> RpcResult {
        let deadline = Instant::now() + timeout;
        let is_direct = matches!(call, Rpc::WriteOnce(..));
        let first = self.take_first_attempt();

        // Under load, this saves most writes at a follower the trip through its own event loop.
        let known =
            if is_direct && first.is_none() { self.state().named_leader.fresh() } else { None };

        let mut forwarded = None;
        let leader = if let Some(leader) = first.as_ref().and_then(|first| first.leader) {
            forwarded = first;
            leader
        } else if let Some(leader) = known {
            self.node().admit(self.caller, RpcRequest::new(0, 0, call.clone()))?;
            leader
        } else {
            let result = match first {
                Some(first) => first.result,
                None => self.dispatcher().send(self.caller, call.clone(), timeout).await,
            };
            let Err(RpcError::NotLeader { leader, .. }) = result else {
                if let Ok((header, _)) = &result {
                    raise(&self.shared.revisions.applied, header.revision.get());
                }
                return result;
            };

            self.state().name_leader(leader);
            leader
        };

        // Boxed, so that requests at the leader do not carry its memory.
        Box::pin(self.forward(leader, call, retry, deadline, abandon, forwarded)).await
    }

    /// Sends a request to the leader, unless its `first` attempt has done so.
    async fn forward(
        &self,
        leader: u64,
        call: &Rpc<'_>,
        retry: Retry,
        deadline: Instant,
        abandon: Abandon,
        first: Option<Box<FirstAttempt>>,
    ) -> RpcResult {
        // A frozen or partitioned leader closes no connection, so only this node's own view shows
        // that waiting is useless.
        let superseded = || async {
            self.wait_for_leader_change(leader, abandon).await;
            if !may_start_over(call, retry) {
                sleep(HANDOVER_GRACE).await;
            }
        };

        let ask = |call| {
            let backlog = self.backlog_for(leader, Lane::of(&call));
            let request = (self.caller, call);
            let timeout = deadline.saturating_duration_since(Instant::now());
            let superseded = &superseded;
            async move { backlog.ask(request, timeout, superseded()).await }
        };

        let (header, reply) = match first {
            Some(first) => first.result?,
            None => ask(call.clone()).await?,
        };
        raise(&self.shared.revisions.written, header.revision.get());

        if let RpcReply::Outcome(WriteOutcome::NotApplied | WriteOutcome::Forgotten) = reply {
            // This node may take long to reach the leader's time, and the next ID needs it.
            Box::pin(self.learn_time(ask(Rpc::Time))).await;
        }
        Ok((header, reply))
    }

    fn backlog_for(&self, leader: u64, lane: Lane) -> Arc<Backlog> {
        let supervise = |backlog| self.as_node().supervise(leader, backlog);
        self.shared.leader.get(lane).connect(self.node(), leader, supervise)
    }

    /// Watches for a successor of the leader with this id, on behalf of all writes without a task.
    /// These have write IDs, so they may start over immediately.
    async fn supervise(self, id: u64, backlog: Arc<Backlog>) {
        loop {
            backlog.wait_for_delay(LEADER_CACHE_TTL).await;
            if self.has_leader_changed(id, Abandon::OnSuccessor).await {
                backlog.fail_callbacks();
            }
        }
    }

    /// Waits until a request to the leader with this id should be abandoned.
    async fn wait_for_leader_change(&self, id: u64, abandon: Abandon) {
        loop {
            // Nearly all calls are over before this.
            sleep(LEADER_CACHE_TTL).await;
            if self.has_leader_changed(id, abandon).await {
                return;
            }
        }
    }

    /// Returns whether to abandon the leader with this id. New writes then avoid that leader too.
    async fn has_leader_changed(&self, id: u64, abandon: Abandon) -> bool {
        let has_changed = match Box::pin(self.known_leader()).await {
            Some(leader) => leader != id,
            None => abandon == Abandon::OnLeaderLoss,
        };
        if has_changed {
            self.state().named_leader.0.take_if(|(named, _)| *named == id);
        }
        has_changed
    }

    async fn known_leader(&self) -> Option<u64> {
        let mut known = self.shared.known_leader.lock().await;
        if let Some(leader) = known.fresh() {
            return leader;
        }

        let leader = self.status().await.ok().and_then(|(_, status)| status.node.leader);
        *known = Recent::new(leader);
        leader
    }

    /// Waits until this node knows a leader. All callers on a thread share the requests for that.
    pub(crate) async fn leader_known(&self) {
        while self.known_leader().await.is_none() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether this node knew a leader a moment ago.
    pub(crate) fn had_leader(&self) -> bool {
        self.state().had_leader.fresh().is_some()
    }

    /// Returns whether this node knows a leader. Some clients ask that with every request.
    pub(crate) async fn has_leader(&self) -> bool {
        if self.had_leader() {
            return true;
        }

        let status = Box::pin(self.status()).await;
        let has_leader = status.is_ok_and(|(_, status)| status.node.leader.is_some());
        if has_leader {
            self.state().had_leader = Recent::new(());
        }
        has_leader
    }

    /// Returns whether this node has every write that it has acknowledged.
    pub(crate) fn is_caught_up(&self) -> bool {
        let Revisions { written, applied } = &*self.shared.revisions;
        written.load(Ordering::Acquire) <= applied.load(Ordering::Acquire)
    }

    /// Waits until this node has every write that it has acknowledged. Clients expect that of
    /// serializable reads and of watches.
    pub(crate) async fn catch_up(&self) {
        // A first attempt is made only by a node that has caught up.
        if !self.is_caught_up() && self.first_attempt().is_none() {
            // On failure, the node is cut off from the others, and serves the state that it has.
            Box::pin(self.confirm_while_led()).await;
        }
    }

    /// Waits as [`confirm`](Self::confirm) does, but gives up as soon as there is no leader.
    pub(crate) async fn confirm_while_led(&self) {
        self.while_led(self.confirm()).await;
    }

    /// Returns the result of `work`, or `None` as soon as there is no leader.
    pub(crate) async fn while_led<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let leader_lost = async {
            sleep(POLL_INTERVAL).await;
            while self.has_leader().await {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            result = work => Some(result),
            () = leader_lost => None,
        }
    }

    fn state(&self) -> MutexGuard<'_, ClientState> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a write waits on this node, where it has its memory, and is then sent again.
///
/// An early "busy" means that the leader's write queue, or its table of outcomes, lacks memory. In
/// the second half of a timeout, the queue sheds a write that would miss its deadline. Under a
/// lasting overload, retrying those would fill the log with writes whose clients have left.
fn must_requeue(call: &Rpc<'_>, result: &RpcResult, half_time: Instant) -> bool {
    let is_write = matches!(call, Rpc::Write(_) | Rpc::WriteOnce(..));
    is_write && matches!(result, Err(RpcError::Busy)) && Instant::now() < half_time
}

fn blames_leader(error: &RpcError) -> bool {
    matches!(error, RpcError::NoLeader | RpcError::NotLeader { .. } | RpcError::LeadershipLost)
}

/// Returns whether a call can be sent to the next leader without a response from the last one.
fn may_start_over(call: &Rpc<'_>, retry: Retry) -> bool {
    // A leader transfer ends with the very leader change that makes other calls start over.
    retry.may_resend() && !matches!(call, Rpc::Admin(_))
}

/// Raises a maximum that all threads share, and returns it. Most calls change nothing, and must not
/// take its cache line from the other cores.
pub(crate) fn raise(maximum: &AtomicU64, value: u64) -> u64 {
    match maximum.load(Ordering::Acquire) {
        known if known >= value => known,
        _ => maximum.fetch_max(value, Ordering::AcqRel).max(value),
    }
}

/// Returns a linearizable read that costs nothing.
fn nothing() -> Range {
    let mut nothing = Range::key(*b"\0");
    nothing.options.count_only = true;
    nothing
}

/// The error for a reply that does not match its request.
pub(crate) fn unexpected() -> RpcError {
    RpcError::Internal { reason: "a response of an unexpected kind".to_owned() }
}
