//! [`Kv`]: a thread-safe, blocking client.

use kv_proto::{
    Compact, CompactReply, Delete, DeleteReply, KeyValue, LeaseCommand, LeaseQuery, LeaseReply,
    Put, PutReply, Range, RangeReply, Revision, Transaction,
};

use crate::answer::{Answer, TransactionAnswer};
use crate::async_kv::AsyncKv;
use crate::background::block_on;
use crate::client::Client;
use crate::config::{Config, Options};
use crate::error::Error;
use crate::resolve::{Resolution, Unanswered};
use crate::stream::ResultStream;

/// A thread-safe client. Clones are cheap and share one connection to each node in use.
///
/// Calls block for up to the [timeout](Options::timeout), including [retries](crate#retries).
/// [`AsyncKv`] has the same calls as futures.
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
pub struct Kv(pub(crate) AsyncKv);

impl From<AsyncKv> for Kv {
    fn from(mut kv: AsyncKv) -> Self {
        kv.is_blocking = true;
        Self(kv)
    }
}

impl From<Kv> for AsyncKv {
    fn from(Kv(mut kv): Kv) -> Self {
        kv.is_blocking = false;
        kv
    }
}

#[cfg(feature = "async")]
impl AsyncKv {
    /// Runs a closure with the blocking client, on the thread pool of the `blocking` crate. This is
    /// the way to the administrative calls of [`Client`]. It needs the `async` feature.
    ///
    /// The closure occupies one of up to 500 threads, and is not cancelled once it has started.
    ///
    /// ```no_run
    /// # async fn example(kv: kv_client::AsyncKv) -> Result<(), kv_client::Error> {
    /// let status = kv.run(|kv| kv.with(|client| client.cluster_status())).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run<T: Send + 'static>(&self, calls: impl FnOnce(&Kv) -> T + Send + 'static) -> T {
        use crate::async_kv::IS_IN_RUN;
        let kv = Kv(self.clone());
        blocking::unblock(move || {
            IS_IN_RUN.set(true);
            let result = calls(&kv);
            IS_IN_RUN.set(false);
            result
        })
        .await
    }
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
        AsyncKv::with_config(endpoints, config).map(Self::from)
    }

    /// Returns a clone that uses different options.
    #[must_use]
    pub fn and_options(&self, options: Options) -> Self {
        Self(self.0.and_options(options))
    }

    /// Returns the options.
    pub fn options(&self) -> &Options {
        self.0.options()
    }

    /// Returns a clone that sees only the keys under `prefix`, without that prefix. This applies to
    /// every call, transaction, watch and recipe, and namespaces can be nested.
    ///
    /// Revisions, compaction and lease IDs still belong to the whole store, and an import is
    /// rejected. A namespace is a convenience: to restrict a client, give its user a role.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// kv.namespace("shop/").put("colour", "green")?;
    /// assert!(kv.get("shop/colour")?.is_some());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn namespace(&self, prefix: impl AsRef<[u8]>) -> Self {
        Self(self.0.namespace(prefix))
    }

    /// Lends a [`Client`] on the shared connections, for operations that this type lacks.
    pub fn with<T>(&self, call: impl FnOnce(&mut Client) -> T) -> T {
        call(&mut Client { session: self.0.session() })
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
        let (kv, unanswered) = self.0.tracked();
        let result = calls(&Self(kv));
        (result, unanswered.try_iter().collect())
    }

    /// Returns the outcome of a write. If it has not been applied yet, it never will be.
    ///
    /// # Errors
    ///
    /// Same as [`Client::resolve`].
    pub fn resolve(&self, write: &Unanswered) -> Result<Resolution, Error> {
        block_on(self.0.resolve(write))
    }

    /// Reads the key-value pair at `key` with linearizable consistency.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. A missing key is not an error.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        block_on(self.0.get(key.as_ref()))
    }

    /// Stores `value` at `key`. Returns the revision of the change.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. [`Error::outcome`] tells whether the write may have applied.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision, Error> {
        block_on(self.0.put(key.as_ref(), value.as_ref()))
    }

    /// Like [`put`](Self::put), with all options.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn put_with(&self, put: Put<'_>) -> Result<Answer<PutReply>, Error> {
        block_on(self.0.put_with(put))
    }

    /// Deletes `key`. Returns whether it existed.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        block_on(self.0.delete(key.as_ref()))
    }

    /// Like [`delete`](Self::delete), with all options.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn delete_with(&self, delete: Delete<'_>) -> Result<Answer<DeleteReply>, Error> {
        block_on(self.0.delete_with(delete))
    }

    /// Executes a prebuilt transaction.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put). A failed comparison is not an error.
    pub fn transaction(&self, transaction: &Transaction<'_>) -> Result<TransactionAnswer, Error> {
        block_on(self.0.transaction(transaction))
    }

    /// Lazily reads all key-value pairs under `prefix`, in key order and at a single revision.
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> Pairs {
        Pairs(self.0.list(prefix))
    }

    /// Like [`list`](Self::list), for any range. It yields every pair, or ends with an error.
    /// [`Pages`](crate::Pages) says what a `limit` means, and when pairs are sorted in memory.
    pub fn pairs(&self, range: Range) -> Pairs {
        Pairs(self.0.pairs(range))
    }

    /// Reads a range in one request. The server's limits may truncate the result.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn range(&self, range: &Range) -> Result<Answer<RangeReply>, Error> {
        block_on(self.0.range(range))
    }

    /// Returns the number of keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn count(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        block_on(self.0.count(prefix))
    }

    /// Returns the current revision of the store, or a later one.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn revision(&self) -> Result<Revision, Error> {
        block_on(self.0.revision())
    }

    /// Returns the oldest revision that can still be read.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn oldest_revision(&self) -> Result<Revision, Error> {
        block_on(self.0.oldest_revision())
    }

    /// Discards old revisions.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn compact(&self, compact: Compact) -> Result<Answer<CompactReply>, Error> {
        block_on(self.0.compact(compact))
    }

    /// Grants, renews or revokes leases.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn change_leases(&self, command: &LeaseCommand) -> Result<Answer<LeaseReply>, Error> {
        block_on(self.0.change_leases(command))
    }

    /// Queries leases.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. An unknown lease is not an error.
    pub fn query_leases(&self, query: LeaseQuery) -> Result<Answer<LeaseReply>, Error> {
        block_on(self.0.query_leases(query))
    }
}

/// An iterator over the key-value pairs of a range. Stops after the first error.
#[derive(Debug)]
pub struct Pairs(ResultStream<KeyValue>);

impl Iterator for Pairs {
    type Item = Result<KeyValue, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.blocking_recv()
    }
}
