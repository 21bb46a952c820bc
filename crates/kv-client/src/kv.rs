//! [`Kv`]: a thread-safe client.

use std::collections::VecDeque;
use std::sync::{Arc, mpsc};

use kv_proto::{
    Compact, CompactReply, Delete, DeleteReply, KeyValue, LeaseCommand, LeaseQuery, LeaseReply,
    Put, PutReply, Range, RangeReply, Revision, RpcError, Transaction, TransactionReply,
};

use crate::answer::Answer;
use crate::client::Client;
use crate::config::{Config, Options};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::pool::Pool;
use crate::resolve::{Resolution, Unanswered};

/// A thread-safe client. Clones are cheap and share one connection to each node in use.
///
/// Calls block for up to the [timeout](Options::timeout), including [retries](crate#retries).
///
/// ```
/// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
/// use kv_client::Kv;
///
/// # fn main() -> Result<(), kv_client::Error> {
/// # let server = fake::Fake::real_store();
/// let kv = Kv::new(["10.0.0.1:9080"])?;
/// # let kv = Kv::new([server.address.as_str()])?;
/// std::thread::scope(|scope| {
///     for number in 0..100 {
///         let kv = kv.clone();
///         scope.spawn(move || kv.put(format!("workers/{number}"), "ready"));
///     }
/// });
/// assert_eq!(kv.count("workers/")?, 100);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Kv {
    pub(crate) pool: Arc<Pool>,
    pub(crate) keeper: Keeper,
    options: Options,
    /// Set within [`track`](Self::track).
    unanswered: Option<mpsc::Sender<Unanswered>>,
}

