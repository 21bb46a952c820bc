//! Nodes that start on the data directories of a stopped etcd. `tests/data` has those.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use etcd_messages::{
    AuthStatusRequest, AuthStatusResponse, HashKVRequest, HashKVResponse, Member, StatusRequest,
    StatusResponse,
};
use flate2::read::GzDecoder;
use kv_proto::admin::Alarm;
use kv_proto::{LeaseQuery, LeaseReply, Range, Revision, RpcError};
use kv_testkit::programs::server;
use kv_testkit::{TIMEOUT, rejected, wait_for};
use raft_core::NodeId;
use raft_storage::{FileDisk, Log};

use crate::migration::fixtures::{AsEtcd, EXISTING, unpack};

pub(super) const DATABASE: &str = "member/snap/db";

const WAL: &str = "member/wal/0000000000000000-0000000000000000.wal";

const GROWN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/etcd-3.5-grown.tar.gz");

pub(super) const AGED: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/etcd-3.5-aged.tar.gz");

/// Gives a member a sample's files, with the peer ports of this cluster. Returns the database.
pub(super) fn install(etcd: &AsEtcd, name: char, sample: &str) -> Vec<u8> {
    let read = |kind| {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/etcd-3.7");
        let file = File::open(path.join(format!("{sample}.{kind}.gz")));
        let mut bytes = Vec::new();
        GzDecoder::new(file.unwrap()).read_to_end(&mut bytes).unwrap();
        bytes
    };

    let mut database = read("db");
    for (member, port) in ['a', 'b', 'c'].into_iter().zip(61001..) {
        let old = format!("localhost:{port}");
        let new = etcd.peer_address(member);
        while let Some(at) = database.windows(old.len()).position(|it| it == old.as_bytes()) {
            database[at..][..old.len()].copy_from_slice(new.as_bytes());
        }
    }

    let dir = etcd.data_dir(name);
    fs::create_dir_all(dir.join("member/snap")).unwrap();
    fs::create_dir_all(dir.join("member/wal")).unwrap();
    fs::write(dir.join(DATABASE), &database).unwrap();
    fs::write(dir.join(WAL), read("wal")).unwrap();
    database
}

/// Returns true if etcd's files have made way for the placeholder.
pub(super) fn has_placeholder(dir: &Path) -> bool {
    fs::read(dir.join(DATABASE)).unwrap().starts_with(b"This directory belongs to Quorate")
}

pub(super) fn value(etcd: &AsEtcd, at: char, key: &str, revision: Option<u64>) -> Option<String> {
    let mut range = Range::key(key);
    range.options.revision = revision.map(Revision::new);
    let pairs = etcd.kv(at).range(&range).ok()?.reply.kvs;
    Some(pairs.iter().map(|it| String::from_utf8_lossy(&it.value)).collect())
}

fn status(etcd: &AsEtcd, at: char) -> StatusResponse {
    etcd.grpc(at).call("/etcdserverpb.Maintenance/Status", &StatusRequest::default()).unwrap()
}

/// Runs the manual's command that puts etcd's files back.
fn undo(dir: &Path, number: u32) {
    let mut copy = Command::new("cp");
    copy.args(["-a", &format!("member/before-takeover-{number}/."), "member/"]);
    assert!(copy.current_dir(dir).status().unwrap().success());
}

