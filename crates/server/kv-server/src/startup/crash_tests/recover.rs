//! `kv-server recover`, and `--force-new-cluster`.

use std::fs;

use raft_driver::lifecycle::Markers;
use raft_lifecycle::Marks;
use raft_storage::Tree;

use super::disk::write_image;
use super::fixtures::{
    FOREIGN_FILE, KEYS, check_old_node, create_node, files_after, has_key, members, start,
};
use super::harness::Harness;
use super::{Checked, Outcome, Procedure, ensure};
use crate::new_cluster::recover::{self, LOSSES_FILE, OnDamage};
use crate::startup::StartError;
use crate::startup::load::reject_unusable;
use crate::timeline::Bump;

struct Recover(OnDamage);

impl Procedure for Recover {
    fn set_up(&self, dir: &Tree) {
        create_node(dir);
    }

    fn run(&self, dir: &Tree) -> Checked {
        let result = recover::run(dir, self.0, Some(1000), |_, _| Ok(()));
        assert!(!dir.has("recovering.partial"), "an incomplete node takes disk space");
        Ok(result.map(drop)?)
    }

    fn resume(&self, dir: &Tree) -> Checked {
        match reject_unusable(dir.path()) {
            Err(StartError::UnfinishedRecovery { .. }) => self.run(dir),
            other => Ok(other?),
        }
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        ensure(dir.has(FOREIGN_FILE), "the operator's file has moved")?;
        let identity = raft_storage::identity(dir)?.ok_or("there is no log")?;
        if identity.cluster_id == members().cluster_id() {
            return check_old_node(dir).map(|()| Outcome::Old);
        }

        let node = start(dir)?;
        ensure(KEYS.iter().all(|key| has_key(&node.store, key)), "a key is lost")?;
        ensure(Bump::read(dir.path()) == Some(Bump::By(1000)), "revisions would fall")?;
        ensure(Markers::on(dir).marks()? != Marks::default(), "the predecessor is unknown")?;

        let old = dir.child("before-recovery-1");
        check_old_node(&old)?;
        if self.0 == OnDamage::Skip {
            let losses = fs::read(old.join(LOSSES_FILE))?;
            ensure(losses.ends_with(b"\n"), "the list of losses is incomplete")?;
        }
        Ok(Outcome::New)
    }
}

#[test]
fn a_recovery_resumes_or_leaves_the_old_node() {
    let mut harness = Harness::new(&Recover(OnDamage::Fail));

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&[
        "data",
        "data/recovered",
        "data/recovering/old",
        "data/recovering.partial/identity.tmp",
    ]);
}

#[test]
fn a_recovery_that_skips_damage_keeps_its_list_of_losses() {
    let mut harness = Harness::new(&Recover(OnDamage::Skip));

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&["data/recovering.partial/old/lost-keys.txt.tmp"]);
}

/// The names and the order of the renames are those of all versions up to 0.2.0.
#[test]
fn a_recovery_that_a_released_version_has_begun_resumes() {
    let procedure = Recover(OnDamage::Fail);
    let old = files_after(create_node);
    let mut new = files_after(|dir| {
        write_image(&old, dir.path());
        procedure.run(dir).unwrap();
    });
    new.retain(|path, _| !path.starts_with("before-recovery") && path != FOREIGN_FILE);

    let mut renames = vec![("meta".to_owned(), "recovering/old/meta".to_owned())];
    for name in old.keys().filter(|name| *name != "meta" && *name != FOREIGN_FILE) {
        renames.push((name.clone(), format!("recovering/old/{name}")));
    }
    renames.push(("recovering".into(), "recovered".into()));
    renames.push(("recovered/old".into(), "before-recovery-1".into()));
    for name in new.keys().filter(|name| *name != "meta") {
        renames.push((format!("recovered/{name}"), name.clone()));
    }
    renames.push(("recovered/meta".into(), "meta".into()));

    for done in 0..=renames.len() {
        let root = tempfile::tempdir().unwrap();
        let dir = Tree::new(root.path());
        write_image(&old, dir.path());
        write_image(&new, &dir.join("recovering"));
        fs::create_dir(dir.join("recovering/old")).unwrap();
        fs::create_dir(dir.join("recovering/tls")).unwrap();
        for (from, to) in &renames[..done] {
            fs::rename(dir.join(from), dir.join(to)).unwrap();
        }

        procedure.resume(&dir).unwrap();
        assert_eq!(procedure.check(&dir).unwrap(), Outcome::New, "after {done} renames");
    }
}
