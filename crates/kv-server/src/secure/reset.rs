//! The way back in for an operator who has lost root's password.
//!
//! Anyone who may write a node's data directory is trusted anyway. `kv-server reset-root-password`
//! leaves a hash there, and the running node sends it through the log like any other change, so
//! that the replicas stay equal.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use kv_proto::auth::Secret;

/// The file with the new hash, in a data directory.
#[derive(Debug)]
pub(crate) struct Request(PathBuf);

impl Request {
    pub(crate) fn of(data_dir: &Path) -> Self {
        Self(data_dir.join("reset-root-password"))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Creates the file, readable only by the owner of the directory.
    pub(crate) fn write(&self, hash: &Secret) -> io::Result<()> {
        let partial = self.0.with_extension("partial");
        // Never through a link that someone has left in its place.
        let _ = fs::remove_file(&partial);
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
        // The operator may be the superuser, and the node a service account.
        let owner = fs::metadata(partial.parent().unwrap_or(Path::new(".")))?.uid();
        fchown(&file, Some(owner), None)?;
        file.write_all(hash.expose().as_bytes())?;
        fs::rename(partial, &self.0)
    }

    /// Returns the hash, if there is a request.
    pub(crate) fn read(&self) -> Option<Secret> {
        fs::read_to_string(&self.0).ok().map(Secret::from)
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.0)
    }
}
