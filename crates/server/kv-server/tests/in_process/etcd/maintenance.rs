//! Members and maintenance.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::time::Duration;

use etcd_messages::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, AuthEnableRequest,
    AuthEnableResponse, AuthStatusRequest, AuthStatusResponse, AuthenticateRequest,
    AuthenticateResponse, DefragmentRequest, DefragmentResponse, HashKVRequest, HashKVResponse,
    HealthCheckRequest, HealthCheckResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MemberRemoveResponse, MoveLeaderRequest, MoveLeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeStreamResponse, ServingStatus, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse,
};
use kv_testkit::etcd::{PUT, Served, connect, failure, keys, member_id, put, range};
use kv_testkit::http::{get, metrics};
use kv_testkit::users::{enable_auth, token};
use kv_testkit::{Cluster, TIMEOUT, wait_for, wait_until};

const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// With these, no vote arrives, and neither a request nor a connection times out while a test runs.
const NO_ELECTION: [&str; 5] = [
    "--network-delay=2m",
    "--heartbeat-interval=10s",
    "--election-timeout-min=10m",
    "--election-timeout-max=20m",
    "--wait-for-leader=0",
];

#[test]
fn members_have_names_and_addresses_that_clients_can_use() {
    let mut served = Served::in_process(3);
    let list = MemberListRequest { linearizable: true };
    let list: MemberListResponse = wait_for("all addresses", || {
        let all: MemberListResponse =
            served.client.call("/etcdserverpb.Cluster/MemberList", &list).unwrap();
        all.members.iter().all(|member| !member.client_urls.is_empty()).then_some(all)
    });
    assert_eq!((list.members.len(), list.header.unwrap().revision), (3, 0));
    for (member, id) in list.members.iter().zip(1..) {
        assert!(!member.name.is_empty() && !member.is_learner);
        let address = format!("http://{}", served.cluster.client_address(id));
        assert_eq!(member.client_urls, [address]);
    }
    let unknown = MemberRemoveRequest { id: 77 };
    let unknown =
        served.client.call::<MemberRemoveResponse>("/etcdserverpb.Cluster/MemberRemove", &unknown);
    assert_eq!(unknown, Err(failure(5, "etcdserver: member not found")));
    let there = MemberAddRequest { peer_urls: list.members[0].peer_urls.clone(), is_learner: true };
    let there = served.client.call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &there);
    assert_eq!(there, Err(failure(9, "etcdserver: Peer URLs already exists")));
}

#[test]
fn neither_a_bare_node_id_nor_that_of_another_cluster_names_a_member() {
    let mut served = Served::in_process(3);
    let foreign = member_id(&mut Served::in_process(1).client, 3);

    for id in [3, foreign] {
        let path = "/etcdserverpb.Cluster/MemberRemove";
        let removed = served.client.call::<MemberRemoveResponse>(path, &MemberRemoveRequest { id });
        assert_eq!(removed, Err(failure(5, "etcdserver: member not found")), "{id:x}");
    }

    // All members agree on the IDs, also after a restart.
    let id = member_id(&mut served.client, 3);
    served.cluster.stop(2);
    served.cluster.restart(2);
    assert_eq!(member_id(&mut connect(&served.cluster, 2), 3), id);
    let labels = format!("Remote=\"{id:x}\"");
    assert!(
        kv_testkit::http::get(&served.cluster.client_address(1), "/metrics").1.contains(&labels)
    );
}

#[test]
fn leadership_moves_to_whom_the_leader_is_told() {
    let served = Served::in_process(3);
    let leader = served.cluster.leader();
    let mut client = connect(&served.cluster, leader);
    let status: StatusResponse = client.call(STATUS, &StatusRequest::default()).unwrap();
    let own = member_id(&mut client, leader as u64);
    assert_eq!((status.leader, status.header.unwrap().member_id), (own, own));
    assert_eq!(status.version.split('.').filter(|part| part.parse::<u32>().is_ok()).count(), 3);
    assert!(status.db_size > 0 && status.raft_applied_index > 0 && status.errors.is_empty());
    let unknown =
        client.call::<MoveLeaderResponse>(MOVE_LEADER, &MoveLeaderRequest { target_id: 77 });
    assert_eq!(unknown, Err(failure(9, "etcdserver: bad leader transferee")));
    let target = leader % 3 + 1;
    let request = MoveLeaderRequest { target_id: member_id(&mut client, target as u64) };
    let moved: MoveLeaderResponse = client.call(MOVE_LEADER, &request).unwrap();
    assert_eq!(moved.header, None);
    assert_eq!(served.cluster.leader(), target);
    let late = client.call::<MoveLeaderResponse>(MOVE_LEADER, &request);
    assert_eq!(late, Err(failure(9, "etcdserver: not leader")));
}

