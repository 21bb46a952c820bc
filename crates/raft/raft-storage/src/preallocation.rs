//! Creates segments and the reserve ahead of use, so that no sync of the log pays for allocation.
//!
//! A new segment is filled with zeros, synced and renamed to its final name, and only then used.
//! The zeros make later syncs cheap. On ext4, `fdatasync` of 4 KiB within written blocks takes two
//! thirds of its time at the end of a growing file. Space that was only reserved
//! (`posix_fallocate`) is hardly better than a growing file, because the first sync has to mark the
//! blocks as written. `examples/sync_cost.rs` measures it.
//!
//! The space is reserved first all the same, for two reasons. On a full disk the reservation fails
//! immediately, before anything was written that would have to be removed. And the log never has to
//! wait for zeros: if it needs a segment that is not filled yet, it takes the segment as it is.
//! Reserved blocks read as zeros. For large batches, the space is only reserved from the start.
//!
//! A segment that was cut off from the beginning of the log is recycled: it gets the number of the
//! next segment, and nothing is written at all. Its old contents count as unwritten from then on
//! (see `sector`).
//!
//! Without recycling, every byte of the log would be written twice. The recycled files take extra
//! disk space, and are deleted when space runs low. At high write rates there are too few of them,
//! but bandwidth then matters more than the cost of a sync. So with large batches, the log skips
//! the zeros, and drops finished segments from the page cache.
//!
//! The *reserve* is a file of zeros under a name of its own. When the disk is full, it becomes the
//! next segment.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::{Access, Disk, DiskFile};
use crate::names::SegmentNames;
use crate::room::{is_full, remove_left_over};
use crate::sector::offset_bytes;
use crate::segment::new_file_name;

/// The name of the reserve.
pub const RESERVE_FILE: &str = "reserve";

/// The name of the reserve while it is being created.
pub(crate) const NEW_RESERVE_FILE: &str = "reserve.tmp";

/// How many bytes are synced or read together. Each chunk of zeros is synced before the next one is
/// written: the syncs of the log go to the same disk, and would queue behind all unsynced zeros.
const CHUNK_BYTES: usize = 1 << 20;

/// The size of one write of zeros. Linux may cache a write as one folio, and then charges the whole
/// folio to the process for each later change of it. `iotop` shows that figure.
const WRITE_BYTES: usize = 16 << 10;

/// The open file of a segment that is durable under its name.
#[derive(Debug)]
pub(crate) struct SegmentFile<F> {
    pub(crate) number: u32,
    pub(crate) sectors: u32,
    pub(crate) file: F,
}

/// Whether the log waits for the file that is being created. Shared by the log and the thread that
/// creates the file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Urgency(Arc<AtomicBool>);

impl Urgency {
    /// Creates a flag that is set.
    pub(crate) fn urgent() -> Self {
        Self(Arc::new(AtomicBool::new(true)))
    }

