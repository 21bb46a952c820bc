//! Nodes that start on the data directories of a stopped etcd. `tests/data` has those.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use flate2::read::GzDecoder;
use kv_gateway::etcd::messages::{Member, StatusRequest, StatusResponse};
use kv_proto::admin::Alarm;
use kv_proto::{LeaseQuery, LeaseReply, Range, Revision, RpcError};
use raft_core::NodeId;
use raft_storage::{FileDisk, Log};

use crate::etcd::client::Client;
use crate::etcd_mode::{Running, Site};
use crate::node::{refused, server};
use crate::released::unpack;

const DATABASE: &str = "member/snap/db";

const WAL: &str = "member/wal/0000000000000000-0000000000000000.wal";

const GROWN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/etcd-3.5-grown.tar.gz");

/// Gives a member a sample's files, with the peer ports of this site. Returns the database.
pub(crate) fn install(site: &Site, name: char, sample: &str) -> Vec<u8> {
    let read = |kind| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/etcd-3.7");
        let (file, mut bytes) = (File::open(path.join(format!("{sample}.{kind}.gz"))), Vec::new());
        GzDecoder::new(file.unwrap()).read_to_end(&mut bytes).unwrap();
        bytes
    };
    let mut database = read("db");
    for (member, port) in ['a', 'b', 'c'].into_iter().zip(61001..) {
        let (old, new) = (format!("localhost:{port}"), site.address(member, 0));
        while let Some(at) = database.windows(old.len()).position(|it| it == old.as_bytes()) {
            database[at..][..old.len()].copy_from_slice(new.as_bytes());
        }
    }
    let dir = site.data(name);
    fs::create_dir_all(dir.join("member/snap")).unwrap();
    fs::create_dir_all(dir.join("member/wal")).unwrap();
    fs::write(dir.join(DATABASE), &database).unwrap();
    fs::write(dir.join(WAL), read("wal")).unwrap();
    database
}

/// Returns true if etcd's files have made way for the placeholder.
pub(crate) fn has_placeholder(dir: &Path) -> bool {
    fs::read(dir.join(DATABASE)).unwrap().starts_with(b"This directory belongs to Quorate")
}

pub(crate) fn value(site: &Site, at: char, key: &str, revision: Option<u64>) -> Option<String> {
    let mut range = Range::key(key);
    range.options.revision = revision.map(Revision::new);
    let pairs = site.kv(at).range(&range).ok()?.reply.kvs;
    Some(pairs.iter().map(|it| String::from_utf8_lossy(&it.value)).collect())
}