#[test]
fn every_member_has_the_same_hash() {
    let mut served = Served::in_process(3);
    for key in ["a", "b", "c"] {
        served.put(key, "value");
    }
    let mut hashes = BTreeSet::new();
    for id in 1..=3 {
        let hash: HashKVResponse = connect(&served.cluster, id)
            .call("/etcdserverpb.Maintenance/HashKV", &HashKVRequest { revision: 3 })
            .unwrap();
        assert_eq!((hash.hash_revision, hash.compact_revision), (3, -1));
        hashes.insert(hash.hash);
    }
    assert_eq!(hashes.len(), 1);
    let later: HashKVResponse = served
        .client
        .call("/etcdserverpb.Maintenance/HashKV", &HashKVRequest { revision: 0 })
        .unwrap();
    assert_eq!(later.hash_revision, 4);
    assert!(!hashes.contains(&later.hash));
}

#[test]
fn a_snapshot_is_a_database_of_etcd() {
    let mut served = Served::in_process(1);
    served.grant(7, 100);
    served.put("b", "1");
    let leased = PutRequest { lease: 7, ..put("a", "2") };
    let _: PutResponse = served.client.call(PUT, &leased).unwrap();
    served.put("b", "3");
    served.put("deleted", "4");
    served.cluster.client().delete(b"deleted").unwrap();
    served.put("c", "5");
    let mut stream = served.client.open(SNAPSHOT, &[]).unwrap();
    stream.send(&SnapshotRequest::default());
    stream.finish();
    let mut file = Vec::new();
    let mut last = SnapshotResponse { remaining_bytes: 1, ..SnapshotResponse::default() };
    while last.remaining_bytes > 0 {
        last = stream.receive().unwrap().unwrap();
        file.extend_from_slice(&last.blob);
    }
    assert_eq!(stream.receive::<SnapshotResponse>(), Ok(None));
    assert_eq!((file.len() % 512, last.blob.len()), (32, 32));
    let sum = etcd_file::checksum(&file[..file.len() - 32]).unwrap();
    assert_eq!(last.blob, sum.to_vec());

    let mut reader = etcd_file::Reader::open(Cursor::new(file)).unwrap();
    assert_eq!(reader.compacted().unwrap(), 7);
    let mut found = Vec::new();
    reader
        .versions(|version| {
            let put = version.put.expect("a key that exists");
            let key = version.key.to_vec();
            let value = put.value.to_vec();
            found.push((version.revision, key, value, put.create_revision, put.version, put.lease));
            Ok::<_, etcd_file::ReadError>(())
        })
        .unwrap();
    assert_eq!(
        found,
        [
            (3, b"a".to_vec(), b"2".to_vec(), 3, 1, 7),
            (4, b"b".to_vec(), b"3".to_vec(), 2, 2, 0),
            (7, b"c".to_vec(), b"5".to_vec(), 7, 1, 0)
        ]
    );
    assert_eq!(reader.leases().unwrap(), [etcd_file::Lease { id: 7, ttl_seconds: 100 }]);
}

