//! The file operations that only Linux has.
//!
//! Durability depends on none of them. Other systems use the default methods of
//! [`DiskFile`](crate::DiskFile) instead.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{
    Advice, FallocateFlags, IFlags, Mode, OFlags, fadvise, fallocate, fstatfs, ioctl_getflags,
    ioctl_setflags,
};
use rustix::io::Errno;

/// Turns copy-on-write off for new files in a directory. On btrfs, each overwrite of a segment
/// would need new space otherwise, and a full disk would reject all of them.
///
/// This also turns off the checksums of btrfs for these files; all files of the log have their own.
/// Errors are ignored: other file systems do not know the flag, and btrfs rejects it for a
/// directory whose files are to be compressed. After a snapshot, btrfs copies each block once all
/// the same. In those cases the log waits until a rejected write succeeds.
pub(crate) fn write_in_place(directory: &Path) {
    let Ok(directory) = File::open(directory) else { return };
    if let Ok(flags) = ioctl_getflags(&directory) {
        let _ = ioctl_setflags(&directory, flags | IFlags::NOCOW);
    }
}

/// Whether btrfs copies this file on write.
fn is_copied_on_write(file: &File) -> bool {
    const BTRFS: i128 = 0x9123_683e;
    // The magic number has 32 bits, which some architectures sign-extend.
    fstatfs(file).is_ok_and(|stat| i128::from(stat.f_type) & 0xffff_ffff == BTRFS)
        && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
}

/// Reads from a file with `O_DIRECT`, which needs aligned offsets, lengths and memory.
fn read_aligned(file: &File, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
    const BLOCK_BYTES: usize = 4096;

    let skipped = usize::try_from(offset_bytes % BLOCK_BYTES as u64).unwrap_or_default();
    let needed = skipped + bytes.len();

    // One spare block lets the slice begin at an aligned memory address.
    let mut buffer = vec![0; needed.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES];
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    let blocks = &mut buffer[start..][..needed.next_multiple_of(BLOCK_BYTES)];

    // A short read means the end of the file or an error. The caller's fallback reports which.
    if FileExt::read_at(file, blocks, offset_bytes - skipped as u64)? < needed {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    bytes.copy_from_slice(&blocks[skipped..needed]);
    Ok(())
}

pub(crate) fn read_uncached_at(file: &File, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
    // `O_DIRECT` would affect the other threads that read this open file, so it is opened again.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    let direct = rustix::fs::open(path, flags, Mode::empty()).map(File::from);

    match direct.map(|direct| read_aligned(&direct, bytes, offset_bytes)) {
        Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => {}
        Ok(read) => return read,
        // The file system may not support `O_DIRECT`, or the process may be out of descriptors.
        Err(_) => {}
    }
    file.read_exact_at(bytes, offset_bytes)
}

pub(crate) fn allocate(file: &File, size_bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, size_bytes) {
        // Not every file system can reserve space.
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn unshare(file: &File) -> io::Result<bool> {
    match fallocate(file, FallocateFlags::UNSHARE_RANGE, 0, file.metadata()?.len()) {
        Ok(()) => Ok(true),
        // Most file systems share no blocks. btrfs does, but does not support this call.
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(!is_copied_on_write(file)),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn prefetch(file: &File, offset_bytes: u64, length_bytes: u64) {
    // Without a length, the advice would cover the rest of the file.
    if let Some(length) = NonZeroU64::new(length_bytes) {
        let _ = fadvise(file, offset_bytes, Some(length), Advice::WillNeed);
    }
}

pub(crate) fn evict(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}
