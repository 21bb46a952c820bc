//! [`FileDisk`]: a directory of the file system.

use std::collections::hash_map::RandomState;
use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::hash::{BuildHasher, Hasher};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use durable_fs::{FileSystem, Os};
use rustix::io::Errno;

use crate::disk::{Access, Disk, DiskFile};
use crate::error::OpenError;

pub(crate) const FILE_MODE: u32 = 0o600;

/// The time between two attempts to get a file descriptor.
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(20);

/// The number of attempts between two warnings: about a minute.
const ATTEMPTS_PER_WARNING: u64 = 3000;

/// A directory in the file system. The files that the log creates are readable only by their owner.
#[derive(Clone, Debug)]
pub struct FileDisk {
    pub(crate) directory: Arc<PathBuf>,
    waits_for_descriptors: Arc<AtomicBool>,
    #[cfg(target_os = "linux")]
    free_space: Arc<crate::free_space::FreeSpace>,
}

impl FileDisk {
    /// Opens the directory at `path`. Creates it durably if necessary, with its parents. On btrfs,
    /// new files in it are overwritten in place, without copy-on-write.
    ///
    /// # Errors
    ///
    /// If it cannot be created, or the path is not a directory.
    pub fn create(path: impl Into<PathBuf>) -> Result<Self, OpenError> {
        Self::create_on(&Os, path.into())
    }

    pub(crate) fn create_on(
        file_system: &dyn FileSystem,
        path: PathBuf,
    ) -> Result<Self, OpenError> {
        let failed = |error| OpenError::io("create the directory", &path.display(), error);
        create_durably(file_system, &path).map_err(failed)?;
        #[cfg(target_os = "linux")]
        write_in_place(&path);
        Ok(Self::new(path))
    }

    /// Opens the directory at `path`, which must exist.
    ///
    /// # Errors
    ///
    /// If it does not exist, or cannot be read.
    pub fn existing(path: impl Into<PathBuf>) -> Result<Self, OpenError> {
        let path = path.into();
        match fs::read_dir(&path) {
            Ok(_) => Ok(Self::new(path)),
            Err(error) => Err(OpenError::io("read the directory", &path.display(), error)),
        }
    }

    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            directory: Arc::new(path),
            waits_for_descriptors: Arc::default(),
            #[cfg(target_os = "linux")]
            free_space: Arc::default(),
        }
    }

    /// From now on, this disk and its clones log a warning and wait while the process or the system
    /// has no file descriptor left, instead of returning an error.
    ///
    /// Call it after the start: until then, a limit that is too low is better reported as an error.
    pub fn wait_for_descriptors(&self) {
        self.waits_for_descriptors.store(true, Ordering::Relaxed);
    }

    /// Runs an operation that takes a descriptor. Without one it has had no effect, so it can be
    /// retried anywhere, even between a rename and its sync.
    fn with_descriptor<T>(&self, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let must_wait = |error: &io::Error| {
            matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
                && self.waits_for_descriptors.load(Ordering::Relaxed)
        };
        let mut attempts = 0;
        loop {
            match operation() {
                Err(error) if must_wait(&error) => {
                    if attempts % ATTEMPTS_PER_WARNING == 0 {
                        log::warn!(
                            "waiting for a file descriptor to use {}: {error}; raise the open file \
                             limit, or disconnect clients",
                            self.directory.display()
                        );
                    }
                    attempts += 1;
                    std::thread::sleep(DESCRIPTOR_PAUSE);
                }
                result => return result,
            }
        }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }
}

/// Creates a directory, and syncs its parent: only then is the name durable. An existing directory
/// is synced as well, because its creator may have been killed before the sync.
fn create_durably(file_system: &dyn FileSystem, path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return file_system.sync_name(path);
    }
    create_durably(file_system, durable_fs::parent(path))?;
    match file_system.create_directory(path) {
        // Another node of the same cluster may be making the directory above its own, too.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => file_system.sync_name(path),
    }
}

/// Turns copy-on-write off for new files in a directory. On btrfs, each overwrite of a segment
/// would need new space otherwise, and a full disk would refuse all of them.
///
/// This also turns off the checksums of btrfs for these files; all files of the log have their own.
/// Errors are ignored: other file systems do not know the flag, and btrfs refuses it for a
/// directory whose files are to be compressed. After a snapshot, btrfs copies each block once all
/// the same. In those cases the log waits until a refused write succeeds.
#[cfg(target_os = "linux")]
fn write_in_place(directory: &Path) {
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
    let Ok(directory) = File::open(directory) else { return };
    if let Ok(flags) = ioctl_getflags(&directory) {
        let _ = ioctl_setflags(&directory, flags | IFlags::NOCOW);
    }
}

