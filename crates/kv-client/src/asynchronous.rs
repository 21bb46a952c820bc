//! The asynchronous client, enabled by the `async` feature.
//!
//! It works with any executor: each call runs on the thread pool of the `blocking` crate, which
//! grows with the number of pending calls, up to 500 threads.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use blocking::{Unblock, unblock};
use futures_core::Stream;
use kv_proto::{Event, KeyValue, Revision, Watch};

use crate::error::Error;
use crate::kv::Kv;
use crate::lease::Lease;
use crate::recipes::Held;
use crate::watch::Watcher;

/// A [`Kv`] whose methods return futures. Cheap to clone. Dropping a future does not cancel a call
/// that has started.
#[derive(Clone, Debug)]
pub struct AsyncKv {
    kv: Kv,
}

impl From<Kv> for AsyncKv {
    fn from(kv: Kv) -> Self {
        Self { kv }
    }
}

impl AsyncKv {
    /// Runs a closure with the blocking client.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// # futures_lite::future::block_on(async {
    /// let kv = kv_client::AsyncKv::from(kv);
    /// let answer = kv.run(|kv| kv.txn().if_missing("owner").put("owner", "me").commit()).await?;
    /// assert!(answer.reply.succeeded);
    /// # Ok(())
    /// # })
    /// # }
    /// ```
    pub async fn run<T: Send + 'static>(&self, calls: impl FnOnce(&Kv) -> T + Send + 'static) -> T {
        let kv = self.kv.clone();
        unblock(move || calls(&kv)).await
    }

    /// Asynchronous version of [`Kv::get`].
    ///
    /// # Errors
    ///
    /// Same as [`Kv::get`].
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KeyValue>, Error> {
        let key = key.into();
        self.run(move |kv| kv.get(key)).await
    }

    /// Asynchronous version of [`Kv::put`].
    ///
    /// # Errors
    ///
    /// Same as [`Kv::put`].
    pub async fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> Result<Revision, Error> {
        let (key, value) = (key.into(), value.into());
        self.run(move |kv| kv.put(key, value)).await
    }

    /// Asynchronous version of [`Kv::delete`].
    ///
    /// # Errors
    ///
    /// Same as [`Kv::delete`].
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, Error> {
        let key = key.into();
        self.run(move |kv| kv.delete(key)).await
    }

    /// Asynchronous version of [`Kv::lease`].
    ///
    /// # Errors
    ///
    /// Same as [`Kv::lease`].
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        self.run(move |kv| kv.lease(ttl)).await
    }

    /// Asynchronous version of [`Kv::lock`].
    ///
    /// # Errors
    ///
    /// Same as [`Kv::lock`].
    pub async fn lock(&self, name: impl Into<Vec<u8>>, ttl: Duration) -> Result<Held, Error> {
        let name = name.into();
        self.run(move |kv| kv.lock(name, ttl)).await
    }

    /// Like [`Kv::watch`], but returns a stream of events. It occupies one thread of the pool.
    ///
    /// # Errors
    ///
    /// Same as [`Kv::watch`].
    pub async fn watch(&self, watch: Watch) -> Result<AsyncWatcher, Error> {
        let watcher = self.run(move |kv| kv.watch(watch)).await?;
        let reader = Arc::new(());
        let events = Received { watcher, reader: Arc::downgrade(&reader) };
        Ok(AsyncWatcher { events: Unblock::with_capacity(READ_AHEAD, events), _reader: reader })
    }
}

/// Number of changes that are received before the program takes them.
const READ_AHEAD: usize = 16;

/// A thread notices after this time that its stream was dropped.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// A stream of watch events. Waiting for the next event is cancel safe.
#[derive(Debug)]
pub struct AsyncWatcher {
    events: Unblock<Received>,
    _reader: Arc<()>,
}

/// Receives the changes of a watch, until the reader is dropped.
#[derive(Debug)]
struct Received {
    watcher: Watcher,
    reader: Weak<()>,
}

impl Iterator for Received {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.reader.strong_count() > 0 && !self.watcher.has_ended() {
            if let Some(event) = self.watcher.next_within(LONGEST_WAIT).transpose() {
                return Some(event);
            }
        }
        None
    }
}

impl Stream for AsyncWatcher {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.events).poll_next(context)
    }
}
