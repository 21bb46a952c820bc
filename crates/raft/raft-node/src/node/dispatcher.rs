//! [`Dispatcher`]: sends the attempts of requests, retries them, and times them out.
//!
//! Beginning a request never blocks and never calls its callback, so any thread may do it, even the
//! event loop from within a callback. The queue to the loop is unbounded for that reason, and the
//! number of requests is limited here instead.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use handoff::Sender;
use raft_core::{Command, Limits, NodeId, Rejection, Term};
use raft_driver::ProblemHandler;
use raft_driver::lifecycle::seed;
use raft_driver::replica::{Call, Event, Request, RequestError};
use raft_net_tcp::Requests;

use super::changes::Published;
use super::comparison::DigestReport;
use super::envelope::{Envelope, for_log};
use super::forwarding::{Forwarding, Responder, Verdict};
use super::in_loop::{InLoop, Query, Response};
use super::job::{Job, Outcome, Route};
use super::lock;
use super::member::{NodeCommand, Tag};
use super::pending::Expiring;
use super::submissions::Submissions;
use crate::state::store::StateStore;

/// The interval at which requests are retried and timed out.
const TICK: Duration = Duration::from_millis(10);

/// With less time left, a request fails with its last rejection, which says more than a timeout.
const LAST_ATTEMPT: Duration = Duration::from_millis(50);

/// The maximum number of open requests. Twice as many attempts may be queued: those that have timed
/// out stay in the queue of a state machine that hangs.
const MAX_OPEN: usize = 1 << 17;

const NO_LEADER: RequestError = RequestError::Rejected(Rejection::NotLeader { leader: None });

pub(super) struct Dispatcher<S: StateStore> {
    own: NodeId,
    timeout: Duration,
    published: Arc<Published>,
    /// The comparisons that wait for reports, by their ids.
    comparisons: Mutex<HashMap<u64, mpsc::Sender<DigestReport>>>,
    /// What the node waits for, while it has no loop yet.
    waiting: Mutex<Option<String>>,
    /// `None` when the loop has ended.
    to_loop: Mutex<Option<Sender<Event<InLoop<S>>>>>,
    /// Cloned by every open job, so that its reference count is their number.
    open_jobs: Arc<()>,
    timer: Mutex<Timer<S>>,
    submissions: Mutex<Submissions<Arc<Job<S>>>>,
    /// The latest forwarded attempt that the leader has reported as committed.
    last_committed: AtomicU64,
    forwarding: OnceLock<Forwarding>,
    /// When the loop ended.
    closed_at: OnceLock<Instant>,
    has_ended: AtomicBool,
}

/// The work of the timer thread.
struct Timer<S: StateStore> {
    /// The jobs, oldest first. Completed ones leave when they reach the front.
    jobs: VecDeque<Arc<Job<S>>>,
    /// Each job with the reason why its last attempt failed.
    retries: Vec<(Arc<Job<S>>, RequestError)>,
    failures: Vec<(Arc<Job<S>>, RequestError)>,
}

/// Takes the outcome of one attempt from the event loop or the apply thread.
pub(super) struct Waiter<S: StateStore> {
    dispatcher: Arc<Dispatcher<S>>,
    target: Target<S>,
}

/// The recipient of an attempt's outcome.
enum Target<S: StateStore> {
    Job(Arc<Job<S>>),
    /// The submission of this node with this number.
    Submission(u64),
    /// The submission of a follower.
    Follower(Responder, u64),
    Nobody,
}

impl<S: StateStore> Dispatcher<S> {
    pub(super) fn new(
        own: NodeId,
        timeout: Duration,
        published: Arc<Published>,
        to_loop: Sender<Event<InLoop<S>>>,
    ) -> Arc<Self> {
        let timer = Timer { jobs: VecDeque::new(), retries: Vec::new(), failures: Vec::new() };
        Arc::new(Self {
            own,
            // The clock cannot represent every duration.
            timeout: timeout.min(Duration::from_hours(24 * 365)),
            published,
            comparisons: Mutex::default(),
            waiting: Mutex::default(),
            to_loop: Mutex::new(Some(to_loop)),
            open_jobs: Arc::new(()),
            timer: Mutex::new(timer),
            submissions: Mutex::new(Submissions::new(seed(own))),
            last_committed: AtomicU64::new(0),
            forwarding: OnceLock::new(),
            closed_at: OnceLock::new(),
            has_ended: AtomicBool::new(false),
        })
    }

    pub(super) fn waiting(&self) -> Option<String> {
        lock(&self.waiting).clone()
    }