/// Whether btrfs copies this file on write.
#[cfg(target_os = "linux")]
fn is_copied_on_write(file: &File) -> bool {
    use rustix::fs::{IFlags, fstatfs, ioctl_getflags};
    const BTRFS: i128 = 0x9123_683e;
    // The field has 32 bits. Some processors extend it with its sign.
    fstatfs(file).is_ok_and(|stat| i128::from(stat.f_type) & 0xffff_ffff == BTRFS)
        && ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
}

/// Reads from a file with `O_DIRECT`, which needs aligned offsets, lengths and memory.
#[cfg(target_os = "linux")]
fn read_aligned(file: &File, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
    const BLOCK_BYTES: usize = 4096;
    let skipped = usize::try_from(offset_bytes % BLOCK_BYTES as u64).unwrap_or_default();
    let needed = skipped + bytes.len();
    let mut buffer = vec![0; needed.next_multiple_of(BLOCK_BYTES) + BLOCK_BYTES];
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    let blocks = &mut buffer[start..][..needed.next_multiple_of(BLOCK_BYTES)];
    // Only the end of the file or an error cuts it short. The usual read then tells which.
    if FileExt::read_at(file, blocks, offset_bytes - skipped as u64)? < needed {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    bytes.copy_from_slice(&blocks[skipped..needed]);
    Ok(())
}

impl Disk for FileDisk {
    type File = File;
    type Lock = File;

    fn directory(&self) -> String {
        self.directory.display().to_string()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for item in self.with_descriptor(|| fs::read_dir(&*self.directory))? {
            // The log creates no names that are not UTF-8.
            if let Ok(name) = item?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str, access: Access) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(access == Access::Write);
        self.with_descriptor(|| options.open(self.at(name)))
    }

    fn create(&self, name: &str) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        self.with_descriptor(|| options.open(self.at(name)))
    }

    fn is_in_place(&self, name: &str, open: Option<&File>) -> io::Result<bool> {
        let identity = |found: &Metadata| (found.dev(), found.ino());
        match (fs::metadata(self.at(name)), open) {
            (Ok(found), Some(open)) => Ok(identity(&found) == identity(&open.metadata()?)),
            (Ok(_), None) => Ok(true),
            (Err(error), _) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            (Err(error), _) => Err(error),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.at(from), self.at(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.at(name))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.with_descriptor(|| durable_fs::sync_directory(&*self.directory))
    }

    fn lock(&self, name: &str) -> io::Result<File> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(self.at(name))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    #[cfg(target_os = "linux")]
    fn free_bytes(&self) -> Option<u64> {
        self.free_space.bytes(&self.directory)
    }

    fn unique_number(&self) -> u64 {
        // The standard library seeds it from the operating system.
        RandomState::new().build_hasher().finish()
    }
}

impl DiskFile for File {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset_bytes)
    }

    #[cfg(target_os = "linux")]
    fn read_uncached_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        use rustix::fs::{Mode, OFlags};
        use std::os::fd::AsRawFd;
        // The flag belongs to an open file, which other threads read through the cache.
        let path = format!("/proc/self/fd/{}", self.as_raw_fd());
        let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
        let direct = rustix::fs::open(path, flags, Mode::empty()).map(File::from);
        match direct.map(|file| read_aligned(&file, bytes, offset_bytes)) {
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidInput => {}
            Ok(read) => return read,
            // Not every file system supports it, and descriptors may be short.
            Err(_) => {}
        }
        self.read_exact_at(bytes, offset_bytes)
    }

    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset_bytes)
    }

    fn is_removed(&self) -> bool {
        self.metadata().is_ok_and(|file| file.nlink() == 0)
    }

    fn set_size(&self, size_bytes: u64) -> io::Result<()> {
        self.set_len(size_bytes)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, size_bytes: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::Errno;
        match fallocate(self, FallocateFlags::empty(), 0, size_bytes) {
            // Not every file system can reserve space.
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    #[cfg(target_os = "linux")]
    fn unshare(&self) -> io::Result<bool> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::Errno;
        match fallocate(self, FallocateFlags::UNSHARE_RANGE, 0, self.metadata()?.len()) {
            Ok(()) => Ok(true),
            // Most file systems share no blocks. btrfs does, but does not support this call.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => Ok(!is_copied_on_write(self)),
            Err(error) => Err(error.into()),
        }
    }

    #[cfg(target_os = "linux")]
    fn evict(&self) {
        let _ = rustix::fs::fadvise(self, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
