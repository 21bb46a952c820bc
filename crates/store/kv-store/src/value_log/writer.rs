//! The writer thread: the only one that changes the files of an open store.
//!
//! It appends the records of a batch to the last segment, syncs them, and then commits the batch in
//! the manifest. Between batches it collects garbage, shortens the manifest, and scrubs.
//!
//! A full disk loses nothing, because the Raft log has every entry that is not committed here. The
//! writer takes back what it has begun, and tries again together with all later changes. It leaves
//! out the records that are garbage by then, and draws on its reserve, so a deletion and a
//! compaction are a way out.
//!
//! The *journal* holds the changes of the clock, leases and write outcomes (`tables::journal`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::checkpoint::StateRow;
use super::collection::{Collection, select};
use super::files::{DRAFT_FILE, Files, NEW_MANIFEST_FILE};
use super::frame::frame_bytes;
use super::load::Loaded;
use super::manifest::{Commit, Item, JournalPlace, Manifest};
use super::queue::{Batch, Queue, Wait};
use super::read_cache::ReadCache;
use super::reader::Sources;
use super::reserve::{Reserve, WriteEffect};
use super::retired::Retired;
use super::scrub::{CHECK_INTERVAL, Scrub};
use super::segment::{FRAMES_PER_LIST, Segment};
use super::segments::Segments;
use super::view::View;
use crate::error::StoreError;
use crate::store::Options;
use crate::tables::Tables;

/// The time between two attempts to write to a full disk.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The bytes that garbage collection may copy for each byte of a batch. If all segments are equally
/// full, which is the worst case, it needs two and a half to keep up.
const COPIED_PER_WRITTEN: u64 = 3;

/// Space is short when less is free than a segment and this. Writes that were accepted already must
/// still fit then, and so must the deletions and the collection that free space.
const SHORT_BYTES: u64 = 128 << 20;

/// A small state needs less: at most this part of its size.
const SHORT_PART: u64 = 4;

/// About what the manifest takes for an item besides its content, and for a record that is garbage.
const ITEM_BYTES: u64 = 32;
const GARBAGE_BYTES: u64 = 3;

#[derive(Debug)]
pub(super) struct Writer {
    files: Files,
    sources: Arc<Sources>,
    /// The last commit.
    view: Arc<View>,
    /// Ahead of `view` until the next commit.
    segments: Segments,
    journal: JournalRows,
    collection: Option<Collection>,
    scrub: Option<Scrub>,
    reserve: Reserve,
    retired: Retired,
    /// Whether the disk is short of space: see [`SHORT_BYTES`].
    is_short: bool,
}

/// The rows of the journal that are needed.
#[derive(Clone, Copy, Debug)]
struct JournalRows {
    next: u64,
    /// Their approximate size in the manifest.
    bytes: u64,
    /// While the whole tables are written again: the row at which that began, and `bytes` then.
    rewritten_from: Option<(u64, u64)>,
}

/// When the manifest is rewritten without its outdated items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rewrite {
    IfMostlyOutdated,
    Always,
}

impl Writer {
    /// Takes over a loaded state, and removes what a crash has left beside it.
    pub(super) fn new(
        files: Files,
        loaded: Loaded,
        options: &Options,
        queue: Queue,
    ) -> Result<Self, StoreError> {
        let Loaded { mut view, journal, journal_rows, tail_list, flawed, was_suspect } = loaded;

        view.manifest.recover()?;
        // The last process may have been killed between a rename and its sync.
        files.sync()?;
        if was_suspect {
            view.manifest.set_suspect(false)?;
        }

        // Remove what no commit has: the tail of the last segment, and leftover files.
        let id = view.manifest.id;
        let sealed = view.segments.clone();
        if let Some(last) = sealed.last() {
            last.file.truncate(last.size_bytes())?;
        }
        if !files.has(DRAFT_FILE)? {
            files.remove_segments(|other, _| other != id)?;
        }
        files.remove(NEW_MANIFEST_FILE)?;

        let segments = Segments::new(files.clone(), id, options.segment_bytes, sealed, tail_list);
        let bytes = journal.total_bytes as u64 + ITEM_BYTES * journal_rows;
        let journal = JournalRows { next: journal.next_row, bytes, rewritten_from: None };
        let view = Arc::new(view);
        let scrub = Scrub::new(&files, options.scrub_bytes_per_second);
        let read = ReadCache::up_to(options.read_cache_bytes);
        let sources = Arc::new(Sources::new(Arc::clone(&view), queue, read));
        for number in flawed {
            sources.chores.note_flaw(number);
        }

        let mut writer = Self {
            reserve: Reserve::open(&files, options.reserve_bytes),
            retired: Retired::new(options.retired_for),
            is_short: false,
            files,
            sources,
            view,
            segments,
            journal,
            collection: None,
            scrub,
        };

        // Before the first batch, so that it leaves the right part of the reserve alone.
        writer.reserve.fill(writer.view.size_bytes() / SHORT_PART, 0);
        writer.remove_unused()?;
        Ok(writer)
    }

