//! Nodes that are started as etcd.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use etcd_messages::{
    AlarmAction, AlarmRequest, AlarmResponse, AlarmType, MemberAddRequest, MemberAddResponse,
    MemberPromoteRequest, MemberPromoteResponse, StatusRequest, StatusResponse,
};
use kv_client::{Kv, Options};
use kv_proto::admin::Alarm;
use kv_proto::quota::{QuotaCommand, QuotaRule};
use kv_proto::{Compact, RpcError, Setting};
use kv_testkit::faults::Tracer;
use kv_testkit::http::{get, post};
use kv_testkit::programs::{self, server};
use kv_testkit::{Cluster, TIMEOUT, rejected, run, wait_for, wait_for_ok, wait_until};

use crate::migration::fixtures::{AsEtcd, EXISTING};

#[test]
fn a_copy_with_another_initial_cluster_never_calls_the_original() {
    let names = ['a', 'b', 'c'];
    let mut original = AsEtcd::new();
    original.start("abc", "abc", &[]);
    original.kv('a').put("key", "").unwrap();
    original.kill("abc");

    let mut copy = AsEtcd::new();
    let ports = names.map(|name| {
        fs::rename(original.data_dir(name), copy.data_dir(name)).unwrap();
        std::net::TcpListener::bind(original.peer_address(name).replace("localhost", "127.0.0.1"))
    });

    for _ in 0..2 {
        copy.start("abc", "abc", &[]);
        assert!(names.iter().all(|name| copy.kv(*name).get("key").unwrap().is_some()));
        copy.kill("abc");
    }

    for port in ports.map(Result::unwrap) {
        port.set_nonblocking(true).unwrap();
        assert_eq!(port.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}

#[test]
fn only_etcds_flags_select_etcds_minimum_ttl() {
    // Both nodes have an election timeout of 1 to 2 seconds.
    let native = Cluster::start(1);
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &[]);

    for (address, seconds) in [(native.client_address(1), 3), (etcd.client_address('a'), 2)] {
        let (_, granted) = post(&address, "/v3/lease/grant", r#"{"TTL":1}"#);
        assert!(granted.contains(&format!(r#""TTL":"{seconds}""#)), "{granted}");
    }
}

#[test]
fn compaction_by_revision_leaves_a_burst_of_writes_readable() {
    let mut etcd = AsEtcd::new();
    let flags = ["--auto-compaction-mode=revision", "--auto-compaction-retention=2"];
    etcd.start("a", "a", &flags);
    let mut client =
        kv_client::Client::new([etcd.client_address('a')], Options { timeout: TIMEOUT }).unwrap();
    let mut first = kv_proto::Range::key("key");
    first.options.revision = Some(client.put(b"key", b"").unwrap().header.revision);

    // With --keep-revisions alone, the history is checked several times meanwhile.
    for _ in 0..30 {
        client.put(b"key", b"").unwrap();
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    assert_eq!(client.range(&first).unwrap().reply.kvs[0].version, 1);
}

#[test]
fn a_cluster_grows_as_kubeadm_grows_it_and_lists_its_members_as_given() {
    let mut etcd = AsEtcd::new();
    etcd.start("b", "b", &["--max-txn-ops=200"]);
    etcd.kv('b').put("k", "v").unwrap();
    assert_eq!(get(&etcd.metrics_address('b'), "/readyz").0, 200);

    let mut client = etcd.grpc('b');
    let peer_urls = vec![etcd.peer_url('a'), "http://spare.example:1".into()];
    let add = MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: true };
    let added: MemberAddResponse = client.call("/etcdserverpb.Cluster/MemberAdd", &add).unwrap();
    let added = added.member.unwrap();
    assert_eq!((&*added.name, &added.peer_urls), ("", &peer_urls));

    etcd.start("a", "ab", &EXISTING);
    assert!(etcd.members('a')[1].is_learner);
    // A learner is promoted only once it has caught up.
    wait_for_ok("the promotion", || {
        let promote = MemberPromoteRequest { id: added.id };
        client.call::<MemberPromoteResponse>("/etcdserverpb.Cluster/MemberPromote", &promote)
    });
    etcd.kill("ba");

    // The flags of the first start are outdated by now.
    etcd.spawn("b", "b", &[]);
    etcd.spawn("a", "ab", &EXISTING);
    etcd.wait_until_serving("ab");

    let members = etcd.members('a');
    assert_eq!(members.len(), 2);
    for (member, name) in members.into_iter().zip(['b', 'a']) {
        assert_eq!((member.name, member.is_learner), (name.to_string(), false));
        let founded = vec![etcd.peer_url('b')];
        assert_eq!(&member.peer_urls, if name == 'a' { &peer_urls } else { &founded });
        assert_eq!(member.client_urls, [etcd.client_url(name), format!("http://{name}.example:1")]);
    }

    assert_eq!(&*etcd.kv('a').get("k").unwrap().unwrap().value, b"v");
    let [set, _] = etcd.kv('a').with(kv_client::Client::settings).unwrap().reply;
    assert_eq!(set.get(Setting::MaxTxnOps), Some(200));
}

#[test]
fn members_may_list_each_other_in_any_order_and_one_can_force_a_new_cluster() {
    let mut etcd = AsEtcd::new();
    for (name, initial) in [("a", "abc"), ("b", "cba"), ("c", "bca")] {
        etcd.spawn(name, initial, &[]);
    }
    etcd.wait_until_serving("abc");
    etcd.kv('a').put("k", "v").unwrap();

    etcd.kill("b");
    fs::remove_dir_all(etcd.data_dir('b')).unwrap();
    etcd.rejoin('b', "abc", &[]);
    let names = |etcd: &AsEtcd| etcd.members('b').into_iter().map(|it| it.name).collect::<Vec<_>>();
    assert_eq!(names(&etcd), ["a", "b", "c"]);
    etcd.kill("abc");

    let data = etcd.data_dir('b');
    let recoveries = || {
        let files = fs::read_dir(&data).unwrap().map(Result::unwrap);
        files.filter(|it| it.file_name().to_string_lossy().starts_with("before-recovery")).count()
    };

    let force = "--force-new-cluster";
    let (code, _) = rejected(etcd.command('b', "abc").args([force, "--tls-min-version=9"]));
    assert_ne!(code, Some(0));
    assert_eq!(recoveries(), 0);

    for flags in [&[force][..], &[force], &[]] {
        etcd.start("b", "abc", flags);
        assert_eq!((names(&etcd), recoveries()), (vec!["b".to_owned()], 1));
        assert_eq!(&*etcd.kv('b').get("k").unwrap().unwrap().value, b"v");
        etcd.kill("b");
    }
}

#[test]
fn a_leftover_force_new_cluster_is_ignored_until_a_start_without_it() {
    let force = &["--force-new-cluster"];
    let mut etcd = AsEtcd::new();
    etcd.start("ab", "ab", &[]);
    etcd.kv('a').put("k", "v").unwrap();
    etcd.kill("b");
    etcd.stop('a');
    etcd.start("a", "ab", force);

    etcd.spawn("b", "ab", &[]);
    etcd.wait_for_log('b', "This node has no later writes");
    etcd.kill("b");
    fs::remove_dir_all(etcd.data_dir('b')).unwrap();
    etcd.start("b", "ab", &["--initial-cluster-state=existing"]);

    let record = etcd.data_dir('a').join("force-new-cluster");
    let mut members_after_restart = |flags: &[&str]| {
        etcd.kill("a");
        etcd.start("a", "ab", flags);
        etcd.members('a').len()
    };
    assert_eq!(members_after_restart(force), 2);

    // Version 0.2.0 has not recorded the flag.
    fs::remove_file(record).unwrap();
    assert_eq!(members_after_restart(force), 2);

    assert_eq!(members_after_restart(&[]), 2);
    assert_eq!(members_after_restart(force), 1);
}

#[test]
fn an_emptied_member_waits_until_it_is_resolved_unless_it_rejoins_automatically() {
    let mut etcd = AsEtcd::new();
    etcd.start("abc", "abc", &[]);
    etcd.kv('a').put("k", "v").unwrap();

    etcd.kill("b");
    fs::remove_dir_all(etcd.data_dir('b')).unwrap();
    etcd.rejoin('b', "abc", &EXISTING);

    etcd.kill("b");
    fs::remove_dir_all(etcd.data_dir('b')).unwrap();
    etcd.start("b", "abc", &[EXISTING[0], "--auto-rejoin"]);
}

/// The flags of kubeadm's first member list no other member, so only its record makes it wait.
#[test]
fn after_a_recovery_an_emptied_first_member_in_production_waits_until_it_is_added() {
    let add = |etcd: &AsEtcd, at, name| {
        let add = MemberAddRequest { peer_urls: vec![etcd.peer_url(name)], is_learner: false };
        etcd.grpc(at).call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add).unwrap();
    };

    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &["--production"]);
    add(&etcd, 'a', 'b');
    etcd.start("b", "ab", &["--production", EXISTING[0]]);
    wait_for("its vote", || etcd.members('b').iter().all(|it| !it.is_learner).then_some(()));
    etcd.kv('b').put("k", "v").unwrap();

    etcd.kill("ab");
    etcd.start("b", "ab", &["--production", "--force-new-cluster"]);
    fs::remove_dir_all(etcd.data_dir('a')).unwrap();
    etcd.spawn("a", "a", &["--production"]);
    etcd.wait_for_log('a', "it has been a member before, and no running cluster lists it");
    etcd.wait_for_log('a', "--bootstrap'");
    etcd.kill("a");

    add(&etcd, 'b', 'a');
    etcd.start("a", "ab", &["--production", EXISTING[0]]);
    assert_eq!(&*etcd.kv('a').get("k").unwrap().unwrap().value, b"v");
}

#[test]
fn a_forced_cluster_has_no_member_that_was_added_and_never_started() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &[]);

    let add = MemberAddRequest { peer_urls: vec![etcd.peer_url('b')], is_learner: false };
    let mut client = etcd.grpc('a');
    client.call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add).unwrap();
    assert_eq!(etcd.members('a').len(), 2);

    etcd.stop('a');
    etcd.start("a", "a", &["--force-new-cluster"]);
    assert_eq!(etcd.members('a').len(), 1);
}

