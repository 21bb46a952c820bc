//! The disk of a state, as a trait object.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;

use raft_storage::{Access, Disk, DiskFile};

/// A [`Disk`] that can hold a state: several threads read its files at the same time.
pub trait StateDisk: Disk<File: Sync> + Sync {}

impl<D: Disk<File: Sync> + Sync> StateDisk for D {}

/// A [`StateDisk`] without its type, which would otherwise spread to the store and its users.
pub(super) trait AnyDisk: Debug + Send + Sync {
    fn path_of(&self, name: &str) -> PathBuf;
    fn names(&self) -> io::Result<Vec<String>>;
    fn open_file(&self, name: &str, access: Access) -> io::Result<Box<dyn DiskFile + Sync>>;
    fn create_file(&self, name: &str) -> io::Result<Box<dyn DiskFile + Sync>>;
    fn rename_file(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove_file(&self, name: &str) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    fn random(&self) -> u64;
    fn free(&self) -> Option<u64>;
}

impl<D: StateDisk> AnyDisk for D {
    fn path_of(&self, name: &str) -> PathBuf {
        self.path(name).into()
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.list()
    }

    fn open_file(&self, name: &str, access: Access) -> io::Result<Box<dyn DiskFile + Sync>> {
        Ok(Box::new(self.open(name, access)?))
    }

    fn create_file(&self, name: &str) -> io::Result<Box<dyn DiskFile + Sync>> {
        Ok(Box::new(self.create(name)?))
    }

    fn rename_file(&self, from: &str, to: &str) -> io::Result<()> {
        self.rename(from, to)
    }

    fn remove_file(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_directory()
    }

    fn random(&self) -> u64 {
        self.unique_number()
    }

    fn free(&self) -> Option<u64> {
        self.free_bytes()
    }
}