#[test]
fn the_most_recent_database_is_taken_over_once() {
    let mut etcd = AsEtcd::new();
    let databases = ['a', 'b', 'c'].map(|name| (name, install(&etcd, name, &name.to_string())));

    // A majority is not enough: the third member may have the last write.
    etcd.spawn("ac", "abc", &[]);
    assert!(etcd.wait_for_log('c', "waits for all members").contains("b at localhost"));
    assert!(!has_placeholder(&etcd.data_dir('a')));

    etcd.spawn("b", "abc", &[]);
    etcd.wait_until_serving("abc");
    for at in ['a', 'b', 'c'] {
        let found = |key, revision| value(&etcd, at, key, revision);
        assert_eq!(found("last", None).unwrap(), "write");
        let history = [4, 5, 6].map(|revision| found("k", Some(revision)));
        assert_eq!(history, [None, Some("2".into()), Some("3".into())]);
        assert_eq!([8, 9].map(|revision| found("brief", Some(revision)).unwrap()), ["v", ""]);
    }

    let kv = etcd.kv('c');
    let id = kv.get("leased").unwrap().unwrap().lease.unwrap();
    let lease = kv.query_leases(LeaseQuery::TimeToLive { id, keys: false }).unwrap().reply;
    assert!(matches!(lease, LeaseReply::Remaining { granted_millis: 600_000, .. }), "{lease:?}");
    assert_eq!(kv.with(|client| client.permissions_of("app")).unwrap().len(), 1);

    let members = etcd.members('c').into_iter().map(|it| format!("{:x} {}", it.id, it.name));
    let expected = ["441b723db3e53414 c", "cdda676f4ecf309e b", "d4b90fdd17c967c6 a"];
    assert_eq!(members.collect::<Vec<_>>(), expected);
    assert_eq!(status(&etcd, 'c').header.unwrap().cluster_id, 9_436_055_490_466_186_292);
    assert_eq!(kv.put("k", "4").unwrap().get(), 11);

    // The member that was chosen is left with etcd's files alone.
    etcd.kill("a");
    fs::remove_dir_all(etcd.data_dir('a')).unwrap();
    install(&etcd, 'a', "a");
    etcd.rejoin('a', "abc", &[]);
    assert_eq!(value(&etcd, 'a', "k", None).unwrap(), "4");

    // The flags of b do not have etcd's IDs, so it must recognise itself by its address.
    etcd.kill("b");
    fs::remove_dir_all(etcd.data_dir('b')).unwrap();
    etcd.rejoin('b', "abc", &[]);
    assert_eq!(value(&etcd, 'b', "k", None).unwrap(), "4");

    etcd.kill("abc");
    etcd.start("abc", "abc", &[]);
    assert_eq!(value(&etcd, 'b', "k", Some(6)).unwrap(), "3");

    etcd.kill("abc");
    for (name, database) in databases.into_iter().filter(|(name, _)| *name != 'b') {
        let retired = etcd.data_dir(name).join("member/before-takeover-1/snap/db");
        assert!(fs::read(retired).unwrap() == database && has_placeholder(&etcd.data_dir(name)));
    }
}

#[test]
fn a_grown_cluster_of_etcd_3_5_has_the_members_of_its_log_and_keeps_its_alarm() {
    let mut etcd = AsEtcd::with_peer_ports([61_021, 61_022, 61_023]);
    unpack(GROWN, etcd.directory());

    // The database of member a lists the others as learners that never started.
    etcd.spawn("a", "a", &[]);
    assert!(etcd.wait_for_log('a', "waits for all members").contains("b at localhost"));
    etcd.spawn("b", "ab", &EXISTING);
    etcd.spawn("c", "abc", &EXISTING);
    etcd.wait_until_serving("abc");

    // The others can only serve this read if they vote.
    etcd.kill("a");
    assert_eq!(value(&etcd, 'c', "last", None).unwrap(), "write");
    let listed = |it: Member| format!("{} {} {}", it.name, it.peer_urls.join(","), it.is_learner);
    let expected = [
        "c http://127.0.0.2:61023,http://localhost:61023 false",
        "b http://localhost:61022 false",
        "a http://localhost:61021 false",
    ];
    assert_eq!(etcd.members('c').into_iter().map(listed).collect::<Vec<_>>(), expected);
    let rejected = etcd.kv('b').put("k", "v").unwrap_err();
    assert_eq!(rejected.rpc_error(), Some(RpcError::Alarm(Alarm::NoSpace)));

    // Without its .snap file, the log of a member that has joined does not name the others.
    let mut etcd = AsEtcd::new();
    unpack(GROWN, etcd.directory());
    let snap = etcd.data_dir('c').join("member/snap/0000000000000002-000000000000002b.snap");
    fs::write(snap, "damaged").unwrap();
    assert!(etcd.rejected('c', "abc", &[]).contains("members cannot be established"));
}

#[test]
fn a_survivor_takes_over_alone_with_force_new_cluster() {
    let mut etcd = AsEtcd::new();
    install(&etcd, 'b', "b");

    // An interrupted conversion starts over.
    fs::create_dir(etcd.data_dir('b').join("converting")).unwrap();
    for file in ["converting/state.manifest", "state.manifest"] {
        fs::write(etcd.data_dir('b').join(file), "half").unwrap();
    }

    for (flags, last) in [(&["--force-new-cluster"][..], "write"), (&[], "later")] {
        etcd.start("b", "abc", flags);
        let said = etcd.wait_for_log('b', "is the leader");
        let before_election = said.split("is the leader").next().unwrap();
        assert_eq!(before_election.contains("files are outdated"), !flags.is_empty(), "{said}");
        assert_eq!(
            (etcd.members('b').len(), value(&etcd, 'b', "last", None)),
            (1, Some(last.into()))
        );
        etcd.kv('b').put("last", "later").unwrap();
        etcd.kill("b");
    }
}