/// The list of an installer has the members in another order than their ids, or only this one.
#[test]
fn an_emptied_member_that_was_added_later_rejoins_although_its_flags_call_it_a_founder() {
    let mut etcd = AsEtcd::new();
    etcd.start("bc", "bc", &[]);
    etcd.kv('b').put("k", "v").unwrap();
    etcd.start("a", "abc", &EXISTING);
    wait_for("its vote", || etcd.members('b').iter().all(|it| !it.is_learner).then_some(()));

    let empty = |etcd: &mut AsEtcd| {
        etcd.kill("a");
        fs::remove_dir_all(etcd.data_dir('a')).unwrap();
    };
    let assert_back = |etcd: &AsEtcd| {
        let members: Vec<_> =
            etcd.members('a').into_iter().map(|it| (it.id & 0xffff_ffff, it.name)).collect();
        assert_eq!(members, [(1, "b".into()), (2, "c".into()), (3, "a".into())]);
        assert_eq!(&*etcd.kv('a').get("k").unwrap().unwrap().value, b"v");
    };

    empty(&mut etcd);
    etcd.rejoin('a', "abc", &[]);
    assert_back(&etcd);

    empty(&mut etcd);
    // A slower heartbeat makes the node listen longer for the others, which a busy machine needs.
    etcd.rejoin('a', "a", &["--heartbeat-interval=250", "--election-timeout=1250"]);
    assert_back(&etcd);

    // While the others are down, the node cannot learn at its start that it was a member.
    etcd.kill("bc");
    empty(&mut etcd);
    etcd.spawn("a", "abc", &[]);
    etcd.wait_for_log('a', "a new cluster forms when all initial members have started");
    etcd.start("bc", "bc", &[]);
    etcd.confirm_rejoin('a');
    assert_back(&etcd);
}