impl Kv {
    /// Creates a client from the nodes' client addresses (`HOST:PORT`), without connecting. One
    /// address is enough: the client discovers the others.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadEndpoint`] or [`Error::NoEndpoints`] for an invalid or empty list.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::with_options(endpoints, Options::default())
    }

    /// Like [`new`](Self::new), with options.
    ///
    /// # Errors
    ///
    /// Same as [`new`](Self::new).
    pub fn with_options(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self, Error> {
        Self::with_config(endpoints, options.into())
    }

    /// Like [`new`](Self::new), with a full configuration.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn with_config(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        config: Config,
    ) -> Result<Self, Error> {
        let client = Client::with_config(endpoints, config)?;
        let (options, pool) = (*client.options(), Arc::new(Pool::new(client)));
        Ok(Self { pool, keeper: Keeper::default(), options, unanswered: None })
    }

    /// Returns a clone that uses different options.
    #[must_use]
    pub fn and_options(&self, options: Options) -> Self {
        Self { options, ..self.clone() }
    }

    /// Returns the options.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Lends a [`Client`] on the shared connections, for operations that this type lacks.
    pub fn with<T>(&self, call: impl FnOnce(&mut Client) -> T) -> T {
        self.pool.with(self.options, |client| {
            let result = call(client);
            if let Some(unanswered) = &self.unanswered
                && let Some(write) = client.take_unanswered()
            {
                // Fails if this clone has outlived `track`.
                let _ = unanswered.send(write);
            }
            result
        })
    }

    /// Runs `calls` and also returns the writes among them that got no response in time. Pass these
    /// to [`resolve`](Self::resolve) once the cluster is reachable again.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use kv_client::Resolution;
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// let (result, unanswered) = kv.track(|kv| kv.put("orders/17", "paid"));
    /// match unanswered.last() {
    ///     None => println!("stored at revision {}", result?),
    ///     Some(write) => match kv.resolve(write)? {
    ///         Resolution::Applied(answer) => println!("stored at {}", answer.header.revision),
    ///         other => println!("{other:?}"),
    ///     },
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn track<T>(&self, calls: impl FnOnce(&Self) -> T) -> (T, Vec<Unanswered>) {
        let (sender, unanswered) = mpsc::channel();
        let result = calls(&Self { unanswered: Some(sender), ..self.clone() });
        (result, unanswered.try_iter().collect())
    }

    /// Returns the outcome of a write. If it has not been applied yet, it never will be.
    ///
    /// # Errors
    ///
    /// Same as [`Client::resolve`].
    pub fn resolve(&self, write: &Unanswered) -> Result<Resolution, Error> {
        self.with(|client| client.resolve(write))
    }

    /// Reads the key-value pair at `key` with linearizable consistency.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. A missing key is not an error.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.with(|client| client.get(key.as_ref())).map(|answer| answer.reply)
    }

    /// Stores `value` at `key`. Returns the revision of the change.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. [`Error::outcome`] tells whether the write may have applied.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision, Error> {
        let put = Put::new(key.as_ref(), value.as_ref());
        self.put_with(put).map(|answer| answer.header.revision)
    }

    /// Like [`put`](Self::put), with all options.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn put_with(&self, put: Put<'_>) -> Result<Answer<PutReply>, Error> {
        self.with(|client| client.put_with(put))
    }

    /// Deletes `key`. Returns whether it existed.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.delete_with(Delete::key(key.as_ref())).map(|answer| answer.reply.deleted > 0)
    }

    /// Like [`delete`](Self::delete), with all options.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn delete_with(&self, delete: Delete<'_>) -> Result<Answer<DeleteReply>, Error> {
        self.with(|client| client.delete_with(delete))
    }

    /// Executes a prebuilt transaction.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put). A failed comparison is not an error.
    pub fn transaction(
        &self,
        transaction: &Transaction<'_>,
    ) -> Result<Answer<TransactionReply>, Error> {
        self.with(|client| client.transaction(transaction))
    }

    /// Lazily reads all key-value pairs under `prefix`, in key order and at a single revision.
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> Pairs {
        self.pairs(Range::prefix(prefix.as_ref()))
    }

    /// Like [`list`](Self::list), for any range.
    pub fn pairs(&self, range: Range) -> Pairs {
        Pairs { kv: self.clone(), next: Some(range), fetched: VecDeque::new() }
    }

    /// Reads a range in one request. The server's limits may truncate the result.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn range(&self, range: &Range) -> Result<Answer<RangeReply>, Error> {
        self.with(|client| client.range(range))
    }

    /// Returns the number of keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn count(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let mut range = Range::prefix(prefix.as_ref());
        range.options.count_only = true;
        self.range(&range).map(|answer| answer.reply.count)
    }

    /// Returns the current revision of the store, or a later one.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn revision(&self) -> Result<Revision, Error> {
        let mut range = Range::key(*b"\0");
        range.options.count_only = true;
        match self.range(&range) {
            // Every user may run an empty transaction, but not every server knows one.
            Err(error) if error.rpc_error() == Some(RpcError::NotPermitted) => self
                .with(|client| client.transaction(&Transaction::default()))
                .map(|it| it.header.revision),
            result => result.map(|answer| answer.header.revision),
        }
    }

    /// Returns the oldest revision that can still be read.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn oldest_revision(&self) -> Result<Revision, Error> {
        let mut range = Range::key(*b"\0");
        range.options.count_only = true;
        range.options.revision = Some(Revision::FRESH);
        match self.range(&range) {
            Ok(_) => Ok(Revision::FRESH),
            Err(Error::Server(kv_proto::Error::Compacted { compacted, .. })) => Ok(compacted),
            Err(error) => Err(error),
        }
    }

    /// Discards old revisions.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn compact(&self, compact: Compact) -> Result<Answer<CompactReply>, Error> {
        self.with(|client| client.compact(compact))
    }

    /// Grants, renews or revokes leases.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn change_leases(&self, command: &LeaseCommand) -> Result<Answer<LeaseReply>, Error> {
        self.with(|client| client.change_leases(command))
    }

    /// Queries leases.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. An unknown lease is not an error.
    pub fn query_leases(&self, query: LeaseQuery) -> Result<Answer<LeaseReply>, Error> {
        self.with(|client| client.query_leases(query))
    }
}

/// An iterator over the key-value pairs of a range. Stops after the first error.
#[derive(Debug)]
pub struct Pairs {
    kv: Kv,
    /// The next request, or `None` at the end.
    next: Option<Range>,
    fetched: VecDeque<KeyValue>,
}

impl Iterator for Pairs {
    type Item = Result<KeyValue, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.fetched.is_empty() {
            let range = self.next.take()?;
            match self.kv.range(&range) {
                Ok(answer) => {
                    self.next = answer.continuation(range);
                    self.fetched = answer.reply.kvs.into();
                }
                Err(error) => return Some(Err(error)),
            }
        }
        self.fetched.pop_front().map(Ok)
    }
}
