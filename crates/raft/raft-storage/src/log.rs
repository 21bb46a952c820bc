//! [`Log`]: the write-ahead log.

use std::fmt::Display;

use raft_core::{Entries, Entry, Index, Position, Write};

use crate::damage::{Damage, Fault};
use crate::disk::{Access, Disk};
use crate::error::{IoError, OpenError, ReadError, WriteError};
use crate::hard_state_copy;
use crate::index::{LogIndex, Slot};
use crate::lock::LockGuard;
use crate::meta::{self, Meta};
use crate::open;
use crate::options::Options;
use crate::record::{Header, decode_metas, entries_from};
use crate::recovery::Recovered;
use crate::room::Room;
use crate::scan::Mode;
use crate::sector::{SectorAddress, offset_bytes};
use crate::segment::{ReadOutcome, SegmentReader};
use crate::writer::Writer;

/// A Raft log on a disk.
///
/// Guarantees:
/// 1. After [`Log::append`] returns `Ok`, all its writes survive a power loss.
/// 2. A write is atomic, and is never present without the writes before it.
/// 3. A batch is written only after the batch before it was synced.
/// 4. After a failure, nothing more is written, and every call returns that failure. A full disk is
///    not a failure: a rejected write was not acknowledged, and may be retried.
/// 5. [`Log::read`] returns the entries that were appended, or an error.
/// 6. A fault in entries that the state machine [has stored](Log::note_stored) only compacts the
///    log past them.
#[derive(Debug)]
pub struct Log<D: Disk> {
    /// Writes to the log, or the reason why that is not possible.
    pub(crate) writer: Result<Writer<D>, WriteError>,
    pub(crate) disk: D,
    pub(crate) meta: Meta,
    pub(crate) index: LogIndex,
    /// The reader of the segment that was read last, kept open for the next read.
    pub(crate) reader: Option<SegmentReader<D::File>>,
    pub(crate) expendable: Expendable,
    pub(crate) _lock: LockGuard<D>,
}

/// The part of a log that may be lost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Expendable {
    /// The state machine has durably stored the entries up to this index.
    stored: Index,
    /// The last segment in which a fault was found, or 0. It and the earlier ones are not recycled,
    /// because a bad sector would then be damage in the new part of the log.
    last_faulty_segment: u32,
}

impl<D: Disk> Log<D> {
    /// Opens the log in `disk`, or creates one if there is none. Returns it with a summary of its
    /// contents.
    ///
    /// A corrupt log is left unchanged. [`Recovered::damage`] describes the corruption, and only
    /// the intact entries can be read. In any other log, segments that end in `.log` are renamed to
    /// `.raft`, as far as the disk has space for that.
    ///
    /// # Errors
    ///
    /// If the directory is in use, belongs to another node, cluster or version, or cannot be read
    /// or written.
    pub fn open(disk: D, options: &Options) -> Result<(Self, Recovered), OpenError> {
        open::open(disk, options, Mode::Strict)
    }

    /// Like [`open`](Self::open), but takes little longer for a long log than for a short one. It
    /// reads about the last `recent_bytes`, and the earlier segments in which the term changes.
    /// Each other segment is checked when one of its entries is first read.
    ///
    /// Use the result only if the durable state machine includes
    /// [`last_unchecked`](Self::last_unchecked). Otherwise, drop the log and call `open`. There are
    /// two reasons: [`Recovered::configs`] omits the configurations up to that index, and entries
    /// up to that index count as compacted once they turn out to be unreadable.
    ///
    /// # Errors
    ///
    /// Like [`open`](Self::open).
    pub fn open_recent(
        disk: D,
        options: &Options,
        recent_bytes: u64,
    ) -> Result<(Self, Recovered), OpenError> {
        options.validate()?;

        let segments = recent_bytes.div_ceil(options.segment_bytes);
        let mode = Mode::Recent(segments.try_into().unwrap_or(usize::MAX));
        let (log, recovered) = open::open(disk.clone(), options, mode)?;
        if recovered.damage.is_none() || log.last_unchecked().is_none() {
            return Ok((log, recovered));
        }

        // A repair relies on all entries before the reported damage.
        drop(log);
        Self::open(disk, options)
    }

    /// Returns the last index that [`open_recent`](Self::open_recent) has skipped, and that was
    /// not checked since.
    pub fn last_unchecked(&self) -> Option<Index> {
        self.index.last_skipped()
    }

    /// Returns the id of this log, a random number chosen when the log is created. A node that has
    /// lost its log therefore has a different id afterwards.
    pub fn id(&self) -> u64 {
        self.meta.identity.log
    }