    pub(super) fn sources(&self) -> Arc<Sources> {
        Arc::clone(&self.sources)
    }

    /// Writes batches of the queue until it is closed or an error occurs.
    pub(super) fn run(mut self) {
        if let Err(error) = self.work() {
            self.sources.fail(error);
        }
    }

    /// The main loop. Each round commits at most one batch, and then does some maintenance.
    fn work(&mut self) -> Result<(), StoreError> {
        let sources = self.sources();
        // The batch for which the disk had no space.
        let mut blocked: Option<Batch> = None;
        let mut wait = Wait::ForBatch(Duration::ZERO);
        // The number of the last defragmentation that has begun.
        let mut defragmentation = 0;

        loop {
            let (batch, is_closing) = sources.queue.take(wait, blocked.take());
            let mut written_bytes = 0;
            if let Some(mut batch) = batch {
                match self.write_with_reserve(&mut batch) {
                    Ok(bytes) => {
                        written_bytes = bytes;
                        sources.read.discard(&batch.garbage);
                        sources.queue.written(batch.checkpoint);
                    }
                    Err(error) if is_closing => return Err(error),
                    Err(error) => {
                        self.roll_back(error)?;
                        blocked = Some(batch);
                    }
                }
            }

            if is_closing {
                self.collection = None;
                self.remove_unused()?;
                // A commit does not sync the header of the manifest.
                return self.view.manifest.file.sync();
            }

            self.write_ahead(blocked.is_some())?;
            self.check_space(blocked.is_some())?;

            let due = sources.queue.due_defragmentation();
            let previous = std::mem::replace(&mut defragmentation, due);
            if previous < due {
                self.condemn_garbage();
            }
            let tidied = self.tidy(written_bytes);
            let has_more = self.abandon_if_full(tidied)?;
            sources.chores.lock().is_collecting = self.collection.is_some();
            if self.view.ahead.is_none() || blocked.is_some() {
                self.end_defragmentation(defragmentation, has_more, blocked.is_some())?;
            }

            if let Some(scrub) = &mut self.scrub {
                scrub.advance(&sources)?;
            }
            if !has_more {
                sources.shared_values.remove_unused();
            }

            wait = match (&blocked, has_more) {
                (_, true) => Wait::ForBatch(Duration::ZERO),
                (Some(_), false) => Wait::Exactly(RETRY_PAUSE),
                (None, false) if self.is_short => Wait::ForBatch(RETRY_PAUSE),
                (None, false) => {
                    Wait::ForBatch(self.scrub.as_ref().map_or(CHECK_INTERVAL, Scrub::due_in))
                }
            };
        }
    }

    /// Appends the records of a large deletion that is not swept completely, without a commit.
    fn write_ahead(&mut self, is_blocked: bool) -> Result<(), StoreError> {
        let chunks = self.sources.queue.ahead();
        let Some(end) = chunks.last().map(|last| last.end()) else { return Ok(()) };

        // Until their commit they free nothing, and no garbage can be collected. In their batch, a
        // compaction may spare them altogether.
        if is_blocked || self.is_short {
            self.sources.queue.written_ahead(None);
            return Ok(());
        }

        let mut records = chunks.iter().flat_map(|chunk| chunk.numbered());
        let appended = records.try_for_each(|(seq, record)| self.segments.append(seq, record));
        if let Err(error) = appended.and_then(|()| self.segments.sync()) {
            self.sources.queue.written_ahead(None);
            return self.roll_back(error);
        }

        let View { state, manifest, segments, .. } = &*self.view;
        self.view = Arc::new(View {
            state: state.clone(),
            manifest: manifest.clone(),
            segments: segments.clone(),
            ahead: Some(self.segments.iter().cloned().collect()),
        });
        self.sources.publish(Arc::clone(&self.view));
        self.sources.queue.written_ahead(Some(end));
        Ok(())
    }

