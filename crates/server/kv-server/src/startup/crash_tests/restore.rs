//! `kv-server restore`.

use std::fs;
use std::io::Write;

use kv_store::Store;
use raft_storage::{META_FILE, Tree};
use tempfile::NamedTempFile;

use super::fixtures::{KEYS, create_node, has_key, members, start};
use super::harness::Harness;
use super::{Checked, Outcome, Procedure, ensure};
use crate::new_cluster::backup_file;
use crate::new_cluster::restore::{Restoration, reject_used};
use crate::secure::FirstKeyring;
use crate::startup::StartError;
use crate::startup::load::reject_unusable;
use crate::timeline::Bump;

struct Restore {
    backup: NamedTempFile,
    keyring: FirstKeyring,
}

impl Restore {
    fn new() -> Self {
        let source = tempfile::tempdir().unwrap();
        create_node(&Tree::new(source.path()));
        let store = Store::open(source.path(), &kv_store::Options::default()).unwrap();

        let mut backup = NamedTempFile::new().unwrap();
        let mut snapshot = store.snapshot().unwrap();
        while let Some(piece) = snapshot.next_piece().unwrap() {
            backup.write_all(&piece).unwrap();
        }
        Self { backup, keyring: FirstKeyring::create().unwrap() }
    }
}

impl Procedure for Restore {
    fn set_up(&self, _dir: &Tree) {}

    fn run(&self, dir: &Tree) -> Checked {
        reject_used(dir.path())?;
        let (summary, _) = backup_file::check(self.backup.path())?;

        let restoration = Restoration {
            snapshot: self.backup.path(),
            summary: &summary,
            node_id: 1,
            members: &members(),
            token: "",
            bump_revision: Some(1000),
            keyring: Some(&self.keyring),
            records: &[],
        };
        restoration.run(dir)?;
        Ok(())
    }

    fn resume(&self, _dir: &Tree) -> Checked {
        Ok(())
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        // This error tells the operator to remove the directory, which was empty before.
        if let Err(StartError::UnfinishedRestore { .. }) = reject_unusable(dir.path()) {
            return Ok(Outcome::Old);
        }
        if !dir.has(META_FILE) {
            reject_used(dir.path())?;
            return Ok(Outcome::Old);
        }

        ensure(Bump::read(dir.path()) == Some(Bump::By(1000)), "revisions would fall")?;
        let keyring = fs::read(dir.join("tls/keyring"))?;
        ensure(keyring == self.keyring.encode()?, "the keyring is lost")?;
        ensure(has_key(&start(dir)?.store, KEYS[0]), "the backup's key is lost")?;
        Ok(Outcome::New)
    }
}

#[test]
fn no_node_starts_on_a_part_of_a_restore() {
    let restore = Restore::new();
    let mut harness = Harness::new(&restore);

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&[
        ".",
        "data",
        "data/restoring",
        "data/restoring/revision-bump.tmp",
        "data/tls",
        "data/tls/keyring.tmp",
    ]);
}
