//! The log on real files, without the operations that only Linux has.

use std::fs::File;
use std::io;

use raft_core::Index;
use raft_storage::{Access, Disk, DiskFile, FileDisk, Log, Options};
use tempfile::TempDir;

use crate::common::{filler, options, write};

/// Leaves the same methods of [`DiskFile`] to their defaults as [`File`] does on macOS.
#[derive(Clone, Debug)]
struct Portable<T>(T);

impl DiskFile for Portable<File> {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    fn read_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.0.read_at(bytes, offset_bytes)
    }

    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.0.write_at(bytes, offset_bytes)
    }

    fn set_size(&self, size_bytes: u64) -> io::Result<()> {
        self.0.set_size(size_bytes)
    }

    fn is_removed(&self) -> bool {
        self.0.is_removed()
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

impl Disk for Portable<FileDisk> {
    type File = Portable<File>;
    type Lock = File;

    fn directory(&self) -> String {
        self.0.directory()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn open(&self, name: &str, access: Access) -> io::Result<Self::File> {
        self.0.open(name, access).map(Portable)
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        self.0.create(name).map(Portable)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.0.sync_directory()
    }

    fn lock(&self, name: &str) -> io::Result<File> {
        self.0.lock(name)
    }

    fn unique_number(&self) -> u64 {
        self.0.unique_number()
    }
}

#[test]
fn entries_survive_new_segments_compactions_and_a_restart() {
    // With large batches, Linux only allocates a segment. Other systems must write its zeros.
    for entry_bytes in [20 << 10, 200 << 10] {
        let directory = TempDir::new().unwrap();
        let disk = Portable(FileDisk::create(directory.path()).unwrap());
        let options = Options { background: true, reserve_bytes: 0, ..options(2048) };
        let entry = |index| filler(1, index, entry_bytes);
        let last = ((4 << 20) / entry_bytes) as u64;

        let (mut log, _) = Log::open(disk.clone(), &options).unwrap();
        for index in 1..=last {
            log.append(&[write(1, index - 1, vec![entry(index)])]).unwrap();
            log.compact(Index::new(index.saturating_sub(10))).unwrap();
        }
        drop(log);

        let (mut log, recovered) = Log::open(disk, &options).unwrap();
        assert!(recovered.damage.is_none(), "{:?}", recovered.damage);
        for index in last - 9..=last {
            let read = log.read(Index::new(index), Index::new(index), usize::MAX).unwrap();
            assert_eq!(read[0], entry(index));
        }
    }
}
