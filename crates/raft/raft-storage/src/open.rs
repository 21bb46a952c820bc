//! Opens a log: checks its owner, reads its contents, and cleans up after a crash.
//!
//! The order of the steps makes it safe:
//!
//! 1. Take the lock, check the identity, and scan the log, without changing a byte. A damaged
//!    log is left like this. In any other, segments that end in `.log` are renamed.
//! 2. Fill the remains of a torn write with zeros, so that they cannot be taken for a later write.
//! 3. Write the last batch again, unchanged, and sync it. A killed process may have left it in
//!    memory only, and after a failed sync the system may hold pages that it believes to be on
//!    disk. From now on, everything that is reported as recovered must survive a loss of power.
//! 4. Sync the directory and the next segment, and remove files that are not needed.

use crate::disk::{Access, Disk, DiskFile};
use crate::error::{IoError, OpenError, WriteError};
use crate::hard_state_copy::{self, HardStateCopy, HardStateCopyWriter};
use crate::lock::LockGuard;
use crate::log::{Expendable, Log};
use crate::meta::{self, Identity, Meta};
use crate::names::{SegmentExtension, SegmentNames, is_segment_file};
use crate::old_data::rename_segments;
use crate::options::Options;
use crate::preallocated_segments::{ExistingFiles, PreallocatedSegments};
use crate::preallocation::{
    self, NEW_RESERVE_FILE, RESERVE_FILE, SegmentFile, find_reserve, is_written, remove_reserve,
};
use crate::recovery::{Collector, Recovered};
use crate::room::{is_full, remove_left_over};
use crate::scan::{Mode, ScanResult, examine_in};
use crate::sector::offset_bytes;
use crate::segment::is_unfinished;
use crate::writer::Writer;

/// The name of the file that is locked while the log is open.
pub const LOCK_FILE: &str = "lock";

/// Returns true for the names of the files that hold a log's entries, term and vote. The log is
/// gone when these and the [meta file](crate::META_FILE) are removed.
pub fn is_file_of_log(name: &str) -> bool {
    is_segment_file(name) || is_unfinished(name) || name == hard_state_copy::FILE
}

/// The number of the first segment of every log.
const FIRST_SEGMENT: u32 = 1;

/// The size of the buffer for rewriting sectors.
const COPY_BYTES: usize = 1 << 20;

pub(crate) fn open<D: Disk>(
    disk: D,
    options: &Options,
    mode: Mode,
) -> Result<(Log<D>, Recovered), OpenError> {
    options.validate()?;
    let lock = lock(&disk)?;
    let meta = match Meta::read(&disk)? {
        Some(meta) => check_identity(&disk, meta, options)?,
        None => create(&disk, options)?,
    };

    let mut collector = Collector::default();
    let (scanned, copy) = examine_in(&disk, &meta, mode, &mut collector)?;
    let meta = if scanned.damage.is_none() { rename_segments(&disk, meta)? } else { meta };
    let recovered = collector.recovered(&disk, &meta, &scanned, copy);

    let writer = match &scanned.damage {
        Some(damage) => Err(WriteError::Damaged(damage.clone())),
        None => Ok(open_writer(&disk, &meta, &scanned, copy, options)?),
    };
    let log = Log {
        writer,
        disk,
        meta,
        index: collector.index,
        reader: None,
        expendable: Expendable::default(),
        _lock: lock,
    };
    Ok((log, recovered))
}

/// Prepares an undamaged log for writing (steps 2 to 4).
fn open_writer<D: Disk>(
    disk: &D,
    meta: &Meta,
    scanned: &ScanResult,
    copy: Option<HardStateCopy>,
    options: &Options,
) -> Result<Writer<D>, OpenError> {
    let name = meta.names.of(scanned.end.segment);
    let segment = open_segment(disk, meta, scanned.end.segment)
        .map_err(|error| OpenError::io("open", &disk.path(&name), error))?;

    let mut rewritten = rewrite_tail(&segment.file, scanned);
    if rewritten.as_ref().is_err_and(is_full) {
        // Only a copy-on-write file system needs space to overwrite a file. The reserve is large
        // enough for this, and is created again later.
        let freed = remove_reserve(disk);
        freed.map_err(|error| OpenError::io("remove", &disk.path(RESERVE_FILE), error))?;
        rewritten = rewrite_tail(&segment.file, scanned);
    }
    rewritten.map_err(|error| OpenError::io("sync", &disk.path(&name), error))?;

    let hard_state_copy = open_hard_state_copy(disk, meta, scanned, copy)?;

    let ready = remove_leftovers(disk, meta, scanned)?;
    let reserve = find_reserve(disk, options.reserve_sectors())
        .map_err(|error| OpenError::io("open", &disk.path(RESERVE_FILE), error))?;
    let found = ExistingFiles { ready, reserve };
    let preallocated = PreallocatedSegments::new(disk.clone(), meta.names.clone(), options, found)
        .map_err(|error| OpenError::io("preallocate files in", &disk.directory(), error))?;

    Ok(Writer {
        // The sizes of the existing batches are unknown, so each sector counts as a small batch.
        batches: scanned.end.sector.into(),
        disk: disk.clone(),
        identity: meta.identity,
        names: meta.names.clone(),
        tail: scanned.tail,
        durable: scanned.tail,
        hard_state_copy,
        segment,
        next: scanned.end.sector,
        preallocated,
        batch: Vec::new(),
        rejected: Vec::new(),
        uses_threads: options.background,
    })
}

