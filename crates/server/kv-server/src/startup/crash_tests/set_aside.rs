//! The procedures that create `before-restore-N` and `before-rejoin-N`.

use std::collections::BTreeMap;
use std::fs;

use raft_core::NodeId;
use raft_driver::lifecycle::{Markers, Superseded};
use raft_lifecycle::{Contents, Intent};
use raft_storage::Tree;

use super::disk::{read_image, write_image};
use super::fixtures::{
    FOREIGN_FILE, check_old_node, create_node, etcd_options, files_after, members,
};
use super::harness::Harness;
use super::model::Image;
use super::{Checked, Outcome, Procedure, ensure};
use crate::startup::layout;
use crate::startup::superseded::{self, OldData};

/// The start of a secure node whose `member/` was removed.
struct MoveAside {
    node: Image,
}

impl MoveAside {
    fn new() -> Self {
        let mut node = files_after(|dir| {
            create_node(dir);
            dir.create_child("tls").unwrap().replace("keyring", "keys").unwrap();
            dir.create_child("credentials").unwrap().replace("client.pem", "root").unwrap();
            layout::try_to_mark(dir).unwrap();
            dir.child("member").remove_all().unwrap();
        });
        node.remove(FOREIGN_FILE);
        Self { node }
    }
}

impl Procedure for MoveAside {
    fn set_up(&self, dir: &Tree) {
        write_image(&self.node, dir.path());
        fs::write(dir.join(FOREIGN_FILE), "").unwrap();
    }

    fn run(&self, dir: &Tree) -> Checked {
        Ok(layout::prepare_on(dir, etcd_options(), None)?)
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        let aside = read_image(&dir.join("before-restore-1"));
        ensure(aside == self.node, "the node is not completely set aside")?;
        ensure(dir.has(FOREIGN_FILE), "the operator's file has moved")?;
        Ok(Outcome::New)
    }
}

/// The start of a suspended node with client data, after `resolve --rejoin`.
struct CopyAndDiscard;

impl Procedure for CopyAndDiscard {
    fn set_up(&self, dir: &Tree) {
        create_node(dir);
        Superseded::mark(dir.path(), "127.0.0.1:7002").unwrap();
    }

    fn run(&self, dir: &Tree) -> Checked {
        if Markers::on(dir).is_superseded() {
            // `Markers::contents` has the same result, but would create a reserve of 16 MiB.
            let has_client_data = dir.has("meta");
            let intent = Intent::new(NodeId::new(1), members().cluster_id(), BTreeMap::new());
            let old_data = if has_client_data { OldData::SetAside } else { OldData::Discard };
            superseded::clear_on(dir, &intent, old_data)?;
        }
        Ok(())
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        let markers = Markers::on(dir);
        ensure(markers.contents(|_| true)? == Contents::Empty, "the node is not empty")?;
        ensure(markers.marks()?.former.is_some(), "the node could bootstrap a cluster")?;
        ensure(dir.has(FOREIGN_FILE), "the operator's file is lost")?;
        check_old_node(&dir.child("before-rejoin-1"))?;

        for name in dir.names().unwrap() {
            let is_old = kv_store::is_state_file(&name) || raft_storage::is_file_of_log(&name);
            ensure(!is_old, "the rejoin would find a part of the old node")?;
        }
        Ok(Outcome::New)
    }
}

#[test]
fn a_node_moves_aside_completely() {
    let procedure = MoveAside::new();
    let mut harness = Harness::new(&procedure);

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&["data"]);
}

#[test]
fn a_move_that_version_0_2_0_has_begun_resumes() {
    let procedure = MoveAside::new();
    let root = tempfile::tempdir().unwrap();
    let dir = Tree::new(root.path());
    procedure.set_up(&dir);
    let partial = dir.create_child("before-restore.partial").unwrap();
    for name in ["credentials", "tls", "etcd-index", "witness"] {
        dir.move_to(name, &partial).unwrap();
    }

    procedure.resume(&dir).unwrap();
    procedure.check(&dir).unwrap();
}

#[test]
fn a_suspended_node_is_emptied_only_after_its_copy_is_durable() {
    let mut harness = Harness::new(&CopyAndDiscard);

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&[
        "data",
        "data/before-rejoin.partial",
        "data/before-rejoin.partial/meta",
        "data/identity.tmp",
    ]);
}
