//! Reads records from the segments, on any thread.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kv_proto::Bytes;

use super::chores::Chores;
use super::listeners::Listeners;
use super::queue::Queue;
use super::read_cache::ReadCache;
use super::record::{Record, StoredPut};
use super::segment::Run;
use super::shared_values::SharedValues;
use super::view::View;
use crate::error::StoreError;

/// The maximum size of neighbouring records that are read together.
const RUN_BYTES: usize = 256 << 10;

/// A read that takes this long has probably missed the page cache. No result depends on that guess.
const DEVICE_READ_TIME: Duration = Duration::from_micros(50);

/// Everything that the threads of a store share.
#[derive(Debug)]
pub(crate) struct Sources {
    /// The last commit.
    view: Mutex<Arc<View>>,
    /// The records that are in memory.
    pub(crate) queue: Queue,
    pub(crate) listeners: Listeners,
    pub(crate) chores: Chores,
    pub(super) shared_values: SharedValues,
    /// Values that were read before.
    pub(super) read: ReadCache,
}

impl Sources {
    pub(super) fn new(view: Arc<View>, queue: Queue, read: ReadCache) -> Self {
        Self {
            view: Mutex::new(view),
            queue,
            listeners: Listeners::default(),
            chores: Chores::default(),
            shared_values: SharedValues::default(),
            read,
        }
    }

    /// Returns the files as they are now.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn publish(&self, view: Arc<View>) {
        let old =
            std::mem::replace(&mut *self.view.lock().unwrap_or_else(PoisonError::into_inner), view);
        // Outside the lock: closing a removed file takes a while.
        drop(old);
    }

    /// Returns a value of an earlier entry if it is in memory.
    pub(super) fn in_memory(&self, seq: u64) -> Option<Bytes> {
        // The queue shares its large values by itself. A weak reference in `shared_values` would
        // keep their memory allocated after their eviction.
        if let Some(value) = self.queue.recent(seq) {
            return Some(value);
        }

        self.shared_values.get(seq).or_else(|| {
            let value = self.read.get(seq)?;
            self.shared_values.insert(seq, &value);
            Some(value)
        })
    }

    /// Ends the store. Returns its first error, which is the cause of all later ones.
    pub(crate) fn fail(&self, error: StoreError) -> StoreError {
        // An I/O error makes the state suspect too, since that is how a disk reports a bad sector.
        // If the mark cannot be written, the next process has to find the damage by itself.
        if !error.is_full() {
            let _ = self.view().manifest.set_suspect(true);
        }
        self.queue.fail(error)
    }
}

/// Reads records as the files had them when this was created. It should not be kept for long: see
/// [`View`].
#[derive(Debug)]
pub(crate) struct Reader {
    sources: Arc<Sources>,
    view: Arc<View>,
    /// The records of the last read.
    run: Run,
    has_waited: bool,
}

impl Reader {
    pub(crate) fn new(sources: &Arc<Sources>) -> Self {
        Self {
            sources: Arc::clone(sources),
            view: sources.view(),
            run: Run::default(),
            has_waited: false,
        }
    }

    /// Announces the next reads. Those of neighbours then share a system call.
    pub(crate) fn expect(&mut self, seqs: impl Iterator<Item = u64>) -> Result<(), StoreError> {
        let mut seqs = seqs.peekable();
        if seqs.peek().is_none_or(|seq| self.run.get(*seq).is_some()) {
            return Ok(());
        }

        let began = Instant::now();
        let read = self.view.read(seqs, RUN_BYTES, &mut self.run);
        self.has_waited |= began.elapsed() >= DEVICE_READ_TIME;
        read.map_err(|error| self.sources.fail(error))
    }

    /// Returns whether a read since the last call seems to have waited for the device.
    pub(crate) fn take_waited(&mut self) -> bool {
        std::mem::take(&mut self.has_waited)
    }

    /// Lets the device begin to read the record `seq`, without waiting for it.
    pub(crate) fn prefetch(&self, seq: u64) {
        if let Some(segment) = self.view.segment_of(seq) {
            segment.prefetch(seq);
        }
    }

    /// Returns the consecutive records from the number `first` on, up to about `max_bytes`.
    pub(crate) fn into_run(mut self, first: u64, max_bytes: usize) -> Result<Run, StoreError> {
        let read = self.view.read(first.., max_bytes, &mut self.run);
        read.map(|()| self.run).map_err(|error| self.sources.fail(error))
    }

    /// Returns the record `seq`, unless it is garbage or is not written yet.
    pub(crate) fn record(&mut self, seq: u64) -> Result<Option<Record<'_>>, StoreError> {
        self.expect(std::iter::once(seq))?;
        Ok(self.run.get(seq).and_then(Record::decode))
    }

    /// As [`read`](Self::read), and adds the value to the read cache.
    pub(crate) fn read_and_keep(&mut self, seq: u64) -> Result<Bytes, StoreError> {
        let value = self.read(seq)?;
        self.sources.read.keep(seq, &value);
        Ok(value)
    }

    /// Returns the value of the record `seq`, which must have been live and not in memory when this
    /// was created.
    pub(crate) fn read(&mut self, seq: u64) -> Result<Bytes, StoreError> {
        match self.sources.shared_values.get(seq) {
            Some(value) => Ok(value),
            None => self.read_put(seq).map(|put| put.value),
        }
    }

    /// As [`read`](Self::read), with the metadata.
    pub(crate) fn read_put(&mut self, seq: u64) -> Result<StoredPut, StoreError> {
        let mut put = self.read_unshared(seq)?;
        put.value = self.sources.shared_values.share(seq, put.value);
        Ok(put)
    }

    /// As [`read_put`](Self::read_put), for the many values of a list. Sharing them would keep
    /// their memory from being reused for the next page.
    pub(crate) fn read_unshared(&mut self, seq: u64) -> Result<StoredPut, StoreError> {
        let put = self.record(seq)?.as_ref().and_then(StoredPut::of);
        put.ok_or_else(|| {
            let missing = self.view.manifest.file.damaged(format!("record {seq} is missing"));
            self.sources.fail(missing)
        })
    }
}
