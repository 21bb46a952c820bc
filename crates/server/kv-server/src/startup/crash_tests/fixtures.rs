//! The nodes that the procedures work on, and their start.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::LazyLock;

use clap::Parser;
use flate2::read::GzDecoder;
use kv_node::members::Members;
use kv_proto::{Command, Put, Range};
use kv_store::Store;
use raft_core::{Entry, HardState, Index, NodeId, Payload, PersistId, Position, Term, Write};
use raft_storage::{Log, Tree, Verified};

use super::disk::read_image;
use super::model::Image;
use super::{Checked, ensure};
use crate::config::{EtcdOptions, NodeOptions, Settings};
use crate::startup::load::{self, LoadedNode};

/// A file of the operator, which no procedure may remove.
pub(super) const FOREIGN_FILE: &str = "config.yaml";

/// A node's state has the first key. Only its log has the second one.
pub(super) const KEYS: [&str; 2] = ["applied", "logged"];

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    node: NodeOptions,
}

static DEFAULTS: LazyLock<NodeOptions> = LazyLock::new(|| Flags::parse_from(["kv-server"]).node);

/// Nothing connects to these addresses.
pub(super) fn members() -> Members {
    "1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003".parse().unwrap()
}

pub(super) fn log_options() -> raft_storage::Options {
    let members = members();
    let options =
        raft_storage::Options::new(NodeId::new(1), members.cluster_id(), members.to_string());
    raft_storage::Options { segment_bytes: 4096, reserve_bytes: 4096, background: false, ..options }
}

pub(super) fn etcd_options() -> EtcdOptions {
    EtcdOptions { etcd_layout: true, ..DEFAULTS.etcd }
}

fn put(key: &str) -> Vec<u8> {
    let mut command = Vec::new();
    Command::Put(Put::new(key.as_bytes(), b"value")).encode(&mut command).unwrap();
    command
}

/// Creates a stopped member that has the [`KEYS`].
pub(super) fn create_node(dir: &Tree) {
    let term = Term::new(2);
    let entries = KEYS.iter().zip(1..).map(|(key, index)| Entry {
        at: Position::new(term, Index::new(index)),
        payload: Payload::Command(put(key).into()),
    });
    let write = Write {
        id: PersistId::new(1),
        hard_state: HardState { term, ..HardState::default() },
        commit: Index::new(1),
        reset: None,
        entries: entries.collect::<Vec<_>>().into(),
    };
    dir.create_directory().unwrap();
    let (mut log, _) = Log::open(dir.clone(), &log_options()).unwrap();
    log.append(&[write]).unwrap();

    let mut store = Store::open(dir.path(), &kv_store::Options::default()).unwrap();
    store.apply(kv_store::Position { term: term.get(), index: 1 }, &put(KEYS[0])).unwrap();
    store.flush().unwrap();

    fs::write(dir.join(FOREIGN_FILE), "").unwrap();
}

/// The files of a stopped etcd within `member/`, and their samples.
pub(super) const ETCD_FILES: [(&str, &str); 2] =
    [("snap/db", "a.db.gz"), ("wal/0000000000000000-0000000000000000.wal", "a.wal.gz")];

pub(super) fn etcd_sample(name: &str) -> Vec<u8> {
    let samples =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../test/system-tests/tests/data/etcd-3.7");
    let mut bytes = Vec::new();
    GzDecoder::new(fs::File::open(samples.join(name)).unwrap()).read_to_end(&mut bytes).unwrap();
    bytes
}

pub(super) fn create_etcd_member(dir: &Tree) {
    for (name, sample) in ETCD_FILES {
        let path = dir.join("member").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, etcd_sample(sample)).unwrap();
    }
}

/// Returns the files that `create` leaves in a new directory.
pub(super) fn files_after(create: impl FnOnce(&Tree)) -> Image {
    let dir = tempfile::tempdir().unwrap();
    create(&Tree::new(dir.path()));
    read_image(dir.path())
}

/// Opens a node that a procedure has created, as the server does.
pub(super) fn start(dir: &Tree) -> Checked<LoadedNode> {
    let mut options = DEFAULTS.clone();
    options.member.data_dir = dir.path().to_owned();

    let Verified { identity, recovered, .. } = raft_storage::verify(dir)?;
    ensure(recovered.damage.is_none(), "the log is damaged")?;

    let members = identity.description.parse::<Members>()?.with_cluster_id(identity.cluster_id);
    let mut settings = Settings::new(options, Some((identity.node_id.get(), members)))?;
    settings.log_segment_bytes = log_options().segment_bytes;
    settings.log_reserve_bytes = log_options().reserve_bytes;

    let node = load::load(&settings)?;
    let is_aligned = recovered.start.index.get() == node.store.applied_index();
    ensure(is_aligned, "the log does not begin where the state ends")?;
    Ok(node)
}

pub(super) fn has_key(store: &Store, key: &str) -> bool {
    store.range(&Range::key(key.as_bytes())).is_ok_and(|reply| reply.kvs.len() == 1)
}

/// Checks that `dir` has the node of [`create_node`].
pub(super) fn check_old_node(dir: &Tree) -> Checked {
    let log = raft_storage::verify(dir)?;
    ensure(log.identity.cluster_id == members().cluster_id(), "the old log is replaced")?;
    ensure(log.recovered.last.index == Index::new(2), "the old log has lost entries")?;

    let store = Store::open(dir.path(), &kv_store::Options::default())?;
    ensure(has_key(&store, KEYS[0]), "the old state is lost")
}
