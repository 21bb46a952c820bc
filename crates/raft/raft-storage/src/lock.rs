//! [`LockGuard`]: holds the lock of a directory.

use std::io;

use crate::disk::Disk;

/// Releases a lock explicitly when dropped.
///
/// Closing a locked file is not enough. A child process that any thread is starting has a duplicate
/// of the descriptor until its `exec`, and the lock lasts until all duplicates are closed.
#[derive(Debug)]
pub struct LockGuard<D: Disk>(D::Lock);

impl<D: Disk> LockGuard<D> {
    pub(crate) fn acquire(disk: &D, name: &str) -> io::Result<Self> {
        disk.lock(name).map(Self)
    }
}

impl<D: Disk> Drop for LockGuard<D> {
    fn drop(&mut self) {
        D::release_lock(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use crate::open::lock;
    use crate::{FileDisk, OpenError};

    #[test]
    fn a_duplicate_of_the_descriptor_does_not_keep_the_directory_locked() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FileDisk::create(directory.path()).unwrap();

        let guard = lock(&disk).unwrap();
        // `fork` duplicates a descriptor in the same way.
        let _inherited = guard.0.try_clone().unwrap();
        assert!(matches!(lock(&disk), Err(OpenError::Locked { .. })));

        drop(guard);
        lock(&disk).expect("the directory is free");
    }
}