/// Opens the second copy of the hard state, or creates it again if it is missing or damaged. The
/// log is intact, so its own hard state is complete.
fn open_hard_state_copy<D: Disk>(
    disk: &D,
    meta: &Meta,
    scanned: &ScanResult,
    copy: Option<HardStateCopy>,
) -> Result<HardStateCopyWriter<D::File>, IoError> {
    let log_id = meta.identity.log;
    let tail = &scanned.tail;

    if let Some(copy) = copy {
        let mut writer = HardStateCopyWriter::open(disk, log_id, copy)?;

        // The copy and the last batch are synced concurrently, so a crash may have left only the
        // batch. The node relies on that batch from now on.
        let hard_state = hard_state_copy::merge(copy.hard_state, tail.hard_state);
        let segment = copy.segment.max(scanned.end.segment);
        let current = HardStateCopy { segment, hard_state, ..copy };
        if current != copy {
            writer.write(current)?;
        }
        return Ok(writer);
    }

    let path = disk.path(hard_state_copy::FILE);
    log::warn!("{path} was missing or damaged and has been recreated; the log itself is intact");

    let copy = HardStateCopy {
        durable: tail.sequence,
        segment: scanned.end.segment,
        hard_state: tail.hard_state,
        ..HardStateCopy::default()
    };
    HardStateCopyWriter::create(disk, log_id, copy)
}

fn open_segment<D: Disk>(
    disk: &D,
    meta: &Meta,
    number: u32,
) -> std::io::Result<SegmentFile<D::File>> {
    let file = disk.open(&meta.names.of(number), Access::Write)?;
    // The directory may have been copied with shared blocks. If there is no space to unshare them,
    // later writes may have to wait for space.
    let _ = file.unshare();
    let sectors = u32::try_from(file.size_bytes()? / offset_bytes(1)).unwrap_or(u32::MAX);
    Ok(SegmentFile { number, sectors, file })
}

pub(crate) fn lock<D: Disk>(disk: &D) -> Result<LockGuard<D>, OpenError> {
    LockGuard::acquire(disk, LOCK_FILE).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => OpenError::Locked { directory: disk.directory() },
        _ => OpenError::io("lock", &disk.path(LOCK_FILE), error),
    })
}

pub(crate) fn check_identity<D: Disk>(
    disk: &D,
    meta: Meta,
    options: &Options,
) -> Result<Meta, OpenError> {
    let directory = disk.directory();
    if meta.identity.cluster != options.cluster_id {
        return Err(OpenError::OtherCluster {
            directory,
            founded_as: meta.description,
            cluster: options.description.clone(),
        });
    }
    if meta.identity.node != options.node_id {
        return Err(OpenError::OtherNode {
            directory,
            owner: meta.identity.node,
            node: options.node_id,
        });
    }
    Ok(meta)
}

/// Creates a log where there is none. The `meta` file is written last. Without it there is no log,
/// and the files of an unfinished attempt are created again.
///
/// Such an attempt leaves no segment but an empty first one, and no term or record in the second
/// copy of the hard state. Anything else belongs to a log that has lost its `meta` file, and must
/// not be overwritten.
fn create<D: Disk>(disk: &D, options: &Options) -> Result<Meta, OpenError> {
    let failed = |error| OpenError::io("create a log in", &disk.directory(), error);
    let names = SegmentNames::default();
    let old_first = SegmentExtension::Log.file_name(FIRST_SEGMENT);

    if hard_state_copy::shows_earlier_use(disk).map_err(failed)? {
        return Err(OpenError::MissingMeta { file: disk.path(meta::FILE) });
    }
    let files = disk.list().map_err(failed)?;
    for name in &files {
        let is_log = is_segment_file(name);
        let is_begun = || is_written(&disk.open(name, Access::Read)?);
        let is_first = *name == names.of(FIRST_SEGMENT) || *name == old_first;
        if is_log && (!is_first || is_begun().map_err(failed)?) {
            return Err(OpenError::MissingMeta { file: disk.path(meta::FILE) });
        }
    }

    // The new first segment replaces that of an unfinished attempt only if it has the same name.
    if files.contains(&old_first) {
        disk.remove(&old_first).map_err(failed)?;
    }

    preallocation::make_with(disk, &names, FIRST_SEGMENT, options.segment_sectors(), |_| Ok(()))
        .map_err(failed)?;
    let log = disk.unique_number();
    HardStateCopyWriter::create(
        disk,
        log,
        HardStateCopy { segment: FIRST_SEGMENT, ..HardStateCopy::default() },
    )?;

    let meta = Meta {
        identity: Identity { log, cluster: options.cluster_id, node: options.node_id },
        first_segment: FIRST_SEGMENT,
        description: options.description.clone(),
        names,
    };
    meta.replace(disk)?;
    Ok(meta)
}

