//! The asynchronous client.
//!
//! [`AsyncKv`] has the calls, transactions and recipes of [`Kv`](crate::Kv) as `Send` futures and
//! streams. They need no particular executor, and occupy no thread while they wait: the thread that
//! reads the connection wakes them.
//!
//! ```no_run
//! # use std::time::Duration;
//! # async fn do_the_work() {}
//! # async fn example(kv: kv_client::AsyncKv) -> Result<(), kv_client::Error> {
//! let lock = kv.lock("jobs/nightly", Duration::from_secs(10)).await?;
//! tokio::select! {
//!     () = do_the_work() => lock.release_async().await?,
//!     () = lock.lost() => eprintln!("another client may hold the lock now"),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Cancellation
//!
//! | dropped | effect |
//! | --- | --- |
//! | a call | It is not retried, and not sent if it is still queued. |
//! | a wait for a lock or a leadership | The waiter leaves the queue. |
//! | a wait for the next item of a stream | No item is lost. |
//! | a watch | It is cancelled at the server. |
//! | a lease, a lock or a leadership | It is revoked in the background, so dropping never blocks. |
//!
//! A cancelled write that was already sent may be applied. [`AsyncKv::track`] finds out.
//!
//! A process that exits does not wait for the background. To hand a lock over before that, call
//! [`release_async`](crate::Held::release_async), or the others may have to wait for its TTL.
//!
//! # Guards
//!
//! Both forms of the client return the same [`Lease`](crate::Lease), [`Held`](crate::Held) and
//! [`Leadership`](crate::Leadership). In a task, use the methods on the right.
//!
//! | blocking | asynchronous |
//! | --- | --- |
//! | `wait_for_end`, `wait_for_loss` | `expired`, `lost` |
//! | `revoke`, `release`, `announce`, `resign` | the same with `_async` |

pub use crate::async_kv::AsyncKv;
pub use crate::watch::AsyncWatcher;
