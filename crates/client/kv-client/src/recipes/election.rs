//! Leader election: one client leads, and the others can observe which one.

use std::time::Duration;

use futures_lite::stream;
use kv_proto::{KeyValue, LeaseChange, Put, Revision, RpcError, Watch};

use crate::async_kv::AsyncKv;
use crate::background::{block_on, within};
use crate::deadline::Deadline;
use crate::error::Error;
use crate::kv::Kv;
use crate::recipes::queue::{self, Request};
use crate::recipes::{Held, Wait};
use crate::stream::ResultStream;
use crate::watch::AsyncWatcher;

/// An election. Each candidate has a value, such as its address, for the others to read.
#[derive(Clone, Debug)]
pub struct Election(AsyncElection);

/// The asynchronous form of [`Election`].
#[derive(Clone, Debug)]
pub struct AsyncElection {
    kv: AsyncKv,
    name: Vec<u8>,
}

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The value that it campaigned with, or the last one that it announced.
    pub value: Vec<u8>,
    /// Its fencing token. Each new leader has a higher one.
    pub token: Revision,
}

/// This client's leadership, held until the value is dropped or its lease expires.
#[derive(Debug)]
#[must_use = "the leadership ends when this value is dropped"]
pub struct Leadership(Held);

impl Kv {
    /// Returns the election `name`.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election(self.0.election(name))
    }
}

impl AsyncKv {
    /// Returns the election `name`.
    pub fn election(&self, name: impl AsRef<[u8]>) -> AsyncElection {
        AsyncElection { kv: self.clone(), name: name.as_ref().to_vec() }
    }
}

impl Election {
    /// Blocks until elected. If this client exits or is cut off, another can lead after `ttl`.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// let leadership = kv.election("scheduler").campaign("10.0.0.7:80", Duration::from_secs(10))?;
    /// while leadership.held().is_held() {
    ///     // Do the leader's work.
    /// #   break;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the candidacy cannot be registered. After that, outages are waited out.
    pub fn campaign(&self, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Leadership, Error> {
        block_on(self.0.campaign(value, ttl))
    }

    /// Like [`campaign`](Self::campaign), but returns `None` if `wait` runs out first.
    ///
    /// # Errors
    ///
    /// Same as [`campaign`](Self::campaign).
    pub fn campaign_with(
        &self,
        value: impl AsRef<[u8]>,
        ttl: Duration,
        wait: &Wait<'_>,
    ) -> Result<Option<Leadership>, Error> {
        let request = Request::exclusive(&self.0.name, value.as_ref(), ttl);
        Ok(block_on(queue::acquire_with(&self.0.kv, &request, wait))?.map(Leadership))
    }

    /// Returns the current leader.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn leader(&self) -> Result<Option<Leader>, Error> {
        block_on(self.0.leader())
    }

    /// Yields the current leader, then each new leader and each announced value.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn observe(&self) -> Result<Observer, Error> {
        block_on(Observation::start(&self.0)).map(Observer)
    }
}

