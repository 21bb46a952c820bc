//! [`scan`]: reads a log from end to end, and decides where it ends and whether acknowledged
//! records are missing. Only this module tells a torn write from damage.
//!
//! Two assumptions: after a crash, a sector is either old or new, never half of each; and a batch
//! is written only after the batch before it was synced. The rules follow from them:
//!
//! 1. A bad sector is always damage: an interrupted write leaves none behind.
//! 2. The log ends before the first record that is not whole. An interrupted write leaves only good
//!    and unwritten sectors there.
//! 3. Every record names the last record that was durable when it was written. If a record after
//!    the end names the missing record or a later one, the missing record was durable, and its loss
//!    is damage. So a torn *batch* may have lost any of its records, but no record of an earlier
//!    batch.
//! 4. A segment is begun only after the segment before it was synced, and is created ahead of use.
//!    So a written sector in a segment after a torn batch is damage, and so is a gap in the numbers
//!    of the segments.
//! 5. The `witness` file names a record that was durable, and a segment that existed. A log that
//!    ends before either is damaged.
//!
//! One case cannot be decided by one machine alone. If the sectors of the last batches went back to
//! unwritten, as far back as the `witness` file was last written, they look like batches that were
//! never synced.
//!
//! [`Mode::Recent`] applies these rules to the last segments only. It skips an earlier segment if
//! that segment's header and the next one have the same term, for the node and for its last entry.
//! A node replaces no entry within a term, so the two headers tell the positions of all entries
//! between them.

use raft_core::Position;

use crate::damage::{Damage, Fault};
use crate::disk::{Access, Disk};
use crate::error::IoError;
use crate::hard_state_copy::{self, HardStateCopy};
use crate::log_tail::LogTail;
use crate::meta::Meta;
use crate::record::{EntryMeta, Header, decode_metas};
use crate::sector::{Good, Sector, SectorAddress};
use crate::segment::{ReadOutcome, SegmentHeader, SegmentReader};

/// Receives the contents of the log, in order.
pub(crate) trait Visitor {
    /// A segment begins.
    fn segment(&mut self, header: &SegmentHeader);

    /// The records of the segment that has just begun are skipped. Their entries end at `last`.
    fn skipped(&mut self, _segment: u32, _last: Position) {}

    /// A whole record begins at `address`. Returns the rule that it breaks, if it cannot follow the
    /// records before it.
    fn record(
        &mut self,
        address: SectorAddress,
        header: &Header,
        metas: &[EntryMeta],
    ) -> Result<(), &'static str>;
}

/// The result of a scan.
#[derive(Debug)]
pub(crate) struct ScanResult {
    /// The state after the last whole record.
    pub(crate) tail: LogTail,
    /// The address of the next record; sector 0 if its segment has not been begun.
    pub(crate) end: SectorAddress,
    /// The size of the segment of `end`, if it was begun.
    pub(crate) end_sectors: u32,
    /// The first sector of the last batch, if it lies in the segment of `end`.
    pub(crate) last_batch: Option<u32>,
    /// The sector after the last written one of a torn batch, which begins at `end`.
    pub(crate) torn_until: Option<u32>,
    /// Segments after `end` that were never used.
    pub(crate) unused: Vec<u32>,
    /// Unwritten sectors with a flipped bit, which only [`Mode::Lenient`] tolerates.
    pub(crate) strays: Vec<SectorAddress>,
    /// The first fault that no crash explains.
    pub(crate) damage: Option<Damage>,
}

/// Scans the log, and compares it with the second copy of the hard state. A copy that names a later
/// durable record than the log holds shows damage. Changes nothing.
///
/// # Errors
///
/// Like [`scan`].
pub(crate) fn examine<D: Disk>(
    disk: &D,
    meta: &Meta,
    visitor: &mut dyn Visitor,
) -> Result<(ScanResult, Option<HardStateCopy>), IoError> {
    examine_in(disk, meta, Mode::Strict, visitor)
}

/// A whole record at which a scan begins, whatever precedes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resumption {
    pub(crate) address: SectorAddress,
    /// What the record says about the log before it.
    pub(crate) tail: LogTail,
}

/// What a scan counts as damage.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Mode {
    /// Every fault.
    Strict,
    /// Every fault, except for those before the given record, and for a single flipped bit in an
    /// unwritten sector after the records of a segment.
    Lenient(Option<Resumption>),
    /// Every fault in this many of the last segments, and in earlier ones that cannot be skipped.
    Recent(usize),
}

