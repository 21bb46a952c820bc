//! [`AsyncKv`]: a client whose calls are futures. `Kv` blocks on the same futures.

use std::cell::Cell;
use std::sync::{Arc, mpsc};
use std::vec;

use futures_lite::stream;
use kv_proto::{
    Compact, CompactReply, Delete, DeleteReply, KeyValue, LeaseCommand, LeaseQuery, LeaseReply,
    Put, PutReply, Range, RangeReply, Revision, RpcError, Transaction,
};

use crate::answer::{Answer, TransactionAnswer};
use crate::config::{Config, Options};
use crate::counter_locks::CounterLocks;
use crate::error::Error;
use crate::keeper::Keeper;
use crate::namespace::Namespace;
use crate::pages::Pager;
use crate::resolve::{Resolution, Unanswered};
use crate::session::Session;
use crate::shared::SharedCluster;
use crate::stream::ResultStream;
use crate::watches::Watches;

/// The asynchronous form of [`Kv`](crate::Kv), for any executor. Clones are cheap, and share their
/// connections. [`From`] converts between the two forms, which then share them too.
///
/// Each call ends within the [timeout](Options::timeout), and dropping its future
/// [cancels it](crate::asynchronous#cancellation).
///
/// ```
/// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
/// use kv_client::AsyncKv;
///
/// # fn main() -> Result<(), kv_client::Error> {
/// # let server = fake::Fake::real_store();
/// # futures_lite::future::block_on(async {
/// let kv = AsyncKv::new(["10.0.0.1:9080"])?;
/// # let kv = AsyncKv::new([server.address.as_str()])?;
/// kv.put("colour", "green").await?;
/// assert_eq!(&*kv.get("colour").await?.expect("it exists").value, b"green");
/// # Ok(())
/// # })
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncKv {
    pub(crate) parts: Arc<Parts>,
    options: Options,
    pub(crate) namespace: Namespace,
    /// Set within [`track`](Self::track).
    tracker: Option<mpsc::Sender<Unanswered>>,
    /// Whether the application uses this client through a `Kv`.
    pub(crate) is_blocking: bool,
}

/// What all clones share.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) shared: Arc<SharedCluster>,
    pub(crate) keeper: Arc<Keeper>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) counter_locks: CounterLocks,
}

thread_local! {
    /// Whether this thread runs a closure of `AsyncKv::run`. Its guards may be dropped there, where
    /// they should block as usual, or be returned to a task, where they must not.
    pub(crate) static IS_IN_RUN: Cell<bool> = const { Cell::new(false) };
}