#[test]
fn a_member_that_never_got_the_converted_state_falls_back_to_its_own_database() {
    let mut etcd = AsEtcd::new();
    install(&etcd, 'b', "b");

    // A member stores these files when it finds another member that has taken over.
    let dir = etcd.data_dir('b');
    let id = 0xcdda_676f_4ecf_309e;
    let members = format!("1={},{id}={}", etcd.peer_address('a'), etcd.peer_address('b'));
    let options = raft_storage::Options::new(NodeId::new(id), 7, members);
    drop(Log::open(FileDisk::create(&dir).unwrap(), &options).unwrap());
    fs::write(dir.join("joined"), id.to_string()).unwrap();

    let (_, said) = rejected(server().args(["recover", "--yes", "--data-dir"]).arg(&dir));
    assert!(said.contains("has never received its cluster's data"), "{said}");
    etcd.start("b", "abc", &["--force-new-cluster"]);
    assert_eq!(value(&etcd, 'b', "last", None).unwrap(), "write");
}

#[test]
fn a_single_etcd_is_not_taken_over_again_after_the_cluster_has_grown() {
    let mut etcd = AsEtcd::new();
    install(&etcd, 'a', "crashed-a");
    etcd.start("a", "a", &[]);
    etcd.start("b", "ab", &EXISTING);
    etcd.kv('a').put("k", "later").unwrap();
    assert_eq!(value(&etcd, 'b', "k", None).unwrap(), "later");

    etcd.kill("a");
    fs::remove_dir_all(etcd.data_dir('a')).unwrap();
    install(&etcd, 'a', "crashed-a");
    etcd.spawn("a", "a", &[]);
    etcd.wait_for_log('a', "this node gets its data from the cluster");
}

#[test]
fn the_documented_undo_returns_to_the_files_of_the_last_takeover() {
    let mut etcd = AsEtcd::new();
    let data = etcd.data_dir('a');
    let files = || [DATABASE, WAL].map(|file| fs::read(data.join(file)).unwrap());

    // The second sample stands for what etcd has written after the first undo.
    for (number, sample) in [(1, "crashed-a"), (2, "a")] {
        install(&etcd, 'a', sample);
        let of_etcd = files();
        etcd.start("a", "a", &["--force-new-cluster"]);
        assert_eq!(value(&etcd, 'a', "given up", None).unwrap(), "");
        etcd.kv('a').put("given up", "write").unwrap();
        etcd.kill("a");
        assert!(has_placeholder(&etcd.data_dir('a')));

        undo(&data, number);
        assert!(files() == of_etcd, "undo {number}");
    }
}

#[test]
fn a_takeover_that_could_lose_writes_is_rejected_and_changes_nothing() {
    let mut etcd = AsEtcd::new();
    let expect = |etcd: &mut AsEtcd, cause: &str| {
        let said = etcd.rejected('a', "abc", &[]);
        assert!(said.contains(cause), "{said}");
        assert_eq!(fs::read_dir(etcd.data_dir('a')).unwrap().count(), 1);
    };

    install(&etcd, 'a', "crashed-a");
    fs::write(etcd.data_dir('a').join("member/wal/0.tmp"), "").unwrap();
    expect(&mut etcd, "did not shut down cleanly on a");
    let forced = etcd.rejected('a', "abc", &["--force-new-cluster"]);
    assert!(forced.contains("did not shut down cleanly on a"), "{forced}");

    install(&etcd, 'a', "a");
    let lock = File::open(etcd.data_dir('a').join(DATABASE)).unwrap();
    lock.lock().unwrap();
    expect(&mut etcd, "etcd is still running on it");
    lock.unlock().unwrap();

    let listener = TcpListener::bind(etcd.peer_address('b')).unwrap();
    std::thread::spawn(move || {
        let (mut caller, _) = listener.accept().unwrap();
        assert!(caller.read(&mut [0; 100]).unwrap() > 0);
        caller.write_all(b"HTTP/1.0 200 OK\r\n\r\n{\"etcdserver\":\"3.7.4\"}").unwrap();
    });
    expect(&mut etcd, "still runs etcd");
}