#[expect(clippy::missing_errors_doc, reason = "those of the blocking form")]
impl AsyncElection {
    /// Waits until elected. Dropping the future withdraws the candidacy.
    pub async fn campaign(
        &self,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Leadership, Error> {
        let request = Request::exclusive(&self.name, value.as_ref(), ttl);
        queue::acquire(&self.kv, request).await.map(Leadership)
    }

    /// Like [`campaign`](Self::campaign), but returns `None` if not elected within `timeout`.
    pub async fn campaign_within(
        &self,
        value: impl AsRef<[u8]>,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Leadership>, Error> {
        let request = Request::exclusive(&self.name, value.as_ref(), ttl);
        let held = queue::acquire_with(&self.kv, &request, &Deadline::after(timeout)).await?;
        Ok(held.map(Leadership))
    }

    /// Returns the current leader.
    pub async fn leader(&self) -> Result<Option<Leader>, Error> {
        Ok(self.leader_and_revision().await?.0)
    }

    /// Yields the current leader, then each new leader and each announced value. The stream has no
    /// end, and can be read further after an error.
    pub async fn observe(&self) -> Result<ResultStream<Leader>, Error> {
        let observation = Observation::start(self).await?;
        Ok(ResultStream::new(stream::unfold(observation, |mut observation| async move {
            Some((observation.next().await, observation))
        })))
    }

    async fn leader_and_revision(&self) -> Result<(Option<Leader>, Revision), Error> {
        let (first, revision) = queue::first(&self.kv, &queue::prefix(&self.name)).await?;
        Ok((first.as_ref().map(Leader::of), revision))
    }
}

impl Leader {
    fn of(kv: &KeyValue) -> Self {
        Self { value: kv.value.to_vec(), token: kv.create_revision }
    }
}

impl Leadership {
    /// Returns the lock that the leader holds, with its fencing token.
    pub fn held(&self) -> &Held {
        &self.0
    }

    /// Updates the value that observers see.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or this client is no longer the leader.
    pub fn announce(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        block_on(self.announce_async(value))
    }

    /// The asynchronous form of [`announce`](Self::announce).
    ///
    /// # Errors
    ///
    /// Same as [`announce`](Self::announce).
    pub async fn announce_async(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let held = &self.0;
        let lease = LeaseChange::Attach(held.lease().id());
        let put = Put { lease, ..Put::new(held.key(), value.as_ref()) };

        let response = held.kv().txn().compare(held.compare()).then(put).commit().await?;
        if response.reply.succeeded { Ok(()) } else { Err(queue::ended(held.lease())) }
    }

    /// Resigns the leadership. Dropping the value does the same, but ignores errors.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. Another client can then lead once the lease expires.
    pub fn resign(self) -> Result<(), Error> {
        self.0.release()
    }

    /// The asynchronous form of [`resign`](Self::resign).
    ///
    /// # Errors
    ///
    /// Same as [`resign`](Self::resign).
    pub async fn resign_async(self) -> Result<(), Error> {
        self.0.release_async().await
    }
}

/// Iterator over the leaders of an election.
#[derive(Debug)]
pub struct Observer(Observation);

impl Observer {
    /// Waits up to `timeout` for the next leader. Returns `None` on timeout.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Leader>, Error> {
        block_on(self.0.next_within(timeout))
    }
}

impl Iterator for Observer {
    type Item = Result<Leader, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(block_on(self.0.next()))
    }
}

/// What an observer knows about an election.
#[derive(Debug)]
struct Observation {
    election: AsyncElection,
    watcher: Option<AsyncWatcher>,
    /// The leader at the last read, until it has been compared with `reported`.
    current: Option<Leader>,
    /// The leader that the observer has yielded last.
    reported: Option<Leader>,
    /// The queue has changed since `current` was read. This stays set if the read fails.
    is_stale: bool,
}

impl Observation {
    async fn start(election: &AsyncElection) -> Result<Self, Error> {
        let election = election.clone();
        let mut observation =
            Self { election, watcher: None, current: None, reported: None, is_stale: true };
        observation.refresh().await?;
        Ok(observation)
    }

    /// Reads the leader, and starts to watch the queue unless a watch exists.
    async fn refresh(&mut self) -> Result<(), Error> {
        let (leader, revision) = self.election.leader_and_revision().await?;

        let AsyncElection { kv, name } = &self.election;
        if self.watcher.is_none() {
            self.watcher = Some(kv.watch_after(Watch::prefix(&queue::prefix(name)), revision));
        }

        self.current = leader;
        self.is_stale = false;
        Ok(())
    }

    async fn next(&mut self) -> Result<Leader, Error> {
        loop {
            if let Some(leader) = self.next_within(Duration::MAX).await? {
                return Ok(leader);
            }
        }
    }

    /// The timeout limits only the wait for a change. A read that was left half done would time
    /// out while the caller does something else.
    async fn next_within(&mut self, timeout: Duration) -> Result<Option<Leader>, Error> {
        let deadline = Deadline::after(timeout);
        let mut first_wait = Some(timeout);

        loop {
            if self.is_stale {
                self.refresh().await?;
            }
            if let Some(leader) = self.current.take()
                && self.reported.as_ref() != Some(&leader)
            {
                return Ok(Some(self.reported.insert(leader).clone()));
            }

            // Even with a timeout of zero, the first round takes an event that has arrived.
            let Some(left) = first_wait.take().or_else(|| deadline.remaining()) else {
                return Ok(None);
            };
            let Some(watcher) = &mut self.watcher else { return Ok(None) };
            let Some(event) = within(left, watcher.recv()).await else { return Ok(None) };

            // Any event may have changed the head of the queue, including one lost to an error.
            self.is_stale = true;
            if let Some(Err(error)) = event {
                self.watcher = None;
                if !matches!(error, Error::Server(RpcError::Compacted { .. })) {
                    return Err(error);
                }
            }
        }
    }
}
