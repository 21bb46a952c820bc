//! [`Update`]s: what a local copy of some keys needs to stay current, whatever is compacted.

use std::iter;
use std::time::Duration;

use futures_lite::{StreamExt, stream};
use kv_proto::{Event, KeyValue, Range, Revision, RpcError, Watch};
use log::debug;
use pacing::Backoff;

use crate::async_kv::AsyncKv;
use crate::background::{block_on, sleep};
use crate::error::Error;
use crate::kv::Kv;
use crate::stream::ResultStream;
use crate::watch::AsyncWatcher;

/// The pause before a listing is retried. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// An item of [`Kv::follow_updates`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// A complete listing, which replaces everything before it. It may be empty.
    #[non_exhaustive]
    Listed {
        /// All pairs, in key order.
        pairs: Vec<KeyValue>,
        /// The revision at which they were read.
        revision: Revision,
    },
    /// The next change.
    Changed(Event),
}

impl Kv {
    /// Like [`follow`](Self::follow), for a local cache. The first item is the complete listing. If
    /// a compaction discards changes before they are delivered, a new listing follows instead of an
    /// error. Outages are waited out, so only a permanent error ends it, such as a denial.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use std::collections::BTreeMap;
    /// # use kv_client::{EventKind, Update, Watch};
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// # kv.put("config/colour", "green")?;
    /// let mut cache = BTreeMap::new();
    /// for update in kv.follow_updates(Watch::prefix(b"config/"))? {
    ///     match update? {
    ///         Update::Listed { pairs, .. } => {
    ///             cache = pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
    ///         }
    ///         Update::Changed(it) if it.kind == EventKind::Delete => _ = cache.remove(&it.kv.key),
    ///         Update::Changed(it) => _ = cache.insert(it.kv.key, it.kv.value),
    ///         _ => {}
    ///     }
    /// #   break;
    /// }
    /// # assert_eq!(cache.len(), 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if the cluster cannot be reached at the start.
    pub fn follow_updates(
        &self,
        watch: Watch,
    ) -> Result<impl Iterator<Item = Result<Update, Error>> + use<>, Error> {
        let mut updates = block_on(self.0.follow_updates(watch))?;
        Ok(iter::from_fn(move || updates.blocking_recv()))
    }
}

#[expect(clippy::missing_errors_doc, reason = "those of the blocking form")]
impl AsyncKv {
    /// Yields complete listings and the changes between them. See [`Kv::follow_updates`].
    pub async fn follow_updates(&self, mut watch: Watch) -> Result<ResultStream<Update>, Error> {
        // A wrong address must not look like an outage.
        self.revision().await?;

        watch.options.from = None;
        let start = (self.clone(), watch, None::<AsyncWatcher>);
        Ok(ResultStream::new(stream::try_unfold(start, |(kv, watch, watcher)| async move {
            if let Some(mut watcher) = watcher {
                match watcher.try_next().await {
                    Ok(Some(event)) => {
                        return Ok(Some((Update::Changed(event), (kv, watch, Some(watcher)))));
                    }
                    Err(error) if !is_compacted(&error) => return Err(error),
                    Ok(None) | Err(_) => {}
                }
            }

            // This is the first item, or a compaction has overtaken the watch.
            let (listed, watcher) = kv.list_until_done(&watch).await?;
            Ok(Some((listed, (kv, watch, Some(watcher)))))
        })))
    }

    async fn list_until_done(&self, watch: &Watch) -> Result<(Update, AsyncWatcher), Error> {
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        loop {
            match self.list_and_watch(watch).await {
                Err(error) if error.is_temporary() || is_compacted(&error) => {
                    debug!("cannot list the followed keys, retrying: {error}");
                    sleep(backoff.next_wait()).await;
                }
                result => return result,
            }
        }
    }

    async fn list_and_watch(&self, watch: &Watch) -> Result<(Update, AsyncWatcher), Error> {
        let revision = self.revision().await?;
        // The watch starts first, so that a compaction during a long listing does not overtake it.
        let watcher = self.watch_after(watch.clone(), revision);

        let mut range = Range::new(watch.key.clone(), watch.range_end.clone());
        range.options.revision = Some(revision);
        let pairs = self.pairs(range).try_collect().await?;
        Ok((Update::Listed { pairs, revision }, watcher))
    }
}

fn is_compacted(error: &Error) -> bool {
    matches!(error, Error::Server(RpcError::Compacted { .. }))
}
