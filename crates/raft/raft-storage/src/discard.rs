//! [`discard_damage`]: compacts a log past its damage, if the state machine has those entries.
//!
//! Most of a log is only retained for lagging nodes. Damage there has lost nothing that this node
//! has acknowledged, so it needs no peer, and may go on voting.
//!
//! The entries after the state are copied into a segment that is a log by itself. After a crash at
//! any moment, the log is either intact, or its damage can be discarded again:
//!
//! 1. Write to the `witness` file that no record is known to be durable: they get new numbers.
//! 2. Replace the last segment atomically. It does not continue the one before, which is damage.
//! 3. Make it the first segment. The next start removes the earlier ones.
//!
//! In a quiet log, most sectors were never written. One with a flipped bit is filled with zeros.

use std::io;

use raft_core::{Entries, Index, PersistId, Position, Write};

use crate::disk::{Access, Disk, DiskFile};
use crate::error::{IoError, OpenError, WriteError};
use crate::hard_state_copy::{HardStateCopy, HardStateCopyWriter};
use crate::log::{Expendable, Log};
use crate::log_tail::LogTail;
use crate::meta::Meta;
use crate::open::{check_identity, lock};
use crate::options::Options;
use crate::preallocation::{make_with, remove_reserve};
use crate::record::RecordBuilder;
use crate::recovery::{Collector, Recovered};
use crate::scan::{Mode, Resumption, ScanResult, examine, examine_in};
use crate::sector::{SECTOR_BYTES, SectorAddress};
use crate::segment::{ReadOutcome, SegmentHeader, SegmentReader};

/// The size of the entries in one copied record.
const RECORD_BYTES: usize = 1 << 20;

/// Removes the corrupt part of the log in `disk`, and all other entries up to `applied`, if the log
/// is intact from there to its end. The state machine must have stored everything up to `applied`
/// durably. If only space without records is corrupt, every entry stays. Returns false, and changes
/// nothing, if the log is intact or needs [`repair`](crate::repair()).
///
/// # Errors
///
/// If the log cannot be opened, read or written.
pub fn discard_damage<D: Disk>(
    disk: &D,
    options: &Options,
    applied: Position,
) -> Result<bool, OpenError> {
    let Some(IntactSuffix { mut log, recovered, scanned, copy, is_whole }) =
        find_intact_suffix(disk, options, applied)?
    else {
        return Ok(false);
    };

    let failed = |error| OpenError::io("repair the log in", &disk.directory(), error);
    for stray in &scanned.strays {
        erase(disk, &log.meta, *stray).map_err(failed)?;
    }
    if is_whole {
        return Ok(true);
    }

    let number = scanned.end.segment;
    let (sectors, bytes) =
        encode(&mut log, &recovered, applied, number, options).map_err(failed)?;

    // Step 1: the copied records have new numbers, so the witness must not name an old one.
    let copy =
        HardStateCopy { durable: 0, segment: number, hard_state: recovered.hard_state, ..copy };
    HardStateCopyWriter::open(disk, log.id(), copy)?.write(copy).map_err(IoError::from)?;

    // Step 2. The disk may be full, so the reserve goes first. The next start creates it again.
    remove_reserve(disk).map_err(failed)?;
    make_with(disk, &log.meta.names, number, sectors, |file| file.write_at(&bytes, 0))
        .map_err(failed)?;

    // Step 3: the new segment becomes the whole log.
    Meta { first_segment: number, ..log.meta.clone() }.replace(disk)?;
    Ok(true)
}

/// Opens what [`discard_damage`] would keep, only for reading, and changes nothing. The log may
/// begin before `applied`. Returns `None` where that function returns false.
///
/// # Errors
///
/// If the log cannot be opened or read.
pub fn skip_damage<D: Disk>(
    disk: &D,
    options: &Options,
    applied: Position,
) -> Result<Option<(Log<D>, Recovered)>, OpenError> {
    let suffix = find_intact_suffix(disk, options, applied)?;
    Ok(suffix.map(|suffix| (suffix.log, suffix.recovered)))
}

/// The intact end of a damaged log, which has every entry that the state machine lacks.
struct IntactSuffix<D: Disk> {
    log: Log<D>,
    recovered: Recovered,
    scanned: ScanResult,
    copy: HardStateCopy,
    /// Whether the suffix is the whole log, because only unwritten sectors are damaged.
    is_whole: bool,
}

