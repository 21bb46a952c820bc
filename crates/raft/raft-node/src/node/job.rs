//! [`Job`]: one request of the program, through all its attempts.
//!
//! Its callback is called exactly once, by the first thread that has an outcome: the apply thread,
//! the event loop, or the timer. No lock is held meanwhile, so the callback may make requests.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use raft_core::Rejection;
use raft_driver::callbacks;
use raft_driver::replica::{Call, NodeStatus, RequestError};

use super::in_loop::Query;
use super::lock;
use super::pending::Expiring;
use super::replicated::Replicated;
use crate::state::store::StateStore;

/// The successful outcome of a request.
pub(super) enum Outcome<'a, S: StateStore> {
    /// The result of a command.
    Applied(S::Output),
    /// The members were changed, or the leadership was transferred.
    Changed,
    /// The state, for a read.
    State(&'a Replicated<S>),
    /// The status of the event loop.
    Status(Box<NodeStatus>),
}

/// How a request reaches the leader, and when it is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// One attempt on this node.
    Once,
    /// On this node, until it knows a leader and nothing temporary is in the way.
    Retried,
    /// Through whichever node leads. The call is a write, and each attempt adds a tag to it.
    Submitted,
}

pub(super) struct Job<S: StateStore> {
    pub(super) route: Route,
    asked_at: Instant,
    deadline: Instant,
    /// `None` when it has completed.
    open: Mutex<Option<Open<S>>>,
}

type Succeed<S> = Box<dyn FnOnce(Outcome<'_, S>) + Send>;

/// The part of a job that exists until it completes.
struct Open<S: StateStore> {
    call: Call<Query>,
    /// `None` while it runs. A read that takes too long can still time out.
    succeed: Option<Succeed<S>>,
    fail: Box<dyn FnOnce(RequestError) + Send>,
    /// Whether an attempt is in flight that changes something.
    may_be_applied: bool,
    /// Its reference count is the number of open jobs.
    _counted: Arc<()>,
}

impl<S: StateStore> Job<S> {
    /// Creates a job whose outcome `convert` turns into the result for `done`.
    pub(super) fn new<T>(
        (call, route, deadline): (Call<Query>, Route, Instant),
        counted: Arc<()>,
        convert: impl FnOnce(Outcome<'_, S>) -> Result<T, RequestError> + Send + 'static,
        done: impl FnOnce(Result<T, RequestError>) + Send + 'static,
    ) -> Self {
        // Success and failure share the callback, and the first of them takes it.
        let done = Arc::new(Mutex::new(Some(done)));
        let finish = move |result| {
            let done = lock(&done).take();
            if let Some(done) = done {
                done(result);
            }
        };
        let fail = finish.clone();
        let succeed: Succeed<S> = Box::new(move |outcome| {
            finish(callbacks::run(|| convert(outcome)).unwrap_or(Err(RequestError::Panicked)));
        });

        let open = Open {
            call,
            succeed: Some(succeed),
            fail: Box::new(move |why| fail(Err(why))),
            may_be_applied: false,
            _counted: counted,
        };
        Self { route, asked_at: Instant::now(), deadline, open: Mutex::new(Some(open)) }
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.open).is_some()
    }

    pub(super) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Returns the call for the next attempt, or `None` if the job has completed. So a command that
    /// was reported as not applied is never sent afterwards.
    pub(super) fn begin_attempt(&self) -> Option<Call<Query>> {
        let mut open = lock(&self.open);
        let open = open.as_mut()?;
        open.may_be_applied = !matches!(open.call, Call::Read(_) | Call::Local(_));
        Some(open.call.clone())
    }

    /// Notes that the last attempt has had no effect, and never will.
    pub(super) fn end_attempt(&self) {
        if let Some(open) = &mut *lock(&self.open) {
            open.may_be_applied = false;
        }
    }

    /// Returns true if the request needs a leader, and does not wait for one.
    pub(super) fn fails_without_leader(&self) -> bool {
        let is_local = |open: &Open<S>| matches!(open.call, Call::Local(_));
        self.route == Route::Once && !lock(&self.open).as_ref().is_some_and(is_local)
    }

    /// Returns true if this node may accept the request a moment after it failed like this.
    pub(super) fn is_temporary(&self, why: &RequestError) -> bool {
        let RequestError::Rejected(why) = why else {
            return *why == RequestError::Busy && self.route != Route::Once;
        };

        let is_read =
            || lock(&self.open).as_ref().is_some_and(|it| matches!(it.call, Call::Read(_)));
        match why {
            _ if self.route == Route::Once => false,
            Rejection::NotLeader { leader: Some(_) } => self.route == Route::Submitted || is_read(),
            Rejection::NotLeader { leader: None }
            | Rejection::ChangeUnderWay
            | Rejection::NotReady
            | Rejection::NotCaughtUp { .. }
            | Rejection::TransferUnderWay { .. }
            | Rejection::Leaving => true,
            _ => false,
        }
    }

    pub(super) fn succeed(&self, outcome: Outcome<'_, S>) {
        let succeed = lock(&self.open).as_mut().and_then(|open| open.succeed.take());
        if let Some(succeed) = succeed {
            callbacks::run(|| succeed(outcome));
            let open = lock(&self.open).take();
            drop(open);
        }
    }

    pub(super) fn fail(&self, why: RequestError) {
        self.give_up(|_| match why {
            // The event loop knows only the last attempt.
            RequestError::TimedOut { may_be_applied, .. } => self.timed_out(may_be_applied),
            other => other,
        });
    }

    /// Fails the job. `why` is told whether the request may be applied, and returns the error.
    pub(super) fn give_up(&self, why: impl FnOnce(bool) -> RequestError) {
        let open = lock(&self.open).take();
        if let Some(Open { fail, succeed, may_be_applied, .. }) = open {
            callbacks::run(move || {
                fail(why(may_be_applied));
                drop(succeed);
            });
        }
    }

    fn timed_out(&self, may_be_applied: bool) -> RequestError {
        RequestError::TimedOut { waited: self.asked_at.elapsed(), may_be_applied }
    }
}

impl<S: StateStore> Expiring for Job<S> {
    fn deadline(&self) -> Instant {
        self.deadline
    }

    fn expire(&self) {
        self.give_up(|may_be_applied| self.timed_out(may_be_applied));
    }
}