    /// As [`write`](Self::write). If the disk is full, it tries once more with the reserve.
    fn write_with_reserve(&mut self, batch: &mut Batch) -> Result<u64, StoreError> {
        let full = match self.write(batch) {
            Err(error) if error.is_full() => error,
            written => return written,
        };
        self.roll_back(full.clone())?;

        // Estimate the space that the batch takes, and the space that its garbage frees.
        let (garbage, records) = batch.split(self.view.written_seq());
        let record_bytes = records.map(|(seq, it)| frame_bytes(seq, it.len() as u64)).sum::<u64>();
        let needed_bytes = record_bytes
            + record_bytes / FRAMES_PER_LIST
            + GARBAGE_BYTES * garbage.len() as u64
            + batch.journal.iter().map(|row| ITEM_BYTES + row.bytes.len() as u64).sum::<u64>()
            + batch.tables.as_ref().map_or(0, Tables::size_bytes);
        let freed = self.view.written().iter().map(|segment| {
            let mut after = segment.clone();
            after.discard(garbage);
            segment.live_bytes() - after.live_bytes()
        });
        let effect = if freed.sum::<u64>() > needed_bytes {
            WriteEffect::FreesSpace
        } else {
            WriteEffect::TakesSpace
        };

        // If enough seems to be free, a quota is full, which the disk does not report.
        let missing_bytes =
            needed_bytes.checked_sub(self.files.free_bytes()).unwrap_or(needed_bytes);
        if self.reserve.release(missing_bytes, effect)? { self.write(batch) } else { Err(full) }
    }

    /// Makes a batch durable. Returns the size of its records.
    fn write(&mut self, batch: &mut Batch) -> Result<u64, StoreError> {
        let begun = Instant::now();
        batch.garbage.sort_unstable();
        let (garbage, mut records) = batch.split(self.view.written_seq());
        let bytes = records.clone().map(|(_, record)| record.len() as u64).sum();
        // Fail early: an attempt would take the last space from the Raft log for a moment.
        if bytes > self.files.free_bytes() {
            return Err(self.view.manifest.file.fault(std::io::ErrorKind::StorageFull.into()));
        }

        // The records must be durable before a commit refers to them.
        records.try_for_each(|(seq, record)| self.segments.append(seq, record))?;
        self.segments.sync()?;
        self.segments.discard(garbage)?;

        let mut commit = Commit::default();
        commit.push(Item::Garbage(garbage));

        // Change copies, so that a failed commit leaves the journal and the manifest as they were.
        let mut journal = self.journal;
        let mut manifest = self.view.manifest.clone();
        for row in &batch.journal {
            if row.starts_rewrite {
                journal.rewritten_from = Some((journal.next, journal.bytes));
            }
            commit.push(Item::JournalRow(journal.next, &row.bytes));
            journal.next += 1;
            journal.bytes += ITEM_BYTES + row.bytes.len() as u64;
            if let Some((start, bytes)) = journal.rewritten_from.take_if(|_| row.ends_rewrite) {
                commit.push(Item::JournalStart(start));
                manifest.journal_start = start;
                journal.bytes -= bytes;
            }
        }

        let checkpoint = batch.checkpoint;
        let tables = batch.tables.as_ref().unwrap_or(&self.view.state.tables).clone();
        let state = StateRow { checkpoint, tables };
        let has_tables = batch.tables.is_some();
        commit.push(if has_tables { Item::State(&state) } else { Item::Checkpoint(checkpoint) });

        self.commit(manifest, commit, state)?;
        self.journal = journal;
        self.sources.listeners.committed(begun.elapsed());
        Ok(bytes)
    }

    /// Commits these items together with all changes of the segments, which must be durable.
    fn commit(
        &mut self,
        mut manifest: Manifest,
        mut commit: Commit,
        state: StateRow,
    ) -> Result<(), StoreError> {
        let before = self.view.segments.iter().map(|it| (it.extent.number, it.extent));
        let mut gone: BTreeMap<_, _> = before.collect();
        for Segment { extent, .. } in self.segments.iter() {
            if gone.remove(&extent.number) != Some(*extent) {
                commit.push(Item::Segment(*extent));
            }
        }
        for number in gone.keys() {
            commit.push(Item::Removed(*number));
        }
        manifest.commit(&commit)?;
        self.publish(manifest, state);

        if gone.is_empty() || self.retired.keep(gone.into_values(), self.files.free_bytes()) {
            return Ok(());
        }
        self.remove_unused().map_err(StoreError::into_final)
    }

