//! [`Tree`]: a [`Disk`] with subdirectories.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use durable_fs::{AtomicWrite, FileSystem, Os, path_error};

use crate::disk::{Access, Disk, DiskFile};
use crate::error::OpenError;
use crate::file_disk::{FILE_MODE, FileDisk};
use crate::lock::LockGuard;

/// A directory and its subdirectories, for procedures that move whole logs and states.
///
/// Every change goes through a [`FileSystem`], so a test can crash a procedure at each step. A
/// changed name is durable after [`sync`](Self::sync), unless a method promises more.
#[derive(Clone, Debug)]
pub struct Tree {
    file_system: Arc<dyn FileSystem>,
    /// The same directory, for reads and locks.
    disk: FileDisk,
}

/// An I/O error that names its operation and its path.
#[derive(Debug)]
pub struct TreeError(io::Error);

impl From<TreeError> for io::Error {
    fn from(error: TreeError) -> Self {
        error.0
    }
}

fn failed(operation: &str, path: &Path) -> impl Fn(io::Error) -> TreeError {
    move |cause| TreeError(path_error(operation, path, cause))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[expect(clippy::missing_errors_doc, reason = "each fails if the disk does")]
impl Tree {
    /// Returns the tree at `path`, which need not exist.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self::on(Arc::new(Os), path)
    }

    /// Like [`new`](Self::new), on the file system of a test.
    pub fn on(file_system: Arc<dyn FileSystem>, path: impl Into<PathBuf>) -> Self {
        Self { file_system, disk: FileDisk::new(path.into()) }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.disk.directory
    }

    /// Returns the path of an entry.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    /// Returns a subdirectory, which need not exist.
    #[must_use]
    pub fn child(&self, name: &str) -> Self {
        Self::on(Arc::clone(&self.file_system), self.join(name))
    }

    /// Returns true if an entry exists and is accessible.
    pub fn has(&self, name: &str) -> bool {
        self.join(name).exists()
    }

    /// Returns the sorted names of all entries, except for names that are not UTF-8.
    pub fn names(&self) -> Result<Vec<String>, TreeError> {
        let mut names = self.disk.list().map_err(failed("read the directory", self.path()))?;
        names.sort_unstable();
        Ok(names)
    }

    /// Like [`names`](Self::names), without subdirectories and symbolic links.
    pub fn file_names(&self) -> Result<Vec<String>, TreeError> {
        let mut files = Vec::new();
        for name in self.names()? {
            let path = self.join(&name);
            if fs::symlink_metadata(&path).map_err(failed("inspect", &path))?.is_file() {
                files.push(name);
            }
        }
        Ok(files)
    }

    /// Creates the directory durably, like [`FileDisk::create`].
    pub fn create_directory(&self) -> Result<FileDisk, OpenError> {
        FileDisk::create_on(&*self.file_system, self.path().to_owned())
    }

    /// Creates a subdirectory, unless it exists.
    pub fn create_child(&self, name: &str) -> Result<Self, TreeError> {
        let child = self.child(name);
        if !child.path().is_dir() {
            let created = self.file_system.create_directory(child.path());
            created.map_err(failed("create the directory", child.path()))?;
        }
        Ok(child)
    }

    /// Prepares to write a file that only the owner of the directory can read.
    pub fn atomic_write(&self, name: &str) -> AtomicWrite<'_> {
        AtomicWrite::new(self.join(name), FILE_MODE).owned_like_directory().on(&*self.file_system)
    }

    /// Creates or replaces a file atomically. Its contents and its name are durable on return.
    pub fn replace(&self, name: &str, bytes: impl AsRef<[u8]>) -> Result<(), TreeError> {
        self.atomic_write(name).write(bytes).map(drop).map_err(TreeError)
    }

    /// Writes a file in place, and syncs its contents. Unlike [`replace`](Self::replace), this
    /// works on a full disk if the file exists, but is atomic only within one sector.
    pub fn overwrite(&self, name: &str, bytes: &[u8]) -> Result<(), TreeError> {
        let write = || {
            let file = match self.open(name, Access::Write) {
                Err(error) if error.kind() == ErrorKind::NotFound => self.create(name)?,
                opened => opened?,
            };
            file.write_at(bytes, 0)?;
            file.set_size(bytes.len() as u64)?;
            file.sync()
        };

        write().map_err(failed("write", &self.join(name)))
    }

    /// Copies a file into another directory, and syncs the contents of the copy.
    pub fn copy_to(&self, name: &str, to: &Self) -> Result<(), TreeError> {
        let source = self.join(name);
        let target = to.join(name);

        let copy = || {
            let original = File::open(&source)?;
            let mode = original.metadata()?.mode() & 0o777;
            let copy = self.file_system.create_file(&target, mode)?;
            self.file_system.copy(&original, &copy)?;
            self.file_system.sync_file(&copy)
        };

        copy().map_err(failed(&format!("copy {} to", source.display()), &target))
    }

    /// Creates a hard link to a file in another directory.
    pub fn link_to(&self, name: &str, to: &Self) -> Result<(), TreeError> {
        let source = self.join(name);
        let linked = self.file_system.hard_link(&source, &to.join(name));
        linked.map_err(failed(&format!("link {} into", source.display()), to.path()))
    }

    /// Moves an entry into another directory. Both directories need a sync.
    pub fn move_to(&self, name: &str, to: &Self) -> Result<(), TreeError> {
        self.child(name).rename_to(&to.child(name))
    }

    /// Gives this directory the path of `to`. Both parent directories need a sync.
    pub fn rename_to(&self, to: &Self) -> Result<(), TreeError> {
        let renamed = self.file_system.rename(self.path(), to.path());
        renamed.map_err(failed(&format!("rename {} to", self.path().display()), to.path()))
    }

    /// Removes a file, if it exists.
    pub fn remove_file(&self, name: impl AsRef<Path>) -> Result<(), TreeError> {
        let path = self.path().join(name);
        ignore_missing(self.file_system.remove_file(&path)).map_err(failed("remove", &path))
    }

    /// Removes this directory with its contents, if it exists.
    pub fn remove_all(&self) -> Result<(), TreeError> {
        let removed = self.file_system.remove_directory(self.path());
        ignore_missing(removed).map_err(failed("remove", self.path()))
    }

    /// Makes the contents of a file durable.
    pub fn sync_file(&self, name: &str) -> Result<(), TreeError> {
        let synced = self.open(name, Access::Write).and_then(|file| file.sync());
        synced.map_err(failed("sync", &self.join(name)))
    }

    /// Makes the names in this directory durable.
    pub fn sync(&self) -> Result<(), TreeError> {
        self.sync_directory().map_err(failed("sync", self.path()))
    }

    /// Takes the lock that an open log holds.
    pub fn lock_log(&self) -> Result<LockGuard<Self>, OpenError> {
        crate::open::lock(self)
    }

    fn wrap(&self, file: File) -> TreeFile {
        TreeFile { file_system: Arc::clone(&self.file_system), file }
    }
}

