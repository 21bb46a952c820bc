//! The ways back in for an operator who has lost root's password, or whose authority has expired.
//!
//! Anyone who may write a node's data directory is trusted anyway. `kv-server reset-root-password`
//! and `reset-authority` leave a request there, and the running node sends it through the log like
//! any other change, so that the replicas stay equal.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use durable_fs::{AtomicWrite, path_error};
use kv_data_dir::names::{RESET_AUTHORITY, RESET_ROOT_PASSWORD};
use kv_proto::auth::Secret;
use kv_proto::keyring::{Keyring, KeyringCommand, KeyringStage};
use log::{error, warn};

/// The file of a request, in a data directory. The node removes it when it is done.
#[derive(Debug)]
pub(crate) struct Request(PathBuf);

impl Request {
    /// Holds the hash of the new password.
    pub(crate) fn for_root_password(data_dir: &Path) -> Self {
        Self(data_dir.join(RESET_ROOT_PASSWORD))
    }

    /// Holds the id of the authority to replace.
    pub(crate) fn for_authority(data_dir: &Path) -> Self {
        Self(data_dir.join(RESET_AUTHORITY))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Creates the file, readable only by the owner of the directory. The request lasts as long as
    /// the returned handle, which holds a lock.
    pub(crate) fn write(&self, content: &Secret) -> io::Result<File> {
        // The command is still root if the directory has files of several users.
        let mut draft =
            AtomicWrite::new(&self.0, 0o600).owned_like_directory().unsynced().begin()?;
        draft.write_all(content.expose().as_bytes())?;
        draft.file().lock().map_err(|error| path_error("lock", draft.temporary(), error))?;
        draft.commit()
    }

    /// Returns the content, if there is a request.
    pub(crate) fn read(&self) -> Option<Secret> {
        let mut file = File::open(&self.0).ok()?;

        // An unlocked file is left from an interrupted command: nobody expects its effect, or
        // would learn the password.
        if !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return None;
        }

        let mut content = String::new();
        file.read_to_string(&mut content).ok()?;
        Some(content.into())
    }

    /// Reports success to the command that has written `content`. A later one may have taken its
    /// place meanwhile.
    pub(crate) fn confirm(&self, content: &Secret) -> io::Result<()> {
        if self.read().as_ref() == Some(content) { self.remove() } else { Ok(()) }
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.0)
    }
}

/// Returns the next step of the rotation that an operator has asked for, if one is due.
pub(super) fn next_step(data_dir: &Path, keyring: &Keyring) -> Option<KeyringCommand> {
    let request = Request::for_authority(data_dir);
    let old = request.read()?;
    match keyring.stage {
        KeyringStage::Trusted => Some(KeyringCommand::FinishRotation),
        KeyringStage::Settled if keyring.authorities.iter().any(|it| it.id == old.expose()) => {
            Some(KeyringCommand::Rotate)
        }
        KeyringStage::Settled => {
            match request.confirm(&old) {
                Ok(()) => warn!("the authorities were replaced through the data directory"),
                Err(why) => error!("cannot remove {}: {why}", request.path().display()),
            }
            None
        }
        _ => None,
    }
}
