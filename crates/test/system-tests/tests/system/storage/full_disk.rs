//! Disks that become full while a cluster serves, and have space again. Each node has a small file
//! system in memory.

use std::time::Duration;

use etcd_messages::{
    AlarmAction, AlarmRequest, AlarmType, CompactionRequest, MemberListRequest, MemberRemoveRequest,
};
use kv_client::{Client, Connection, Deadline, Kv};
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::{
    Compact, DiskState, LeaseCommand, Outcome, Put, Rpc, RpcResponse, Setting, Transaction, Write,
};
use kv_testkit::faults::SmallDisk;
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::http::{console_call, post_with};
use kv_testkit::users::{add_users, config, enable_auth, status_code, token};
use kv_testkit::workload::{assert_all_there, incompressible, put_all};
use kv_testkit::{Cluster, TIMEOUT, wait_for, wait_for_ok, wait_until};
use serde_json::json;

use crate::storage::snapshots::{
    MANY, SHORT_LOG, assert_there, installs, is_receiving, leave_far_behind, put_many,
};

/// Space for the initial files of the log, 48 MiB, and some more.
const DISK_MEGABYTES: usize = 64;

/// The default sizes, which other tests reduce.
const FLAGS: [&str; 4] = ["--log-reserve", "16MiB", "--log-segment-size", "16MiB"];

/// The timeout of a write that should be rejected.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A cluster whose nodes have a disk each. The disks are dropped last.
struct OnSmallDisks {
    cluster: Cluster,
    disks: Vec<SmallDisk>,
}

fn start(size: usize, flags: &[&str]) -> OnSmallDisks {
    let mut cluster = Cluster::unstarted(size).with_flags(flags);
    let disks = cluster
        .numbers()
        .map(|id| SmallDisk::mount(&cluster.data_dir(id), DISK_MEGABYTES))
        .collect();

    cluster.start_all();
    cluster.wait_for_features();

    // The disks must not become full before the nodes have created their files.
    for id in 1..=size {
        let reserve = cluster.data_dir(id).join("reserve");
        wait_until("the log's reserve to be made", || reserve.exists());
    }
    OnSmallDisks { cluster, disks }
}

fn disk_state(cluster: &Cluster, id: usize) -> Option<DiskState> {
    Some(cluster.status(id)?.disk)
}

/// Writes until every write fails because the disks are full. Returns the error of the leader, or
/// `None` if the outcome of the writes was unknown, which happens if only the leader has space
/// left.
///
/// A single failure is not enough: the first full node transfers its leadership to one with space,
/// and on a busy machine a write can also time out.
fn put_until_rejected(cluster: &Cluster) -> Option<String> {
    let mut client = cluster.client_with_timeout(SHORT_TIMEOUT);
    let value = vec![7; 256 << 10];
    let mut count = 0;

    wait_for("the disks to be known as full", || {
        count += 1;
        // More than would fit on an empty disk.
        assert!(count < 4 * DISK_MEGABYTES, "the disks never were full");
        let rejection = client.put(format!("large-{count:04}").as_bytes(), &value).err()?;

        let is_full = |id: &usize| disk_state(cluster, *id) == Some(DiskState::Full);
        let full = (1..=3).filter(is_full).count();
        let said = rejection.to_string();
        println!("with {full} full disks: {said}");
        match rejection.outcome() {
            Outcome::NotApplied if full == 3 && said.contains("is full") => Some(Some(said)),
            Outcome::Unknown if full == 2 && !is_full(&cluster.leader()) => Some(None),
            _ => None,
        }
    })
}

#[test]
fn a_cluster_with_full_disks_rejects_writes_serves_reads_and_recovers_by_itself() {
    let OnSmallDisks { mut cluster, disks } = start(3, &FLAGS);
    put_all(&cluster, 0, 50);

    disks.iter().for_each(SmallDisk::fill);
    let said = put_until_rejected(&cluster);
    assert!(said.as_ref().is_none_or(|said| said.contains("free some space")), "{said:?}");
    for id in 1..=3 {
        assert!(cluster.is_running(id), "node {id} has ended");
    }
    assert_all_there(&cluster, 50);

    // A load balancer must keep sending the requests that free space.
    let is_ready = |id| kv_testkit::http::get(&cluster.client_address(id), "/readyz").0 == 200;
    wait_until("readiness", || (1..=3).all(is_ready));

    // Nodes with full disks elect a leader that serves reads, and a killed one can start again.
    let leader = cluster.leader();
    cluster.kill(leader);
    let next = cluster.leader();
    assert_all_there(&cluster, 50);
    cluster.restart(leader);
    assert_all_there(&cluster, 50);

    disks.iter().for_each(SmallDisk::free);
    put_all(&cluster, 50, 100);
    for id in 1..=3 {
        wait_for("every node to have room", || {
            (disk_state(&cluster, id)? == DiskState::Fine).then_some(())
        });
        wait_for("every node to have everything", || {
            (cluster.applied(id)? == cluster.applied(next)?).then_some(())
        });
    }

    cluster.kill_all();
    cluster.start_all();
    assert_all_there(&cluster, 100);
    cluster.kill_all();
}

