//! [`Calls`]: lets the node carry out operations, or the leader if the node cannot.
//!
//! Requests that arrive together go to the event loop of the node in one batch, and their answers
//! come back in batches too. A request whose node does not lead is sent on to the leader: clients
//! of etcd expect every node to take every request.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_proto::{
    AnyCall, AnyReply, AnyRequest, Call, Error, Filters, Header, LeaseCommand, Outcome, Query,
    Range, RangeReply, Reply, StatusReply, Write, WriteOutcome,
};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{Mutex as AsyncMutex, Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep};

use crate::connections::Answers;
use crate::identities::Identities;
use crate::leader::{Leader, Target};
use crate::node::Node;

/// The most requests that the node carries out at a time. Further ones wait.
const MAX_REQUESTS: usize = 16 << 10;

/// Most writes are encoded within this size, and need one allocation then.
const USUAL_WRITE_BYTES: usize = 512;

/// The pause before another attempt while the cluster has no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How long the node is not asked again who leads: much less than an election takes.
const LEADER_KNOWN: Duration = Duration::from_millis(50);

/// How long a call that cannot be retried waits for a leader after its successor is known. A leader
/// that has handed over still responds to what it had accepted.
const HANDOVER_GRACE: Duration = Duration::from_millis(250);

/// One copy of a call gets this fraction of the timeout, if others may follow.
const ATTEMPT_PARTS: u32 = 3;

/// The same at least.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of an operation.
pub(crate) type Done = Result<(Header, AnyReply), Error>;

/// What a second copy of a call does, and so whether a call without an answer is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copies {
    /// The call is repeated only after a refusal.
    Avoided,
    /// The store applies one copy at most.
    Named,
    /// Every copy may be applied.
    Harmless,
}

/// Carries out operations.
pub(crate) struct Calls<N: Node> {
    node: Arc<N>,
    leader: Leader,
    /// How long an operation may take.
    timeout: Duration,
    state: Mutex<State<N::Request>>,
    /// The leader according to the status of this node. The lock lets all calls that wait for a
    /// slow leader share one request for it.
    known_leader: AsyncMutex<Recent<Option<u64>>>,
    has_queued: Notify,
    permits: Semaphore,
    identities: Identities,
    /// The highest revision that the leader has answered to a request which was sent on. This node
    /// may not have it yet.
    written: AtomicU64,
    /// The highest revision that this node is known to have.
    applied: AtomicU64,
}

struct State<R> {
    next_id: u64,
    waiting: HashMap<u64, oneshot::Sender<Done>>,
    /// The requests of this moment.
    queued: Vec<R>,
    named_leader: Recent<Target>,
    had_leader: Recent<()>,
}

/// An answer of the node that is good for [`LEADER_KNOWN`].
struct Recent<T>(Option<(T, Instant)>);

impl<T: Clone> Recent<T> {
    fn new(value: T) -> Self {
        Self(Some((value, Instant::now())))
    }

    fn fresh(&self) -> Option<T> {
        let (value, at) = self.0.as_ref()?;
        (at.elapsed() < LEADER_KNOWN).then(|| value.clone())
    }
}

impl<N: Node> Calls<N> {
    pub(crate) fn new(node: Arc<N>, timeout: Duration) -> Self {
        let state = State {
            next_id: 0,
            waiting: HashMap::new(),
            queued: Vec::new(),
            named_leader: Recent(None),
            had_leader: Recent(None),
        };
        Self {
            node,
            leader: Leader::default(),
            timeout,
            state: Mutex::new(state),
            known_leader: AsyncMutex::new(Recent(None)),
            has_queued: Notify::new(),
            permits: Semaphore::new(MAX_REQUESTS),
            identities: Identities::default(),
            written: AtomicU64::new(0),
            applied: AtomicU64::new(0),
        }
    }

    pub(crate) fn node(&self) -> &Arc<N> {
        &self.node
    }