    /// Makes all of `writes` durable, in order, with one sync, and one more for each segment that
    /// fills up.
    ///
    /// # Errors
    ///
    /// [`WriteError::NoSpace`] says how many of the writes are durable; the others may be retried.
    /// Any other error is permanent: the log accepts no more writes, and the process should exit.
    /// Some of the writes may be present after a restart.
    pub fn append(&mut self, writes: &[Write]) -> Result<(), WriteError> {
        let log_writer = self.writer.as_mut().map_err(|error| error.clone())?;
        let appended = log_writer.append(&mut self.index, writes);
        self.stop_on_error(appended)
    }

    /// Stores a permanent error, which every later call then returns. A failed sync may have
    /// dropped data that no later sync writes again, so continuing would risk acknowledged writes.
    fn stop_on_error<E: Into<WriteError>>(
        &mut self,
        result: Result<(), E>,
    ) -> Result<(), WriteError> {
        let Err(error) = result else { return Ok(()) };

        let error = error.into();
        if !matches!(error, WriteError::NoSpace { .. }) {
            self.writer = Err(error.clone());
        }
        Err(error)
    }

    /// Returns how much disk space the log has left. A log that accepts no writes reports ample
    /// space.
    pub fn room(&self) -> Room {
        self.writer.as_ref().map_or(Room::Ample, Writer::room)
    }

    /// Retries creating the files for which there was no disk space. Call it regularly while
    /// [`Log::room`] is not ample; otherwise it does nothing.
    pub fn look_for_room(&mut self) {
        if let Ok(writer) = &mut self.writer {
            writer.preallocated.look_for_room();
        }
    }

    /// Notes that the state machine has durably stored every entry up to `upto`.
    ///
    /// Those entries only serve other nodes. If one of them turns out to be corrupt, unreadable or
    /// deleted, the log warns, and begins after it from then on. A read then returns
    /// [`ReadError::NotInLog`], as after a compaction.
    pub fn note_stored(&mut self, upto: Index) {
        self.expendable.stored = upto;
    }

    /// Reads entries from `first` to `last`: at least one, and at most `max_bytes`
    /// ([`raft_core::Entry::size_bytes`]) unless the first one alone is larger. If `last` lies
    /// beyond the log, reads to its end.
    ///
    /// # Errors
    ///
    /// If the entry at `first` is not in the log, entries that are not
    /// [stored](Self::note_stored) are unreadable or corrupt, or an earlier write failed.
    pub fn read(
        &mut self,
        first: Index,
        last: Index,
        max_bytes: usize,
    ) -> Result<Entries, ReadError> {
        match &self.writer {
            Ok(_) | Err(WriteError::Damaged(_)) => {}
            Err(error) => return Err(ReadError::Failed(error.clone())),
        }

        // The reader's buffer may predate the latest appends.
        if let Some(reader) = &mut self.reader {
            reader.refresh();
        }

        if let Some((slot, slot_end)) = self.index.locate(first)
            && slot.is_skipped()
        {
            self.check_skipped(slot, slot_end).map_err(ReadError::Failed)?;
        }

        if first <= self.start().index || first > self.last().index || last < first {
            return Err(self.not_in_log(first));
        }

        let mut entries = Vec::new();
        let mut next = first;
        let mut size_bytes = 0_usize;
        while next <= last && (size_bytes < max_bytes || entries.is_empty()) {
            let Some((slot, slot_end)) = self.index.locate(next) else { break };
            // Writes wait for this read, so it checks no second segment.
            if slot.is_skipped() {
                break;
            }

            let record = match self.record_entries(slot.address, next, slot_end.min(last)) {
                Err(error) if slot_end <= self.expendable.stored => {
                    self.compact_past(slot.address.segment, slot_end, &error)
                        .map_err(ReadError::Failed)?;
                    return Err(self.not_in_log(first));
                }
                record => record?,
            };

            for entry in record {
                size_bytes = size_bytes.saturating_add(entry.size_bytes());
                if size_bytes > max_bytes && !entries.is_empty() {
                    return Ok(entries.into());
                }
                entries.push(entry);
            }
            next = slot_end.next();
        }
        Ok(entries.into())
    }

    fn not_in_log(&self, first: Index) -> ReadError {
        ReadError::NotInLog { first, start: self.start().index, last: self.last().index }
    }

    /// Gives up the entries up to `upto`, which the state machine has, after a `fault` in this
    /// segment. If the state machine has the rest of the segment too, its file is removed.
    fn compact_past(
        &mut self,
        segment: u32,
        upto: Index,
        fault: &dyn Display,
    ) -> Result<(), WriteError> {
        log::warn!(
            "{fault}. Nothing is lost, because the state includes this part of the log. It is a \
             sign of a failing disk, or of a job that deletes files"
        );

        let Expendable { stored, last_faulty_segment } = &mut self.expendable;
        *last_faulty_segment = segment.max(*last_faulty_segment);
        let segment_end = self.index.end_of_segment(segment).filter(|end| end <= stored);
        let upto = segment_end.map_or(upto, |end| end.max(upto));
        self.index.forget_through(upto);

        // Otherwise the next start would find the fault again. A damaged log is read-only.
        if self.writer.is_ok() { self.compact(upto) } else { Ok(()) }
    }

