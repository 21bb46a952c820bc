//! Locks, elections and other coordination primitives built on leases, transactions and watches.
//!
//! 1. Each waiter creates a key attached to its lease: `NAME/` followed by the lease ID in hex.
//!    Waiters are served in creation order. etcd's clients use the same keys, so their locks and
//!    this crate's are mutually exclusive. Other keys under `NAME/` are ignored here, but they
//!    block etcd's clients.
//! 2. Each waiter watches only the preceding key, so a release wakes only one of them.
//! 3. The key's create revision is the fencing token, which increases with each holder. A holder
//!    that was paused for too long may still believe that it holds the lock, so the protected
//!    resource should reject tokens lower than the highest it has seen. To fence a write to this
//!    store, use a transaction with [`Held::compare`].
//! 4. A holder watches its own key, so it notices a deletion or a revocation immediately. A loss
//!    that was reported is final.
//! 5. A waiter outlasts outages. If its key is gone afterwards, it rejoins at the end of the queue.
//! 6. Every wait can have a deadline, and failed requests are retried with exponential backoff.
//!
//! The examples use [`Kv`](crate::Kv). [`AsyncKv`](crate::AsyncKv) has the same recipes.
//!
//! # Leader election
//!
//! ```
//! # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
//! # use std::time::Duration;
//! # use kv_client::{Error, Kv, kv_proto::*, recipes::Wait};
//! # fn main() -> Result<(), Error> {
//! # let server = fake::Fake::real_store();
//! # let kv = Kv::new([server.address.as_str()])?;
//! let leadership = kv.election("scheduler").campaign("10.0.0.7:80", Duration::from_secs(10))?;
//! while leadership.held().is_held() {
//!     // Do the leader's work.
//! #   break;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # A job that runs on one machine at a time
//!
//! ```
//! # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
//! # use std::time::Duration;
//! # use kv_client::{Error, Kv, kv_proto::*, recipes::Wait};
//! # fn main() -> Result<(), Error> {
//! # let server = fake::Fake::real_store();
//! # let kv = Kv::new([server.address.as_str()])?;
//! let no_wait = Wait::at_most(Duration::ZERO);
//! if let Some(lock) = kv.lock_with("jobs/nightly", Duration::from_secs(10), &no_wait)? {
//!     // Do the work, then write the result only if the lock is still held.
//!     let answer = kv.txn().compare(lock.compare()).put("report", "42").commit()?;
//!     if !answer.reply.succeeded {
//!         eprintln!("the lock was lost, so the report was not written");
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Reloading configuration
//!
//! ```
//! # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
//! # use std::time::Duration;
//! # use kv_client::{Error, Kv, kv_proto::*, recipes::Wait};
//! # fn main() -> Result<(), Error> {
//! # let server = fake::Fake::real_store();
//! # let kv = Kv::new([server.address.as_str()])?;
//! # kv.put("config/web", "workers = 4")?;
//! for event in kv.follow(Watch::key("config/web"))? {
//!     let event = event?;
//!     // A deletion has an empty value, which is not a configuration.
//!     if event.kind == EventKind::Put {
//!         println!("{}", String::from_utf8_lossy(&event.kv.value));
//!     }
//! #   break;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Service discovery
//!
//! ```
//! # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
//! # use std::time::Duration;
//! # use kv_client::{Error, Kv, kv_proto::*, recipes::Wait};
//! # fn main() -> Result<(), Error> {
//! # let server = fake::Fake::real_store();
//! # let kv = Kv::new([server.address.as_str()])?;
//! # use std::collections::BTreeSet;
//! # use kv_client::Update;
//! // Each instance registers a key that exists as long as the instance does.
//! let lease = kv.lease(Duration::from_secs(10))?;
//! kv.put_leased("services/web/10.0.0.7:80", "", &lease)?;
//! // The others follow these keys.
//! let mut instances = BTreeSet::new();
//! for update in kv.follow_updates(Watch::prefix(b"services/web/"))? {
//!     match update? {
//!         Update::Listed { pairs, .. } => {
//!             instances = pairs.into_iter().map(|pair| pair.key).collect();
//!         }
//!         Update::Changed(it) if it.kind == EventKind::Put => _ = instances.insert(it.kv.key),
//!         Update::Changed(it) => _ = instances.remove(&it.kv.key),
//!         _ => {}
//!     }
//! #   break;
//! }
//! # assert_eq!(instances.len(), 1);
//! # Ok(())
//! # }
//! ```
//!
//! # A queue
//!
//! ```
//! # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
//! # use std::time::Duration;
//! # use kv_client::{Error, Kv, kv_proto::*, recipes::Wait};
//! # fn main() -> Result<(), Error> {
//! # let server = fake::Fake::real_store();
//! # let kv = Kv::new([server.address.as_str()])?;
//! /// Takes the oldest job, or waits for one. Each job goes to exactly one client.
//! fn take(kv: &Kv) -> Result<KeyValue, Error> {
//!     let mut oldest = Range::prefix(b"queue/");
//!     oldest.options.sort_by = SortBy::CreateRevision;
//!     oldest.options.limit = Some(1);
//!     loop {
//!         let answer = kv.range(&oldest)?;
//!         if let Some(job) = answer.reply.kvs.first() {
//!             let taken = kv.txn().if_unchanged(&job.key, job.mod_revision).delete(&job.key);
//!             if taken.commit()?.reply.succeeded {
//!                 return Ok(job.clone());
//!             }
//!         } else {
//!             let later = answer.header.revision.next();
//!             kv.watch(Watch::prefix(b"queue/").from_revision(later))?.next().transpose()?;
//!         }
//!     }
//! }
//!
//! kv.put("queue/b", "first")?;
//! kv.put("queue/a", "second")?;
//! assert_eq!(&*take(&kv)?.value, b"first");
//! # Ok(())
//! # }
//! ```
//!
//! # A migration that runs once
//!
//! ```
//! # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
//! # use std::time::Duration;
//! # use kv_client::{Error, Kv, kv_proto::*, recipes::Wait};
//! # fn main() -> Result<(), Error> {
//! # let server = fake::Fake::real_store();
//! # let kv = Kv::new([server.address.as_str()])?;
//! let lock = kv.lock("migration", Duration::from_secs(10))?;
//! if kv.get("schema/7")?.is_none() {
//!     // Migrate. If this process is interrupted, the next one starts over.
//!     let done = kv.txn().compare(lock.compare()).put("schema/7", "done").commit()?;
//!     assert!(done.reply.succeeded, "another program has taken over");
//! }
//! # Ok(())
//! # }
//! ```

mod barrier;
mod counter;
mod election;
mod held;
mod lock;
mod monitor;
mod queue;
mod wait;

pub use barrier::{AsyncBarrier, Barrier};
pub use counter::{AsyncCounter, Counter};
pub use election::{AsyncElection, Election, Leader, Leadership, Observer};
pub use held::Held;
pub use wait::Wait;