    /// Carries out a write. Over a change of leader, it is repeated, and applied once.
    pub(crate) async fn write(&self, write: &Write<'_>) -> Done {
        let mut bytes = Vec::with_capacity(USUAL_WRITE_BYTES);
        write.encode(&mut bytes)?;
        let is_harmless = match write {
            Write::Lease(command) => matches!(command, LeaseCommand::Renew { .. }),
            Write::Transaction(transaction) => transaction.is_read_only(),
            _ => false,
        };
        let deadline = Instant::now() + self.timeout;
        while write.can_have_identity() {
            if self.identities.needs_time() {
                Box::pin(self.ask_time()).await;
            }
            let Some(named) = self.identities.name() else { break };
            let call = AnyCall::Write(named.identity, &bytes);
            match self.repeat(&call, Copies::Named, deadline).await {
                Ok((_, AnyReply::Outcome(WriteOutcome::NotApplied))) => {}
                done => return done,
            }
            // The identity had the time of a node that was far behind. No copy with it will ever be
            // applied, so the write can have another one.
            if !has_time(deadline) {
                return Err(Error::Overwritten);
            }
            sleep(RETRY_PAUSE).await;
            Box::pin(self.ask_time()).await;
        }
        let copies = if is_harmless { Copies::Harmless } else { Copies::Avoided };
        self.repeat(&AnyCall::Call(Call::Write(&bytes)), copies, deadline).await
    }

    #[cold]
    async fn ask_time(&self) {
        let asked_at = Instant::now();
        // If it fails, the write has no identity, and the next one asks again.
        if let Ok((_, AnyReply::Time(millis))) = self.call(&AnyCall::Time).await {
            self.identities.learn_time(millis, asked_at);
        }
    }

    /// Asks the leader for the time, which this node may take long to reach.
    #[cold]
    async fn ask_leader_for_time(&self, leader: &Target, timeout: Duration) {
        let asked_at = Instant::now();
        let superseded = self.wait_for_successor(leader.id);
        let done = self.leader.ask(&self.node, leader, AnyCall::Time, timeout, superseded).await;
        if let Ok((_, AnyReply::Time(millis))) = done {
            self.identities.learn_time(millis, asked_at);
        }
    }

    /// Reads keys.
    pub(crate) async fn read(&self, query: Query) -> Result<(Header, RangeReply), Error> {
        let call = if query.filters == Filters::default() {
            AnyCall::Call(Call::Range(query.range))
        } else {
            AnyCall::Query(Box::new(query))
        };
        match self.call(&call).await? {
            (header, AnyReply::Reply(Reply::Range(reply))) => Ok((header, reply)),
            _ => Err(unexpected()),
        }
    }

    /// Returns what this node knows of itself and of the cluster.
    pub(crate) async fn status(&self) -> Result<(Header, StatusReply), Error> {
        match self.call(&AnyCall::Call(Call::Status)).await? {
            (header, AnyReply::Reply(Reply::Status(status))) => Ok((header, status)),
            _ => Err(unexpected()),
        }
    }