/// Like [`examine`], in either mode.
pub(crate) fn examine_in<D: Disk>(
    disk: &D,
    meta: &Meta,
    mode: Mode,
    visitor: &mut dyn Visitor,
) -> Result<(ScanResult, Option<HardStateCopy>), IoError> {
    let mut scanned = scan(disk, meta, mode, visitor)?;
    let copy = hard_state_copy::read(disk, meta.identity.log)?;

    if scanned.damage.is_none()
        && let Some(copy) = copy
        && let Some((address, fault)) = compare_with_witness(&scanned, copy)
    {
        let file = disk.path(&meta.names.of(address.segment));
        scanned.damage = Some(Damage { file, offset_bytes: address.offset_bytes(), fault });
    }
    Ok((scanned, copy))
}

/// Returns the fault of a log that ends before the segment or record named by `copy` (rule 5).
fn compare_with_witness(
    scanned: &ScanResult,
    copy: HardStateCopy,
) -> Option<(SectorAddress, Fault)> {
    let has_segment = scanned.end.segment >= copy.segment || scanned.unused.contains(&copy.segment);
    if !has_segment {
        return Some((SectorAddress::new(copy.segment, 0), Fault::MissingFile));
    }

    let last = scanned.tail.sequence;
    if copy.durable > last {
        return Some((scanned.end, Fault::CutShort { last, durable: copy.durable }));
    }
    None
}

/// Reads the log in `disk` from its first segment on, and passes it to `visitor`. Changes nothing.
///
/// # Errors
///
/// If an I/O error occurs. Damage is a result, not an error.
fn scan<D: Disk>(
    disk: &D,
    meta: &Meta,
    mode: Mode,
    visitor: &mut dyn Visitor,
) -> Result<ScanResult, IoError> {
    let (is_lenient, from, recent) = match mode {
        Mode::Strict => (false, None, usize::MAX),
        Mode::Lenient(from) => (true, from, usize::MAX),
        Mode::Recent(segments) => (false, None, segments),
    };
    let failed = |error| IoError::new("read the log in", &disk.directory(), error);
    let first = from.map_or(meta.first_segment, |it| it.address.segment);
    let numbers = meta.names.numbers(&disk.list().map_err(failed)?, first);
    let old = &numbers[..numbers.len().saturating_sub(recent)];

    let scanned = ScanResult {
        tail: LogTail::default(),
        end: SectorAddress::new(first, 0),
        end_sectors: 0,
        last_batch: None,
        torn_until: None,
        unused: Vec::new(),
        strays: Vec::new(),
        damage: None,
    };
    let mut scan = Scan {
        disk,
        meta,
        is_lenient,
        from,
        last_old: old.last().copied(),
        visitor,
        scanned,
        is_end_found: false,
        payload: Vec::new(),
    };

    for (number, expected) in numbers.iter().copied().zip(first..) {
        if number != expected {
            scan.report(SectorAddress::new(expected, 0), Fault::MissingFile);
        } else if let Err(stop) = scan.segment(number) {
            match stop {
                Stop::Damage(address, fault) => scan.report(address, fault),
                Stop::Io(error) => {
                    return Err(IoError::new("read", &disk.path(&meta.names.of(number)), error));
                }
            }
        }
        if scan.scanned.damage.is_some() {
            break;
        }
    }

    if numbers.is_empty() {
        scan.report(SectorAddress::new(meta.first_segment, 0), Fault::MissingFile);
    }
    Ok(scan.scanned)
}

/// A scan in progress.
struct Scan<'w, D> {
    disk: &'w D,
    meta: &'w Meta,
    is_lenient: bool,
    from: Option<Resumption>,
    /// The segments up to this one may be skipped.
    last_old: Option<u32>,
    visitor: &'w mut dyn Visitor,
    scanned: ScanResult,
    /// The end was found. All later sectors must be unwritten.
    is_end_found: bool,
    payload: Vec<u8>,
}

/// Why a scan ends early.
enum Stop {
    Damage(SectorAddress, Fault),
    Io(std::io::Error),
}

impl From<std::io::Error> for Stop {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

impl<D: Disk> Scan<'_, D> {
    fn report(&mut self, address: SectorAddress, fault: Fault) {
        let file = self.disk.path(&self.meta.names.of(address.segment));
        self.scanned.damage = Some(Damage { file, offset_bytes: address.offset_bytes(), fault });
    }