/// The disk of one node becomes full before those of the others. It must still store commands of
/// earlier terms with its reserve: after the leader was killed, the next one needs this node for a
/// majority, and could otherwise serve no reads.
#[test]
fn the_first_node_with_a_full_disk_still_forms_a_majority_with_the_next_leader() {
    let OnSmallDisks { mut cluster, disks } = start(3, &FLAGS);
    put_all(&cluster, 0, 50);

    let first = cluster.leader() % 3 + 1;
    disks[first - 1].fill();
    let mut client = cluster.client();
    wait_for("the first to be full", || {
        client.put(b"small", b"value").unwrap();
        (disk_state(&cluster, first)? == DiskState::Full).then_some(())
    });

    // These are 3 MiB; more writes follow until all disks are full.
    for number in 0..12 {
        client.put(format!("larger-{number:02}").as_bytes(), &vec![7; 256 << 10]).unwrap();
    }
    disks.iter().for_each(SmallDisk::fill);
    put_until_rejected(&cluster);

    let leader = cluster.leader();
    cluster.kill(leader);
    let next = cluster.leader();
    assert_all_there(&cluster, 50);
    wait_for("the first to have what the next leader has", || {
        (cluster.applied(first)? == cluster.applied(next)?).then_some(())
    });

    cluster.restart(leader);
    disks.iter().for_each(SmallDisk::free);
    put_all(&cluster, 50, 60);
    cluster.kill_all();
}

#[test]
fn a_node_that_is_stuck_before_a_change_of_rights_gives_nothing_away() {
    let OnSmallDisks { cluster, disks } = start(3, &[]);
    let mut root = add_users(&cluster);
    let full = cluster.leader() % 3 + 1;
    disks[full - 1].fill();

    let mut rounds = 0;
    wait_for("it to fall behind", || {
        let before = cluster.applied(full);
        root.put(b"large", &vec![7; 256 << 10]).unwrap();
        rounds = if cluster.applied(full) == before { rounds + 1 } else { 0 };
        (rounds > 10 && disk_state(&cluster, full)? == DiskState::Full).then_some(())
    });

    root.change_auth(AuthCommand::Enable).unwrap();
    root.put(b"later", b"").unwrap();
    let compact = CompactionRequest { revision: 2, ..CompactionRequest::default() };

    let address = cluster.client_address(full);
    let ask = json!({ "prefix": "", "order": "requests", "seconds": 60 });
    let (status, top) = console_call(&address, None, "top", &ask);
    assert_eq!((status, top["missing"].as_array().unwrap().len()), (200, 2), "{top}");
    let (_, slow) = console_call(&address, None, "slow", &json!({}));
    assert_eq!(slow.as_object().unwrap().values().filter(|it| it.is_null()).count(), 2, "{slow}");

    let disarm = AlarmRequest {
        action: AlarmAction::Deactivate as _,
        alarm: AlarmType::Corrupt as _,
        ..AlarmRequest::default()
    };
    let list = MemberListRequest { linearizable: true };
    let remove = MemberRemoveRequest { id: 9 };

    // Most of these calls wait for a timeout of the node, so they run concurrently.
    std::thread::scope(|scope| {
        scope.spawn(|| assert_ne!(anonymous_call(&address, "Maintenance/Alarm", &disarm), 0));
        scope.spawn(|| assert_ne!(anonymous_call(&address, "Cluster/MemberList", &list), 0));
        // The leader decides about a compaction, so this node passes it on: `InvalidArgument`.
        assert_eq!(anonymous_call(&address, "KV/Compact", &compact), 3);
        // The node's member list may be old, so it must return `Unavailable`, not `NotFound`.
        assert_eq!(anonymous_call(&address, "Cluster/MemberRemove", &remove), 14);
    });
}