#[test]
fn the_version_and_the_native_options_are_printed_without_a_start() {
    let etcd = |flags: &[&str]| run(server().arg("etcd").args(flags));
    assert!(etcd(&["--version"]).1.starts_with("etcd Version: 3.7."));
    let (code, printed, _) = etcd(&["--print-config", "-auto-compaction-retention", "8"]);
    assert!(code == Some(0) && printed.contains("keep-time = \"8h\""), "{printed}");
    let (code, _, said) = etcd(&["--enable-v2"]);
    assert!(code == Some(2) && said.contains("--enable-v2"), "{said}");
}

/// Overwrites a key until the quota rejects that.
fn fill(kv: &Kv) {
    let error = (0..1000).find_map(|_| kv.put("k", [0; 4096]).err()).expect("a rejection");
    assert_eq!(error.rpc_error(), Some(RpcError::Alarm(Alarm::NoSpace)));
}

#[test]
fn with_a_quota_by_prefix_churn_shortens_the_history_and_raises_no_alarm() {
    let mut etcd = AsEtcd::new();
    let retention = ["--auto-compaction-mode=revision", "--auto-compaction-retention=100000"];
    etcd.start("a", "a", &[&retention[..], &["--quota-backend-bytes=100000"]].concat());

    let config = kv_client::Config::default().with_timeout(TIMEOUT);
    let mut client = kv_client::Client::with_config([etcd.client_address('a')], config).unwrap();
    let rule = QuotaRule::new("/", Some(10_000), None).per_child();
    client.change_quota(QuotaCommand::Set(rule)).unwrap();

    for _ in 0..200 {
        client.put(b"/churn/key", &[0; 4096]).unwrap();
    }
    wait_until("the compaction", || {
        let health = client.health(&etcd.client_address('a')).unwrap().reply;
        assert_eq!(health.alarms, []);
        health.size_in_use <= 60_000
    });
}