    /// Sets or clears the flag.
    pub(crate) fn set(&self, waits: bool) {
        self.0.store(waits, Ordering::Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Creates segment `number`, filled with zeros and durable. Replaces a file of that name, which
/// must never have been used. If it is urgent, a part of the space is only reserved.
pub(crate) fn make<D: Disk>(
    disk: &D,
    names: &SegmentNames,
    number: u32,
    sectors: u32,
    urgency: &Urgency,
) -> io::Result<SegmentFile<D::File>> {
    let begin = |_: &D::File| Ok(());
    let file =
        make_file(disk, &new_file_name(number), &names.of(number), sectors, Some(urgency), begin)?;
    Ok(SegmentFile { number, sectors, file })
}

/// Creates a segment for a log that is not running, and lets `begin` write over the zeros before
/// the file gets its name. So an existing segment is replaced atomically.
pub(crate) fn make_with<D: Disk>(
    disk: &D,
    names: &SegmentNames,
    number: u32,
    sectors: u32,
    begin: impl FnOnce(&D::File) -> io::Result<()>,
) -> io::Result<SegmentFile<D::File>> {
    let new_name = new_file_name(number);
    let name = names.of(number);
    let file = make_file(disk, &new_name, &name, sectors, None, begin)?;
    Ok(SegmentFile { number, sectors, file })
}

/// Turns segment `old`, which is no longer part of the log, into segment `number`. The new name is
/// durable on return.
pub(crate) fn make_from_recycled<D: Disk>(
    disk: &D,
    names: &SegmentNames,
    number: u32,
    sectors: u32,
    old: u32,
) -> io::Result<SegmentFile<D::File>> {
    disk.rename(&names.of(old), &names.of(number))?;
    disk.sync_directory()?;
    let file = disk.open(&names.of(number), Access::Write)?;
    Ok(SegmentFile { number, sectors, file })
}

/// Creates the reserve, like [`make`].
pub(crate) fn make_reserve<D: Disk>(
    disk: &D,
    sectors: u32,
    urgency: &Urgency,
) -> io::Result<D::File> {
    make_file(disk, NEW_RESERVE_FILE, RESERVE_FILE, sectors, Some(urgency), |_| Ok(()))
}

/// Opens the existing reserve. Removes it instead if it has another size, holds anything but zeros,
/// or needs more space when it is overwritten. The caller then creates a new one.
pub(crate) fn find_reserve<D: Disk>(disk: &D, sectors: u32) -> io::Result<Option<D::File>> {
    if !disk.list()?.iter().any(|name| name == RESERVE_FILE) {
        return Ok(None);
    }

    let file = disk.open(RESERVE_FILE, Access::Write)?;
    let is_usable = sectors > 0 && file.size_bytes()? == offset_bytes(sectors);
    if is_usable && !is_written(&file)? && file.unshare().unwrap_or(false) {
        return Ok(Some(file));
    }

    disk.remove(RESERVE_FILE)?;
    Ok(None)
}

/// Removes the reserve, if there is one, to free its space.
pub(crate) fn remove_reserve<D: Disk>(disk: &D) -> io::Result<()> {
    match remove_left_over(disk, RESERVE_FILE) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        // A crash may undo a removal that was not synced. Then the reserve would take the space
        // again.
        _ => disk.sync_directory(),
    }
}

/// Whether a file holds anything but zeros.
pub(crate) fn is_written<F: DiskFile>(file: &F) -> io::Result<bool> {
    let size_bytes = file.size_bytes()?;
    let mut buffer = vec![0; CHUNK_BYTES];

    let mut at = 0;
    while at < size_bytes {
        let length = buffer.len().min(usize::try_from(size_bytes - at).unwrap_or(usize::MAX));
        file.read_at(&mut buffer[..length], at)?;
        if buffer[..length].iter().any(|byte| *byte != 0) {
            return Ok(true);
        }
        at += length as u64;
    }
    Ok(false)
}

/// Creates a file of zeros, lets `begin` write over them, and syncs it before it gets its `name`.
/// Removes the unfinished file if the disk is full.
fn make_file<D: Disk>(
    disk: &D,
    new_name: &str,
    name: &str,
    sectors: u32,
    urgency: Option<&Urgency>,
    begin: impl FnOnce(&D::File) -> io::Result<()>,
) -> io::Result<D::File> {
    let file = disk.create(new_name)?;
    let filled = fill(&file, offset_bytes(sectors), urgency).and_then(|()| begin(&file));
    if let Err(error) = filled.and_then(|()| file.sync()) {
        if is_full(&error) {
            // The space that the unfinished file takes is needed by the log.
            disk.remove(new_name)?;
        }
        return Err(error);
    }

    // The rename comes after the sync. A file under its final name is always complete, whenever the
    // power fails.
    disk.rename(new_name, name)?;
    disk.sync_directory()?;
    Ok(file)
}

/// Fills a file with zeros. `urgency` is that of the running log, if there is one.
fn fill<F: DiskFile>(file: &F, size_bytes: u64, urgency: Option<&Urgency>) -> io::Result<()> {
    file.allocate(size_bytes)?;
    // File systems that cannot reserve space leave the size as it was. There, only writing the
    // zeros proves that the space exists, so the loop must not stop early.
    let is_reserved = file.size_bytes()? >= size_bytes;

    let zeros = vec![0; WRITE_BYTES];
    let mut written = 0_u64;
    while written < size_bytes && !(is_reserved && urgency.is_some_and(Urgency::is_set)) {
        let length = zeros.len().min(usize::try_from(size_bytes - written).unwrap_or(usize::MAX));
        // Only a running log gains from small syncs. The caller syncs the last chunk.
        if written > 0 && written.is_multiple_of(CHUNK_BYTES as u64) && urgency.is_some() {
            file.sync()?;
        }
        file.write_at(&zeros[..length], written)?;
        written += length as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A file that only counts bytes.
    #[derive(Debug, Default)]
    struct Counts {
        reserved: Cell<u64>,
        written: Cell<usize>,
        unsynced: Cell<usize>,
        most_unsynced: Cell<usize>,
        largest_write: Cell<usize>,
        /// Whether the file system can reserve space.
        reserves: bool,
        /// Sets the flag as soon as this many bytes are written.
        urgency: (usize, Urgency),
    }

    impl DiskFile for Counts {
        fn size_bytes(&self) -> io::Result<u64> {
            Ok(self.reserved.get().max(self.written.get() as u64))
        }

        fn read_at(&self, _bytes: &mut [u8], _offset_bytes: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
            assert_eq!(offset_bytes, self.written.get() as u64, "one behind the other");
            self.written.set(self.written.get() + bytes.len());
            self.unsynced.set(self.unsynced.get() + bytes.len());
            self.most_unsynced.set(self.most_unsynced.get().max(self.unsynced.get()));
            self.largest_write.set(self.largest_write.get().max(bytes.len()));
            self.urgency.1.set(self.written.get() >= self.urgency.0);
            Ok(())
        }

        fn allocate(&self, size_bytes: u64) -> io::Result<()> {
            if self.reserves {
                self.reserved.set(size_bytes);
            }
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            self.unsynced.set(0);
            Ok(())
        }
    }

    /// If all 16 MiB of a segment are synced at once, the syncs of the log queue behind them. With
    /// values of 64 KiB, those were among the slowest puts.
    #[test]
    fn zeros_are_synced_a_chunk_at_a_time() {
        for (size_bytes, expected) in [(16 << 20, CHUNK_BYTES), (8192, 8192)] {
            let file = Counts::default();
            fill(&file, size_bytes, Some(&Urgency::default())).expect("it takes all");

            assert_eq!(file.written.get() as u64, size_bytes);
            assert_eq!(file.most_unsynced.get(), expected);
        }
    }

    #[test]
    fn zeros_are_written_in_small_pieces() {
        let file = Counts::default();
        fill(&file, 16 << 20, None).expect("it takes all");

        assert_eq!(file.largest_write.get(), 16 << 10);
    }

    /// With values of 64 KiB, a segment fills up before the next one is ready. Waiting for its
    /// sixteen syncs on a busy disk took 230 to 270 ms. In the timing mode `fast` that is long
    /// enough for a leader to lose its leadership.
    #[test]
    fn the_log_does_not_wait_for_the_zeros_of_a_segment() {
        for (reserves, expected) in [(true, 3 * CHUNK_BYTES), (false, 16 * CHUNK_BYTES)] {
            let urgency = Urgency::default();
            let file = Counts {
                reserves,
                urgency: (3 * CHUNK_BYTES, urgency.clone()),
                ..Counts::default()
            };

            fill(&file, 16 << 20, Some(&urgency)).expect("it takes all");

            assert_eq!(file.written.get(), expected, "reserves: {reserves}");
            assert_eq!(file.size_bytes().expect("it is known"), 16 << 20);
        }
    }
}