#[test]
fn no_number_falls_below_that_of_any_member_of_an_aged_etcd() {
    let mut etcd = AsEtcd::with_peer_ports([61_041, 61_042, 61_043]);
    unpack(AGED, etcd.directory());

    // The members arrive one by one. The last has the highest term, but the oldest database.
    for name in ['a', 'b', 'c'] {
        let wal = etcd.directory().join(format!("{name}.wal"));
        fs::rename(wal, etcd.data_dir(name).join("member/wal")).unwrap();
        etcd.spawn(&name.to_string(), "abc", &[]);
        etcd.wait_for_log(name, "taking over from etcd");
    }
    etcd.wait_until_serving("abc");

    let check = |etcd: &AsEtcd, at| {
        let status = status(etcd, at);
        assert!(status.raft_term > 27 && status.raft_applied_index > 252, "{status:?}");

        let request = HashKVRequest::default();
        let response: HashKVResponse =
            etcd.grpc(at).call("/etcdserverpb.Maintenance/HashKV", &request).unwrap();
        let header = response.header.unwrap();
        assert_eq!((header.cluster_id, header.revision), (319_946_792_716_046_605, 222));
        assert!(header.raft_term > 27, "{header:?}");
        response.hash
    };
    let hash = check(&etcd, 'a');
    assert_eq!(['b', 'c'].map(|at| check(&etcd, at)), [hash; 2]);

    let auth: AuthStatusResponse =
        etcd.grpc('c').call("/etcdserverpb.Auth/AuthStatus", &AuthStatusRequest {}).unwrap();
    assert_eq!(auth.auth_revision, 11);

    // A recovery may lose entries, so it changes the id.
    etcd.kill("abc");
    etcd.start("a", "abc", &["--force-new-cluster"]);
    let recovered = status(&etcd, 'a').header.unwrap();
    assert_ne!(recovered.cluster_id, 319_946_792_716_046_605);
    assert!(recovered.raft_term > 27 && recovered.revision > 222, "{recovered:?}");
}

#[test]
fn what_is_not_taken_over_is_named_before_the_advice_to_remove_it() {
    let mut etcd = AsEtcd::new();
    unpack(AGED, etcd.directory());
    for name in ["2026-01-01.snap", "backup.db"] {
        fs::write(etcd.data_dir('a').join("member/snap").join(name), "").unwrap();
    }

    etcd.spawn("a", "a", &["--force-new-cluster", "--wal-dir=a.wal"]);
    let said = etcd.wait_for_log('a', "and have saved what is not taken over").replace('\\', "");

    let (before_advice, _) = said.split_once("remove them").unwrap();
    assert!(before_advice.contains(r#": "/network/config", "/recent". "#), "{said}");
    assert!(before_advice.contains(r#": "2026-01-01.snap", "backup.db". "#), "{said}");
}

#[test]
fn a_log_outside_of_member_stays_in_place_for_the_undo() {
    for is_linked in [true, false] {
        let mut etcd = AsEtcd::new();
        let data = etcd.data_dir('a');
        let database = install(&etcd, 'a', "a");
        let log = fs::read(data.join(WAL)).unwrap();

        let mut flags = vec!["--force-new-cluster"];
        fs::rename(data.join("member/wal"), data.join("wal")).unwrap();
        if is_linked {
            symlink("../wal", data.join("member/wal")).unwrap();
        } else {
            flags.push("--wal-dir=a.etcd/wal");
        }

        // The takeover after an undo must find the log too.
        for number in [1, 2] {
            etcd.spawn("a", "a", &flags);
            let said = etcd.wait_for_log('a', "files are outdated");
            assert!(!said.contains("not taken over"), "{said}");
            etcd.kill("a");

            undo(&data, number);
            assert!(fs::read(data.join(DATABASE)).unwrap() == database);
            assert!(fs::read(data.join(WAL.trim_start_matches("member/"))).unwrap() == log);
        }
    }
}

#[test]
fn a_pending_takeover_extends_the_start_timeout_and_says_what_it_awaits() {
    let mut etcd = AsEtcd::new();
    for name in ['a', 'b', 'c'] {
        install(&etcd, name, &name.to_string());
    }

    let path = etcd.directory().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let await_message = |start: &str, status: &str| {
        wait_for(status, || {
            let mut message = [0; 4096];
            let length = manager.recv(&mut message).unwrap();
            let message = String::from_utf8_lossy(&message[..length]);
            (message.starts_with(start) && message.contains(status)).then_some(())
        });
    };

    let mut command = etcd.command('c', "abc");
    command.env("NOTIFY_SOCKET", &path);
    etcd.spawn_as('c', command);
    await_message("EXTEND_TIMEOUT_USEC=", "STATUS=the takeover waits for all members");

    etcd.spawn("ab", "abc", &[]);
    await_message("READY=1\n", "STATUS=serving");
}
