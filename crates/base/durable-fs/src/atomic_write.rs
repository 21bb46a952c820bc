//! [`AtomicWrite`]: writes a temporary file, and renames it into place.

use std::fs::File;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use crate::{FileSystem, Os, path_error};

/// Creates or replaces a file atomically. A reader finds the old or the new contents, also after a
/// power loss.
///
/// A symbolic link under the name of the file or of its temporary file is replaced, not followed.
/// Every error names its path. Concurrent writers need different
/// [temporary files](Self::unique_temporary).
#[derive(Debug)]
#[must_use = "nothing is written before `write` or `begin`"]
pub struct AtomicWrite<'a> {
    file_system: &'a dyn FileSystem,
    path: PathBuf,
    temporary: PathBuf,
    mode: u32,
    inherits_owner: bool,
    is_synced: bool,
}

impl<'a> AtomicWrite<'a> {
    /// Prepares to write `path`. The umask applies to `mode`, which only Unix uses.
    pub fn new(path: impl AsRef<Path>, mode: u32) -> Self {
        let path = path.as_ref().to_owned();
        let temporary = path.with_added_extension("tmp");
        Self { file_system: &Os, path, temporary, mode, inherits_owner: false, is_synced: true }
    }

    /// Sets the temporary file, which must be in the same directory. The default is the path with
    /// `.tmp` appended.
    pub fn temporary(self, path: impl AsRef<Path>) -> Self {
        Self { temporary: path.as_ref().to_owned(), ..self }
    }

    /// Gives the temporary file a random name, for a file that no lock protects from concurrent
    /// writers. No later write removes such a temporary file after a crash.
    pub fn unique_temporary(self) -> Self {
        // The standard library seeds the hasher from the operating system.
        let number = RandomState::new().build_hasher().finish();
        let temporary = self.path.with_added_extension(format!("{number:016x}.new"));
        Self { temporary, ..self }
    }

    /// If root writes the file, gives it to the owner of its directory. A service can then read
    /// what an operator has written with `sudo`.
    pub fn owned_like_directory(self) -> Self {
        Self { inherits_owner: true, ..self }
    }

    /// Omits the syncs. After a power loss, the file may be outdated or incomplete.
    pub fn unsynced(self) -> Self {
        Self { is_synced: false, ..self }
    }

    /// Makes all changes through `file_system`.
    pub fn on(self, file_system: &'a dyn FileSystem) -> Self {
        Self { file_system, ..self }
    }

    /// Writes the whole file, and returns it with the cursor at its end.
    ///
    /// # Errors
    ///
    /// Like [`begin`](Self::begin) and [`Draft::commit`].
    pub fn write(self, bytes: impl AsRef<[u8]>) -> io::Result<File> {
        let mut draft = self.begin()?;
        draft.write_all(bytes.as_ref())?;
        draft.commit()
    }

    /// Creates the temporary file, in place of one that a crash has left.
    ///
    /// # Errors
    ///
    /// If the directory does not exist, or cannot be written.
    pub fn begin(self) -> io::Result<Draft<'a>> {
        let create = || self.file_system.create_file(&self.temporary, self.mode);
        let created = match create() {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                self.file_system.remove_file(&self.temporary).and_then(|()| create())
            }
            created => created,
        };
        self.into_draft(created)
    }

    /// Creates the temporary file, but leaves an existing one to its writer.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::AlreadyExists`] if the temporary file exists, and otherwise like
    /// [`begin`](Self::begin).
    pub fn begin_exclusive(self) -> io::Result<Draft<'a>> {
        let created = self.file_system.create_file(&self.temporary, self.mode);
        self.into_draft(created)
    }

    fn into_draft(self, created: io::Result<File>) -> io::Result<Draft<'a>> {
        let file = created.map_err(|error| path_error("create", &self.temporary, error))?;
        let pending = Pending { write: self, is_renamed: false };

        if pending.write.inherits_owner {
            let path = &pending.write.temporary;
            inherit_owner(&file, crate::parent(path))
                .map_err(|error| path_error("set the owner of", path, error))?;
        }
        Ok(Draft { file, pending })
    }
}

/// The temporary file of an [`AtomicWrite`]. Dropping a draft removes the file.
#[derive(Debug)]
pub struct Draft<'a> {
    file: File,
    pending: Pending<'a>,
}

impl Draft<'_> {
    /// Returns the temporary file, for example to lock it before it gets its final name.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Returns the path of the temporary file.
    pub fn temporary(&self) -> &Path {
        &self.pending.write.temporary
    }

    /// Syncs what was written so far. For a large file, this avoids one long sync at the commit,
    /// which would delay other users of the disk.
    ///
    /// # Errors
    ///
    /// If the disk fails or is full.
    pub fn sync(&self) -> io::Result<()> {
        let synced = self.pending.write.file_system.sync_file(&self.file);
        synced.map_err(|error| path_error("sync", self.temporary(), error))
    }

    /// Gives the file its final name, and returns the file.
    ///
    /// # Errors
    ///
    /// If the disk fails or is full. The old contents remain, unless only the final sync of the
    /// directory has failed.
    pub fn commit(mut self) -> io::Result<File> {
        let AtomicWrite { file_system, path, temporary, is_synced, .. } = &self.pending.write;
        if *is_synced {
            self.sync()?;
        }

        file_system.rename(temporary, path).map_err(|error| path_error("replace", path, error))?;
        self.pending.is_renamed = true;

        if *is_synced {
            let synced = file_system.sync_name(path);
            synced.map_err(|error| path_error("sync the directory of", path, error))?;
        }
        Ok(self.file)
    }

    fn write_at_cursor(&mut self, bytes: &[u8]) -> io::Result<()> {
        let offset_bytes = self.file.stream_position()?;
        self.pending.write.file_system.write_at(&self.file, bytes, offset_bytes)?;
        self.file.seek(SeekFrom::Start(offset_bytes + bytes.len() as u64)).map(drop)
    }
}

impl Write for Draft<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_at_cursor(bytes)
            .map_err(|error| path_error("write", &self.pending.write.temporary, error))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Removes the temporary file of a write that fails, because the disk may be full.
#[derive(Debug)]
struct Pending<'a> {
    write: AtomicWrite<'a>,
    is_renamed: bool,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = self.write.file_system.remove_file(&self.write.temporary);
        }
    }
}

#[cfg(unix)]
fn inherit_owner(file: &File, directory: &Path) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, fchown};

    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    const ROOT: u32 = 0;

    let directory = directory.metadata()?;
    if file.metadata()?.uid() != ROOT || directory.uid() == ROOT {
        return Ok(());
    }

    match fchown(file, Some(directory.uid()), Some(directory.gid())) {
        // A service that runs as root in a container may lack `CAP_CHOWN`, or a mapping for the
        // owner. That service can still read its own file.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        changed => changed,
    }
}

/// Other systems inherit access rights from the directory. So this only checks that it exists.
#[cfg(not(unix))]
fn inherit_owner(_file: &File, directory: &Path) -> io::Result<()> {
    directory.metadata().map(drop)
}
