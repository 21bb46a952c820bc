//! [`Archive`]: the objects at one URL.
//!
//! An archive has *series*. Each is a part of one cluster's log without a missing entry, in
//! numbered segments, with the full backups that were taken meanwhile. A series ends when the log
//! has moved on without it, and when the cluster is restored.
//!
//! [`format`](mod@format) has the names and bytes, [`storage`] and [`encryption`] are the layers
//! below, [`series`] finds what a series has, and [`span`] which moments follow from that.
//! [`pruned`] tells a reader what an archiver has deleted meanwhile.
//!
//! Invariants:
//! 1. No object is ever changed.
//! 2. Segments and full backups are numbered without holes, and a marker precedes every pruning. So
//!    a missing object is always told from a pruned one.
//! 3. Archivers share a series only if the storage rejects a second object of the same name. So a
//!    series has one history, however many archivers write it.
//! 4. An archiver writes and deletes only in series of its own cluster's timeline.
//!
//! Archivers take no lock, because a lock would need a lease, and clocks that agree. Series are
//! numbered and pruned without the wall clock too.
//!
//! What it does not do: it cannot notice that the newest segments, or all of a series, were
//! deleted. And encryption hides the content, but does not authenticate its writer.

pub(crate) mod abandoned;
pub(crate) mod encryption;
mod endpoint;
pub(crate) mod format;
mod ownership;
pub(crate) mod pruned;
#[cfg(test)]
pub(crate) mod sample;
pub(crate) mod series;
pub(crate) mod span;
pub(crate) mod storage;
mod storage_error;

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use log::warn;
use object_store::PutPayload;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use self::encryption::Keys;
use self::format::{
    Batch, Header, MAX_HEADER_BYTES, Manifest, Name, SeriesId, header_line, split_header,
};
use self::storage::Storage;
use crate::failure::Failure;
use crate::signals;

/// The one object outside the series. It also tests the storage, so its content never changes.
pub(crate) const README: (&str, &str) = (
    "README",
    "This is a continuous backup of Quorate. See 'kv-backup list' and 'kv-backup restore'.\n",
);

/// The size at which a segment or a part is closed, before compression.
pub(crate) const OBJECT_BYTES: usize = 8 << 20;

/// How long a transfer of many objects waits for a storage that has failed.
const PATIENCE: Duration = Duration::from_mins(2);

/// The number of objects that are read concurrently.
const READ_AHEAD: usize = 6;

/// Returns a buffer for an object, whose memory returns to the system when it is dropped.
///
/// The allocator maps a block of this size separately. A buffer that starts small grows in the
/// arena of its thread, where it can stay despite a trim, and each full backup and each pruning has
/// new threads. Pages that are never written take no memory.
pub(crate) fn object_buffer() -> Vec<u8> {
    Vec::with_capacity(OBJECT_BYTES)
}

#[derive(Clone, Debug)]
pub(crate) struct Archive {
    pub(crate) storage: Storage,
    pub(crate) keys: Keys,
}

impl Archive {
    /// Returns the series in order, and the names beside them that belong to none.
    pub(crate) fn series(&self) -> Result<(Vec<SeriesId>, Vec<String>), Failure> {
        let mut series = Vec::new();
        let mut others = Vec::new();
        for name in self.storage.children("")? {
            match name.parse() {
                Ok(id) => series.push(id),
                Err(()) if name == README.0 => {}
                Err(()) => others.push(name),
            }
        }
        Ok((series, others))
    }

    /// Returns the bytes of an object. Encryption is random, so a retry must send the same ones.
    pub(crate) fn seal(
        &self,
        name: &str,
        content: impl Serialize,
        body: Vec<u8>,
    ) -> Result<PutPayload, Failure> {
        let body = if body.is_empty() { body } else { self.keys.encrypt(body)? };
        let line = header_line(name, self.keys.fingerprint, content, &body);
        Ok([line.into_bytes(), body].into_iter().flat_map(PutPayload::from).collect())
    }

    /// Reads the first line of an object. `None` if it does not exist.
    pub(crate) fn header<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<Header<T>>, Failure> {
        let bytes = self.storage.get(name, Some(MAX_HEADER_BYTES))?;
        let Some(bytes) = bytes else { return Ok(None) };

        let (header, _) = split_header(name, &bytes)?;
        Ok(Some(header))
    }