    /// Holds requests back for this reason, or lets them pass.
    pub(super) fn set_waiting(&self, why: Option<String>) {
        *lock(&self.waiting) = why;
    }

    /// Forwards commands over this network, and accepts those of other members.
    pub(super) fn connect(self: &Arc<Self>, network: &Requests, problems: &ProblemHandler) {
        // The callbacks hold weak references: the dispatcher owns them, which would be a cycle.
        let weak = Arc::downgrade(self);
        let on_verdicts = move |leader, verdicts| {
            if let Some(this) = weak.upgrade() {
                this.on_verdicts(leader, verdicts);
            }
        };
        self.forwarding.get_or_init(|| {
            Forwarding::new(network.clone(), Arc::new(on_verdicts), self.timeout, problems.clone())
        });

        let accepting = Arc::downgrade(self);
        network.accept(move |member, stream| {
            let (Some(this), Some(member)) = (accepting.upgrade(), member) else { return };
            let Some(forwarding) = this.forwarding.get() else { return };
            let weak = accepting.clone();
            forwarding.serve(member, stream, move |command, number, responder| {
                if let Some(this) = weak.upgrade() {
                    this.on_forwarded(command, number, responder);
                }
            });
        });
    }

    /// Passes a follower's command to the event loop, or tells the follower why not.
    fn on_forwarded(self: &Arc<Self>, command: Command, number: u64, responder: &Responder) {
        let target = Target::Follower(responder.clone(), number);
        if self.is_full() {
            _ = responder.send((number, Verdict::Busy));
        } else if let Err(reason) = verify::<S>(&command) {
            let member = self.own.get();
            _ = responder.send((number, Verdict::Unreadable { member, reason }));
        } else if !self.send(target, self.timeout, Call::Write(command)) {
            _ = responder.send((number, Verdict::NotLeader));
        }
    }