    /// Scans one segment: first its records, then the sectors after them.
    fn segment(&mut self, number: u32) -> Result<(), Stop> {
        let start = SectorAddress::new(number, 0);
        let mut reader = SegmentReader::open(self.disk, self.meta, number, Access::Read)?;

        // After the end, only the check for written sectors is left to do.
        let end = if self.is_end_found { 0 } else { self.records(&mut reader)? };
        let written_until = self.check_after_end(&mut reader, end)?;
        if let Some(size_bytes) = reader.wrong_size {
            return Err(Stop::Damage(start, Fault::WrongSize { size_bytes }));
        }

        if self.is_end_found {
            if written_until.is_some() {
                return Err(Stop::Damage(start, Fault::BehindTheEnd));
            }
            self.scanned.unused.push(number);
            return Ok(());
        }

        self.scanned.torn_until = written_until;

        // A segment without a header was preallocated and never begun. The first segment counts as
        // the end of the log even then, because the next record needs an address.
        let is_first = number == self.meta.first_segment;
        if end == 0 && written_until.is_none() && !is_first {
            self.scanned.unused.push(number);
        } else {
            self.ends_at(SectorAddress::new(number, end));
        }

        // A segment that is merely not full does not end the log. The next record may have been too
        // large for the rest of it.
        self.is_end_found = end == 0 || written_until.is_some();

        Ok(())
    }

    fn ends_at(&mut self, end: SectorAddress) {
        if self.scanned.end.segment != end.segment {
            self.scanned.last_batch = None;
        }
        self.scanned.end = end;
    }

    /// Reads the header and the whole records of a segment. Returns the sector after them; 0 if the
    /// segment was not begun.
    fn records(&mut self, reader: &mut SegmentReader<D::File>) -> Result<u32, Stop> {
        let number = reader.number;
        let mut is_size_known = true;
        if let Some(from) = self.from.take() {
            is_size_known = self.resume(reader, from)?;
        } else if self.begin(reader)? {
            self.scanned.end = SectorAddress::new(number, 1);
            self.scanned.last_batch = Some(0);
        } else {
            return Ok(0);
        }

        if let Some(tail) = self.tail_after_skipping(number) {
            self.visitor.skipped(number, tail.last);
            self.scanned.tail = tail;
            return Ok(reader.sectors);
        }

        while self.scanned.end.sector < reader.sectors {
            let address = self.scanned.end;
            match reader.record(address.sector, &mut self.payload)? {
                // Not damage yet: `check_after_end` looks for proof that this record was durable.
                ReadOutcome::Nothing | ReadOutcome::Torn => break,
                ReadOutcome::Bad(sector, fault) => {
                    return Err(Stop::Damage(SectorAddress::new(number, sector), fault));
                }
                ReadOutcome::Record { header, checksum, sectors } => {
                    self.record(address, &header, checksum)
                        .map_err(|rule| Stop::Damage(address, Fault::Record { rule }))?;
                    self.scanned.end.sector += sectors;
                }
            }
        }

        // A file that has lost its end looks like one that is full. Only the next segment can tell.
        if !is_size_known
            && self.scanned.end.sector == reader.sectors
            && !self.is_begun(number + 1)?
        {
            let rule = "its header is damaged, and it may have lost its end";
            return Err(Stop::Damage(self.scanned.end, Fault::Segment { rule }));
        }
        Ok(self.scanned.end.sector)
    }

    /// Returns the state after the segment that has just begun, if its records can be skipped.
    fn tail_after_skipping(&self, number: u32) -> Option<LogTail> {
        if number > self.last_old? {
            return None;
        }

        // The scan of the next segment reports why its header is unreadable.
        let mut next = SegmentReader::open(self.disk, self.meta, number + 1, Access::Read).ok()?;
        let after = next.header(&self.meta.identity).ok()??.tail;
        let before = self.scanned.tail;

        let terms = [before.hard_state.term, after.last.term, after.hard_state.term];
        let is_one_term = terms == [before.last.term; 3];
        (is_one_term && after.last.index > before.last.index).then_some(after)
    }

    /// Returns true if this segment has a header.
    fn is_begun(&self, number: u32) -> std::io::Result<bool> {
        if !self.disk.list()?.contains(&self.meta.names.of(number)) {
            return Ok(false);
        }

        let mut reader = SegmentReader::open(self.disk, self.meta, number, Access::Read)?;
        Ok(reader.sectors > 0 && matches!(reader.sector(0)?, Sector::Good(_)))
    }

    /// Starts the scan at the record `from`, as if the segment began there. Returns false if the
    /// segment's header is damaged.
    fn resume(
        &mut self,
        reader: &mut SegmentReader<D::File>,
        from: Resumption,
    ) -> Result<bool, Stop> {
        // The header shows whether the file has lost its end.
        let header = reader.header(&self.meta.identity)?;
        if let Some(header) = header {
            reader.expect_sectors(header.sectors);
        }

        self.scanned.tail = from.tail;
        self.scanned.end = from.address;
        self.visitor.segment(&SegmentHeader {
            number: reader.number,
            sectors: reader.sectors,
            tail: from.tail,
        });
        Ok(header.is_some())
    }

