//! [`Pending`]: the result of a request, for a task or a thread.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use super::lock;
use crate::replica::RequestError;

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

/// The result once there is one, and the task that waits for it.
type State<T> = (Option<Result<T, RequestError>>, Option<Waker>);

struct Slot<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
}

impl<T: Send + 'static> Pending<T> {
    /// Creates the request with `begin`, which is passed the callback for its result.
    pub(super) fn new(
        begin: impl FnOnce(Box<dyn FnOnce(Result<T, RequestError>) + Send>) -> Arc<dyn Expiring>,
    ) -> Self {
        let slot = Arc::new(Slot { state: Mutex::new((None, None)), filled: Condvar::new() });
        let shared = Arc::clone(&slot);
        let request = begin(Box::new(move |result| {
            let (_, waker) = std::mem::replace(&mut *lock(&shared.state), (Some(result), None));
            shared.filled.notify_one();
            if let Some(waker) = waker {
                Waker::wake(waker);
            }
        }));
        Self { slot, request: Some(request) }
    }

    pub(crate) fn failed(why: RequestError) -> Self {
        let slot = Slot { state: Mutex::new((Some(Err(why)), None)), filled: Condvar::new() };
        Self { slot: Arc::new(slot), request: None }
    }

    /// Blocks this thread until the request has completed.
    ///
    /// # Errors
    ///
    /// If the request fails: see [`RequestError::may_be_applied`].
    pub fn wait(self) -> Result<T, RequestError> {
        let Slot { state, filled } = &*self.slot;
        // The caller may be a callback, and block the very thread that expires requests.
        if let Some(request) = &self.request {
            let left = request.deadline().saturating_duration_since(Instant::now());
            let waited = filled.wait_timeout_while(lock(state), left, |it| it.0.is_none());
            let result = waited.unwrap_or_else(PoisonError::into_inner).0.0.take();
            match result {
                Some(result) => return result,
                None => request.expire(),
            }
        }
        let mut state = lock(state);
        loop {
            match state.0.take() {
                Some(result) => return result,
                None => state = filled.wait(state).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, RequestError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (result, waker) = &mut *lock(&self.slot.state);
        result.take().map_or_else(
            || {
                *waker = Some(context.waker().clone());
                Poll::Pending
            },
            Poll::Ready,
        )
    }
}

impl<T> fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