/// Calls a method of etcd's API without a token, and returns the status code.
fn anonymous_call(address: &str, method: &str, request: &impl prost::Message) -> u16 {
    let mut client = EtcdClient::connect(address).unwrap();
    status_code(&mut client, &format!("/etcdserverpb.{method}"), None, request)
}

#[test]
fn leadership_moves_to_a_node_with_free_space() {
    let OnSmallDisks { mut cluster, disks } = start(3, &FLAGS);
    put_all(&cluster, 0, 10);

    let full = cluster.leader();
    disks[full - 1].fill();
    let mut client = cluster.client();
    let value = vec![7; 128 << 10];
    let mut count = 0;
    wait_for("the node to know that its disk is full", || {
        // The node only notices this when it needs more space. No client sees an error.
        client.put(format!("large-{count:03}").as_bytes(), &value).unwrap();
        count += 1;
        assert!(count < 150, "the node must have needed its next segment");
        (disk_state(&cluster, full)? == DiskState::Full).then_some(())
    });

    let leader = wait_for("another to lead", || Some(cluster.leader()).filter(|id| *id != full));
    put_all(&cluster, 10, 20);
    assert!(cluster.is_running(full));

    disks[full - 1].free();
    wait_for("the node to catch up", || {
        (cluster.applied(full)? == cluster.applied(leader)?).then_some(())
    });
    assert_all_there(&cluster, 20);
    cluster.kill_all();
}

/// Puts junk until the cluster has rejected it for a while. The first rejections end when the nodes
/// have given up their logs.
fn fill_with_junk(cluster: &Cluster) {
    let mut brief = config(ROOT);
    brief.timeout = SHORT_TIMEOUT;
    let mut client = Client::with_config(cluster.endpoints(), brief).unwrap();
    // The store compresses values.
    let value = incompressible(0, 256 << 10);
    let is_full = |number: usize| {
        let put = client.put(format!("junk/{number}").as_bytes(), &value);
        put.is_err_and(|error| error.to_string().contains("is full: delete keys"))
    };
    assert!((0..4 * DISK_MEGABYTES).any(is_full), "the disks never were full");
}

#[test]
fn a_cluster_that_is_full_of_its_own_data_gets_out_by_deleting_it_also_after_a_restart() {
    let OnSmallDisks { mut cluster, disks: _disks } = start(3, &FLAGS);
    let mut root = enable_auth(&cluster);
    root.put(b"kept", b"value").unwrap();
    // Any of the following puts may time out.
    root.put(b"junk/first", b"").unwrap();
    fill_with_junk(&cluster);
    cluster.kill_all();
    cluster.start_all();

    let kv = Kv::with_config(cluster.endpoints(), config(ROOT)).unwrap();
    let setting = [(Setting::LogKeepEntries, Some(1000))].into_iter().collect();
    kv.with(|client| client.change_settings(setting)).unwrap();
    assert!(kv.delete("junk/first").unwrap());

    let address = cluster.client_address(1);
    let mut etcd = EtcdClient::connect(&address).unwrap();
    let token = token(&mut etcd, ROOT);
    // From "junk/" to "junk0".
    let range = r#"{"key":"anVuay8=","range_end":"anVuazA="}"#;
    let header = format!("Authorization: {token}\r\n");
    let (status, body) = post_with(&address, "/v3/kv/deleterange", &header, range);
    assert_eq!(status, 200, "{body}");

    let revision = kv.revision().unwrap().get().try_into().unwrap();
    let compaction = CompactionRequest { revision, physical: true };
    assert_eq!(status_code(&mut etcd, "/etcdserverpb.KV/Compact", Some(&token), &compaction), 0);

    wait_for_ok("writes to resume", || kv.put("after", "value"));
    for id in 1..=3 {
        wait_for("every node to have space", || {
            let status = root.status(&cluster.client_address(id)).ok()?;
            (status.reply.node.disk == DiskState::Fine).then_some(())
        });
    }
    assert_eq!(kv.count("").unwrap(), 2);
    cluster.kill_all();
}

/// Counts the messages of a node about a snapshot without space.
fn snapshots_without_space(cluster: &Cluster, id: usize) -> usize {
    cluster.log(id).matches("not enough disk space for it in").count()
}