    /// Reads the header of a segment. Returns `false` if there is none.
    fn begin(&mut self, reader: &mut SegmentReader<D::File>) -> Result<bool, Stop> {
        let address = SectorAddress::new(reader.number, 0);
        let damage = |fault| Stop::Damage(address, fault);
        let is_first = address.segment == self.meta.first_segment;
        if reader.sectors == 0 {
            return Ok(false);
        }

        let header = match reader.sector(0)? {
            // Compaction removes earlier segments only after the header of this one is durable.
            Sector::Unwritten if is_first && address.segment > 1 => {
                return Err(damage(Fault::Segment { rule: "its header is missing" }));
            }
            Sector::Unwritten => return Ok(false),
            Sector::Bad(bad) => return Err(damage(Fault::Sector(bad))),
            Sector::Good(good) => {
                SegmentHeader::decode(&self.meta.identity, good.content).map_err(damage)?
            }
        };
        reader.expect_sectors(header.sectors);

        // The header of the first segment describes the segments that compaction removed, so there
        // is nothing to compare it with. Only segment 1 has no segments before it: its header must
        // describe an empty log.
        let continues = header.tail == self.scanned.tail;
        if !continues && (!is_first || address.segment == 1) {
            return Err(damage(discontinuity(&self.scanned.tail, &header.tail)));
        }

        self.scanned.tail = header.tail;
        self.scanned.end_sectors = header.sectors;
        self.visitor.segment(&header);
        Ok(true)
    }

    /// Validates a record whose payload was just read, and passes it to the visitor.
    fn record(
        &mut self,
        address: SectorAddress,
        header: &Header,
        checksum: u32,
    ) -> Result<(), &'static str> {
        let tail = self.scanned.tail;
        tail.check(header)?;
        let (metas, _) = decode_metas(header, &self.payload)?;
        self.visitor.record(address, header, &metas)?;

        // A record that names the record right before it as durable is the first of its batch.
        // Sector 1 is an exception: the header of the segment is written in the same batch.
        if header.durable == tail.sequence && address.sector > 1 {
            self.scanned.last_batch = Some(address.sector);
        }
        self.scanned.tail = tail.after(header, checksum);
        Ok(())
    }

    /// Checks the sectors after the last whole record of a segment. Returns the sector after the
    /// last written one, if there is any.
    fn check_after_end(
        &mut self,
        reader: &mut SegmentReader<D::File>,
        end: u32,
    ) -> Result<Option<u32>, Stop> {
        let missing = self.scanned.tail.sequence.saturating_add(1);
        let mut written_until = None;

        for sector in end..reader.sectors {
            let address = SectorAddress::new(reader.number, sector);
            match reader.sector(sector)? {
                Sector::Unwritten => continue,
                Sector::Bad(bad) => {
                    if !(self.is_lenient && reader.is_nearly_unwritten(sector)?) {
                        return Err(Stop::Damage(address, Fault::Sector(bad)));
                    }
                    self.scanned.strays.push(address);
                    continue;
                }
                Sector::Good(good) => {
                    let proof = proof_in(self.meta, address, good);
                    // The batch of this record was written after the missing record was synced. So
                    // no crash explains the gap.
                    if let Some(Proof { record, .. }) = proof.filter(|it| it.durable >= missing) {
                        let lost_at = SectorAddress::new(reader.number, end);
                        return Err(Stop::Damage(
                            lost_at,
                            Fault::Lost { record: missing, witness: record },
                        ));
                    }
                }
            }
            written_until = Some(sector + 1);
        }
        Ok(written_until)
    }
}

/// Returns the fault of a segment that does not begin where the segment before it ended.
fn discontinuity(before: &LogTail, begun: &LogTail) -> Fault {
    if begun.sequence > before.sequence {
        let record = before.sequence + 1;
        let witness = begun.sequence.saturating_add(1);
        return Fault::Lost { record, witness };
    }
    Fault::Segment { rule: "it does not continue the segment before it" }
}

/// Evidence that a record had been durable: the later `record` says so.
struct Proof {
    durable: u64,
    record: u64,
}

/// Returns the evidence in a good sector, if a record or a segment begins in it.
fn proof_in(meta: &Meta, address: SectorAddress, good: Good<'_>) -> Option<Proof> {
    if good.ordinal != 0 {
        return None;
    }
    if address.sector == 0 {
        let durable = SegmentHeader::decode(&meta.identity, good.content).ok()?.tail.sequence;
        return Some(Proof { durable, record: durable.saturating_add(1) });
    }
    let header = Header::decode(good.content).ok()?;
    Some(Proof { durable: header.durable, record: header.sequence })
}