pub(crate) fn rejection(mut node: Running) -> String {
    let said = node.until(r#""level":"error""#);
    assert_eq!(node.0.wait().unwrap().code(), Some(1), "{said}");
    said
}

#[test]
fn the_most_recent_database_is_taken_over_once() {
    let site = Site::new();
    let databases = ['a', 'b', 'c'].map(|name| (name, install(&site, name, &name.to_string())));
    // A majority is not enough: the third member may have the last write.
    let [a, c] = ['a', 'c'].map(|name| site.start(name, "abc", &[]));
    assert!(c.until("waits for all members").contains("b at localhost"));
    assert!(!has_placeholder(&site.data('a')));
    let [a, b, c] = [a, site.start('b', "abc", &[]), c].map(Running::ready);
    for at in ['a', 'b', 'c'] {
        let found = |key, revision| value(&site, at, key, revision);
        assert_eq!(found("last", None).unwrap(), "write");
        let history = [4, 5, 6].map(|revision| found("k", Some(revision)));
        assert_eq!(history, [None, Some("2".into()), Some("3".into())]);
        assert_eq!([8, 9].map(|revision| found("brief", Some(revision)).unwrap()), ["v", ""]);
    }
    let kv = site.kv('c');
    let id = kv.get("leased").unwrap().unwrap().lease.unwrap();
    let lease = kv.query_leases(LeaseQuery::TimeToLive { id, keys: false }).unwrap().reply;
    assert!(matches!(lease, LeaseReply::Remaining { granted_millis: 600_000, .. }), "{lease:?}");
    assert_eq!(kv.with(|client| client.permissions_of("app")).unwrap().len(), 1);
    let members = site.members('c').into_iter().map(|it| format!("{:x} {}", it.id, it.name));
    let expected = ["441b723db3e53414 c", "cdda676f4ecf309e b", "d4b90fdd17c967c6 a"];
    assert_eq!(members.collect::<Vec<_>>(), expected);
    let mut client = Client::connect(&site.address('c', 1)).unwrap();
    let status: StatusResponse =
        client.call("/etcdserverpb.Maintenance/Status", &StatusRequest::default()).unwrap();
    assert_eq!(status.header.unwrap().cluster_id, 9_436_055_490_466_186_292);
    assert_eq!(kv.put("k", "4").unwrap().get(), 11);

    // The member that was chosen is left with etcd's files alone.
    drop(a);
    fs::remove_dir_all(site.data('a')).unwrap();
    install(&site, 'a', "a");
    let a = site.start('a', "abc", &[]).ready();
    assert_eq!(value(&site, 'a', "k", None).unwrap(), "4");
    // Its flags say nothing of etcd's ids, so it must recognise itself by its address.
    drop(b);
    fs::remove_dir_all(site.data('b')).unwrap();
    let b = site.start('b', "abc", &[]).ready();
    assert_eq!(value(&site, 'b', "k", None).unwrap(), "4");
    drop((a, b, c));
    let nodes = ['a', 'b', 'c'].map(|name| site.start(name, "abc", &[])).map(Running::ready);
    assert_eq!(value(&site, 'b', "k", Some(6)).unwrap(), "3");
    drop(nodes);
    for (name, database) in databases.into_iter().filter(|(name, _)| *name != 'b') {
        let retired = site.data(name).join("member/before-takeover-1/snap/db");
        assert!(fs::read(retired).unwrap() == database && has_placeholder(&site.data(name)));
    }
}

#[test]
fn a_grown_cluster_of_etcd_3_5_has_the_members_of_its_log_and_keeps_its_alarm() {
    let site = Site::with_peer_ports([61_021, 61_022, 61_023]);
    unpack(GROWN, site.folder());
    // Its database lists the others as learners that never started.
    let a = site.start('a', "a", &[]);
    assert!(a.until("waits for all members").contains("b at localhost"));
    let existing = ["--initial-cluster-state=existing"];
    let (b, c) = (site.start('b', "ab", &existing), site.start('c', "abc", &existing));
    let [a, _b, _c] = [a, b, c].map(Running::ready);
    drop(a);
    let listed = |it: Member| format!("{} {} {}", it.name, it.peer_urls.join(","), it.is_learner);
    let expected = [
        "c http://127.0.0.2:61023,http://localhost:61023 false",
        "b http://localhost:61022 false",
        "a http://localhost:61021 false",
    ];
    assert_eq!(site.members('c').into_iter().map(listed).collect::<Vec<_>>(), expected);
    assert_eq!(value(&site, 'c', "last", None).unwrap(), "write");
    let rejected = site.kv('b').put("k", "v").unwrap_err();
    assert_eq!(rejected.rpc_error(), Some(RpcError::Alarm(Alarm::NoSpace)));

    // Without its .snap file, the log of a member that has joined does not name the others.
    let site = Site::new();
    unpack(GROWN, site.folder());
    let snap = site.data('c').join("member/snap/0000000000000002-000000000000002b.snap");
    fs::write(snap, "damaged").unwrap();
    assert!(rejection(site.start('c', "abc", &[])).contains("members cannot be established"));
}

#[test]
fn a_survivor_takes_over_alone_with_force_new_cluster() {
    let site = Site::new();
    install(&site, 'b', "b");
    // An interrupted conversion starts over.
    fs::create_dir(site.data('b').join("converting")).unwrap();
    for file in ["converting/state.manifest", "state.manifest"] {
        fs::write(site.data('b').join(file), "half").unwrap();
    }
    for (flags, last) in [(&["--force-new-cluster"][..], "write"), (&[], "later")] {
        let b = site.start('b', "abc", flags).ready();
        let said = b.until("is the leader");
        let before_election = said.split("is the leader").next().unwrap();
        assert_eq!(before_election.contains("files are outdated"), !flags.is_empty(), "{said}");
        assert_eq!(
            (site.members('b').len(), value(&site, 'b', "last", None)),
            (1, Some(last.into()))
        );
        site.kv('b').put("last", "later").unwrap();
    }
}

#[test]
fn a_member_that_never_got_the_converted_state_falls_back_to_its_own_database() {
    let site = Site::new();
    install(&site, 'b', "b");
    // This is what it stores when it finds a member that has taken over.
    let (dir, id) = (site.data('b'), 0xcdda_676f_4ecf_309e);
    let members = format!("1={},{id}={}", site.address('a', 0), site.address('b', 0));
    let options = raft_storage::Options::new(NodeId::new(id), 7, members);
    drop(Log::open(FileDisk::create(&dir).unwrap(), &options).unwrap());
    fs::write(dir.join("joined"), id.to_string()).unwrap();

    let (_, said) = refused(server().args(["recover", "--yes", "--data-dir"]).arg(&dir));
    assert!(said.contains("has never received its cluster's data"), "{said}");
    let _b = site.start('b', "abc", &["--force-new-cluster"]).ready();
    assert_eq!(value(&site, 'b', "last", None).unwrap(), "write");
}

#[test]
fn a_single_etcd_is_not_taken_over_again_after_the_cluster_has_grown() {
    let site = Site::new();
    install(&site, 'a', "crashed-a");
    let a = site.start('a', "a", &[]).ready();
    let _b = site.start('b', "ab", &["--initial-cluster-state=existing"]).ready();
    site.kv('a').put("k", "later").unwrap();
    assert_eq!(value(&site, 'b', "k", None).unwrap(), "later");
    drop(a);
    fs::remove_dir_all(site.data('a')).unwrap();
    install(&site, 'a', "crashed-a");
    site.start('a', "a", &[]).until("this node gets its data from the cluster");
}

#[test]
fn the_documented_undo_returns_to_the_files_of_the_last_takeover() {
    let site = Site::new();
    let files = || [DATABASE, WAL].map(|file| fs::read(site.data('a').join(file)).unwrap());
    // The second sample stands for what etcd has written after the first undo.
    for (number, sample) in [(1, "crashed-a"), (2, "a")] {
        install(&site, 'a', sample);
        let of_etcd = files();
        let a = site.start('a', "a", &["--force-new-cluster"]).ready();
        assert_eq!(value(&site, 'a', "given up", None).unwrap(), "");
        site.kv('a').put("given up", "write").unwrap();
        drop(a);
        assert!(has_placeholder(&site.data('a')));
        let mut undo = Command::new("cp");
        undo.args(["-a", &format!("member/before-takeover-{number}/."), "member/"]);
        assert!(undo.current_dir(site.data('a')).status().unwrap().success());
        assert!(files() == of_etcd, "undo {number}");
    }
}

#[test]
fn a_takeover_that_could_lose_writes_is_rejected_and_changes_nothing() {
    let site = Site::new();
    let expect = |cause: &str| {
        let said = rejection(site.start('a', "abc", &[]));
        assert!(said.contains(cause), "{said}");
        assert_eq!(fs::read_dir(site.data('a')).unwrap().count(), 1);
    };
    install(&site, 'a', "crashed-a");
    fs::write(site.data('a').join("member/wal/0.tmp"), "").unwrap();
    expect("did not shut down cleanly on a");
    let forced = rejection(site.start('a', "abc", &["--force-new-cluster"]));
    assert!(forced.contains("did not shut down cleanly on a"), "{forced}");

    install(&site, 'a', "a");
    let lock = File::open(site.data('a').join(DATABASE)).unwrap();
    lock.lock().unwrap();
    expect("etcd is still running on it");
    lock.unlock().unwrap();

    let etcd = TcpListener::bind(site.address('b', 0)).unwrap();
    std::thread::spawn(move || {
        let (mut caller, _) = etcd.accept().unwrap();
        assert!(caller.read(&mut [0; 100]).unwrap() > 0);
        caller.write_all(b"HTTP/1.0 200 OK\r\n\r\n{\"etcdserver\":\"3.7.4\"}").unwrap();
    });
    expect("still runs etcd");
}
