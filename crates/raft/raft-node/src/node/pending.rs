//! [`Pending`]: the result of a request, for a task or a thread.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use raft_driver::replica::RequestError;

use super::lock;

/// A request in progress. Await it on any async runtime, or block with [`wait`](Self::wait). It
/// completes within [`Settings::timeout`](crate::Settings::timeout).
///
/// The request has already begun, and dropping this does not cancel it.
#[must_use = "the request may fail"]
pub struct Pending<T> {
    slot: Arc<Slot<T>>,
    request: Option<Arc<dyn Expiring>>,
}

/// A request with a deadline.
pub(super) trait Expiring: Send + Sync {
    fn deadline(&self) -> Instant;
    /// Fails the request with a timeout, unless it has completed.
    fn expire(&self);
}

/// Passes the result from the node's threads to a waiting thread or task.
struct Slot<T> {
    state: Mutex<SlotState<T>>,
    filled: Condvar,
}

struct SlotState<T> {
    result: Option<Result<T, RequestError>>,
    /// The task that waits for the result.
    waker: Option<Waker>,
}

impl<T> Slot<T> {
    fn new(result: Option<Result<T, RequestError>>) -> Self {
        Self { state: Mutex::new(SlotState { result, waker: None }), filled: Condvar::new() }
    }

    /// Stores the result, and wakes the thread or task that waits for it.
    fn fill(&self, result: Result<T, RequestError>) {
        let mut state = lock(&self.state);
        state.result = Some(result);
        let waker = state.waker.take();
        drop(state);

        self.filled.notify_one();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T: Send + 'static> Pending<T> {
    /// Creates the request with `begin`, which is passed the callback for its result.
    pub(super) fn new(
        begin: impl FnOnce(Box<dyn FnOnce(Result<T, RequestError>) + Send>) -> Arc<dyn Expiring>,
    ) -> Self {
        let slot = Arc::new(Slot::new(None));
        let shared = Arc::clone(&slot);
        let request = begin(Box::new(move |result| shared.fill(result)));
        Self { slot, request: Some(request) }
    }

    pub(crate) fn failed(why: RequestError) -> Self {
        let slot = Slot::new(Some(Err(why)));
        Self { slot: Arc::new(slot), request: None }
    }

    /// Blocks this thread until the request has completed.
    ///
    /// # Errors
    ///
    /// If the request fails: see [`RequestError::may_be_applied`].
    pub fn wait(self) -> Result<T, RequestError> {
        let Slot { state, filled } = &*self.slot;

        // This thread enforces the deadline itself: in a callback, it may be the timer thread.
        if let Some(request) = &self.request {
            let left = request.deadline().saturating_duration_since(Instant::now());
            let waited = filled.wait_timeout_while(lock(state), left, |it| it.result.is_none());
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            if let Some(result) = state.result.take() {
                return result;
            }

            // Expiring the request fills the slot, which needs the lock.
            drop(state);
            request.expire();
        }

        let mut state = lock(state);
        loop {
            match state.result.take() {
                Some(result) => return result,
                None => state = filled.wait(state).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, RequestError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = lock(&self.slot.state);
        if let Some(result) = state.result.take() {
            return Poll::Ready(result);
        }

        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