#[test]
fn the_alarm_of_the_quota_stays_until_it_is_disarmed() {
    let mut etcd = AsEtcd::new();
    let quota = ["--quota-backend-bytes=100000"];
    etcd.start("ab", "ab", &quota);
    fill(&etcd.kv('a'));
    etcd.kill("ab");

    etcd.start("ab", "ab", &quota);
    let mut client = etcd.grpc('b');
    let mut status = || -> StatusResponse {
        etcd.members('b');
        client.call("/etcdserverpb.Maintenance/Status", &StatusRequest::default()).unwrap()
    };

    let full = status();
    assert!(full.db_size_in_use > full.db_size_quota && full.db_size_quota == 100_000, "{full:?}");

    etcd.kv('a').compact(Compact::Keep(0)).unwrap();
    let compacted = status();
    assert!(compacted.db_size_in_use < 5000 && compacted.errors[0].contains("NOSPACE"));
    let metrics = get(&etcd.metrics_address('b'), "/metrics").1;
    assert!(metrics.contains(&format!("_in_use_in_bytes {}\n", compacted.db_size_in_use)));
    assert!(metrics.contains("etcd_server_quota_backend_bytes 100000\n"), "{metrics}");
    assert!(get(&etcd.metrics_address('b'), "/health").1.contains("ALARM NOSPACE"));

    etcd.kv('b').delete("k").unwrap();
    status();
    let metrics = get(&etcd.metrics_address('b'), "/metrics").1;
    assert!(metrics.contains("etcd_mvcc_delete_total 1\n"), "{metrics}");
    assert_eq!(get(&etcd.metrics_address('b'), "/readyz").0, 200, "a restart would not help");
    assert!(etcd.kv('a').put("k", "v").is_err());

    let mut call = |request: AlarmRequest| -> AlarmResponse {
        client.call("/etcdserverpb.Maintenance/Alarm", &request).unwrap()
    };
    for raised in call(AlarmRequest::default()).alarms {
        let action = AlarmAction::Deactivate as i32;
        let alarm = AlarmType::Nospace as i32;
        call(AlarmRequest { action, member_id: raised.member_id, alarm });
    }
    etcd.kv('a').put("k", "v").unwrap();
}