    /// Returns the deadline of a request that begins now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Begins a request: see [`Job::new`].
    pub(super) fn begin<T>(
        self: &Arc<Self>,
        request: (Call<Query>, Route, Instant),
        convert: impl FnOnce(Outcome<'_, S>) -> Result<T, RequestError> + Send + 'static,
        done: impl FnOnce(Result<T, RequestError>) + Send + 'static,
    ) -> Arc<Job<S>> {
        let is_busy = self.is_full() && !matches!(request.0, Call::Local(Query::Status));
        let job = Arc::new(Job::new(request, Arc::clone(&self.open_jobs), convert, done));
        if is_busy {
            self.fail_later(&job, RequestError::Busy);
        } else {
            lock(&self.timer).jobs.push_back(Arc::clone(&job));
            self.attempt(&job);
        }
        job
    }

    /// Begins a request with a command of the program.
    pub(super) fn begin_command<T>(
        self: &Arc<Self>,
        command: &[u8],
        route: Route,
        convert: impl FnOnce(Outcome<'_, S>) -> Result<T, RequestError> + Send + 'static,
        done: impl FnOnce(Result<T, RequestError>) + Send + 'static,
    ) -> Arc<Job<S>> {
        let sealed = Envelope::of::<S>(command)
            .and_then(|envelope| for_log(envelope.as_ref(), None, command));
        let request = |call| (call, route, self.deadline());
        match sealed {
            Ok(command) => self.begin(request(Call::Write(command)), convert, done),
            Err(why) => {
                // This job only delivers the error: it is never sent, and does not count as open.
                let placeholder = request(Call::Local(Query::Read));
                let job = Arc::new(Job::new(placeholder, Arc::default(), convert, done));
                self.fail_later(&job, why);
                job
            }
        }
    }

    fn is_full(self: &Arc<Self>) -> bool {
        // Every waiter holds a reference to the dispatcher, so those count the queued attempts.
        Arc::strong_count(&self.open_jobs) > MAX_OPEN || Arc::strong_count(self) > 2 * MAX_OPEN
    }

    fn attempt(self: &Arc<Self>, job: &Arc<Job<S>>) {
        // In the loop's queue, a command would time out with an unknown outcome.
        if let Some(why) = self.waiting() {
            if job.fails_without_leader() {
                return self.fail_later(job, NO_LEADER);
            }
            return self.retry(job, RequestError::Waiting(why));
        }

        match job.begin_attempt() {
            Some(Call::Write(command)) if job.route == Route::Submitted => {
                self.submit(job, &command);
            }
            Some(call) => self.send_job(job, call),
            None => {}
        }
    }

    fn send_job(self: &Arc<Self>, job: &Arc<Job<S>>, call: Call<Query>) {
        if !self.send(Target::Job(Arc::clone(job)), job.time_left(), call) {
            self.fail_later(job, RequestError::ShuttingDown);
        }
    }

    /// Queues a request for the loop. Returns false if that has ended.
    fn send(self: &Arc<Self>, target: Target<S>, timeout: Duration, call: Call<Query>) -> bool {
        let waiter = Waiter { dispatcher: Arc::clone(self), target };
        let event = Event::Requests(vec![Request { waiter, timeout, call }]);
        lock(&self.to_loop).as_ref().is_some_and(|to_loop| to_loop.send(event).is_ok())
    }

    /// Lets the timer thread fail the job, so that its callback does not run on this thread.
    fn fail_later(&self, job: &Arc<Job<S>>, why: RequestError) {
        job.end_attempt();
        lock(&self.timer).failures.push((Arc::clone(job), why));
    }

    /// Schedules the next attempt after one that had no effect. Without time for it, the job fails
    /// with `why`.
    fn retry(&self, job: &Arc<Job<S>>, why: RequestError) {
        job.end_attempt();
        lock(&self.timer).retries.push((Arc::clone(job), why));
    }

    /// Sends a command with a tag to the current leader.
    fn submit(self: &Arc<Self>, job: &Arc<Job<S>>, command: &[u8]) {
        let (envelope, command) = Envelope::open(command);
        let command = NodeCommand::decode(command).map_or(&[][..], |it| it.payload());
        let size_bytes = command.len();
        let limit_bytes = Limits::default().max_proposal_bytes;
        if size_bytes > limit_bytes {
            let why = Rejection::TooLarge { size_bytes, limit_bytes };
            return self.fail_later(job, RequestError::Rejected(why));
        }

        if self.closed_at.get().is_some() {
            return self.fail_later(job, RequestError::ShuttingDown);
        }
        let Some((leader, term)) = self.published.leader() else {
            return self.retry(job, NO_LEADER);
        };

        let Some(tag) = lock(&self.submissions).begin(term, Arc::clone(job)) else {
            return self.retry(job, NO_LEADER);
        };
        let command = match for_log(envelope.as_ref(), Some(tag), command) {
            Ok(command) => command,
            Err(why) => return self.fail_later(job, why),
        };

        let is_sent = if leader == self.own {
            self.send(Target::Submission(tag.number), job.time_left(), Call::Write(command))
        } else {
            self.forwarding.get().is_some_and(|it| it.send(leader, tag.term, tag.number, command))
        };
        if !is_sent {
            self.on_verdicts(leader, vec![(tag.number, Verdict::Busy)]);
        }
    }

    fn on_verdicts(self: &Arc<Self>, leader: NodeId, verdicts: Vec<(u64, Verdict)>) {
        let mut has_commit = false;
        for (number, verdict) in verdicts {
            if verdict == Verdict::Committed {
                self.last_committed.store(number, Ordering::Relaxed);
                has_commit = true;
                continue;
            }
            let job = lock(&self.submissions).take(number);
            if let Some(job) = job {
                self.on_rejected(&job, leader, verdict);
            }
        }

        if has_commit {
            self.ask_for_commit();
        }
    }

    fn on_rejected(self: &Arc<Self>, job: &Arc<Job<S>>, leader: NodeId, verdict: Verdict) {
        match verdict {
            Verdict::OldMember | Verdict::UnmetMember => {
                self.retry(job, RequestError::Elsewhere(leader));
            }
            Verdict::Unreadable { member, reason } => {
                let member = NodeId::new(member);
                self.fail_later(job, RequestError::UpgradePending { member, reason });
            }
            Verdict::Silent { member } => {
                let reason = "it does not respond, and may return with an earlier version".into();
                let why = RequestError::UpgradePending { member: NodeId::new(member), reason };
                // A new leader has not heard from any member yet.
                if job.route == Route::Once {
                    self.fail_later(job, why);
                } else {
                    self.retry(job, why);
                }
            }
            Verdict::TooLarge { size_bytes, limit_bytes } => {
                let why = Rejection::TooLarge {
                    size_bytes: size_bytes.try_into().unwrap_or(usize::MAX),
                    limit_bytes: limit_bytes.try_into().unwrap_or(usize::MAX),
                };
                self.fail_later(job, RequestError::Rejected(why));
            }
            Verdict::Busy => self.retry(job, RequestError::Busy),
            Verdict::NoSpace => self.retry(job, RequestError::NoSpace),
            Verdict::NotLeader | Verdict::Committed => self.retry(job, NO_LEADER),
        }
    }

    /// A follower would learn of a commit only with the next heartbeat, so it makes the leader send
    /// one now, with a linearizable read. That heartbeat is too early if the follower's disk is the
    /// slowest, so the timer does this too.
    fn ask_for_commit(self: &Arc<Self>) {
        let number = self.last_committed.load(Ordering::Relaxed);
        if lock(&self.submissions).contains(number) && !self.is_full() {
            self.send(Target::Nobody, self.timeout, Call::Read(Query::Read));
        }
    }

    /// Returns a result to its request, if this node submitted the command.
    pub(super) fn on_applied(&self, tag: Tag, outcome: Outcome<'_, S>) {
        let job = lock(&self.submissions).take_applied(tag);
        if let Some(job) = job {
            job.succeed(outcome);
        }
    }

    /// Sets or removes the receiver of the reports for a comparison.
    pub(super) fn expect_reports(&self, id: u64, receiver: Option<mpsc::Sender<DigestReport>>) {
        let mut comparisons = lock(&self.comparisons);
        match receiver {
            Some(receiver) => comparisons.insert(id, receiver),
            None => comparisons.remove(&id),
        };
    }

    pub(super) fn on_report(&self, report: DigestReport) {
        if let Some(receiver) = lock(&self.comparisons).get(&report.id) {
            _ = receiver.send(report);
        }
    }

    /// Ends the attempts of earlier terms. All results up to an entry of this term were returned.
    pub(super) fn on_term_applied(&self, term: Term) {
        let outdated = lock(&self.submissions).take_outdated(term);
        for attempt in outdated {
            if attempt.may_be_in_snapshot {
                attempt.job.fail(RequestError::Interrupted);
            } else {
                self.retry(&attempt.job, RequestError::Overwritten);
            }
        }
    }

    /// Notes that a snapshot which ends in this term has replaced the state.
    pub(super) fn on_snapshot(&self, term: Term) {
        lock(&self.submissions).on_snapshot(term);
        self.on_term_applied(term);
    }

    /// Waits until no submitted command is in flight, or the timeout has expired.
    pub(super) fn await_submissions(&self, timeout: Duration) {
        let begun = Instant::now();
        while !lock(&self.submissions).is_empty() && begun.elapsed() < timeout {
            thread::sleep(TICK);
        }
    }

    /// Runs the timer until the node has ended, and the program has dropped it.
    pub(super) fn run_timer(self: &Arc<Self>, is_dropped: &AtomicBool, problems: &ProblemHandler) {
        loop {
            let is_last =
                is_dropped.load(Ordering::Acquire) && self.has_ended.load(Ordering::Acquire);
            // The timer continues after a panic, because it fails the requests of a halted node.
            problems.halt_on_panic("the timer", || self.tick());
            if is_last {
                return;
            }
            thread::park_timeout(TICK);
        }
    }

    fn tick(self: &Arc<Self>) {
        let retries = std::mem::take(&mut lock(&self.timer).retries);
        for (job, why) in retries {
            // The time is checked here because this thread may be late. An attempt at the deadline
            // would turn "not applied" into an unknown outcome.
            if job.time_left() < LAST_ATTEMPT {
                job.fail(why);
            } else {
                self.attempt(&job);
            }
        }

        let now = Instant::now();
        let mut timer = lock(&self.timer);
        let is_over = |job: &mut Arc<Job<S>>| job.deadline() <= now || !job.is_open();
        let over: Vec<_> = std::iter::from_fn(|| timer.jobs.pop_front_if(is_over)).collect();
        let failures = std::mem::take(&mut timer.failures);
        drop(timer);

        // The callbacks run without the lock, because they may begin further requests.
        for (job, why) in failures {
            job.fail(why);
        }
        for job in over {
            job.expire();
        }

        lock(&self.submissions).prune(|job| job.is_open());
        self.ask_for_commit();
    }

    /// Rejects further requests, because the loop has ended or will never start.
    pub(super) fn close(&self) {
        self.closed_at.get_or_init(Instant::now);
        lock(&self.to_loop).take();
        self.set_waiting(None);
        if let Some(forwarding) = self.forwarding.get() {
            forwarding.close();
        }
    }

    /// Returns how long ago the loop ended.
    pub(super) fn closed_for(&self) -> Option<Duration> {
        self.closed_at.get().map(Instant::elapsed)
    }

    /// Fails the remaining requests, because the apply thread has ended too.
    pub(super) fn end(&self) {
        let jobs = std::mem::take(&mut lock(&self.timer).jobs);
        for job in jobs {
            job.give_up(|may_be_applied| {
                if may_be_applied { RequestError::Interrupted } else { RequestError::ShuttingDown }
            });
        }
        self.has_ended.store(true, Ordering::Release);
    }
}

impl<S: StateStore> Waiter<S> {
    pub(super) fn succeed(self, outcome: Outcome<'_, S>) {
        match self.target {
            Target::Job(job) => job.succeed(outcome),
            // An error means that the connection is closed.
            Target::Follower(responder, number) => _ = responder.send((number, Verdict::Committed)),
            // A submission gets its result by its tag.
            Target::Submission(_) | Target::Nobody => {}
        }
    }

    pub(super) fn respond(self, response: Response) {
        let Self { dispatcher, target } = self;
        match (target, response) {
            (Target::Job(job), Response::Status(status)) => job.succeed(Outcome::Status(status)),
            (Target::Job(job), Response::Failed(why)) if job.is_temporary(&why) => {
                dispatcher.retry(&job, why);
            }
            (Target::Job(job), Response::Failed(why)) => job.fail(why),
            (Target::Job(job), Response::Unsupported(verdict)) => {
                dispatcher.on_rejected(&job, dispatcher.own, verdict);
            }
            (Target::Submission(number), response) => {
                let verdicts = verdict(response).map(|verdict| (number, verdict));
                dispatcher.on_verdicts(dispatcher.own, verdicts.into_iter().collect());
            }
            (Target::Follower(responder, number), response) => {
                if let Some(verdict) = verdict(response) {
                    _ = responder.send((number, verdict));
                }
            }
            (Target::Nobody, _) => {}
        }
    }
}

/// Checks that this node could apply a follower's command. A leader that committed one that it
/// cannot read would halt, together with all members of its version.
fn verify<S: StateStore>(command: &[u8]) -> Result<(), String> {
    let (Some(envelope), command) = Envelope::open(command) else { return Ok(()) };
    envelope.verify::<S>(NodeCommand::decode(command)?.payload())
}

/// Returns the verdict on a submitted command, or `None` if only the log can tell its outcome.
fn verdict(response: Response) -> Option<Verdict> {
    let why = match response {
        Response::Failed(why) if !why.may_be_applied() => why,
        Response::Unsupported(verdict) => return Some(verdict),
        Response::Failed(_) | Response::Status(_) => return None,
    };

    Some(match why {
        RequestError::Busy | RequestError::Rejected(Rejection::Busy) => Verdict::Busy,
        RequestError::NoSpace | RequestError::PeerHasNoSpace(_) => Verdict::NoSpace,
        RequestError::Rejected(Rejection::TooLarge { size_bytes, limit_bytes }) => {
            Verdict::TooLarge { size_bytes: size_bytes as u64, limit_bytes: limit_bytes as u64 }
        }
        _ => Verdict::NotLeader,
    })
}

impl<S: StateStore> fmt::Debug for Waiter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Waiter")
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;
    use crate::state::machine::View;
    use crate::state::store::Batch;

    struct Empty;

    impl StateStore for Empty {
        type Output = ();

        fn apply_committed(&mut self, _: &Batch<'_>) -> io::Result<Vec<()>> {
            Ok(Vec::new())
        }

        fn view(&self) -> io::Result<View<'_>> {
            Ok(View::blocking(|_| Ok(())))
        }

        fn load(&mut self, _: &mut dyn io::Read, _: &[u8]) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_late_timer_reports_the_last_rejection_instead_of_retrying() {
        let timeout = 4 * LAST_ATTEMPT;
        let published = Published::new(Term::new(1));
        let (to_loop, attempts) = handoff::unbounded();
        let dispatcher = Dispatcher::<Empty>::new(NodeId::new(1), timeout, published, to_loop);

        // The timer runs shortly before the deadline, and then long after it.
        for delay in [3 * LAST_ATTEMPT, 2 * timeout] {
            let (sender, results) = mpsc::channel();
            let done = move |result| _ = sender.send(result);
            let job = dispatcher.begin_command(b"x", Route::Retried, |_| Ok(()), done);
            dispatcher.retry(&job, NO_LEADER);

            thread::sleep(delay);
            dispatcher.tick();

            assert_eq!(attempts.try_iter().count(), 1);
            assert_eq!(results.try_recv(), Ok(Err(NO_LEADER)));
        }
    }
}