#[test]
fn a_snapshot_without_space_changes_nothing_and_is_sent_again_when_there_is_space() {
    let OnSmallDisks { mut cluster, disks } = start(3, &[&SHORT_LOG[..], &FLAGS[..2]].concat());
    put_many(&cluster, 0, 100);
    cluster.wait_until_equal();

    let behind = cluster.leader() % 3 + 1;
    let disk = &disks[behind - 1];
    let before = cluster.applied(behind).unwrap();
    leave_far_behind(&mut cluster, behind, 100);
    let leader = cluster.leader();

    // First there is no space at all, and then space for half of the snapshot.
    disk.fill();
    for (messages, free_bytes) in [(1, 0), (2, 2 << 20)] {
        disk.free_some(free_bytes);
        cluster.restart(behind);
        wait_until("it to say why", || snapshots_without_space(&cluster, behind) >= messages);
        wait_until("the sender to know", || snapshots_without_space(&cluster, leader) > 0);
        put_many(&cluster, MANY, MANY + 100);
        assert_eq!(cluster.applied(behind), Some(before), "it has what it had");
        assert!(cluster.is_running(behind));
        cluster.kill(behind);
    }

    cluster.restart(behind);
    disk.free();
    wait_until("the snapshot", || installs(&cluster, behind) == 1);
    cluster.wait_until_equal();
    assert!(!is_receiving(&cluster, behind), "nothing is left over");

    // The node can form a majority.
    let leader = cluster.leader();
    cluster.kill(leader);
    assert_there(&cluster, (0..MANY).step_by(50));
    put_many(&cluster, MANY, MANY + 10);
}

#[test]
fn a_lease_is_renewed_and_lives_through_full_disks_that_outlast_it() {
    const TTL: Duration = Duration::from_secs(5);
    let OnSmallDisks { mut cluster, disks } = start(3, &FLAGS);
    let kv = cluster.kv();
    let lease = kv.lease(TTL).unwrap();
    kv.put_leased("leased", "", &lease).unwrap();

    disks.iter().for_each(SmallDisk::fill);
    put_until_rejected(&cluster);

    let renew = LeaseCommand::Renew { ids: vec![lease.id()] };
    wait_for_ok("a renewal", || kv.change_leases(&renew));
    std::thread::sleep(TTL + TTL / 3);
    wait_until("a renewal by the holder", || lease.is_alive());

    disks.iter().for_each(SmallDisk::free);
    put_all(&cluster, 0, 1);
    assert!(kv.get("leased").unwrap().is_some());
    drop(lease);
    cluster.kill_all();
}

#[test]
fn small_writes_that_copy_large_values_do_not_outrun_the_disk() {
    let OnSmallDisks { mut cluster, disks: _disks } = start(1, &[]);
    let mut client = cluster.client();
    let value = incompressible(0, 1_000_000);
    let keys = [b"a", b"b", b"c", b"d", b"e", b"f", b"g", b"h"];
    for key in keys {
        client.put(key, &value).unwrap();
    }

    let puts = keys.map(|key| Put { value: None, ..Put::new(key, b"") }.into());
    let mut bytes = Vec::new();
    Write::Transaction(Transaction::new([], puts)).encode(&mut bytes).unwrap();

    let deadline = Deadline::after(TIMEOUT);
    let mut connection = Connection::open(&cluster.client_address(1), &deadline).unwrap();
    for _ in 0..200 {
        connection.queue(Rpc::Write(&bytes), &deadline).unwrap();
    }
    connection.flush(&deadline).unwrap();

    let responses = (0..200).map(|_| connection.next_response(&deadline).unwrap());
    assert!(responses.filter(|it| matches!(it, RpcResponse::Failed { .. })).count() > 0);
    assert!(client.get(b"a").unwrap().reply.is_some());
    cluster.kill_all();
}

#[test]
fn an_abandoned_list_does_not_keep_the_disk_full() {
    let OnSmallDisks { mut cluster, disks: _disks } = start(1, &[]);
    let mut client = cluster.client();
    let value = incompressible(0, 256 << 10);
    for number in 0..20 {
        client.put(format!("list/{number}").as_bytes(), &value).unwrap();
    }
    assert!(client.list(b"list/").next().unwrap().unwrap().reply.more);

    for _ in 0..8 * DISK_MEGABYTES {
        wait_for_ok("space", || {
            let _ = client.compact(Compact::Keep(0));
            client.put(b"overwritten", &value)
        });
    }
    cluster.kill_all();
}
