//! Loads a state when a store is opened: the manifest, and the key list of each segment.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft_storage::Access;

use super::checkpoint::State;
use super::files::{Files, MANIFEST_FILE, segment_name};
use super::manifest::{JournalPlace, Manifest};
use super::record::Record;
use super::segment::{Extent, Segment};
use super::view::View;
use crate::error::StoreError;
use crate::tables::journal::LoadedJournal;

/// A state that was read, and not changed yet.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) view: View,
    pub(crate) journal: LoadedJournal,
    pub(super) journal_rows: u64,
    /// The key list of the last segment, if its file has none.
    pub(super) tail_list: Option<Vec<u8>>,
    /// Whether the last process has found damage. Then every value was checked.
    pub(super) was_suspect: bool,
}

/// Receives the live records that one thread reads.
pub(crate) trait RecordSink: Default + Send {
    /// Takes the next live record, whose value of `value_bytes` is left out. The numbers ascend.
    ///
    /// # Errors
    ///
    /// Why the record is impossible.
    fn take(
        &mut self,
        state: &State,
        seq: u64,
        record: &Record<'_>,
        value_bytes: u32,
    ) -> Result<(), &'static str>;

    /// Called after the last record, on the same thread.
    fn finish(&mut self) {}
}

/// Reads the state whose manifest has this name, and passes each live record to one of two sinks,
/// on two threads.
pub(crate) fn load<T: RecordSink>(
    files: &Files,
    name: &str,
) -> Result<(Loaded, [T; 2]), StoreError> {
    let (manifest, mut contents) = Manifest::open(files, name)?;
    let damaged = |what| manifest.file.damaged(what);
    let state = contents.state.ok_or_else(|| damaged("it has no state"))?;
    let next_seq = state.checkpoint.next_seq;
    #[expect(clippy::stable_sort_primitive, reason = "it makes use of the order within commits")]
    contents.garbage.sort();
    // Such a record would be acknowledged, and gone after the next start.
    if contents.garbage.last().is_some_and(|seq| *seq >= next_seq) {
        return Err(damaged("a record that does not exist yet is marked as garbage"));
    }
    let mut extents: Vec<Extent> = contents.segments.into_values().collect();
    extents.sort_unstable_by_key(|extent| extent.first);
    let (id, garbage, next) = (manifest.id, &contents.garbage, AtomicUsize::new(0));
    let loader = Loader { files, id, state: &state, extents: &extents, garbage, next };
    let (first, second) = std::thread::scope(|scope| {
        let helper = || std::thread::Builder::new().name("load".into());
        let helper = (extents.len() > 1).then(|| helper().spawn_scoped(scope, || loader.run()));
        let first = loader.run();
        // Without a second thread, the first one has read all segments.
        let second = helper.and_then(Result::ok).map(std::thread::ScopedJoinHandle::join);
        let second = second.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        (first, second.unwrap_or_else(|| Ok(Share::default())))
    });
    let (mut first, mut second): (Share<T>, Share<T>) = (first?, second?);
    let mut segments = first.segments;
    segments.append(&mut second.segments);
    segments.sort_unstable_by_key(|segment| segment.extent.first);
    let limits = segments.iter().skip(1).map(|next| next.extent.first).chain([next_seq]);
    if segments.iter().zip(limits).any(|(segment, limit)| segment.end > limit) {
        return Err(damaged("its segments overlap"));
    }

    let (mut journal, mut journal_rows) = (LoadedJournal::default(), 0);
    manifest.for_each_row(JournalPlace::FIRST, |number, row| {
        journal_rows += 1;
        let taken = journal.take(number, row).map(ControlFlow::Continue);
        taken.ok_or_else(|| damaged("its journal of leases cannot be read"))
    })?;
    let view = View { state, manifest, segments };
    // Otherwise a damaged node would serve again after each restart, until it meets the damage.
    if contents.is_suspect {
        view.verify()?;
    }
    let (tail_list, was_suspect) =
        (first.tail_list.take().or(second.tail_list), contents.is_suspect);
    Ok((Loaded { view, journal, journal_rows, tail_list, was_suspect }, [first.sink, second.sink]))
}

/// Returns the log index of the state in a directory, if it has a manifest that can be read.
pub(crate) fn stored_index(files: &Files) -> Option<u64> {
    let (_, contents) = Manifest::open(files, MANIFEST_FILE).ok()?;
    Some(contents.state?.checkpoint.position.index)
}

struct Loader<'a> {
    files: &'a Files,
    id: u32,
    state: &'a State,
    extents: &'a [Extent],
    garbage: &'a [u64],
    /// The index of the first segment that no thread has begun.
    next: AtomicUsize,
}

#[derive(Default)]
struct Share<T> {
    segments: Vec<Segment>,
    tail_list: Option<Vec<u8>>,
    sink: T,
}

impl Loader<'_> {
    fn run<T: RecordSink>(&self) -> Result<Share<T>, StoreError> {
        let mut share = Share::<T>::default();
        while let Some(extent) = self.extents.get(self.next.fetch_add(1, Ordering::Relaxed)) {
            let file = self.files.open(&segment_name(self.id, extent.number), Access::Write)?;
            let (segment, list) =
                Segment::load(file, *extent, self.garbage, |seq, record, bytes| {
                    share.sink.take(self.state, seq, record, bytes)
                })?;
            share.segments.push(segment);
            if self.extents.last() == Some(extent) && extent.list_bytes == 0 {
                share.tail_list = Some(list);
            }
        }
        share.sink.finish();
        Ok(share)
    }
}