    /// Indexes the records of a skipped segment, whose entries end at `last`. If some are missing,
    /// the log begins after that segment from now on.
    fn check_skipped(&mut self, skipped: Slot, last: Index) -> Result<(), WriteError> {
        let segment = skipped.address.segment;
        match self.find_records(skipped, last) {
            Ok(Some(records)) => self.index.fill_in(skipped, records),
            Ok(None) => self.index.forget_before(segment + 1),
            // The caller of `open_recent` has made sure that the state includes the segment.
            Err(error) => self.compact_past(segment, last, &error)?,
        }
        Ok(())
    }

    /// Returns the records of a skipped segment, up to the index `last`. Returns `None` if a
    /// snapshot has left a gap between them.
    fn find_records(&mut self, skipped: Slot, last: Index) -> Result<Option<Vec<Slot>>, ReadError> {
        let mut records = Vec::new();
        let mut payload = Vec::new();
        let mut address = SectorAddress::new(skipped.address.segment, 1);
        let mut first = skipped.first;

        while first <= last {
            let (header, sectors) = self.read_record(address, &mut payload)?;
            if header.prev.index.next() != first {
                return Ok(None);
            }

            if header.entries > 0 {
                records.push(Slot { first, address });
            }
            first = first.plus(header.entries.into());
            address.sector += sectors;
        }
        Ok(Some(records))
    }

    /// Returns the entries from `first` to `last` of the record at `address`.
    fn record_entries(
        &mut self,
        address: SectorAddress,
        first: Index,
        last: Index,
    ) -> Result<Vec<Entry>, ReadError> {
        let mut payload = Vec::new();
        let (header, _) = self.read_record(address, &mut payload)?;

        let (metas, commands) = decode_metas(&header, &payload)
            .map_err(|rule| self.damaged(address, Fault::Record { rule }))?;
        let entries = entries_from(&header, &metas, commands, first);
        Ok(entries.take_while(|entry| entry.at.index <= last).collect())
    }

    /// Reads the record at `address`, and returns its header and its number of sectors. Its payload
    /// goes to `payload`.
    fn read_record(
        &mut self,
        address: SectorAddress,
        payload: &mut Vec<u8>,
    ) -> Result<(Header, u32), ReadError> {
        let SectorAddress { segment, sector } = address;
        let found = self.reader_of(segment).and_then(|reader| reader.record(sector, payload));
        let failed =
            |error| IoError::new("read", &self.disk.path(&self.meta.names.of(segment)), error);

        match found.map_err(failed)? {
            ReadOutcome::Record { header, sectors, .. } => Ok((header, sectors)),
            ReadOutcome::Bad(sector, fault) => {
                Err(self.damaged(SectorAddress::new(segment, sector), fault))
            }
            ReadOutcome::Nothing | ReadOutcome::Torn => {
                let rule = "some of its sectors have reverted to unwritten";
                Err(self.damaged(address, Fault::Record { rule }))
            }
        }
    }

    fn damaged(&self, address: SectorAddress, fault: Fault) -> ReadError {
        let file = self.disk.path(&self.meta.names.of(address.segment));
        ReadError::Damaged(Damage { file, offset_bytes: address.offset_bytes(), fault })
    }

    fn reader_of(&mut self, segment: u32) -> std::io::Result<&mut SegmentReader<D::File>> {
        let held = self.reader.take().filter(|reader| reader.number == segment);
        let reader = match held {
            Some(reader) => reader,
            None => SegmentReader::open(&self.disk, &self.meta, segment, Access::Read)?,
        };
        Ok(self.reader.insert(reader))
    }

    /// Removes whole segments whose entries all lie at or before `upto`. Those entries must be
    /// committed and no longer needed. Up to four of the segments are recycled, the others are
    /// deleted.
    ///
    /// This is crash-safe. The `meta` file first names the new first segment, then the earlier ones
    /// are removed, and the next start removes any that a crash left. If the disk has no space for
    /// a new `meta` file, the reserve is removed to make some. If there is no reserve either,
    /// nothing is removed this time.
    ///
    /// # Errors
    ///
    /// See [`Log::append`]; an error is permanent.
    pub fn compact(&mut self, upto: Index) -> Result<(), WriteError> {
        self.writer.as_ref().map_err(Clone::clone)?;
        let first = self.meta.first_segment;
        let Some(segment) = self.index.first_needed(upto).filter(|needed| *needed > first) else {
            return Ok(());
        };

        let removed = self.remove_before(segment);
        let is_removed = matches!(removed, Ok(true));
        self.stop_on_error(removed.map(drop))?;

        // On a disk that is too full even for compaction, the index must still match the segments.
        if is_removed {
            self.look_for_room();
            self.reader = None;
            self.index.forget_before(segment);
        }
        Ok(())
    }

