//! [`FileSystem`]: the operations that change files, so that a test can record or fail them.

use std::fmt::Debug;
use std::fs::{self, File};
use std::io;
use std::panic::RefUnwindSafe;
use std::path::Path;

/// The operations that change files and directories. Programs use [`Os`].
///
/// Reads are not part of this trait, because a crash can only lose changes. So an implementation
/// must apply each change to the real files, where readers find it.
#[expect(clippy::missing_errors_doc, reason = "each returns the error of its system call")]
pub trait FileSystem: Debug + Send + Sync + RefUnwindSafe {
    /// Creates a directory that only its owner can enter.
    fn create_directory(&self, path: &Path) -> io::Result<()>;

    /// Creates a file for reading and writing. Fails if the name exists, even as a symbolic link.
    /// The umask applies to `mode`, which only Unix uses.
    fn create_file(&self, path: &Path, mode: u32) -> io::Result<File>;

    /// Writes all of `bytes` at `offset_bytes`. The file's cursor is unspecified afterwards.
    fn write_at(&self, file: &File, bytes: &[u8], offset_bytes: u64) -> io::Result<()>;

    /// Copies the contents of a file that was just opened into an empty file.
    fn copy(&self, from: &File, to: &File) -> io::Result<()>;

    /// Truncates a file, or extends it with zeros.
    fn set_size(&self, file: &File, size_bytes: u64) -> io::Result<()>;

    /// Renames a file or directory atomically. The change is durable when both parent directories
    /// have been synced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Gives a file a second name.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file or a symbolic link.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with its contents, without following links. This is not atomic.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;

    /// Makes the contents and the metadata of a file durable.
    fn sync_file(&self, file: &File) -> io::Result<()>;

    /// See [`sync_directory`](crate::sync_directory).
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// See [`sync_name`](crate::sync_name).
    fn sync_name(&self, path: &Path) -> io::Result<()>;
}

/// The file system of the operating system.
#[derive(Clone, Copy, Debug)]
pub struct Os;

impl FileSystem for Os {
    #[cfg(unix)]
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().mode(0o700).create(path)
    }

    #[cfg(not(unix))]
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)
    }

    #[cfg(unix)]
    fn create_file(&self, path: &Path, mode: u32) -> io::Result<File> {
        use std::os::unix::fs::OpenOptionsExt;
        File::options().read(true).write(true).create_new(true).mode(mode).open(path)
    }

    #[cfg(not(unix))]
    fn create_file(&self, path: &Path, _mode: u32) -> io::Result<File> {
        File::create_new(path)
    }

    #[cfg(unix)]
    fn write_at(&self, file: &File, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        std::os::unix::fs::FileExt::write_all_at(file, bytes, offset_bytes)
    }

    #[cfg(not(unix))]
    fn write_at(&self, mut file: &File, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        use std::io::{Seek, SeekFrom, Write};
        file.seek(SeekFrom::Start(offset_bytes))?;
        file.write_all(bytes)
    }

    fn copy(&self, mut from: &File, mut to: &File) -> io::Result<()> {
        io::copy(&mut from, &mut to).map(drop)
    }

    fn set_size(&self, file: &File, size_bytes: u64) -> io::Result<()> {
        file.set_len(size_bytes)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_file(&self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        crate::sync_directory(path)
    }

    fn sync_name(&self, path: &Path) -> io::Result<()> {
        crate::sync_name(path)
    }
}
