//! [`ResultStream`]: the items of a call that has many.

use std::fmt;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_lite::StreamExt;

use crate::background::block_on;
use crate::error::Error;

type Boxed<T> = Pin<Box<dyn Stream<Item = Result<T, Error>> + Send>>;

/// A stream of key-value pairs, events or leaders. Waiting for the next item is cancel safe.
#[must_use = "a stream does nothing unless it is read"]
pub struct ResultStream<T> {
    /// Never locked: the mutex only lets threads share a reference to the stream.
    items: Mutex<Boxed<T>>,
}

impl<T> ResultStream<T> {
    pub(crate) fn new(items: impl Stream<Item = Result<T, Error>> + Send + 'static) -> Self {
        Self { items: Mutex::new(Box::pin(items.fuse())) }
    }

    /// Waits for the next item, like `StreamExt::next`. Returns `None` at the end.
    pub async fn recv(&mut self) -> Option<Result<T, Error>> {
        self.next().await
    }

    pub(crate) fn blocking_recv(&mut self) -> Option<Result<T, Error>> {
        block_on(self.next())
    }
}

impl<T> Stream for ResultStream<T> {
    type Item = Result<T, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let items = self.get_mut().items.get_mut().unwrap_or_else(PoisonError::into_inner);
        items.as_mut().poll_next(context)
    }
}

impl<T> fmt::Debug for ResultStream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResultStream").finish_non_exhaustive()
    }
}