#[test]
fn a_survivor_without_a_quorum_gives_its_hash_its_leases_and_a_snapshot() {
    let mut served = Served::in_process(3);
    for (id, ttl) in [(7, 900), (8, 600)] {
        served.grant(id, ttl);
    }
    served.put("key", "value");
    let mut survivor = connect(&served.cluster, 1);
    let hash_kv = "/etcdserverpb.Maintenance/HashKV";
    let latest = HashKVRequest { revision: 0 };
    let before: HashKVResponse = survivor.call(hash_kv, &latest).unwrap();
    served.cluster.stop(2);
    served.cluster.stop(3);
    wait_for("no leader", || {
        let status: StatusResponse = survivor.call(STATUS, &StatusRequest::default()).unwrap();
        (status.leader == 0).then_some(())
    });

    assert_eq!(survivor.call::<HashKVResponse>(hash_kv, &latest).unwrap().hash, before.hash);
    let list: LeaseLeasesResponse =
        survivor.call("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest::default()).unwrap();
    assert_eq!(list.leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [8, 7]);
    let mut stream = survivor.open(SNAPSHOT, &[]).unwrap();
    stream.send(&SnapshotRequest::default());
    stream.finish();
    let pieces = std::iter::from_fn(|| stream.receive::<SnapshotResponse>().unwrap());
    let file: Vec<u8> = pieces.flat_map(|piece| piece.blob).collect();
    let mut reader = etcd_file::Reader::open(Cursor::new(file)).unwrap();
    assert_eq!((reader.compacted().unwrap(), reader.leases().unwrap().len()), (2, 2));
}

#[test]
fn a_snapshot_waits_for_an_election_only_while_one_is_possible() {
    let mut served = Served::in_process(3);
    served.put("key", "value");
    served.range(&range("key", ""));
    let cluster = &mut served.cluster;
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=2).for_each(|id| cluster.restart_with(id, &NO_ELECTION));
    wait_for("a majority", || {
        let connected = metrics(&cluster.client_address(1)).value(r#"kv_peer_connected{peer="2"}"#);
        (connected > 0.0).then_some(())
    });
    let mut survivor = connect(cluster, 1);
    let mut stream = survivor.open(SNAPSHOT, &[]).unwrap();
    stream.send(&SnapshotRequest::default());
    stream.finish();
    assert!(stream.receive_within::<SnapshotResponse>(Duration::from_secs(3)).is_none());

    cluster.stop(2);
    let first = stream.receive_within::<SnapshotResponse>(TIMEOUT).expect("no further wait");
    assert_eq!(first.unwrap().unwrap().header.unwrap().revision, 2);
}

#[test]
fn a_survivor_without_a_quorum_rejects_callers_by_its_own_users() {
    let mut cluster = Cluster::in_process(3);
    enable_auth(&cluster);
    let ann = token(&mut connect(&cluster, 1), "ann");
    (1..=3).for_each(|id| cluster.stop(id));
    cluster.restart_with(1, &NO_ELECTION);
    let mut survivor = connect(&cluster, 1);
    let mut call = |method, headers: &[_]| {
        let mut stream = survivor.open(method, headers).unwrap();
        stream.send(&());
        stream.finish();
        stream.receive_within::<()>(TIMEOUT).expect("a response").unwrap_err()
    };
    for method in [SNAPSHOT, "/etcdserverpb.Maintenance/HashKV"] {
        assert_eq!(call(method, &[]), failure(3, "etcdserver: user name is empty"));
        assert_eq!(call(method, &[("token", &*ann)]), failure(7, "etcdserver: permission denied"));
    }
}

#[test]
fn what_has_no_meaning_here_succeeds() {
    let mut served = Served::in_process(1);
    served.put("a", "1");
    let client = &mut served.client;
    let done: DefragmentResponse =
        client.call("/etcdserverpb.Maintenance/Defragment", &DefragmentRequest::default()).unwrap();
    assert_eq!(done.header, None);
    let alarms: AlarmResponse =
        client.call("/etcdserverpb.Maintenance/Alarm", &AlarmRequest::default()).unwrap();
    assert_eq!(alarms.alarms, []);
    let auth: AuthStatusResponse =
        client.call("/etcdserverpb.Auth/AuthStatus", &AuthStatusRequest::default()).unwrap();
    assert!(!auth.enabled);
    let login = AuthenticateRequest { name: "root".into(), password: "word".into() };
    let login = client.call::<AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", &login);
    assert_eq!(login, Err(failure(9, "etcdserver: authentication is not enabled")));
    let enable = AuthEnableRequest::default();
    let enable = client.call::<AuthEnableResponse>("/etcdserverpb.Auth/AuthEnable", &enable);
    assert_eq!(enable, Err(failure(9, "etcdserver: root user does not exist")));
    let health: HealthCheckResponse =
        client.call("/grpc.health.v1.Health/Check", &HealthCheckRequest::default()).unwrap();
    assert_eq!(health.status, ServingStatus::Serving as i32);
}

#[test]
fn the_health_service_reports_serving_without_a_quorum() {
    let mut served = Served::in_process(2);
    let address = served.cluster.client_address(1);
    served.cluster.stop(2);
    wait_until("the loss of the leader", || get(&address, "/health").1.contains("NO LEADER"));

    let request = HealthCheckRequest::default();
    let serving = HealthCheckResponse { status: ServingStatus::Serving as i32 };
    assert_eq!(served.client.call("/grpc.health.v1.Health/Check", &request), Ok(serving.clone()));

    let mut watch = served.client.open("/grpc.health.v1.Health/Watch", &[]).unwrap();
    watch.send(&request);
    assert_eq!(watch.receive(), Ok(Some(serving)));
}

#[test]
fn a_long_range_can_come_as_a_stream() {
    let mut served = Served::in_process(1);
    for key in ["a", "b", "c"] {
        served.put(key, "value");
    }
    let mut read = |request| {
        let mut stream = served.client.open("/etcdserverpb.KV/RangeStream", &[]).unwrap();
        stream.send(&request);
        stream.finish();
        let answer: Option<RangeStreamResponse> = stream.receive()?;
        assert_eq!(stream.receive::<RangeStreamResponse>(), Ok(None));
        Ok(answer.unwrap().range_response.unwrap())
    };
    let all = read(range("a", "z")).unwrap();
    assert_eq!((keys(&all), all.count), (vec!["a", "b", "c"], 3));
    assert_eq!(all.header.unwrap().revision, 4);
    let sorted = RangeRequest { sort_order: 2, ..range("a", "z") };
    let text = "RangeStream does not support custom sort orders";
    assert_eq!(read(sorted), Err(failure(12, text)));
}

#[test]
fn a_stream_is_sorted_by_its_target_if_it_has_no_order() {
    let mut served = Served::in_process(1);
    served.put_long_values();
    served.put("a", "last");
    let mut stream = served.client.open("/etcdserverpb.KV/RangeStream", &[]).unwrap();
    let by_mod_revision = 3;
    stream.send(&RangeRequest { sort_target: by_mod_revision, ..range("a", "z") });
    stream.finish();
    let mut chunks = Vec::new();
    while let Some(RangeStreamResponse { range_response: Some(chunk) }) = stream.receive().unwrap()
    {
        chunks.push((keys(&chunk).concat(), chunk.count));
    }
    assert_eq!(chunks, [("b".into(), 0), ("c".into(), 0), ("a".into(), 3)]);
}

/// Most libraries of gRPC refuse a message of more than 4 MiB.
#[test]
fn a_stream_has_short_messages_and_its_header_at_the_end() {
    let mut served = Served::in_process(1);
    served.put_long_values();
    let mut stream = served.client.open("/etcdserverpb.KV/RangeStream", &[]).unwrap();
    stream.send(&range("a", "z"));
    stream.finish();
    let mut chunks = Vec::new();
    while let Some(RangeStreamResponse { range_response: Some(chunk) }) = stream.receive().unwrap()
    {
        chunks.push((chunk.kvs.len(), chunk.count, chunk.header.is_some()));
    }
    assert_eq!(chunks, [(1, 0, false), (1, 0, false), (1, 3, true)]);
}

#[test]
fn a_raised_alarm_refuses_puts_until_it_is_disarmed() {
    let served = Served::in_process(1);
    let mut client = connect(&served.cluster, 1);
    let alarm = AlarmType::Nospace as i32;
    let full = Some(failure(8, "etcdserver: mvcc: database space exceeded"));
    for (action, refusal) in [
        (AlarmAction::Activate, &full),
        (AlarmAction::Get, &full),
        (AlarmAction::Deactivate, &None),
    ] {
        let request = AlarmRequest { action: action as i32, member_id: 1, alarm };
        let done: AlarmResponse = client.call("/etcdserverpb.Maintenance/Alarm", &request).unwrap();
        assert_eq!(done.alarms, [AlarmMember { member_id: 1, alarm }]);
        assert_eq!(&client.call::<PutResponse>(PUT, &put("a", "")).err(), refusal);
        let raised = metrics(&served.cluster.client_address(1)).value("kv_alarm_nospace") > 0.0;
        assert_eq!(raised, refusal.is_some());
    }
}

#[test]
fn a_voter_that_never_starts_costs_no_majority() {
    let mut served = Served::in_process(1);
    let added = served.add_member(false);
    assert!(added.name.is_empty() && added.client_urls.is_empty() && !added.is_learner);
    served.put("key", "value");
    assert_eq!(
        served.promote_member(2),
        Err(failure(9, "etcdserver: can only promote a learner member"))
    );
    let too_few = "etcdserver: re-configuration failed due to not enough started members";
    assert_eq!(served.remove_member(1), Err(failure(9, too_few)));
    assert_eq!(served.remove_member(2).unwrap().members.len(), 1);
    assert_eq!(served.add_member(false).id, member_id(&mut served.client, 3));
}
