//! [`repair`]: sets the damaged part of a log aside, so that the node can start and get the lost
//! entries from other nodes.
//!
//! It keeps the intact beginning of the log, and the hard state from the `witness` file. If that
//! file is damaged as well, the log is not repaired. Nothing is deleted: damaged files are renamed
//! for inspection.
//!
//! The order of the steps makes it safe. After a crash at any moment, the repair is either
//! complete, or still needed with the same result:
//!
//! 1. Write to the `witness` file that the node recovers, and that no record after the intact
//!    beginning was durable.
//! 2. Rename the segments after the damage, from the last one down.
//! 3. Copy the damaged segment to another name, and replace it atomically by one that holds only
//!    its intact beginning.

use std::io;

use raft_core::{HardState, Position};

use crate::damage::Damage;
use crate::disk::{Access, Disk, DiskFile};
use crate::error::{IoError, OpenError};
use crate::hard_state_copy::{self, HardStateCopy, HardStateCopyWriter, merge};
use crate::log_tail::LogTail;
use crate::meta::Meta;
use crate::open::{check_identity, lock};
use crate::options::Options;
use crate::preallocation;
use crate::recovery::Collector;
use crate::scan::{ScanResult, examine};
use crate::sector::{SECTOR_BYTES, SectorAddress, offset_bytes};
use crate::segment::SegmentHeader;

/// The size of the buffer for copying a segment.
const COPY_BYTES: usize = 1 << 20;

/// The result of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repaired {
    /// The corruption that was found.
    pub damage: Damage,
    /// The last remaining position. Later entries must come from other nodes.
    pub kept: Position,
    /// The paths to which the corrupt segment and all later ones were moved.
    pub set_aside: Vec<String>,
}

/// Why a log was not repaired. The caller may retry.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The log cannot be opened, read or written.
    #[error("{0}")]
    Open(OpenError),
    /// The `witness` file is missing or corrupt as well: the latest term and vote of the node are
    /// lost, and no other node can restore them.
    #[error(
        "{damage}; {file} is missing or damaged too, so this node has lost its vote and must not \
         start again: keep the directory for inspection, and replace this node with a new one that \
         has a new id"
    )]
    HardStateLost {
        /// The corruption in the log.
        damage: Damage,
        /// The `witness` file.
        file: String,
    },
}

impl<E: Into<OpenError>> From<E> for RepairError {
    fn from(error: E) -> Self {
        Self::Open(error.into())
    }
}

/// Repairs the log in `disk` if it is corrupt: keeps the intact prefix, sets the rest aside, and
/// marks the node as recovering. Returns `None` if the log is intact.
///
/// Use this only if the cluster has other members: the part set aside may hold entries that this
/// node has acknowledged.
///
/// # Errors
///
/// If the log cannot be opened, read or written, or if the `witness` file is corrupt as well.
pub fn repair<D: Disk>(disk: &D, options: &Options) -> Result<Option<Repaired>, RepairError> {
    options.validate()?;
    let _lock = lock(disk)?;
    let Some(meta) = Meta::read(disk)? else { return Ok(None) };
    let meta = check_identity(disk, meta, options)?;

    let mut collector = Collector::default();
    let (scanned, copy) = examine(disk, &meta, &mut collector)?;
    let Some(damage) = scanned.damage.clone() else { return Ok(None) };
    let Some(copy) = copy else {
        return Err(RepairError::HardStateLost { damage, file: disk.path(hard_state_copy::FILE) });
    };

    let kept = copy_after_repair(&scanned, copy);
    let mut writer = HardStateCopyWriter::open(disk, meta.identity.log, copy)?;
    // The `recovering` flag comes first. A node whose log was cut off must not vote like one that
    // still has everything, even if a crash interrupts the repair.
    writer.write(kept).map_err(IoError::from)?;

    let failed = |error| IoError::new("repair the log in", &disk.directory(), error);
    let set_aside = set_aside(disk, &meta, scanned.end.segment).map_err(failed)?;
    keep_beginning(disk, &meta, &scanned, options).map_err(failed)?;

    Ok(Some(Repaired { damage, kept: collector.index.last(), set_aside }))
}