    fn publish(&mut self, manifest: Manifest, state: StateRow) {
        let segments = self.segments.iter().cloned().collect();
        self.view = Arc::new(View { state, manifest, segments, ahead: None });
        self.sources.publish(Arc::clone(&self.view));
    }

    /// Takes back the last write if the disk is full. Returns any other error.
    fn roll_back(&mut self, error: StoreError) -> Result<(), StoreError> {
        if !error.is_full() {
            return Err(error);
        }
        self.segments.roll_back(self.view.written())?;
        self.files.remove(NEW_MANIFEST_FILE)?;
        self.remove_unused()
    }

    /// Passes on the result of a maintenance step. If the disk was full, abandons the step and the
    /// current collection, and returns false.
    fn abandon_if_full(&mut self, result: Result<bool, StoreError>) -> Result<bool, StoreError> {
        let Err(error) = result else { return result };

        self.collection = None;
        self.roll_back(error)?;
        Ok(false)
    }

    /// Removes the segments of this state that neither a commit nor the collection has.
    fn remove_unused(&mut self) -> Result<(), StoreError> {
        self.retired.clear();
        let output = self.collection.iter().map(|collection| &collection.output.segment);
        let mut used: Vec<_> =
            self.view.written().iter().chain(output).map(|it| it.extent.number).collect();
        used.sort_unstable();

        let own = self.view.manifest.id;
        self.files.remove_segments(|id, number| id == own && used.binary_search(&number).is_err())
    }

    /// Reports whether the disk is short of space, or has none for a batch.
    fn check_space(&mut self, is_blocked: bool) -> Result<(), StoreError> {
        if self.retired.is_due(|| self.files.free_bytes()) {
            self.remove_unused()?;
        }

        let largest_bytes = self.segments.iter().map(Segment::size_bytes).max().unwrap_or(0);
        let part_bytes = self.view.size_bytes() / SHORT_PART;
        let threshold = (SHORT_BYTES + largest_bytes).min(part_bytes);
        let free_bytes = self.files.free_bytes();

        // Without hysteresis, the result would flip with every segment of the Raft log.
        let margin_bytes = if self.is_short { threshold / 8 } else { 0 };
        let held_bytes = self.reserve.held_bytes();
        // The reserve counts as free, except that ordinary writes must not come to depend on it.
        let needed_bytes = threshold.saturating_sub(held_bytes).max(threshold / 8);
        self.is_short = is_blocked || free_bytes < needed_bytes + margin_bytes;
        self.sources.chores.lock().free_bytes = Some(free_bytes.saturating_add(held_bytes));

        let spare_bytes = if self.is_short { 0 } else { free_bytes.saturating_sub(threshold / 4) };
        self.reserve.fill(part_bytes, spare_bytes);
        self.sources.queue.set_is_disk_full(is_blocked);
        // Beside a small state, the Raft log runs out of space first.
        self.sources.queue.set_space_low(self.is_short || free_bytes < SHORT_BYTES);
        self.sources.listeners.set_short(self.is_short);
        Ok(())
    }

    /// Frees some space, in proportion to what was written. Returns whether there is more to do.
    fn tidy(&mut self, written_bytes: u64) -> Result<bool, StoreError> {
        // A commit now would include the records that were written ahead of their entry.
        if self.view.ahead.is_some() {
            return Ok(false);
        }

        if self.sources.chores.lock().is_manifest_condemned {
            self.replace_condemned_manifest()?;
        } else {
            self.shorten_manifest(Rewrite::IfMostlyOutdated)?;
        }

        let mut budget_bytes =
            (COPIED_PER_WRITTEN * written_bytes).max(self.segments.min_bytes / 2);
        loop {
            if self.collection.is_none() {
                self.collection = self.begin_collection()?;
            }
            let Some(mut collection) = self.collection.take() else { return Ok(false) };
            if !collection.advance(&self.segments, &mut budget_bytes)? {
                self.collection = Some(collection);
                return Ok(true);
            }

            let mut commit = Commit::default();
            commit.push(Item::Garbage(&collection.finish(&mut self.segments)?));
            self.commit(self.view.manifest.clone(), commit, self.view.state.clone())?;
        }
    }