/// Each method has the meaning and the errors of the one with the same name in [`Kv`](crate::Kv).
#[expect(clippy::missing_errors_doc, reason = "stated once for all")]
impl AsyncKv {
    /// Creates a client from the nodes' client addresses (`HOST:PORT`), without connecting.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::with_options(endpoints, Options::default())
    }

    /// Like [`new`](Self::new), with options.
    pub fn with_options(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self, Error> {
        Self::with_config(endpoints, options.into())
    }

    /// Like [`new`](Self::new), with a full configuration.
    pub fn with_config(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        config: Config,
    ) -> Result<Self, Error> {
        let options = Options { timeout: config.timeout };
        let shared = SharedCluster::new(endpoints, config)?;
        let parts = Arc::new(Parts {
            keeper: Keeper::new(Arc::clone(&shared)),
            watches: Watches::new(Arc::clone(&shared)),
            counter_locks: CounterLocks::default(),
            shared,
        });

        let namespace = Namespace::default();
        Ok(Self { parts, options, namespace, tracker: None, is_blocking: false })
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

    /// Returns a clone that sees only the keys under `prefix`, without that prefix.
    #[must_use]
    pub fn namespace(&self, prefix: impl AsRef<[u8]>) -> Self {
        Self { namespace: self.namespace.join(prefix.as_ref()), ..self.clone() }
    }

    /// Runs `calls` and also returns the writes among them that timed out or were cancelled before
    /// their response. Pass these to [`resolve`](Self::resolve).
    pub async fn track<F: Future>(
        &self,
        calls: impl FnOnce(Self) -> F,
    ) -> (F::Output, Vec<Unanswered>) {
        let (kv, unanswered) = self.tracked();
        let result = calls(kv).await;
        (result, unanswered.try_iter().collect())
    }

    /// Returns the outcome of a write. If it has not been applied yet, it never will be.
    pub async fn resolve(&self, write: &Unanswered) -> Result<Resolution, Error> {
        self.session().resolve(write).await
    }

    /// Reads the key-value pair at `key` with linearizable consistency.
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KeyValue>, Error> {
        let key = key.into();
        self.session().get(&key).await.map(|response| response.reply)
    }

    /// Stores `value` at `key`. Returns the revision of the change.
    pub async fn put(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> Result<Revision, Error> {
        let key = key.into();
        let value = value.into();
        self.put_with(Put::new(&key, &value)).await.map(|response| response.header.revision)
    }

    /// Like [`put`](Self::put), with all options.
    pub async fn put_with(&self, put: Put<'_>) -> Result<Answer<PutReply>, Error> {
        self.session().put(put).await
    }

    /// Deletes `key`. Returns whether it existed.
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, Error> {
        let key = key.into();
        self.delete_with(Delete::key(&key)).await.map(|response| response.reply.deleted > 0)
    }

    /// Like [`delete`](Self::delete), with all options.
    pub async fn delete_with(&self, delete: Delete<'_>) -> Result<Answer<DeleteReply>, Error> {
        self.session().delete(delete).await
    }

    /// Executes a prebuilt transaction.
    pub async fn transaction(
        &self,
        transaction: &Transaction<'_>,
    ) -> Result<TransactionAnswer, Error> {
        self.session().transaction(transaction).await
    }

    /// Lazily reads all key-value pairs under `prefix`, in key order and at a single revision.
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> ResultStream<KeyValue> {
        self.pairs(Range::prefix(prefix.as_ref()))
    }

    /// Like [`list`](Self::list), for any range. See [`Kv::pairs`](crate::Kv::pairs).
    pub fn pairs(&self, range: Range) -> ResultStream<KeyValue> {
        let start = (self.clone(), Pager::At(range), vec::IntoIter::default());
        ResultStream::new(stream::try_unfold(start, |(kv, mut pager, mut page)| async move {
            loop {
                if let Some(pair) = page.next() {
                    return Ok(Some((pair, (kv, pager, page))));
                }

                let Some(response) = pager.next(&mut kv.session()).await? else { return Ok(None) };
                page = response.reply.kvs.into_iter();
            }
        }))
    }

    /// Reads a range in one request. The server's limits may truncate the result.
    pub async fn range(&self, range: &Range) -> Result<Answer<RangeReply>, Error> {
        self.session().range(range).await
    }

    /// Returns the number of keys that begin with `prefix`.
    pub async fn count(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let mut range = Range::prefix(prefix.as_ref());
        range.options.count_only = true;
        self.range(&range).await.map(|response| response.reply.count)
    }

    /// Returns the current revision of the store, or a later one.
    pub async fn revision(&self) -> Result<Revision, Error> {
        // The key is arbitrary: only the header of the response matters.
        let mut range = Range::key(*b"\0");
        range.options.count_only = true;

        match self.range(&range).await {
            // Every user may run an empty transaction. It is only the second choice, because the
            // metrics would count a transaction for each new watch.
            Err(Error::Server(RpcError::NotPermitted)) => self
                .transaction(&Transaction::default())
                .await
                .map(|response| response.header.revision),
            result => result.map(|response| response.header.revision),
        }
    }

    /// Returns the oldest revision that can still be read.
    pub async fn oldest_revision(&self) -> Result<Revision, Error> {
        // A read at the first revision either succeeds, or fails with the compacted revision.
        let mut range = Range::key(*b"\0");
        range.options.count_only = true;
        range.options.revision = Some(Revision::FRESH);

        match self.range(&range).await {
            Ok(_) => Ok(Revision::FRESH),
            Err(Error::Server(RpcError::Compacted { compacted, .. })) => Ok(compacted),
            Err(error) => Err(error),
        }
    }

    /// Discards old revisions.
    pub async fn compact(&self, compact: Compact) -> Result<Answer<CompactReply>, Error> {
        self.session().compact(compact).await
    }

    /// Grants, renews or revokes leases.
    pub async fn change_leases(&self, command: &LeaseCommand) -> Result<Answer<LeaseReply>, Error> {
        self.session().change_leases(command).await
    }

    /// Queries leases.
    pub async fn query_leases(&self, query: LeaseQuery) -> Result<Answer<LeaseReply>, Error> {
        self.session().query_leases(query).await
    }

    /// Creates the session for one call.
    pub(crate) fn session(&self) -> Session {
        let mut session = Session::new(Arc::clone(&self.parts.shared), self.options);
        session.namespace = self.namespace.clone();
        session.tracker.clone_from(&self.tracker);
        session
    }

    /// Returns a clone whose writes are sent to the receiver if their outcome remains unknown.
    pub(crate) fn tracked(&self) -> (Self, mpsc::Receiver<Unanswered>) {
        let (sender, unanswered) = mpsc::channel();
        (Self { tracker: Some(sender), ..self.clone() }, unanswered)
    }
}
