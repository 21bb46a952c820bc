//! Loads a state when a store is opened: the manifest, and the key list of each segment.
//!
//! The *journal* holds the changes of the clock, leases and write outcomes (`tables::journal`).

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use raft_storage::Access;

use super::checkpoint::StateRow;
use super::files::{Files, MANIFEST_FILE, StateFile, segment_name};
use super::frame::{KeyList, Listed};
use super::manifest::{JournalPlace, Manifest};
use super::record::Record;
use super::segment::{Extent, LoadedSegment, Segment};
use super::view::View;
use crate::error::StoreError;
use crate::store::AHEAD;
use crate::tables::journal::LoadedJournal;

/// A state that was read, and not changed yet.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) view: View,
    pub(crate) journal: LoadedJournal,
    pub(super) journal_rows: u64,
    /// The key list of the last segment, if its file has none.
    pub(super) tail_list: Option<Vec<u8>>,
    /// The numbers of the segments with a [flaw](super::segment).
    pub(super) flawed: BTreeSet<u64>,
    /// Whether the last process has found damage. Then every value was checked.
    pub(super) was_suspect: bool,
}

/// A live record, whose value is left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LiveRecord<'a> {
    /// The sequence number of the record in the value log.
    pub(crate) seq: u64,
    pub(crate) record: Record<'a>,
    pub(crate) value_bytes: u32,
}

/// The number of a record, and why it is impossible.
pub(crate) type BadRecord = (u64, &'static str);

/// Reads the state whose manifest has this name. Passes the live records to `take` in their order,
/// up to [`AHEAD`] at a time.
pub(crate) fn load(
    files: &Files,
    name: &str,
    mut take: impl FnMut(&StateRow, &[LiveRecord<'_>]) -> Result<(), BadRecord>,
) -> Result<Loaded, StoreError> {
    let (manifest, mut contents) = Manifest::open(files, name)?;
    let damaged = |what| manifest.file.damaged(what);
    let state = contents.state.ok_or_else(|| damaged("it has no state"))?;
    let next_seq = state.checkpoint.next_seq;

    #[expect(clippy::stable_sort_primitive, reason = "it makes use of the order within commits")]
    contents.garbage.sort();
    // A new record would get that number, be acknowledged, and vanish at the next start.
    if contents.garbage.last().is_some_and(|seq| *seq >= next_seq) {
        return Err(damaged("a record that does not exist yet is marked as garbage"));
    }

    // Load the segments in record order. Each must end before the next one begins.
    let mut extents: Vec<Extent> = contents.segments.into_values().collect();
    extents.sort_unstable_by_key(|extent| extent.first);
    let limits = extents.iter().skip(1).map(|next| next.first).chain([next_seq]);
    let load_all = extents.iter().zip(limits).map(|(extent, limit)| {
        let file = files.open(&segment_name(manifest.id, extent.number), Access::Write)?;
        let loaded = Segment::load(file, *extent, &contents.garbage, limit)?;
        if loaded.segment.end > limit { Err(damaged("its segments overlap")) } else { Ok(loaded) }
    });

    let mut segments = Vec::new();
    let mut flawed = BTreeSet::new();
    let mut tail_list = None;
    read_ahead(load_all, |loaded| {
        let loaded = loaded?;
        pass_on(&loaded, &contents.garbage, |records| take(&state, records))?;

        let LoadedSegment { segment, list, has_flaw } = loaded;
        if has_flaw {
            flawed.insert(segment.extent.number);
        }
        let may_grow = !has_flaw && segment.extent.list_bytes == 0;
        tail_list = (may_grow && extents.last() == Some(&segment.extent)).then_some(list);
        segments.push(segment);
        Ok(())
    })?;

    let mut journal = LoadedJournal::default();
    let mut journal_rows = 0;
    manifest.for_each_row(JournalPlace::FIRST, |number, row| {
        journal_rows += 1;
        let taken = journal.take(number, row).map(ControlFlow::Continue);
        taken.ok_or_else(|| damaged("its journal of leases cannot be read"))
    })?;

    let view = View { state, manifest, segments, ahead: None };
    // Otherwise a damaged node would serve again after each restart, until it meets the damage.
    if contents.is_suspect {
        view.verify()?;
    }

    let was_suspect = contents.is_suspect;
    Ok(Loaded { view, journal, journal_rows, tail_list, flawed, was_suspect })
}

/// Passes the items to `take`, while another thread makes the next one.
fn read_ahead<T: Send>(
    mut items: impl Iterator<Item = T> + Clone + Send,
    take: impl FnMut(T) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    std::thread::scope(|scope| {
        let (sender, made) = sync_channel(0);
        let mut ahead = items.clone();
        let produce = move || ahead.try_for_each(|item| sender.send(item)).is_ok();
        let helper = || std::thread::Builder::new().name("load".into());

        // With a single item, or if no thread can be started, this thread does both jobs.
        if items.size_hint().0 > 1 && helper().spawn_scoped(scope, produce).is_ok() {
            made.into_iter().try_for_each(take)
        } else {
            items.try_for_each(take)
        }
    })
}

/// Passes the live records of a segment to `take`, in batches. `garbage` must be sorted.
fn pass_on(
    LoadedSegment { segment, list, .. }: &LoadedSegment,
    garbage: &[u64],
    mut take: impl FnMut(&[LiveRecord<'_>]) -> Result<(), BadRecord>,
) -> Result<(), StoreError> {
    let first = segment.extent.first;
    let file = &segment.file;
    let mut take = |records: &[LiveRecord<'_>]| {
        take(records).map_err(|(seq, why)| file.damaged(format!("record {seq} {why}")))
    };

    let mut garbage = garbage[garbage.partition_point(|seq| *seq < first)..].iter().peekable();
    let mut records = Vec::with_capacity(AHEAD);
    for entry in KeyList::entries(list, first) {
        let invalid = || file.damaged("its key list is invalid");
        let Listed { seq, value_bytes, head } = entry.ok_or_else(invalid)?;
        while garbage.next_if(|other| **other < seq).is_some() {}
        if garbage.peek() == Some(&&seq) {
            continue;
        }

        let record = Record::decode(head).ok_or_else(invalid)?;
        records.push(LiveRecord { seq, record, value_bytes });
        if records.len() == AHEAD {
            take(&records)?;
            records.clear();
        }
    }
    take(&records)
}

/// Returns the state in a directory and its manifest, if that can be read.
pub(crate) fn stored_state(files: &Files) -> Option<(StateRow, Arc<StateFile>)> {
    let (manifest, contents) = Manifest::open(files, MANIFEST_FILE).ok()?;
    Some((contents.state?, manifest.file))
}
