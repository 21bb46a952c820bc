//! A client for all threads of a program.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};

use kv_proto::{
    Compact, CompactReply, Delete, DeleteReply, Event, EventKind, KeyValue, LeaseChange,
    LeaseCommand, LeaseQuery, LeaseReply, Put, PutReply, Range, RangeReply, Revision, Transaction,
    TransactionReply, Watch,
};

use crate::client::{Answer, Client, Options};
use crate::error::Error;
use crate::lease::{Keeper, Lease};
use crate::outcome::{Settled, Unanswered};
use crate::shared::Connections;
use crate::txn::Txn;
use crate::watch::{Changes, Watcher};

/// A client that many threads use at the same time. Cloning it is cheap, and all clones share their
/// connections, one to each node that serves them.
///
/// A call blocks its thread until the answer has come, at most for the [timeout](Options::timeout).
/// Retries are as the [documentation of the crate](crate#retries) says.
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
    shared: Arc<Shared>,
    options: Options,
    /// Set within [`track`](Self::track).
    unanswered: Option<mpsc::Sender<Unanswered>>,
}

#[derive(Debug)]
struct Shared {
    clients: Mutex<Clients>,
    keeper: Keeper,
}

/// Clients of single threads. Each call borrows one.
#[derive(Debug)]
struct Clients {
    idle: Vec<Client>,
    /// Never connected. Knows what the last used client has learned, so that only one call has to
    /// look for a new leader.
    template: Client,
}

