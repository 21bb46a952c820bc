//! [`SavedKeyring`]: the node's copy of the keyring, in the file `tls/keyring`.

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use durable_fs::{AtomicWrite, path_error};
use kv_data_dir::names::{KEYRING, TLS};
use kv_proto::keyring::{Authority, Keyring, KeyringStage};
use log::warn;
use wire::codec;
use wire::frame::{FrameReader, write_frame};

use super::issue;

/// The first bytes of the file. One frame follows.
const MAGIC: &[u8] = b"KVKEYS01";

/// What a node knows of the authorities before it has connected to another one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SavedKeyring {
    pub(super) keyring: Keyring,
    /// The node's provisional authority, until the cluster has one.
    pub(super) own: Option<Authority>,
    /// The keyring has the provisional authority of every member.
    pub(super) knows_everyone: bool,
}

/// Returns the path of the file. A node that has it is secure, whatever its flags say.
pub(crate) fn keyring_file(data_dir: &Path) -> PathBuf {
    data_dir.join(TLS).join(KEYRING)
}

/// Returns the id of the last authority that the node in a data directory knows of.
pub(crate) fn newest_authority(data_dir: &Path) -> Result<String, String> {
    let newest = SavedKeyring::read(data_dir)?.keyring.authority_ids().pop();
    newest.ok_or_else(|| format!("the node in {} is not in a secure cluster", data_dir.display()))
}

/// The keyring with which a restored node starts, and from which its cluster gets its CA.
#[derive(Debug)]
pub(crate) struct FirstKeyring(SavedKeyring);

impl FirstKeyring {
    /// Creates new CAs. No other node trusts them, so they suit only a cluster of one node.
    pub(crate) fn create() -> Result<Self, String> {
        Ok(Self(SavedKeyring {
            own: Some(issue::authority(issue::now())?),
            ..SavedKeyring::default()
        }))
    }

    /// Reads a copy of another node's file. It must have the last of the `expected` authorities.
    pub(crate) fn read(file: &Path, expected: &[String]) -> Result<Self, String> {
        let shown = file.display();
        let bytes = fs::read(file).map_err(|why| format!("cannot read {shown}: {why}"))?;
        let mut saved =
            SavedKeyring::decode(&bytes).filter(SavedKeyring::has_cluster_ca).ok_or_else(|| {
                format!("{shown} is not the file tls/keyring of a member of a secure cluster")
            })?;

        // A new cluster has one authority, so a rotation in progress is finished here.
        let replaced = saved.keyring.authorities.len() - 1;
        if replaced > 0 {
            saved.keyring.authorities.drain(..replaced);
            saved.keyring.stage = KeyringStage::Settled;
            warn!(
                "{shown} is from the middle of a rotation: only its new authority is kept, so \
                 clients that have not renewed their credentials since then need new ones"
            );
        }

        // An older keyring would bring back every certificate that a rotation has invalidated.
        let found = saved.keyring.authority_ids();
        if let Some(newest) = expected.last().filter(|newest| !found.contains(newest)) {
            return Err(format!(
                "{shown} has the authority {}, but the backup's newest is {newest}. If this \
                 keyring is from a later rotation of the same cluster, add --newer-keyring; an \
                 older one would revive the certificates that a rotation has ended",
                found.join(" and "),
            ));
        }

        Ok(Self(saved))
    }

    /// Returns the contents of the keyring file.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, String> {
        self.0.encode()
    }
}

impl SavedKeyring {
    /// Returns the authority that signs the certificates of this node.
    pub(super) fn signer(&self) -> Option<&Authority> {
        self.keyring.signer_of_nodes().or(self.own.as_ref())
    }

    pub(super) fn has_cluster_ca(&self) -> bool {
        !self.keyring.authorities.is_empty()
    }

    /// Reads the file. Without one, the node knows nothing.
    pub(super) fn read(data_dir: &Path) -> Result<Self, String> {
        let path = keyring_file(data_dir);
        match fs::read(&path) {
            Ok(bytes) => Self::decode(&bytes).ok_or_else(|| {
                format!(
                    "{} is damaged: copy it from another node, or remove it and start this node \
                     with --join-token",
                    path.display()
                )
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(MAGIC)?;
        let mut frames = FrameReader::new(bytes.len());
        while frames.fill(&mut rest).ok()? > 0 {}

        let body = frames.next_frame().ok().flatten()?;
        let (keyring, own, knows_everyone) = codec::decode_all(body).ok()?;
        Some(Self { keyring, own, knows_everyone })
    }

    fn encode(&self) -> Result<Vec<u8>, String> {
        let mut bytes = MAGIC.to_vec();
        let fields = (&self.keyring, &self.own, self.knows_everyone);
        write_frame(&mut bytes, &fields, &[]).map_err(|why| why.to_string())?;
        Ok(bytes)
    }

    pub(super) fn write(&self, data_dir: &Path) -> Result<(), String> {
        write_private(&keyring_file(data_dir), &self.encode()?)
    }
}

/// Replaces a file atomically and durably. Only the owner can read it, or enter its directory.
pub(super) fn write_private(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let dir = durable_fs::parent(path);
    create_private_directory(dir)
        .and_then(|()| AtomicWrite::new(path, 0o600).write(bytes))
        .and_then(|_| durable_fs::sync_name(dir).map_err(|why| path_error("sync", dir, why)))
        .map_err(|why| why.to_string())
}

/// Like [`write_private`], for a file that each start derives from the keyring. The file is not
/// synced, and on a full disk it is overwritten in place.
pub(super) fn write_derived(path: &Path, bytes: &[u8]) -> Result<(), String> {
    let replaced = create_private_directory(durable_fs::parent(path))
        .and_then(|()| AtomicWrite::new(path, 0o600).unsynced().write(bytes));
    let Err(why) = replaced else { return Ok(()) };
    if !matches!(why.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        return Err(why.to_string());
    }

    // Without a valid certificate, nobody could free space. The new one fits the old block.
    let mut file = OpenOptions::new().write(true).open(path).map_err(|_| why.to_string())?;
    let written = file.write_all(bytes).and_then(|()| file.set_len(bytes.len() as u64));
    written.map_err(|why| format!("cannot write {}: {why}", path.display()))
}

fn create_private_directory(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(durable_fs::parent(dir))
        .and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(dir))
        .map_err(|why| path_error("create", dir, why))?;

    // An operator who copies a keyring has created the directory.
    fs::set_permissions(dir, Permissions::from_mode(0o700))
        .map_err(|why| path_error("set the permissions of", dir, why))
}

/// Returns true for a secure node that has not received the keyring of a cluster.
pub(crate) fn has_only_own_authority(dir: &Path) -> bool {
    keyring_file(dir).exists() && SavedKeyring::read(dir).is_ok_and(|saved| !saved.has_cluster_ca())
}
