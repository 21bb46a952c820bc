//! Leader election: one client leads, and the others can observe which one.

use std::time::Duration;

use kv_proto::{KeyValue, LeaseChange, Put, Revision, Watch};

use crate::deadline::Deadline;
use crate::error::Error;
use crate::kv::Kv;
use crate::recipes::queue::{self, Request};
use crate::recipes::{Held, Wait};
use crate::watch::Watcher;

/// An election. Each candidate has a value, such as its address, for the others to read.
#[derive(Clone, Debug)]
pub struct Election {
    kv: Kv,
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
        Election { kv: self.clone(), name: name.as_ref().to_vec() }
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
        let (name, value, others) = (&self.name, value.as_ref(), &queue::prefix(&self.name));
        queue::acquire(&self.kv, &Request { name, others, permits: 1, value, ttl }).map(Leadership)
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
        let (name, value, others) = (&self.name, value.as_ref(), &queue::prefix(&self.name));
        let request = Request { name, others, permits: 1, value, ttl };
        Ok(queue::acquire_with(&self.kv, &request, wait)?.map(Leadership))
    }

    /// Returns the current leader.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn leader(&self) -> Result<Option<Leader>, Error> {
        Ok(self.oldest()?.0.map(|kv| Leader::of(&kv)))
    }

    /// Yields the current leader, then each new leader and each announced value.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn observe(&self) -> Result<Observer, Error> {
        let (leader, revision) = self.oldest()?;
        let watch = Watch::prefix(&queue::prefix(&self.name)).from_revision(revision.next());
        let watcher = self.kv.watch(watch)?;
        let next = leader.map(|kv| Leader::of(&kv));
        Ok(Observer { election: self.clone(), watcher, last: None, next, is_stale: false })
    }

    /// Returns the key of the leader, and the revision of the read.
    fn oldest(&self) -> Result<(Option<KeyValue>, Revision), Error> {
        queue::first(&self.kv, &queue::prefix(&self.name))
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
        let held = &self.0;
        let lease = LeaseChange::Attach(held.lease().id());
        let put = Put { lease, ..Put::new(held.key(), value.as_ref()) };
        let answer = held.kv().txn().compare(held.compare()).then(put).commit()?;
        if answer.reply.succeeded { Ok(()) } else { Err(queue::ended(held.lease())) }
    }

    /// Resigns the leadership. Dropping the value does the same, but ignores errors.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. Another client can then lead once the lease expires.
    pub fn resign(self) -> Result<(), Error> {
        self.0.release()
    }
}

/// Iterator over the leaders of an election.
#[derive(Debug)]
pub struct Observer {
    election: Election,
    watcher: Watcher,
    last: Option<Leader>,
    next: Option<Leader>,
    /// The queue has changed since `next` was read. This stays set if the read fails.
    is_stale: bool,
}

impl Observer {
    /// Waits up to `timeout` for the next leader. Returns `None` on timeout.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Leader>, Error> {
        let deadline = Deadline::after(timeout);
        loop {
            if self.is_stale {
                self.next = self.election.leader()?;
                self.is_stale = false;
            }
            if let Some(leader) = self.next.take()
                && self.last.as_ref() != Some(&leader)
            {
                self.last = Some(leader.clone());
                return Ok(Some(leader));
            }
            let Some(left) = deadline.remaining() else { return Ok(None) };
            match self.watcher.next_within(left) {
                Ok(None) if !self.watcher.has_ended() => {}
                // Any change of the line may have changed its first key.
                Ok(Some(_)) => self.is_stale = true,
                // The watch has ended, so changes may be missing.
                Ok(None) | Err(Error::Server(kv_proto::Error::Compacted { .. })) => {
                    *self = Self { last: self.last.clone(), ..self.election.observe()? };
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl Iterator for Observer {
    type Item = Result<Leader, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_within(Duration::MAX) {
                Ok(Some(leader)) => return Some(Ok(leader)),
                Ok(None) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
}