    /// Removes the segments before this one. Returns `false` if the disk is too full even for that.
    fn remove_before(&mut self, segment: u32) -> Result<bool, WriteError> {
        let preallocated = &mut self.writer.as_mut().map_err(|error| error.clone())?.preallocated;
        let last_faulty = self.expendable.last_faulty_segment;
        if open::remove_before(&self.disk, &mut self.meta, segment, last_faulty, preallocated)? {
            return Ok(true);
        }

        // There was no space for the new `meta` file. Retry with the space of the reserve.
        let released = preallocated.release_reserve();
        if released.map_err(|error| IoError::new("clean up", &self.disk.directory(), error))? {
            return Ok(open::remove_before(
                &self.disk,
                &mut self.meta,
                segment,
                last_faulty,
                preallocated,
            )?);
        }
        Ok(false)
    }

    /// Deletes the segments waiting to be recycled, to free disk space for other files. Segments
    /// that are compacted later are recycled again.
    ///
    /// # Errors
    ///
    /// If an I/O error occurs; the error is permanent.
    pub fn free_room(&mut self) -> Result<(), WriteError> {
        let writer = self.writer.as_mut().map_err(|error| error.clone())?;
        let freed = writer.preallocated.remove_recycled();
        let freed = freed.map_err(|error| IoError::new("clean up", &self.disk.directory(), error));
        self.stop_on_error(freed)
    }

    /// Checks that the files of the log still exist. A write to a deleted file succeeds, but the
    /// data is lost when the process exits. Call it every few seconds; it reads no data.
    ///
    /// # Errors
    ///
    /// If a file was removed, moved or replaced, unless it is an earlier segment whose entries are
    /// all [stored](Self::note_stored). The log then accepts no more writes.
    pub fn check_files(&mut self) -> Result<(), WriteError> {
        let writer = self.writer.as_ref().map_err(Clone::clone)?;
        let names = &self.meta.names;

        // A failed check does not prove that a file is missing. The next write reports a bad disk.
        let is_missing = |name: &str, open| matches!(self.disk.is_in_place(name, open), Ok(false));

        // The current segment is compared with its open file. The other files only have to exist.
        let current = names.of(writer.segment.number);
        let vital = [
            (&*current, Some(&writer.segment.file)),
            (meta::FILE, None),
            (hard_state_copy::FILE, None),
        ];
        let missing = vital.into_iter().find(|(name, open)| is_missing(name, *open));
        if let Some((name, _)) = missing {
            let error = IoError::missing(&self.disk.path(name));
            return self.stop_on_error(Err(error));
        }

        // The last missing segment decides. A full disk may have kept one that is given up already.
        let earlier = self.meta.first_segment..writer.segment.number;
        let missing = earlier.rev().find(|number| is_missing(&names.of(*number), None));
        let Some(segment) = missing else { return Ok(()) };
        let error = IoError::missing(&self.disk.path(&names.of(segment)));

        match self.index.end_of_segment(segment) {
            Some(end) if end > self.expendable.stored => self.stop_on_error(Err(error)),
            _ if segment <= self.expendable.last_faulty_segment => Ok(()),
            // The index has no end for a segment that is before the start of the log.
            end => self.compact_past(segment, end.unwrap_or(self.start().index), &error),
        }
    }

    /// Returns the last index and the approximate size in bytes of every record with entries, in
    /// order. A record counts until the next one, or the end of its segment. It reads no data.
    pub fn record_sizes(&self) -> impl Iterator<Item = (Index, u64)> {
        let writer = self.writer.as_ref().ok();
        let end = writer.map(|writer| SectorAddress::new(writer.segment.number, writer.next));
        let segment_sectors = writer.map_or(0, |writer| writer.segment.sectors);

        let next_addresses = self.index.records().skip(1).map(|(address, _)| address).chain(end);
        self.index.records().zip(next_addresses).map(move |((address, last), next)| {
            let until = if next.segment == address.segment { next.sector } else { segment_sectors };
            (last, offset_bytes(until.saturating_sub(address.sector)))
        })
    }

    /// Returns the position before the first entry.
    pub fn start(&self) -> Position {
        self.index.start()
    }

    /// Returns the position of the last entry; [`Log::start`] if there is none.
    pub fn last(&self) -> Position {
        self.index.last()
    }
}