/// Returns `None` if the log is undamaged, or if no intact suffix continues from `applied`.
fn find_intact_suffix<D: Disk>(
    disk: &D,
    options: &Options,
    applied: Position,
) -> Result<Option<IntactSuffix<D>>, OpenError> {
    options.validate()?;
    let lock = lock(disk)?;
    let Some(meta) = Meta::read(disk)? else { return Ok(None) };
    let meta = check_identity(disk, meta, options)?;
    let failed = |error| OpenError::io("read the log in", &disk.directory(), error);

    let (scanned, copy) = examine(disk, &meta, &mut Collector::default())?;
    // Only the witness shows that the intact end is the end of the log.
    let (Some(damage), Some(copy)) = (scanned.damage, copy) else { return Ok(None) };

    // Resume after each damaged record, until a scan reaches the end of the log.
    let mut from = None;
    let (scanned, collector) = loop {
        let mut collector = Collector::default();
        let (scanned, _) = examine_in(disk, &meta, Mode::Lenient(from), &mut collector)?;
        if scanned.damage.is_none() {
            break (scanned, collector);
        }
        from = next_record(disk, &meta, scanned.end).map_err(failed)?;
        if from.is_none() {
            return Ok(None);
        }
    };

    let is_whole = from.is_none();
    if !is_whole && collector.index.term_at(applied.index) != Some(applied.term) {
        return Ok(None);
    }

    let recovered = collector.recovered(disk, &meta, &scanned, Some(copy));
    let writer = Err(WriteError::Damaged(damage));
    let index = collector.index;
    let log = Log {
        writer,
        disk: disk.clone(),
        meta,
        index,
        reader: None,
        expendable: Expendable::default(),
        _lock: lock,
    };
    Ok(Some(IntactSuffix { log, recovered, scanned, copy, is_whole }))
}

fn erase<D: Disk>(disk: &D, meta: &Meta, address: SectorAddress) -> io::Result<()> {
    let file = disk.open(&meta.names.of(address.segment), Access::Write)?;
    file.write_at(&[0; SECTOR_BYTES], address.offset_bytes())?;
    file.sync()
}

/// Returns the first whole record after `address`.
fn next_record<D: Disk>(
    disk: &D,
    meta: &Meta,
    address: SectorAddress,
) -> io::Result<Option<Resumption>> {
    let mut payload = Vec::new();
    for number in meta.names.numbers(&disk.list()?, address.segment) {
        let mut reader = SegmentReader::open(disk, meta, number, Access::Read)?;
        let first = if number == address.segment { address.sector + 1 } else { 1 };
        for sector in first..reader.sectors {
            if let ReadOutcome::Record { header, .. } = reader.record(sector, &mut payload)? {
                let tail = LogTail {
                    sequence: header.sequence.wrapping_sub(1),
                    checksum: header.previous_checksum,
                    last: header.prev,
                    hard_state: header.hard_state,
                    commit: Index::ZERO,
                };
                return Ok(Some(Resumption { address: SectorAddress::new(number, sector), tail }));
            }
        }
    }
    Ok(None)
}

/// Returns the size in sectors, and the written part, of a segment with the log after `applied`.
fn encode<D: Disk>(
    log: &mut Log<D>,
    recovered: &Recovered,
    applied: Position,
    number: u32,
    options: &Options,
) -> io::Result<(u32, Vec<u8>)> {
    let sector_of = |bytes: &[u8]| u32::try_from(bytes.len() / SECTOR_BYTES).unwrap_or(u32::MAX);
    // Sector 0 is left for the segment header, which needs the final size.
    let mut bytes = vec![0; SECTOR_BYTES];
    let mut tail = LogTail::default();

    // The first record resets the log to `applied`. The others carry the entries.
    let mut write = Write {
        id: PersistId::default(),
        hard_state: recovered.hard_state,
        commit: applied.index,
        reset: Some(applied),
        entries: Entries::default(),
    };
    loop {
        let prev = write.reset.unwrap_or(tail.last);
        let mut record = RecordBuilder::new(&write, prev).map_err(io::Error::other)?;

        // Each record may call its predecessor durable, because the segment gets its name only
        // when all of it is synced.
        record.header.sequence = tail.sequence + 1;
        record.header.durable = tail.sequence;
        record.header.previous_checksum = tail.checksum;
        tail.check(&record.header).map_err(io::Error::other)?;

        let checksum =
            record.encode(log.id(), SectorAddress::new(number, sector_of(&bytes)), &mut bytes);
        tail = tail.after(&record.header, checksum);
        if tail.last == recovered.last {
            break;
        }

        let entries = log.read(tail.last.index.next(), recovered.last.index, RECORD_BYTES);
        write.entries = entries.map_err(io::Error::other)?;
        write.reset = None;
        let last = write.entries.last_position().unwrap_or(tail.last);
        write.commit = recovered.commit.min(last.index);
    }

    if bytes.len() as u64 > Options::MAX_SEGMENT_BYTES {
        return Err(io::Error::other("the entries after the state do not fit into a segment"));
    }
    let sectors = sector_of(&bytes).max(options.segment_sectors());

    let mut header = Vec::with_capacity(SECTOR_BYTES);
    SegmentHeader { number, sectors, tail: LogTail::default() }
        .encode(&log.meta.identity, &mut header);
    bytes[..SECTOR_BYTES].copy_from_slice(&header);
    Ok((sectors, bytes))
}