/// Removes the remains of a torn write, writes the last batch again, and syncs both. After a loss
/// of power in between, a part of the torn write is still a torn write, and the last batch is
/// unchanged.
fn rewrite_tail<F: DiskFile>(file: &F, scanned: &ScanResult) -> std::io::Result<()> {
    let end = scanned.end.sector;
    if let Some(until) = scanned.torn_until {
        // The buffer starts out as zeros, and this source leaves it so.
        let zeros = |_: &mut [u8], _| Ok(());
        rewrite(file, end, until, zeros)?;
    }

    // Earlier batches were synced before this one was written, so only this one may be missing on
    // the disk.
    if let Some(start) = scanned.last_batch {
        rewrite(file, start, end, |buffer, at| file.read_at(buffer, at))?;
    }

    file.sync()
}

/// Fills the sectors from `start` to `until`. `source` gets a buffer and its offset, and writes the
/// new contents to it.
fn rewrite<F: DiskFile>(
    file: &F,
    start: u32,
    until: u32,
    source: impl Fn(&mut [u8], u64) -> std::io::Result<()>,
) -> std::io::Result<()> {
    let mut at = offset_bytes(start);
    let end = offset_bytes(until);
    let mut buffer = vec![0; COPY_BYTES.min(usize::try_from(end - at).unwrap_or(usize::MAX))];

    while at < end {
        let length = buffer.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
        source(&mut buffer[..length], at)?;
        file.write_at(&buffer[..length], at)?;
        at += length as u64;
    }
    Ok(())
}

/// Removes files that a crash left behind. Returns the preallocated segment, if there is one.
fn remove_leftovers<D: Disk>(
    disk: &D,
    meta: &Meta,
    scanned: &ScanResult,
) -> Result<Option<SegmentFile<D::File>>, OpenError> {
    let failed = |error| OpenError::io("clean up", &disk.directory(), error);
    let remove = |name: &str| {
        disk.remove(name).map_err(|error| OpenError::io("remove", &disk.path(name), error))
    };

    // A crash may have left new names unsynced, and the log relies on them from here on.
    disk.sync_directory().map_err(failed)?;

    let next = scanned.end.segment.checked_add(1);
    // From the last one down, with a sync after each: a crash in between must not leave a gap.
    for number in scanned.unused.iter().rev().filter(|number| Some(**number) != next) {
        remove(&meta.names.of(*number))?;
        disk.sync_directory().map_err(failed)?;
    }

    for name in disk.list().map_err(failed)? {
        let is_left_over =
            name == meta::NEW_FILE || name == NEW_RESERVE_FILE || is_unfinished(&name);
        let is_compacted =
            meta.names.number_of(&name).is_some_and(|number| number < meta.first_segment);
        if is_left_over || is_compacted {
            remove(&name)?;
        }
    }

    let Some(&number) = scanned.unused.first() else { return Ok(None) };
    open_unused_segment(disk, meta, number).map(Some)
}

/// Opens a segment that reads as unused, and ensures that it is also unused on the disk.
fn open_unused_segment<D: Disk>(
    disk: &D,
    meta: &Meta,
    number: u32,
) -> Result<SegmentFile<D::File>, OpenError> {
    let path = disk.path(&meta.names.of(number));
    let segment =
        open_segment(disk, meta, number).map_err(|error| OpenError::io("open", &path, error))?;

    // An earlier start may have zeroed a torn first batch here, and been killed before its sync.
    segment.file.sync().map_err(|error| OpenError::io("sync", &path, error))?;
    Ok(segment)
}

/// Makes `segment` the first one of the log. Earlier segments are recycled if they can be and come
/// after `last_faulty`, and removed otherwise. Returns `false` if the disk has no space for the new
/// `meta` file; then nothing was changed.
pub(crate) fn remove_before<D: Disk>(
    disk: &D,
    meta: &mut Meta,
    segment: u32,
    last_faulty: u32,
    preallocated: &mut PreallocatedSegments<D>,
) -> Result<bool, IoError> {
    let first = meta.first_segment;
    let new = Meta { first_segment: segment, ..meta.clone() };

    // If only the sync of the new name fails, the next start may find either `meta` file. Both are
    // right: the segments between them still exist, and are not needed.
    match new.replace(disk) {
        Err(error) if is_full(&error.source) => return Ok(false),
        replaced => replaced?,
    }
    *meta = new;

    for number in first..segment {
        let name = meta.names.of(number);
        let failed = |error| IoError::new("remove", &disk.path(&name), error);
        if number <= last_faulty || !preallocated.recycle(number) {
            remove_left_over(disk, &name).map_err(failed)?;
        }
    }
    Ok(true)
}