    /// Waits until this node has every write that any node has answered.
    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        let mut nothing = Range::key(*b"\0");
        nothing.options.count_only = true;
        self.read(nothing.into()).await.map(|_| ())
    }

    /// Carries out an operation. While the cluster has no leader, it tries again.
    pub(crate) fn call(&self, call: &AnyCall<'_>) -> impl Future<Output = Done> {
        self.repeat(call, Copies::Avoided, Instant::now() + self.timeout)
    }

    /// Does the same with an operation whose copies do no harm, and repeats it if it has no answer.
    pub(crate) async fn call_freely(&self, call: &AnyCall<'_>) -> Done {
        self.repeat(call, Copies::Harmless, Instant::now() + self.timeout).await
    }

    /// Makes one attempt, for a caller that retries by itself.
    pub(crate) async fn call_once(&self, call: &AnyCall<'_>, timeout: Duration) -> Done {
        let copies =
            if matches!(call, AnyCall::Write(..)) { Copies::Named } else { Copies::Avoided };
        self.attempt(call, copies, timeout).await
    }

    /// Makes attempts until the result is final, or the time is over.
    async fn repeat(&self, call: &AnyCall<'_>, copies: Copies, deadline: Instant) -> Done {
        let mut may_be_applied = false;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let done = self.attempt(call, copies, left).await;
            may_be_applied |= copies == Copies::Named && done.as_ref().is_err_and(is_unanswered);
            let is_repeated = |error: &Error| {
                may_pass(error)
                    || copies == Copies::Harmless && is_unanswered(error) && error.is_temporary()
            };
            match done {
                // A refusal speaks of one copy only. The client must not take it for the outcome.
                Err(error) if may_be_applied && (is_unanswered(&error) || is_of_node(&error)) => {
                    if !has_time(deadline) || error == Error::ShuttingDown {
                        return Err(Error::LeadershipLost);
                    }
                    sleep(RETRY_PAUSE).await;
                }
                Err(error) if is_repeated(&error) && has_time(deadline) => sleep(RETRY_PAUSE).await,
                Ok((header, AnyReply::Outcome(outcome))) => {
                    let outcome = settle(outcome, may_be_applied)?;
                    return Ok((header, AnyReply::Outcome(outcome)));
                }
                done => return done,
            }
        }
    }

    /// Asks this node, or the leader that it names.
    async fn attempt(&self, call: &AnyCall<'_>, copies: Copies, left: Duration) -> Done {
        let timeout = match copies {
            Copies::Avoided => left,
            // Another copy does no harm, and another node may lead meanwhile.
            _ => left.min((self.timeout / ATTEMPT_PARTS).max(MIN_ATTEMPT_TIMEOUT)),
        };
        // Under load, a follower saves most writes the way through its own loop.
        let known = if copies == Copies::Named { self.state().named_leader.fresh() } else { None };
        // A long read of this node needs all of the time.
        let own_timeout = if copies == Copies::Named { timeout } else { left };
        let leader = match known {
            Some(leader) => leader,
            None => match self.ask(call.clone(), own_timeout).await {
                Err(Error::NotLeader { leader, client_address }) => {
                    let leader =
                        Target { id: leader, client_address: client_address.map(Arc::from) };
                    self.state().named_leader = Recent::new(leader.clone());
                    leader
                }
                done => return done,
            },
        };
        // Kept apart, so that requests at the leader do not carry its memory.
        Box::pin(self.forward(leader, call, copies, timeout)).await
    }

    /// Asks another node that leads.
    async fn forward(
        &self,
        leader: Target,
        call: &AnyCall<'_>,
        copies: Copies,
        timeout: Duration,
    ) -> Done {
        // A leader that is frozen or cut off closes no connection, so only this node's own view
        // tells that waiting is useless.
        let superseded = async {
            self.wait_for_successor(leader.id).await;
            if copies == Copies::Avoided {
                sleep(HANDOVER_GRACE).await;
            }
        };
        let asked = self.leader.ask(&self.node, &leader, call.clone(), timeout, superseded);
        let (header, reply) = asked.await?;
        self.written.fetch_max(header.revision.get(), Ordering::Relaxed);
        if let AnyReply::Outcome(WriteOutcome::NotApplied | WriteOutcome::Forgotten) = reply {
            Box::pin(self.ask_leader_for_time(&leader, timeout)).await;
        }
        Ok((header, reply))
    }

    /// Waits until this node knows of another leader than that with this id.
    async fn wait_for_successor(&self, id: u64) {
        loop {
            // Nearly all calls are over before this.
            sleep(LEADER_KNOWN).await;
            if Box::pin(self.known_leader()).await.is_some_and(|leader| leader != id) {
                self.state().named_leader.0.take_if(|(named, _)| named.id == id);
                return;
            }
        }
    }

    async fn known_leader(&self) -> Option<u64> {
        let mut known = self.known_leader.lock().await;
        if let Some(leader) = known.fresh() {
            return leader;
        }
        let leader = self.status().await.ok().and_then(|(_, status)| status.node.leader);
        *known = Recent::new(leader);
        leader
    }

    /// Returns whether this node knows a leader. Some clients ask that with every request.
    pub(crate) async fn has_leader(&self) -> bool {
        if self.state().had_leader.fresh().is_some() {
            return true;
        }
        let status = Box::pin(self.status()).await;
        let has_leader = status.is_ok_and(|(_, status)| status.node.leader.is_some());
        if has_leader {
            self.state().had_leader = Recent::new(());
        }
        has_leader
    }

    /// Waits until this node has every write that it has answered. Its clients expect that of reads
    /// and watches which do not ask the others.
    pub(crate) async fn catch_up(&self) {
        let written = self.written.load(Ordering::Relaxed);
        if self.applied.load(Ordering::Relaxed) < written {
            // If it fails, the node has lost the others, and the client gets what there is.
            Box::pin(self.confirm_while_led()).await;
        }
    }

    async fn confirm_while_led(&self) {
        let leader_lost = async {
            sleep(RETRY_PAUSE).await;
            while self.has_leader().await {
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            _ = self.confirm() => {}
            () = leader_lost => {}
        }
    }

    /// Asks this node once.
    async fn ask(&self, call: AnyCall<'_>, timeout: Duration) -> Done {
        let permit = self.permits.acquire().await.map_err(|_| Error::ShuttingDown)?;
        let timeout_millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let (answer, done) = oneshot::channel();
        {
            let mut state = self.state();
            let id = state.next_id;
            let request = self.node.check(AnyRequest::new(id, timeout_millis, call))?;
            // The answer returns it: the node carries out the request even if its client leaves.
            permit.forget();
            state.next_id += 1;
            state.waiting.insert(id, answer);
            state.queued.push(request);
            if state.queued.len() == 1 {
                self.has_queued.notify_one();
            }
        }
        let done = done.await.unwrap_or(Err(Error::ShuttingDown));
        if let Ok((header, _)) = &done {
            self.applied.fetch_max(header.revision.get(), Ordering::Relaxed);
        }
        done
    }

    /// Sends the queued requests to the node. The task of this runs after those that are ready with
    /// it, so that it finds the requests of all of them.
    pub(crate) async fn submit(&self) {
        loop {
            self.has_queued.notified().await;
            let queued = std::mem::take(&mut self.state().queued);
            self.node.submit(queued);
        }
    }

    /// Hands the answers of the node to those who wait for them.
    pub(crate) async fn deliver(&self, mut answers: UnboundedReceiver<Answers>) {
        while let Some(Answers { responses, .. }) = answers.recv().await {
            let mut state = self.state();
            for response in responses {
                let waiting = response.id().and_then(|id| state.waiting.remove(&id));
                if let Some(waiting) = waiting {
                    self.permits.add_permits(1);
                    // The client may have left.
                    let _ = waiting.send(response.into_result());
                }
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State<N::Request>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns true if the time is enough for another attempt.
fn has_time(deadline: Instant) -> bool {
    Instant::now() + RETRY_PAUSE < deadline
}

/// Returns true if the operation was not carried out, and may soon succeed.
fn may_pass(error: &Error) -> bool {
    let is_short = matches!(error, Error::NoLeader | Error::NotLeader { .. } | Error::Overwritten);
    is_short && error.outcome() == Outcome::NotApplied || error.is_level_missing()
}

/// Returns true if a node has refused a write, and the store has not judged it.
fn is_of_node(error: &Error) -> bool {
    may_pass(error)
        || matches!(
            error,
            Error::Busy
                | Error::TooManyInFlight { .. }
                | Error::NoSpace { .. }
                | Error::ShuttingDown
                | Error::Diverged { .. }
        )
}

/// Returns true if nothing is known of a write.
fn is_unanswered(error: &Error) -> bool {
    error.outcome() == Outcome::Unknown || matches!(error, Error::Timeout { .. })
}

/// Returns what an outcome without the ordinary answer means for its write.
fn settle(outcome: WriteOutcome, has_earlier_copy: bool) -> Result<WriteOutcome, Error> {
    match outcome {
        // The caller can read the pairs from the history.
        WriteOutcome::WithoutPairs { .. } | WriteOutcome::NotApplied => Ok(outcome),
        // The only copy came too late.
        WriteOutcome::Forgotten if !has_earlier_copy => Ok(WriteOutcome::NotApplied),
        // It may have been applied, and the client has to look what it did.
        _ => Err(Error::LeadershipLost),
    }
}

/// The node has answered something else than was asked.
pub(crate) fn unexpected() -> Error {
    Error::Internal { reason: "an answer of another kind".to_owned() }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use kv_proto::identity::MAX_VALID_MILLIS;
    use kv_proto::{
        AnyResponse, Command, DiskState, FrameReader, LeaseReply, Limits, Member, NodeStatus,
        PROTOCOL_VERSION, Put, PutReply, Revision, Role, Welcome,
    };

    use super::*;
    use crate::{Answer, Connections, MemberConnection, Report, WatchCall};

    /// A node that fails with these errors in turn, and from then on with the last one.
    struct Failing(Mutex<Vec<Error>>);

    impl Node for Failing {
        type Request = ();

        fn check(&self, _: AnyRequest<'_>) -> Result<(), Error> {
            let mut errors = self.0.lock().unwrap();
            Err(if errors.len() > 1 { errors.remove(0) } else { errors[0].clone() })
        }

        fn submit(&self, _: Vec<()>) {}
        fn report(&self, _: Answer<Report>) {}
        fn confirm_read(&self, _: Answer<()>) {}
        fn transfer_leadership(&self, _: u64, _: Answer<()>) {}
        fn watch(&self, _: u64, _: WatchCall) {}
    }

    #[tokio::test]
    async fn a_write_that_may_be_applied_is_never_reported_as_refused() {
        use Error::{Busy, KeyNotFound, LeadershipLost, NoLeader, ShuttingDown};
        let (short, long) = (4 * RETRY_PAUSE, Duration::from_mins(1));
        for (errors, timeout, right) in [
            (vec![Busy], long, Busy),
            (vec![LeadershipLost, Busy], short, LeadershipLost),
            (vec![LeadershipLost, NoLeader], short, LeadershipLost),
            (vec![LeadershipLost, ShuttingDown], long, LeadershipLost),
            (vec![LeadershipLost, Busy, KeyNotFound], long, KeyNotFound),
        ] {
            let calls = Calls::new(Arc::new(Failing(Mutex::new(errors))), timeout);
            calls.identities.learn_time(Some(0), Instant::now());
            let put = Write::Command(Command::Put(Put::new(b"k", b"v")));
            assert_eq!(calls.write(&put).await.unwrap_err(), right);
        }
    }

    const HEADER: Header = Header { cluster_id: 7, node_id: 1, revision: Revision::FRESH, term: 1 };

    /// The id and the address of a leader.
    type Led = Arc<Mutex<(u64, String)>>;

    /// A node that names a leader for every write. Its store stays at the time 0.
    struct Follower(Connections, Led);

    impl Node for Follower {
        type Request = AnyResponse;

        fn check(&self, request: AnyRequest<'_>) -> Result<AnyResponse, Error> {
            let leader = self.1.lock().unwrap().0;
            let reply = match request.call {
                AnyCall::Time => AnyReply::Time(Some(0)),
                AnyCall::Call(Call::Status) => {
                    let node = NodeStatus {
                        member: Member { id: 1, raft_address: String::new(), client_address: None },
                        role: Role::Follower,
                        term: 1,
                        leader: Some(leader),
                        commit_index: 0,
                        applied_index: 0,
                        last_index: 0,
                        state_digest: 0,
                        version: String::new(),
                        disk: DiskState::Fine,
                        sending: Vec::new(),
                    };
                    Reply::Status(StatusReply { node, members: Vec::new() }).into()
                }
                _ => return Err(Error::NotLeader { leader, client_address: None }),
            };
            Ok(AnyResponse::done(request.id, HEADER, reply))
        }

        fn connect(&self, id: u64, _: Option<String>, answer: Answer<MemberConnection>) {
            let (node_id, address) = self.1.lock().unwrap().clone();
            assert_eq!(id, node_id);
            let (version, cluster_id) = (PROTOCOL_VERSION, HEADER.cluster_id);
            let (limits, server) = (Limits::default(), String::new());
            let welcome = Welcome { version, cluster_id, node_id, limits, server };
            answer.send(MemberConnection { stream: TcpStream::connect(address).unwrap(), welcome });
        }

        fn submit(&self, responses: Vec<AnyResponse>) {
            self.0.answer(responses, ());
        }

        fn report(&self, _: Answer<Report>) {}
        fn confirm_read(&self, _: Answer<()>) {}
        fn transfer_leadership(&self, _: u64, _: Answer<()>) {}
        fn watch(&self, _: u64, _: WatchCall) {}
    }

    /// Carries out a write at a [`Follower`]. No attempt times out before the test does.
    async fn write_at_follower(led: Led, write: &Write<'_>) -> Result<AnyReply, Error> {
        let (connections, arrivals) = crate::connections();
        let calls = Calls::new(Arc::new(Follower(connections, led)), Duration::from_hours(1));
        tokio::select! {
            done = calls.write(write) => done.map(|(_, reply)| reply),
            () = calls.submit() => unreachable!(),
            () = calls.deliver(arrivals.answers) => unreachable!(),
            () = sleep(Duration::from_secs(30)) => panic!("the write has no answer"),
        }
    }

    /// Starts a leader, and returns its address. `None` stands for no answer.
    fn start_leader(
        mut script: impl FnMut(AnyCall<'_>) -> Option<Result<AnyReply, Error>> + Send + 'static,
    ) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serve = move |mut socket: TcpStream| {
            let (mut frames, mut out) = (FrameReader::new(1024), Vec::new());
            while frames.fill(&mut socket).is_ok_and(|count| count > 0) {
                while let Some(body) = frames.next_frame().unwrap() {
                    let AnyRequest { id, call, .. } = AnyRequest::decode(body).unwrap();
                    let AnyCall::Forward(forward) = call else { panic!("{call:?} has no caller") };
                    let call = AnyRequest::decode(forward.request).unwrap().call;
                    let response = match script(call) {
                        Some(Ok(reply)) => AnyResponse::done(id, HEADER, reply),
                        Some(Err(error)) => kv_proto::Response::Failed { id, error }.into(),
                        None => continue,
                    };
                    response.write(&mut out).unwrap();
                }
                let _ = socket.write_all(&std::mem::take(&mut out));
            }
        };
        std::thread::spawn(move || listener.incoming().flatten().for_each(serve));
        address
    }

    #[tokio::test]
    async fn a_renewal_leaves_a_silent_leader_and_is_repeated_until_it_has_an_answer() {
        let renewed = || AnyReply::Lease(LeaseReply::Renewed { ttl_millis: Vec::new() });
        let timed_out = Error::Timeout { waited_millis: 1, outcome: Outcome::Unknown };
        let mut errors = vec![Error::LeadershipLost, timed_out, Error::LeadershipLost];
        let next = start_leader(move |_| Some(errors.pop().map_or_else(|| Ok(renewed()), Err)));
        let led = Led::default();
        let elected = Arc::clone(&led);
        let silent = start_leader(move |_| {
            *elected.lock().unwrap() = (3, next.clone());
            None
        });
        *led.lock().unwrap() = (2, silent);
        let renew = Write::Lease(LeaseCommand::Renew { ids: Vec::new() });
        assert_eq!(write_at_follower(led, &renew).await, Ok(renewed()));
    }

    #[tokio::test]
    async fn no_write_waits_for_a_silent_leader_once_its_successor_is_known() {
        let stored = || AnyReply::from(Reply::Put(PutReply::default()));
        let put = Command::Put(Put::new(b"k", b"v"));
        let without_identity = Command::Compact(kv_proto::Compact::Keep(1));
        for (command, right) in
            [(put, Ok(stored())), (without_identity, Err(Error::LeadershipLost))]
        {
            let next = start_leader(move |_| Some(Ok(stored())));
            let led = Led::default();
            let elected = Arc::clone(&led);
            let silent = start_leader(move |_| {
                *elected.lock().unwrap() = (3, next.clone());
                None
            });
            *led.lock().unwrap() = (2, silent);
            assert_eq!(write_at_follower(led, &Write::Command(command)).await, right);
        }
    }

    #[tokio::test]
    async fn a_write_with_the_time_of_a_node_far_behind_is_sent_again_unless_it_may_be_applied() {
        use WriteOutcome::{Forgotten, NotApplied};
        const NOW_MILLIS: u64 = 10 * MAX_VALID_MILLIS;
        let stored = || AnyReply::from(Reply::Put(PutReply::default()));
        for (too_late, mut loses_answer, right) in [
            (NotApplied, false, Ok(stored())),
            (NotApplied, true, Ok(stored())),
            (Forgotten, false, Ok(stored())),
            (Forgotten, true, Err(Error::LeadershipLost)),
        ] {
            let applied = Arc::new(AtomicU64::new(0));
            let counted = Arc::clone(&applied);
            let leader = start_leader(move |call| {
                Some(match call {
                    AnyCall::Time => Ok(AnyReply::Time(Some(NOW_MILLIS))),
                    _ if std::mem::take(&mut loses_answer) => Err(Error::LeadershipLost),
                    AnyCall::Write(identity, _) if identity.until_millis < NOW_MILLIS => {
                        Ok(AnyReply::Outcome(too_late))
                    }
                    _ => {
                        counted.fetch_add(1, Ordering::SeqCst);
                        Ok(stored())
                    }
                })
            });
            let put = Write::Command(Command::Put(Put::new(b"k", b"v")));
            assert_eq!(write_at_follower(Arc::new(Mutex::new((2, leader))), &put).await, right);
            assert_eq!(applied.load(Ordering::SeqCst), u64::from(right.is_ok()));
        }
    }
}