    pub(crate) fn manifest(&self, series: SeriesId, number: u64) -> Result<Manifest, Failure> {
        let name = series.manifest(number);
        Ok(self.header(&name)?.ok_or_else(|| missing(&name))?.content)
    }

    /// Reads and checks an object. Returns the body, and whether it is encrypted.
    pub(crate) fn check(&self, name: &str) -> Result<(Vec<u8>, bool), Failure> {
        let mut bytes = patiently(|| self.storage.get(name, None))?.ok_or_else(|| missing(name))?;
        let (header, body) = split_header::<IgnoredAny>(name, &bytes)?;
        header.check(body)?;

        bytes.drain(..bytes.len() - body.len());
        Ok((bytes, header.key.is_some()))
    }

    fn open(&self, name: &str) -> Result<Vec<u8>, Failure> {
        let (body, is_encrypted) = self.check(name)?;
        if is_encrypted { self.keys.decrypt(name, &body) } else { Ok(body) }
    }

    /// Reads the parts of a full backup, in order. Each is a sequence of snapshot pieces.
    pub(crate) fn parts(
        &self,
        series: SeriesId,
        full: Manifest,
    ) -> impl Iterator<Item = Result<Vec<u8>, Failure>> + use<> {
        self.each(part_names(series, full), Self::open)
    }

    /// Reads segments, in order.
    pub(crate) fn segments<I: Iterator<Item = u64>>(
        &self,
        series: SeriesId,
        numbers: I,
    ) -> impl Iterator<Item = Result<Vec<Batch>, Failure>> + use<I> {
        self.each(numbers.map(move |it| series.segment(it)), |archive, name| {
            let compressed = archive.open(name)?;
            let batches = decode_segment(&compressed);
            batches.ok_or_else(|| Failure::damage(format!("{name} is damaged: it has no entries")))
        })
    }

    /// Calls `read` for several names concurrently, and returns the results in order. One request
    /// after the other would leave a distant storage idle.
    pub(crate) fn each<T: Send + 'static, I: Iterator<Item = String>>(
        &self,
        mut names: I,
        read: fn(&Self, &str) -> Result<T, Failure>,
    ) -> impl Iterator<Item = Result<T, Failure>> + use<T, I> {
        let archive = self.clone();
        let mut reads = VecDeque::new();

        std::iter::from_fn(move || {
            for name in names.by_ref().take(READ_AHEAD - reads.len()) {
                let archive = archive.clone();
                reads.push_back(thread::Builder::new().spawn(move || read(&archive, &name)));
            }

            let result = reads.pop_front()?.ok().and_then(|thread| thread.join().ok());
            let result = result.unwrap_or_else(|| Err(Failure::unavailable("a thread has failed")));
            Some(signals::check().and(result))
        })
    }
}

fn decode_segment(compressed: &[u8]) -> Option<Vec<Batch>> {
    // The decompressor allocates the size that the data announces, so that size needs a limit.
    let size = u32::from_le_bytes(*compressed.first_chunk()?) as usize;
    if size > 4 * OBJECT_BYTES {
        return None;
    }

    let plain = lz4_flex::block::decompress_size_prepended(compressed).ok()?;
    Batch::decode_all(&plain)
}

pub(crate) fn part_names(series: SeriesId, full: Manifest) -> impl Iterator<Item = String> {
    (0..full.parts).map(move |part| series.part(full.number, full.attempt, part))
}

pub(crate) fn missing(name: &str) -> Failure {
    Failure { missing: Name::of_path(name), ..Failure::damage(format!("{name} is missing")) }
}

/// Retries a request for a while, so that a short outage does not undo long work.
pub(crate) fn patiently<T>(request: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    let start = Instant::now();
    let mut has_warned = false;

    loop {
        match request() {
            Err(failure) if failure.is_temporary() && start.elapsed() < PATIENCE => {
                if !has_warned {
                    has_warned = true;
                    warn!("{failure}; trying again");
                }
                signals::sleep(Duration::from_secs(1));
                signals::check()?;
            }
            result => return result,
        }
    }
}
