//! [`Disk`]: the interface to the operating system, small enough that a test can replace it.
//!
//! The log relies on these guarantees, and no others:
//!
//! 1. After a crash, a sector of 512 bytes is either old or new, never a mixture.
//! 2. Data that was written to a file before a successful [`DiskFile::sync`] survives a crash, and
//!    so does the size of the file.
//! 3. A name that was created, renamed or removed before a successful [`Disk::sync_directory`]
//!    stays so after a crash. Before that, a crash may undo the change.
//! 4. A rename is atomic.
//!
//! Everything else may go wrong. Writes that were not synced arrive in any order or not at all, and
//! the medium may have changed anything that is read.

use std::fmt::Debug;
use std::io;

/// The directory of one log. Clones refer to the same directory.
pub trait Disk: Clone + Debug + Send + 'static {
    /// An open file.
    type File: DiskFile;
    /// Excludes other processes until it is dropped.
    type Lock: Debug + Send + 'static;

    /// Returns the name of the directory, for messages.
    fn directory(&self) -> String;

    /// Returns the names of all files, in any order.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file.
    ///
    /// # Errors
    ///
    /// If the file does not exist, or cannot be opened for this access.
    fn open(&self, name: &str, access: Access) -> io::Result<Self::File>;

    /// Creates an empty file that only this user can read. Truncates an existing one.
    ///
    /// # Errors
    ///
    /// If the directory or the file cannot be written.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Returns true if a file with this name exists and, if `open` is given, is that same file. The
    /// default implementation, for disks that cannot check, returns true.
    ///
    /// # Errors
    ///
    /// If the check fails.
    fn is_in_place(&self, _name: &str, _open: Option<&Self::File>) -> io::Result<bool> {
        Ok(true)
    }

    /// Renames a file, replacing any existing file with the new name.
    ///
    /// # Errors
    ///
    /// If there is no such file, or the directory cannot be written.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    ///
    /// If there is no such file, or the directory cannot be written.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Syncs the directory, making all file names durable.
    ///
    /// # Errors
    ///
    /// If an I/O error occurs.
    fn sync_directory(&self) -> io::Result<()>;

    /// Acquires the named lock for this process.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::WouldBlock`] if another process holds it; other errors if the lock file
    /// cannot be created.
    fn lock(&self, name: &str) -> io::Result<Self::Lock>;

    /// Releases a lock that the log is about to drop. The default implementation does nothing,
    /// which is right if dropping the lock always releases it immediately.
    fn release_lock(_lock: &Self::Lock) {}

    /// Returns a random number. It distinguishes a log from an earlier one whose stale sectors may
    /// still be on the same medium.
    fn unique_number(&self) -> u64;

    /// Returns the space that this user can still fill. The default implementation, for disks that
    /// cannot tell, returns `None`.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the path of a file, for messages.
    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.directory())
    }
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read-only, for inspection.
    Read,
    /// Reading and writing.
    Write,
}

/// An open file.
pub trait DiskFile: Debug + Send + 'static {
    /// Returns the size in bytes.
    ///
    /// # Errors
    ///
    /// If an I/O error occurs.
    fn size_bytes(&self) -> io::Result<u64>;

    /// Fills `bytes` with the contents at `offset_bytes`.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::UnexpectedEof`] if the file is too short, or any other I/O error.
    fn read_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()>;

    /// Like [`read_at`](Self::read_at), but bypasses the page cache where that is possible.
    ///
    /// # Errors
    ///
    /// The same as those of `read_at`.
    fn read_uncached_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.read_at(bytes, offset_bytes)
    }

    /// Writes all of `bytes` at `offset_bytes`. The file grows if necessary.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] or [`io::ErrorKind::QuotaExceeded`] if the disk is full; any
    /// of the sectors may then have been written, but nothing else has changed. Or any other I/O
    /// error.
    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros. The log never does, so the default
    /// implementation only returns an error.
    ///
    /// # Errors
    ///
    /// If an I/O error occurs.
    fn set_size(&self, _size_bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns true if the file has no name any more. The default implementation, for disks that
    /// cannot check, returns false.
    fn is_removed(&self) -> bool {
        false
    }

    /// Preallocates this many bytes, if the file system can do so without writing them. A later
    /// write may still fail.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if there is no space.
    fn allocate(&self, _size_bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// Gives the file its own blocks, so that overwriting it needs no more space. Blocks shared
    /// with other files, as after `cp` on XFS, are copied. Returns `false` on a copy-on-write file
    /// system, where any overwrite may run out of space.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if there is no space for the copies.
    fn unshare(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Hints that these bytes will be read soon. It does not wait for them.
    fn prefetch(&self, _offset_bytes: u64, _length_bytes: u64) {}

    /// Hints that the file will not be read soon, so that its memory can serve other files.
    fn evict(&self) {}

    /// Makes all data written to this file durable.
    ///
    /// # Errors
    ///
    /// If an I/O error occurs. The data may then be lost, even if a later call succeeds.
    fn sync(&self) -> io::Result<()>;
}
