//! [`WatchedFile`]: notices that a file was removed while it is open.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(3);

/// A file that this process has open. If it is removed, writes to it still succeed, but they are
/// lost when the process ends.
#[derive(Debug)]
pub(crate) struct WatchedFile {
    path: PathBuf,
    /// Device and inode; `None` if the system did not return them.
    identity: Option<(u64, u64)>,
    checked_at: Instant,
}

impl WatchedFile {
    /// Watches the file that was just opened at `path`.
    pub(crate) fn new(path: PathBuf) -> Self {
        let identity = path.metadata().ok().as_ref().map(identity);
        Self { path, identity, checked_at: Instant::now() }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The time until the next check is due.
    pub(crate) fn next_check_in(&self) -> Duration {
        INTERVAL.saturating_sub(self.checked_at.elapsed())
    }

    /// Returns true if the path has no file, or another one. If no check is due, returns false
    /// without asking the disk.
    pub(crate) fn is_missing(&mut self) -> bool {
        if !self.next_check_in().is_zero() {
            return false;
        }
        self.checked_at = Instant::now();
        match self.path.metadata() {
            Ok(found) => self.identity.is_some_and(|opened| opened != identity(&found)),
            // Other errors do not mean that the file is gone.
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}