#[test]
fn clients_reach_a_node_by_unix_socket_and_without_tls_where_a_url_allows_it() {
    let mut etcd = AsEtcd::new();
    let open = etcd.client_url('a');
    let secure = etcd.client_address('b');
    let urls = format!("{open},https://{secure},unix://open.sock,unixs:secure.sock");
    let flags = ["--auto-tls", "--listen-client-urls", &urls, "--advertise-client-urls", &urls];

    let directory = etcd.directory().to_owned();
    let socket = |name| directory.join(name);
    let ask = |name| {
        let mut stream = UnixStream::connect(socket(name)).unwrap();
        let mut response = String::new();
        stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        response
    };

    // A killed node leaves its sockets behind.
    etcd.start("a", "a", &flags);
    etcd.kill("a");
    etcd.start("a", "a", &flags);

    assert!(ask("open.sock").contains(r#""health":"true""#));
    assert!(ask("secure.sock").contains("requires TLS"));
    assert!(get(&secure, "/health").1.contains("requires TLS"));
    assert_eq!(etcd.members('a')[0].client_urls.join(","), urls);

    // Installers take these paths as the sign that the member has started before.
    assert!(["member/snap/db", "member/wal"].iter().all(|it| etcd.data_dir('a').join(it).exists()));
    etcd.stop('a');
    assert!(!socket("open.sock").exists());
}

#[test]
fn etcds_proxies_are_rejected_with_the_remedy() {
    for command in ["grpc-proxy", "gateway"] {
        let (code, _, why) = run(server().args(["etcd", command, "start", "--endpoints=a:1"]));
        assert_eq!(code, Some(2), "{why}");
        assert!(why.contains(&format!("run 'etcd {command}' with etcd's own binary")), "{why}");
    }
}

#[test]
fn a_variable_for_roots_password_stops_only_a_bootstrap() {
    const WARNING: &str = "ETCD_ROOT_PASSWORD sets no password, and the cluster is open";
    let spawn_with_variable = |etcd: &mut AsEtcd| {
        let mut command = etcd.command('a', "a");
        command.env("ETCD_ROOT_PASSWORD", "plum-jam");
        etcd.spawn_as('a', command);
    };

    let mut etcd = AsEtcd::new();
    spawn_with_variable(&mut etcd);
    let why = etcd.wait_for_failure('a');
    assert!(why.contains("remove the variable, and enable authentication"), "{why}");
    assert!(!why.contains("plum-jam") && !etcd.data_dir('a').join("meta").exists(), "{why}");

    // A member with data creates no cluster.
    etcd.start("a", "a", &[]);
    etcd.kill("a");
    spawn_with_variable(&mut etcd);
    etcd.wait_for_log('a', WARNING);

    // Nor does a late initial member. With a permission, the first two members found the cluster.
    // The third one is needed only to respond, and its failing disk keeps it from taking its seat.
    let mut cluster = Cluster::unstarted(3).with_flags(&["--production"]);
    programs::resolve(&cluster.data_dir(1), "--bootstrap");
    cluster.spawn(3);
    cluster.wait_for_log(3, "a new cluster forms when all initial members have started");
    let _failing_disk = Tracer::attach(cluster.pid(3), "fsync,fdatasync:error=EIO");
    cluster.start_together(&[1, 2]);
    assert_eq!(cluster.wait_for_exit(3).code(), Some(1));
    cluster.wait_for_features();

    let mut late = cluster.command(3);
    late.env("ETCD_ROOT_PASSWORD", "plum-jam");
    cluster.spawn_as(3, late);
    cluster.wait_for_log(3, WARNING);
}
