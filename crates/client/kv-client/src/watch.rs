//! Watches that survive reconnects and failovers.
//!
//! All watches of a client share one connection. One with 1 MiB of unread events takes those that
//! are in flight, and leaves the rest at the server until it is read. So a slow reader delays
//! nobody else.

use std::future::poll_fn;
use std::iter;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use futures_lite::{StreamExt, stream};
use kv_proto::{Event, EventKind, Range, Revision, Watch};

use crate::async_kv::AsyncKv;
use crate::background::{block_on, locked, within};
use crate::error::Error;
use crate::kv::Kv;
use crate::namespace::Namespace;
use crate::stream::ResultStream;
use crate::watches::Watches;

/// How long to wait for the progress of a watch before asking again: a node that is behind the
/// others has reported everything too early.
const PROGRESS_WAIT: Duration = Duration::from_millis(100);

/// An iterator that yields each change to the watched keys exactly once, in revision order.
///
/// [`next`](Iterator::next) blocks until the next event, and keeps retrying while no node is
/// reachable. An error ends the watch. The usual one is [`kv_proto::RpcError::Compacted`]: events
/// were discarded before they could be delivered. Read the keys again and start a new watch.
#[derive(Debug)]
pub struct Watcher(AsyncWatcher);

/// The asynchronous form of [`Watcher`]: a stream of events. Waiting for the next one is cancel
/// safe, and dropping the stream cancels the watch.
#[derive(Debug)]
pub struct AsyncWatcher {
    watches: Arc<Watches>,
    /// Identifies this watch in `watches`.
    key: u64,
    namespace: Namespace,
    has_ended: bool,
}

/// An iterator over the changes to some keys, in order, up to a revision or the first error.
#[derive(Debug)]
pub struct Changes(ResultStream<Event>);

impl Kv {
    /// Watches keys for changes, starting now or at a given revision.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use kv_client::kv_proto::{Revision, Watch};
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// # kv.put("config/colour", "green")?;
    /// # let watch = Watch::prefix(b"config/").from_revision(Revision::new(1));
    /// # stringify! {
    /// let watch = Watch::prefix(b"config/");
    /// # };
    /// for event in kv.watch(watch)? {
    ///     println!("{:?}", event?.kv);
    /// #   break;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn watch(&self, watch: Watch) -> Result<Watcher, Error> {
        block_on(self.0.watch(watch)).map(Watcher)
    }

    /// Yields the existing keys as put events, followed by every later change. An error ends it.
    /// For a local cache, [`follow_updates`](Self::follow_updates) is easier.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn follow(
        &self,
        watch: Watch,
    ) -> Result<impl Iterator<Item = Result<Event, Error>> + use<>, Error> {
        let mut events = block_on(self.0.follow(watch))?;
        Ok(iter::from_fn(move || events.blocking_recv()))
    }

    /// Returns the events that a watch would yield up to the current revision.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn changes(&self, watch: Watch) -> Result<Changes, Error> {
        block_on(self.0.changes(watch)).map(Changes)
    }
}

#[expect(clippy::missing_errors_doc, reason = "those of the blocking form")]
impl AsyncKv {
    /// Watches keys for changes, starting now or at a given revision. See [`Kv::watch`].
    pub async fn watch(&self, watch: Watch) -> Result<AsyncWatcher, Error> {
        // The read makes sure that the watch begins after every change that is known to anyone, and
        // the client learns the addresses of all nodes from it.
        let current = self.revision().await?;
        Ok(self.watch_after(watch, current))
    }

    /// Yields the existing keys as put events, followed by every later change. An error ends it.
    pub async fn follow(&self, mut watch: Watch) -> Result<ResultStream<Event>, Error> {
        let revision = self.revision().await?;
        let mut range = Range::new(watch.key.clone(), watch.range_end.clone());
        range.options.revision = Some(revision);
        let present = self.pairs(range).map(|pair| Ok(Event::new(EventKind::Put, pair?, None)));

        watch.options.from = None;
        let events = present.chain(self.watch_after(watch, revision));

        // The stream ends at the first error, because changes must not follow an incomplete list.
        Ok(ResultStream::new(stream::try_unfold(events, |mut events| async move {
            Ok(events.try_next().await?.map(|event| (event, events)))
        })))
    }

    /// Returns the events that a watch would yield up to the current revision.
    pub async fn changes(&self, watch: Watch) -> Result<ResultStream<Event>, Error> {
        let last = self.revision().await?;
        let watcher = self.watch_after(watch, last);
        Ok(ResultStream::new(stream::try_unfold(watcher, move |mut watcher| async move {
            Ok(watcher.next_up_to(last).await?.map(|event| (event, watcher)))
        })))
    }

    /// Starts a watch after a revision that the caller has just read, unless it names its own.
    pub(crate) fn watch_after(&self, mut watch: Watch, revision: Revision) -> AsyncWatcher {
        (watch.key, watch.range_end) = self.namespace.span(&watch.key, &watch.range_end);
        let from = watch.options.from.unwrap_or(revision.next());

        let watches = Arc::clone(&self.parts.watches);
        let valid = watch.validate(&locked(&self.parts.shared.limits));
        let key = watches.add(watch, from, valid.err().map(Error::Server));
        AsyncWatcher { watches, key, namespace: self.namespace.clone(), has_ended: false }
    }
}

impl Watcher {
    /// Returns the revision at which a new watch resumes once all received events are handled.
    pub fn next_revision(&self) -> Revision {
        self.0.next_revision()
    }

    /// Returns whether the watch has ended with an error.
    pub fn has_ended(&self) -> bool {
        self.0.has_ended()
    }

    /// Waits up to `timeout` for the next event. Returns `None` on timeout. With a timeout of zero,
    /// it returns an event that has already arrived.
    ///
    /// # Errors
    ///
    /// Same as the iterator. An error ends the watch.
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Event>, Error> {
        block_on(within(timeout, self.0.recv())).flatten().transpose()
    }
}

impl Iterator for Watcher {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.0.recv())
    }
}

impl Iterator for Changes {
    type Item = Result<Event, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.blocking_recv()
    }
}

impl AsyncWatcher {
    /// Waits for the next event, like `StreamExt::next`. Returns `None` after an error.
    pub async fn recv(&mut self) -> Option<Result<Event, Error>> {
        self.next().await
    }

    /// Returns the revision at which a new watch resumes once all received events are handled.
    pub fn next_revision(&self) -> Revision {
        self.watches.next_revision(self.key)
    }

    /// Returns whether the watch has ended with an error.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the next event, or `None` once there is no further one up to revision `last`.
    async fn next_up_to(&mut self, last: Revision) -> Result<Option<Event>, Error> {
        while self.next_revision() <= last {
            self.watches.ask_for_progress(self.key);

            let next = poll_fn(|context| match Pin::new(&mut *self).poll_next(context) {
                Poll::Pending if self.next_revision() > last => Poll::Ready(None),
                polled => polled,
            });
            if let Some(next) = within(PROGRESS_WAIT, next).await {
                return Ok(next.transpose()?.filter(|event| event.kv.mod_revision <= last));
            }
        }
        Ok(None)
    }
}

impl Stream for AsyncWatcher {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }

        self.watches.poll(self.key, context).map(|mut next| {
            match &mut next {
                Ok(event) => self.namespace.strip_event(event),
                Err(_) => self.has_ended = true,
            }
            Some(next)
        })
    }
}

impl Drop for AsyncWatcher {
    fn drop(&mut self) {
        self.watches.remove(self.key);
    }
}