impl Disk for Tree {
    type File = TreeFile;
    type Lock = LockGuard<FileDisk>;

    fn directory(&self) -> String {
        self.disk.directory()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn open(&self, name: &str, access: Access) -> io::Result<TreeFile> {
        self.disk.open(name, access).map(|file| self.wrap(file))
    }

    fn create(&self, name: &str) -> io::Result<TreeFile> {
        let path = self.join(name);
        if path.symlink_metadata().is_ok() {
            self.file_system.remove_file(&path)?;
        }
        self.file_system.create_file(&path, FILE_MODE).map(|file| self.wrap(file))
    }

    fn is_in_place(&self, name: &str, open: Option<&TreeFile>) -> io::Result<bool> {
        self.disk.is_in_place(name, open.map(|open| &open.file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.file_system.rename(&self.join(from), &self.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.file_system.remove_file(&self.join(name))
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.file_system.sync_directory(self.path())
    }

    fn lock(&self, name: &str) -> io::Result<Self::Lock> {
        LockGuard::acquire(&self.disk, name)
    }

    fn unique_number(&self) -> u64 {
        self.disk.unique_number()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }
}

/// An open file of a [`Tree`].
#[derive(Debug)]
pub struct TreeFile {
    file_system: Arc<dyn FileSystem>,
    file: File,
}

impl DiskFile for TreeFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.file.size_bytes()
    }

    fn read_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.file.read_at(bytes, offset_bytes)
    }

    fn read_uncached_at(&self, bytes: &mut [u8], offset_bytes: u64) -> io::Result<()> {
        self.file.read_uncached_at(bytes, offset_bytes)
    }

    fn write_at(&self, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        self.file_system.write_at(&self.file, bytes, offset_bytes)
    }

    fn set_size(&self, size_bytes: u64) -> io::Result<()> {
        self.file_system.set_size(&self.file, size_bytes)
    }

    fn is_removed(&self) -> bool {
        self.file.is_removed()
    }

    fn allocate(&self, size_bytes: u64) -> io::Result<()> {
        self.file.allocate(size_bytes)
    }

    fn unshare(&self) -> io::Result<bool> {
        self.file.unshare()
    }

    fn evict(&self) {
        self.file.evict();
    }

    fn sync(&self) -> io::Result<()> {
        self.file_system.sync_file(&self.file)
    }
}
