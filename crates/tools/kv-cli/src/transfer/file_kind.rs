//! Recognises a file that belongs to another command, so that it is not reported as damaged.

use std::path::Path;

use crate::escape;
use crate::failure::Failure;

/// The kinds of files that hold a copy of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Export,
    Backup,
    EtcdSnapshot,
}

impl FileKind {
    /// Fails with the right command if the file at `path`, which begins with `start`, is of another
    /// known kind, or compressed.
    pub(super) fn expect(self, path: &Path, start: &[u8]) -> Result<(), Failure> {
        let is_backup = kv_store::snapshot::is_snapshot(start);
        if !is_backup && let Err(why) = flags::check_uncompressed(start) {
            let name =
                if path.as_os_str() == "-" { "the input".into() } else { path.to_string_lossy() };
            return Err(Failure::Usage(format!("{name} {why}")));
        }

        let (kind, what, command) = if etcd_file::is_database(start) {
            (Self::EtcdSnapshot, "an etcd snapshot", "kv-cli import --from-snapshot")
        } else if is_backup {
            (Self::Backup, "a backup from 'kv-cli snapshot save'", "kv-server restore --snapshot")
        } else if start.starts_with(br#"{"key":"#) {
            (Self::Export, "a file from 'kv-cli export'", "kv-cli import")
        } else {
            return Ok(());
        };
        if kind == self {
            return Ok(());
        }

        let file = match path.as_os_str().as_encoded_bytes() {
            b"-" => {
                return Err(Failure::Usage(format!("the input is {what}: use '{command} FILE'")));
            }
            file => escape::for_shell(file),
        };
        Err(Failure::Usage(format!("{file} is {what}; load it with: {command} {file}")))
    }
}