/// Returns the new contents of the `witness` file: the node recovers, with the latest term and vote
/// of either copy, and no record after the intact beginning was durable.
fn copy_after_repair(scanned: &ScanResult, copy: HardStateCopy) -> HardStateCopy {
    let hard_state =
        HardState { recovering: true, ..merge(scanned.tail.hard_state, copy.hard_state) };
    let durable = scanned.tail.sequence;
    let segment = scanned.end.segment;
    HardStateCopy { durable, segment, hard_state, ..copy }
}

/// Renames the segments after `last`, and copies that one. Returns the names of the files.
fn set_aside<D: Disk>(disk: &D, meta: &Meta, last: u32) -> io::Result<Vec<String>> {
    let names = disk.list()?;
    let mut set_aside = Vec::new();
    let numbers = meta.names.numbers(&names, meta.first_segment);

    for number in numbers.into_iter().rev().filter(|number| *number >= last) {
        let aside = free_name(&names, &meta.names.of(number));
        // The damaged segment keeps its name until it is replaced. If it were renamed here, a
        // repair after a crash would not find its intact beginning any more.
        if number > last {
            disk.rename(&meta.names.of(number), &aside)?;
        } else {
            copy_file(disk, &meta.names.of(number), &aside)?;
        }
        disk.sync_directory()?;
        set_aside.push(disk.path(&aside));
    }
    Ok(set_aside)
}

/// Returns a name for a damaged file that no earlier repair has used.
fn free_name(names: &[String], segment: &str) -> String {
    let name = |nth: usize| format!("{segment}.damaged-{nth}");
    let mut free = (1..=names.len()).map(name).filter(|name| !names.contains(name));
    free.next().unwrap_or_else(|| name(names.len() + 1))
}

fn copy_file<D: Disk>(disk: &D, from: &str, to: &str) -> io::Result<()> {
    let source = disk.open(from, Access::Read)?;
    let target = disk.create(to)?;

    copy_range(&source, &target, source.size_bytes()?)?;
    target.sync()
}

fn copy_range<F: DiskFile>(source: &F, target: &F, end_bytes: u64) -> io::Result<()> {
    let total_bytes = usize::try_from(end_bytes).unwrap_or(usize::MAX);
    let mut buffer = vec![0; COPY_BYTES.min(total_bytes)];

    let mut at = 0;
    while at < end_bytes {
        let length = buffer.len().min(usize::try_from(end_bytes - at).unwrap_or(usize::MAX));
        source.read_at(&mut buffer[..length], at)?;
        target.write_at(&buffer[..length], at)?;
        at += length as u64;
    }
    Ok(())
}

/// Replaces the last segment by one with its intact beginning, and zeros after it.
fn keep_beginning<D: Disk>(
    disk: &D,
    meta: &Meta,
    scanned: &ScanResult,
    options: &Options,
) -> io::Result<()> {
    let SectorAddress { segment: number, sector: end } = scanned.end;
    let sectors = if end > 0 { scanned.end_sectors } else { options.segment_sectors() };

    preallocation::make_with(disk, &meta.names, number, sectors, |file| {
        if end > 0 {
            let damaged = disk.open(&meta.names.of(number), Access::Read)?;
            return copy_range(&damaged, file, offset_bytes(end));
        }

        // Nothing is left at all. The header of this segment was the only summary of the segments
        // that compaction removed. So the new header describes an empty log.
        if number > 1 && number == meta.first_segment {
            let header = SegmentHeader { number, sectors, tail: LogTail::default() };
            let mut sector = Vec::with_capacity(SECTOR_BYTES);
            header.encode(&meta.identity, &mut sector);
            file.write_at(&sector, 0)?;
        }
        Ok(())
    })?;
    Ok(())
}