    /// Rewrites a manifest that is damaged on the device. It stays condemned if the disk is full.
    fn replace_condemned_manifest(&mut self) -> Result<(), StoreError> {
        match self.shorten_manifest(Rewrite::Always) {
            Ok(true) => self.sources.chores.lock().is_manifest_condemned = false,
            Ok(false) => {}
            // The collection must go on, because it may free the missing space.
            Err(error) => self.roll_back(error)?,
        }
        Ok(())
    }

    fn begin_collection(&mut self) -> Result<Option<Collection>, StoreError> {
        let free_bytes = self.files.free_bytes();
        let condemned = self.condemned();
        let reserve_bytes = if self.is_short { self.reserve.held_bytes() } else { 0 };
        let available_bytes = free_bytes.saturating_add(reserve_bytes);

        let due = select(&mut self.segments, available_bytes, self.is_short, &condemned)?;
        let Some((seqs, bytes)) = due else { return Ok(None) };
        if self.is_short
            && bytes >= free_bytes
            && !self.reserve.release(bytes - free_bytes, WriteEffect::FreesSpace)?
        {
            return Ok(None);
        }

        Collection::begin(&mut self.segments, seqs).map(Some)
    }

    /// Returns the numbers of the condemned segments that still exist.
    fn condemned(&self) -> BTreeSet<u64> {
        let condemned = &mut self.sources.chores.lock().condemned;
        condemned.retain(|number| self.segments.iter().any(|it| it.extent.number == *number));
        condemned.clone()
    }

    /// Marks every segment that has any garbage for collection.
    fn condemn_garbage(&mut self) {
        // The current collection may have copied records that are garbage by now.
        self.collection = None;
        let with_garbage = self.segments.iter().filter(|segment| segment.garbage_records > 0);
        self.sources.chores.lock().condemned.extend(with_garbage.map(|it| it.extent.number));
    }

    /// Ends the defragmentation with this number, if it is in progress and can do no more.
    fn end_defragmentation(
        &mut self,
        number: u64,
        has_more: bool,
        is_blocked: bool,
    ) -> Result<(), StoreError> {
        if self.sources.chores.lock().defragmented.0 == number {
            return Ok(());
        }
        let is_collected = self.condemned().is_empty();
        if has_more && !is_collected {
            return Ok(());
        }

        let is_done = if is_collected && !is_blocked {
            // The outdated tables in the manifest have old password hashes and keys.
            let shortened = self.shorten_manifest(Rewrite::Always);
            self.abandon_if_full(shortened)?
        } else {
            false
        };

        self.remove_unused()?;
        self.sources.chores.lock().defragmented = (number, is_done);
        Ok(())
    }

    /// Replaces the manifest by one without outdated items, if the disk has space for that. Returns
    /// whether the manifest was replaced.
    fn shorten_manifest(&mut self, rewrite: Rewrite) -> Result<bool, StoreError> {
        let view = Arc::clone(&self.view);
        let of_segment =
            |segment: &Segment| 2 * ITEM_BYTES + GARBAGE_BYTES * segment.garbage_records;
        let needed_bytes = self.journal.bytes
            + view.segments.iter().map(of_segment).sum::<u64>()
            + view.state.tables.size_bytes();
        let is_long = view.manifest.size_bytes > 2 * needed_bytes + self.segments.min_bytes / 8;
        let is_due = is_long || rewrite == Rewrite::Always;
        if !is_due || needed_bytes >= self.files.free_bytes() {
            return Ok(false);
        }

        let mut manifest = Manifest::create(&self.files, NEW_MANIFEST_FILE, view.manifest.id)?;
        let mut commit = Commit::default();
        view.manifest.for_each_row(JournalPlace::FIRST, |number, row| {
            manifest.add(&mut commit, Item::JournalRow(number, row)).map(ControlFlow::Continue)
        })?;
        for segment in &view.segments {
            manifest.add(&mut commit, Item::Segment(segment.extent))?;
            manifest.add(&mut commit, Item::Garbage(&segment.garbage_numbers()))?;
        }
        commit.push(Item::State(&view.state));
        manifest.finish(&commit)?;

        manifest.put_in_place(&self.files, NEW_MANIFEST_FILE)?;
        self.publish(manifest, view.state.clone());
        Ok(true)
    }
}