impl Kv {
    /// Creates a client for the cluster whose nodes serve clients at these addresses (`HOST:PORT`).
    /// One address is enough, because the client learns the others from it. Opens no connection
    /// yet.
    ///
    /// # Errors
    ///
    /// [`Error::BadEndpoint`] and [`Error::NoEndpoints`].
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::with_options(endpoints, Options::default())
    }

    /// As [`new`](Self::new), with options.
    ///
    /// # Errors
    ///
    /// As [`new`](Self::new).
    pub fn with_options(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self, Error> {
        let template = Client::new(endpoints, options)?.sharing(Arc::new(Connections::default()));
        let clients = Mutex::new(Clients { idle: Vec::new(), template });
        let shared = Arc::new(Shared { clients, keeper: Keeper::default() });
        Ok(Self { shared, options, unanswered: None })
    }

    /// Returns a clone whose calls have other options.
    #[must_use]
    pub fn and_options(&self, options: Options) -> Self {
        Self { options, ..self.clone() }
    }

    /// Returns the options.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Lends a [`Client`] that uses the shared connections, for calls that this type does not have.
    pub fn with<T>(&self, call: impl FnOnce(&mut Client) -> T) -> T {
        let mut client = {
            let mut clients = self.clients();
            let client = clients.idle.pop();
            let mut client = client.unwrap_or_else(|| clients.template.sibling());
            client.follow(&clients.template);
            client
        };
        client.set_options(self.options);
        // An earlier write of this client belongs to another caller.
        client.identities.in_doubt = None;
        let result = call(&mut client);
        if let Some(unanswered) = &self.unanswered
            && let Some(write) = client.take_unanswered()
        {
            // Fails if this clone has outlived `track`.
            let _ = unanswered.send(write);
        }
        let mut clients = self.clients();
        clients.template.follow(&client);
        clients.idle.push(client);
        result
    }

    /// Runs `calls`, and also returns those of their writes that got no answer in time. Ask for the
    /// [`outcome`](Self::outcome) of these when the cluster can be reached again.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use kv_client::Settled;
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// let (result, unanswered) = kv.track(|kv| kv.put("orders/17", "paid"));
    /// match unanswered.last() {
    ///     None => println!("stored at revision {}", result?),
    ///     Some(write) => match kv.outcome(write)? {
    ///         Settled::Applied(answer) => println!("stored at {}", answer.header.revision),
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

    /// Asks what became of a write. If it has not been applied yet, it never will be.
    ///
    /// # Errors
    ///
    /// As [`Client::outcome`].
    pub fn outcome(&self, write: &Unanswered) -> Result<Settled, Error> {
        self.with(|client| client.outcome(write))
    }

    /// Reads the pair at `key`, linearizably.
    ///
    /// # Errors
    ///
    /// [`Error`]. A missing key is no error.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.with(|client| client.get(key.as_ref())).map(|answer| answer.reply)
    }

    /// Stores `value` at `key`. Returns the revision of the change.
    ///
    /// # Errors
    ///
    /// [`Error`]. Its [`outcome`](Error::outcome) tells whether the write may have been applied.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Revision, Error> {
        let put = Put::new(key.as_ref(), value.as_ref());
        self.put_with(put).map(|answer| answer.header.revision)
    }

    /// As [`put`](Self::put). The key is deleted when the lease ends.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put), and [`LeaseNotFound`](kv_proto::Error::LeaseNotFound).
    pub fn put_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &Lease,
    ) -> Result<Revision, Error> {
        let lease = LeaseChange::Attach(lease.id());
        let put = Put { lease, ..Put::new(key.as_ref(), value.as_ref()) };
        self.put_with(put).map(|answer| answer.header.revision)
    }

    /// As [`put`](Self::put), with all options.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn put_with(&self, put: Put<'_>) -> Result<Answer<PutReply>, Error> {
        self.with(|client| client.put_with(put))
    }

    /// Deletes `key`. Returns whether it existed.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.delete_with(Delete::key(key.as_ref())).map(|answer| answer.reply.deleted > 0)
    }

    /// As [`delete`](Self::delete), with all options.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn delete_with(&self, delete: Delete<'_>) -> Result<Answer<DeleteReply>, Error> {
        self.with(|client| client.delete_with(delete))
    }

    /// Begins a transaction: comparisons, and the operations that depend on them, as one change.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// let answer = kv
    ///     .txn()
    ///     .if_missing("owner")
    ///     .put("owner", "me")
    ///     .otherwise()
    ///     .get("owner")
    ///     .commit()?;
    /// println!("it is mine: {}", answer.reply.succeeded);
    /// # Ok(())
    /// # }
    /// ```
    pub fn txn(&self) -> Txn<'_> {
        Txn::new(self)
    }

    /// Carries out a transaction that was built elsewhere.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put). A comparison that does not hold is no error.
    pub fn transaction(
        &self,
        transaction: &Transaction<'_>,
    ) -> Result<Answer<TransactionReply>, Error> {
        self.with(|client| client.transaction(transaction))
    }

    /// Reads every pair whose key begins with `prefix`, in the order of the keys and at one
    /// revision. Fetches the next pairs when they are needed.
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> Pairs {
        self.pairs(Range::prefix(prefix.as_ref()))
    }

    /// As [`list`](Self::list), for any range.
    pub fn pairs(&self, range: Range) -> Pairs {
        Pairs { kv: self.clone(), next: Some(range), fetched: VecDeque::new() }
    }

    /// Reads a range once. The server's limits can truncate the answer.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn range(&self, range: &Range) -> Result<Answer<RangeReply>, Error> {
        self.with(|client| client.range(range))
    }

    /// Returns the number of keys that begin with `prefix`.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn count(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let mut range = Range::prefix(prefix.as_ref());
        range.options.count_only = true;
        self.range(&range).map(|answer| answer.reply.count)
    }

    /// Returns the current revision of the store, or a later one.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn revision(&self) -> Result<Revision, Error> {
        let mut range = Range::key(*b"\0");
        range.options.count_only = true;
        self.range(&range).map(|answer| answer.header.revision)
    }

    /// Returns the oldest revision that can still be read.
    ///
    /// # Errors
    ///
    /// [`Error`].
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
    /// As [`put`](Self::put).
    pub fn compact(&self, compact: Compact) -> Result<Answer<CompactReply>, Error> {
        self.with(|client| client.compact(compact))
    }

    /// Creates a lease that lives for `ttl` after this program has stopped or lost contact. Until
    /// then it is renewed in the background.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn lease(&self, ttl: std::time::Duration) -> Result<Lease, Error> {
        Lease::grant(self, ttl)
    }

    /// Creates, renews or ends leases.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn change_leases(&self, command: &LeaseCommand) -> Result<Answer<LeaseReply>, Error> {
        self.with(|client| client.change_leases(command))
    }

    /// Asks about leases.
    ///
    /// # Errors
    ///
    /// [`Error`]. An unknown lease is no error.
    pub fn query_leases(&self, query: LeaseQuery) -> Result<Answer<LeaseReply>, Error> {
        self.with(|client| client.query_leases(query))
    }

    /// Reports every change of some keys, from now on or from a given revision on.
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
    /// [`Error`].
    pub fn watch(&self, watch: Watch) -> Result<Watcher, Error> {
        Watcher::start(self, watch)
    }

    /// Reports the keys as they are now, as if they were put, and then every change.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn follow(
        &self,
        watch: Watch,
    ) -> Result<impl Iterator<Item = Result<Event, Error>> + use<>, Error> {
        let revision = self.revision()?;
        let mut range = Range::new(watch.key.clone(), watch.range_end.clone());
        range.options.revision = Some(revision);
        let present = self.pairs(range).map(|pair| Ok(Event::new(EventKind::Put, pair?, None)));
        Ok(present.chain(self.watch(watch.from_revision(revision.next()))?))
    }

    /// Returns the changes that a watch would report up to now, and then ends.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn changes(&self, watch: Watch) -> Result<Changes, Error> {
        let last = self.revision()?;
        Ok(Changes::new(Watcher::start(self, watch)?, last))
    }

    pub(crate) fn keeper(&self) -> &Keeper {
        &self.shared.keeper
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        // No code panics while it holds the lock.
        self.shared.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The pairs of a range, one after the other. Ends after the last pair or the first error.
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
