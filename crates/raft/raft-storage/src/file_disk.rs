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
use crate::free_space::FreeSpace;
#[cfg(target_os = "linux")]
use crate::linux;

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
    free_space: Arc<FreeSpace>,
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
        linux::write_in_place(&path);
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
        // Another node of the same cluster may be creating a shared parent concurrently.
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => file_system.sync_name(path),
    }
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

    fn release_lock(lock: &File) {
        // If this fails, closing the last descriptor still releases the lock.
        let _ = lock.unlock();
    }

    fn free_bytes(&self) -> Option<u64> {
        self.free_space.bytes(&self.directory)
    }

    fn unique_number(&self) -> u64 {
        // The standard library seeds `RandomState` from the operating system.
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
        linux::read_uncached_at(self, bytes, offset_bytes)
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
        linux::allocate(self, size_bytes)
    }

    #[cfg(target_os = "linux")]
    fn unshare(&self) -> io::Result<bool> {
        linux::unshare(self)
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, offset_bytes: u64, length_bytes: u64) {
        linux::prefetch(self, offset_bytes, length_bytes);
    }

    #[cfg(target_os = "linux")]
    fn evict(&self) {
        linux::evict(self);
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}
