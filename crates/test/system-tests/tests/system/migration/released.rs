//! Data of released versions, which every later version must open completely.

mod secure;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kv_client::{Client, Config, Credentials};
use kv_proto::audit::AuditFilter;
use kv_proto::auth::{Permission, ROOT, Right};
use kv_proto::levels::MIN_FEATURE_LEVEL;
use kv_proto::standby::Phase;
use kv_proto::{
    KeyValue, LeaseId, LeaseQuery, LeaseReply, Range, Revision, Role, RpcError, Setting,
};
use kv_store::snapshot;
use kv_testkit::http::post;
use kv_testkit::programs::{self, server};
use kv_testkit::users::PASSWORD;
use kv_testkit::workload::sized;
use kv_testkit::{Cluster, Process, TIMEOUT, is_free, run, wait_for, wait_until};
use serde_json::Value;
use tempfile::TempDir;

use crate::backup::restore::{everything, restore};
use crate::migration::fixtures::{AsEtcd, unpack, unpack_only};
use crate::migration::takeover::{has_placeholder, install};

/// Written by the first release: the data directories `1`, `2` and `3` of a cluster that was
/// stopped, an older `backup.snap`, and `expected.json`, which lists every pair that the cluster
/// had. GNU tar packed it with `--sparse`, because most of a log is zeros.
const FORMAT_1: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-1.tar.gz");

/// Written by the release with feature level 3, and packed in the same way: `n1`, `n3` and `n4` of
/// a cluster in which node 4 has replaced node 2, with leases, history, settings and outcomes of
/// rejected writes. Node 3 was killed. `backup.snap` and `expected.json` show the final state.
const FORMAT_2: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-2.tar.gz");

/// Written by version 0.1.2, with the same members and files as [`FORMAT_2`]. It adds users, an
/// audit log, collected segments and a swept deletion. `tests/released/README.md` has the details.
const FORMAT_3: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-3.tar.gz");

/// Written by commit 07a055ed, with feature level 6: the steps of [`FORMAT_3`], then more writes
/// while `kv-backup` kept an encrypted archive. The same README has the details.
const FORMAT_4: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-4.tar.xz");

/// Written by commit 231a0418, with feature level 7: the steps of [`FORMAT_4`], then a raised
/// request limit and a value of 3 MiB. All nodes were killed.
const FORMAT_5: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-5.tar.xz");

/// Written by commit aff31de1: the steps of [`FORMAT_5`], and a `standby` of that cluster at
/// feature level 8, which was killed while it mirrored.
const FORMAT_6: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-6.tar.xz");

/// Written by commit 09312cfd: the steps of [`FORMAT_6`], and a secure node `tenants` with quotas
/// by prefix, at feature level 9.
const FORMAT_7: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-7.tar.xz");

/// The directories of three members that version 0.1.2 has taken over from etcd, as described in
/// the same README.
const TAKEN_OVER: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-3-from-etcd.tar.gz");

/// The members of formats 2 to 7.
const MEMBERS: [usize; 3] = [1, 3, 4];

/// The Raft ports of the clusters of formats 1 to 7. Their logs name them, so they are among the
/// [`kv_testkit::RESERVED_PORTS`].
const PORTS: [u16; 4] = [24_100, 24_101, 24_102, 24_103];

/// The Raft port of the standby of formats 6 and 7.
const STANDBY_PORT: u16 = 24_110;

/// The Raft port of the node `tenants` of format 7.
const TENANTS_PORT: u16 = 24_120;

/// The Raft ports of the secure samples, and the client ports that their saved logins name.
const SECURE_PORTS: [u16; 2] = [24_130, 24_131];
const SECURE_CLIENT_PORTS: [u16; 2] = [24_140, 24_141];

/// Reserves the ports of all samples for one test at a time.
fn reserve_ports() -> File {
    let reserved = crate::take_turn("tests/released/README.md");
    let ports = [&PORTS[..], &[STANDBY_PORT, TENANTS_PORT], &SECURE_PORTS, &SECURE_CLIENT_PORTS];
    wait_until("the ports to be free", || ports.concat().into_iter().all(is_free));
    reserved
}

/// A pair as `kv-cli` prints it.
fn pair(json: &Value) -> KeyValue {
    let text = |name: &str| json[name].as_str().unwrap().as_bytes().to_vec();
    let revision = |name: &str| Revision::new(json[name].as_u64().unwrap());
    let key = match json["key_encoding"].as_str() {
        Some("base64") => BASE64_STANDARD.decode(text("key")).unwrap(),
        other => {
            assert_eq!(other, None);
            text("key")
        }
    };
    KeyValue {
        key: key.into(),
        value: text("value").into(),
        create_revision: revision("create_revision"),
        mod_revision: revision("mod_revision"),
        version: json["version"].as_u64().unwrap(),
        lease: None,
    }
}

#[test]
fn directories_and_a_backup_of_the_first_release_open_completely() {
    let _ports = reserve_ports();
    let mut old = Cluster::unstarted(3);
    unpack(FORMAT_1, old.directory());
    for id in 1..=3 {
        let (code, out, err) = run(server().args(["log", "verify"]).arg(old.data_dir(id)));
        assert_eq!(code, Some(0), "{out}{err}");
        old.set_raft_port(id, PORTS[id - 1]);
    }

    // Node 3 has to apply the release's whole log, and must arrive at the digest of the others.
    fs::remove_file(old.data_dir(3).join(kv_store::old_data::FILE)).unwrap();
    old.start_all();
    old.wait_until_equal();

    let expected = read_expected(old.directory());
    let pairs: Vec<KeyValue> = expected["kvs"].as_array().unwrap().iter().map(pair).collect();
    let found = old.client().range(&Range::prefix(b"")).unwrap();
    assert_eq!(Some(found.header.revision.get()), expected["revision"].as_u64());
    assert_eq!(pairs.len(), 275);
    assert_eq!(found.reply.kvs, pairs);

    // The backup has the data of an old revision, which the cluster can still read.
    let file = old.directory().join("backup.snap");
    let backup = snapshot::verify(&mut File::open(&file).unwrap()).unwrap();
    let mut then = Range::prefix(b"");
    then.options.revision = Some(Revision::new(backup.revision));
    let new = start_restored(&file);
    let restored = everything(&mut new.client());
    assert_eq!(restored.count, 255);
    assert_eq!(restored, old.client().range(&then).unwrap().reply);
}

#[test]
fn an_unapplied_log_of_level_0_reaches_the_floor_without_a_member_and_keeps_the_member_ids() {
    let _ports = reserve_ports();
    let mut old = Cluster::unstarted(3);
    unpack(FORMAT_1, old.directory());
    for id in 1..=3 {
        fs::remove_file(old.data_dir(id).join("state.redb")).unwrap();
        old.set_raft_port(id, PORTS[id - 1]);
    }
    old.spawn(1);
    old.spawn(2);
    old.wait_until_ready(1);
    old.wait_until_ready(2);

    let mut client = old.client();
    assert_eq!(everything(&mut client).count, 275);
    client.put(b"key", b"value").unwrap();
    let health = client.health(&old.client_address(old.leader())).unwrap().reply;
    assert_eq!(health.feature_level, MIN_FEATURE_LEVEL);

    // A node derives the IDs once in each run, so only a restart would show other ones.
    old.wait_until_equal();
    old.stop(1);
    old.restart(1);
    let (_, status) = post(&old.client_address(1), "/v3/maintenance/status", "{}");
    assert!(status.contains(r#""member_id":"1""#), "{status}");
}

/// Pairs as etcd's JSON has them: bytes in base64, numbers as strings, and no empty fields.
fn etcd_pairs(json: &Value) -> Vec<KeyValue> {
    let pair = |json: &Value| {
        let bytes = |name: &str| BASE64_STANDARD.decode(json[name].as_str().unwrap_or("")).unwrap();
        KeyValue {
            key: bytes("key").into(),
            value: bytes("value").into(),
            create_revision: Revision::new(etcd_number(&json["create_revision"])),
            mod_revision: Revision::new(etcd_number(&json["mod_revision"])),
            version: etcd_number(&json["version"]),
            lease: json.get("lease").map(|lease| LeaseId::new(etcd_number(lease))),
        }
    };
    json.as_array().unwrap().iter().map(pair).collect()
}

fn etcd_number(json: &Value) -> u64 {
    json.as_str().unwrap().parse::<i64>().unwrap().cast_unsigned()
}

fn read_expected(directory: &Path) -> Value {
    serde_json::from_slice(&fs::read(directory.join("expected.json")).unwrap()).unwrap()
}

fn pairs_at(client: &mut Client, prefix: &str, revision: u64) -> Vec<KeyValue> {
    let mut then = Range::prefix(prefix.as_bytes());
    then.options.revision = Some(Revision::new(revision));
    client.pages(then).flat_map(|page| page.unwrap().reply.kvs).collect()
}

/// Compares the pairs and leases of a cluster with `expected.json`, which has `count` pairs.
fn assert_pairs_and_leases(client: &mut Client, expected: &Value, count: usize) {
    let pairs = etcd_pairs(&expected["pairs"]);
    assert_eq!(pairs.len(), count);
    let found = client.list(b"").flat_map(|page| page.unwrap().reply.kvs);
    assert!(found.eq(pairs), "the pairs differ");

    let leases = client.query_leases(LeaseQuery::List { after: None }).unwrap().reply;
    let LeaseReply::Leases { ids, .. } = leases else { panic!("{leases:?}") };
    let mut ids: Vec<String> = ids.iter().map(|id| id.get().cast_signed().to_string()).collect();
    ids.sort();
    assert_eq!(Value::from(ids), expected["leases"]);
}

/// Compares the history below `prefix` and the members of a cluster with `expected.json`.
fn assert_history_and_members(client: &mut Client, expected: &Value, prefix: &str) {
    let history = pairs_at(client, prefix, etcd_number(&expected["old revision"]));
    assert!(history == etcd_pairs(&expected["old pairs"]), "the history differs");
    let members = client.membership().unwrap().reply.voters;
    assert_eq!(members.iter().map(u64::to_string).collect::<Value>(), expected["members"]);
}

/// Compares the pairs, leases and settings of a cluster with those of [`FORMAT_2`].
fn assert_content_of_format_2(client: &mut Client, expected: &Value) {
    assert_pairs_and_leases(client, expected, 231);
    let [settings, _] = client.settings().unwrap().reply;
    assert_eq!(settings.limit(Setting::MaxTxnOps), etcd_number(&expected["max-txn-ops"]));
}

/// Unpacks a sample of formats 2 to 7, and gives its nodes the flags that created them.
fn unpack_cluster(sample: &str) -> Cluster {
    let mut cluster = Cluster::unstarted(4);
    unpack(sample, cluster.directory());
    for id in MEMBERS {
        fs::rename(cluster.directory().join(format!("n{id}")), cluster.data_dir(id)).unwrap();
    }

    for (id, port) in (1..).zip(PORTS) {
        cluster.set_raft_port(id, port);
    }
    let list = cluster.member_list_of([(1, 1), (2, 2), (3, 3)]);
    cluster.set_member_flags(1, &["--node-id", "1", "--cluster", &list]);
    cluster.set_member_flags(3, &["--node-id", "3", "--cluster", &list]);
    cluster.set_member_flags(4, &["--join", &cluster.raft_address(1), "--replace", "2"]);
    cluster
}

/// Verifies the logs of [`MEMBERS`], and starts them.
fn verify_and_start(cluster: &mut Cluster) {
    for id in MEMBERS {
        let (code, out, err) = run(server().args(["log", "verify"]).arg(cluster.data_dir(id)));
        assert_eq!(code, Some(0), "{out}{err}");
        cluster.spawn(id);
    }
}

/// Starts a new cluster of one node from a backup.
fn start_restored(backup: &Path) -> Cluster {
    let mut cluster = Cluster::unstarted(1);
    let (code, _, err) = restore(&cluster, 1, backup);
    assert_eq!(code, Some(0), "{err}");

    cluster.start_all();
    cluster
}

/// Waits until these nodes have a leader, and the same digest at the same index. It takes a client
/// because a status may require a login.
fn wait_for_equal_states(client: &Client, addresses: &[String]) {
    wait_for("equal states", || {
        let nodes = addresses.iter().map(|address| Some(client.status(address).ok()?.reply.node));
        let nodes = nodes.collect::<Option<Vec<_>>>()?;
        let leader = nodes.iter().find(|node| node.role == Role::Leader)?;
        let state = (leader.applied_index, leader.state_digest);
        nodes.iter().all(|node| (node.applied_index, node.state_digest) == state).then_some(())
    });
}

/// Without its state, a node applies the whole log again, rejected writes included. It must arrive
/// at the digest that the release has computed on the other nodes.
fn replay_log_of_node_3(cluster: &mut Cluster, client: &Client) {
    cluster.kill(3);
    fs::remove_file(cluster.data_dir(3).join("state.manifest")).unwrap();
    cluster.spawn(3);
    wait_for_equal_states(client, &MEMBERS.map(|id| cluster.client_address(id)));
}

#[test]
fn directories_and_a_backup_of_feature_level_3_open_completely() {
    let _ports = reserve_ports();
    let mut old = unpack_cluster(FORMAT_2);
    let expected = read_expected(old.directory());
    verify_and_start(&mut old);

    let mut client = old.client();
    wait_for_equal_states(&client, &MEMBERS.map(|id| old.client_address(id)));
    assert_content_of_format_2(&mut client, &expected);
    assert_history_and_members(&mut client, &expected, "");
    replay_log_of_node_3(&mut old, &client);

    let mut new = Cluster::unstarted(1);
    let (code, _, err) = restore(&new, 1, &old.directory().join("backup.snap"));
    assert_eq!(code, Some(0), "{err}");
    new.start_all();
    assert_content_of_format_2(&mut new.client(), &expected);

    // The release has recorded no time in its backups.
    assert!(err.contains("no recorded time") && err.contains("--bump-revision"), "{err}");
    assert!(new.kv().put("token", "").unwrap().get() > 1_700_000_000_000_000);
}

fn log_in(addresses: &[String], user: &str, password: &str) -> Client {
    let mut config = Config::default().with_timeout(TIMEOUT);
    config.credentials = Some(Credentials::password(user, password));
    Client::with_config(addresses, config).unwrap()
}

/// Compares everything that a backup has with the content of [`FORMAT_3`] or a later sample.
fn assert_content_with_users(addresses: &[String], expected: &Value, pair_count: usize) {
    let mut root = log_in(addresses, ROOT, "sample root");
    assert_pairs_and_leases(&mut root, expected, pair_count);
    let [settings, _] = root.settings().unwrap().reply;
    let settings = [Setting::MaxTxnOps, Setting::Quota].map(|setting| settings.get(setting));
    assert_eq!(settings, [Some(2000), Some(4 << 30)]);

    assert_eq!(Value::from(root.users().unwrap()), expected["users"]);
    assert_eq!(root.roles_of("reader").unwrap(), ["pods"]);
    let pods = b"/registry/pods/";
    assert_eq!(root.permissions_of("pods").unwrap(), [Permission::prefix(Right::Read, pods)]);
    let mut reader = log_in(addresses, "reader", "sample reader");
    let readable = reader.range(&Range::prefix(pods)).unwrap().reply.count;
    assert_eq!(readable, etcd_number(&expected["reader's pods"]));
    let denied = reader.range(&Range::prefix(b"")).map(drop).unwrap_err();
    assert_eq!(denied.rpc_error(), Some(RpcError::NotPermitted));
}

/// Returns the records that the release has left in the audit log of node `id`, newest first.
fn stored_audit_log(cluster: &Cluster, id: usize) -> Vec<Value> {
    let entries = fs::read_dir(cluster.data_dir(id).join("audit")).unwrap();
    let files: BTreeSet<_> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(!files.is_empty());

    let lines: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    lines.lines().rev().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Checks the data directories and the backup of [`FORMAT_3`] or a later sample.
fn assert_sample_with_users_opens(sample: &str, pair_count: usize) {
    let _ports = reserve_ports();
    let mut old = unpack_cluster(sample);
    let expected = read_expected(old.directory());
    let audit_logs = MEMBERS.map(|id| stored_audit_log(&old, id));
    verify_and_start(&mut old);

    let addresses = MEMBERS.map(|id| old.client_address(id));
    let mut root = log_in(&addresses, ROOT, "sample root");
    wait_for_equal_states(&root, &addresses);
    assert_content_with_users(&addresses, &expected, pair_count);
    assert_history_and_members(&mut root, &expected, "/registry/");

    // The deletion was too large for one step. It left the keys that begin with `swept/9`.
    let swept = [385, 386].map(|revision| pairs_at(&mut root, "swept/", revision).len());
    assert_eq!(swept, [1500, 111]);

    let all = AuditFilter::Records { keys: None, user: None, since_unix_millis: 0 };
    for (address, stored) in addresses.iter().zip(audit_logs) {
        let lines = root.audit(address, &all, u32::MAX).unwrap().lines;
        let found: Vec<Value> = lines.iter().map(|it| serde_json::from_str(it).unwrap()).collect();
        assert!(found.ends_with(&stored), "the audit log at {address} differs");
        assert!(found.iter().any(|record| record["key"] == "audited" && record["user"] == ROOT));
    }
    replay_log_of_node_3(&mut old, &root);

    let new = start_restored(&old.directory().join("backup.snap"));
    assert_content_with_users(&new.endpoints(), &expected, pair_count);
}

#[test]
fn directories_and_a_backup_of_feature_level_5_open_completely() {
    assert_sample_with_users_opens(FORMAT_3, 214);
}

#[test]
fn directories_and_a_backup_of_feature_level_6_open_completely() {
    assert_sample_with_users_opens(FORMAT_4, 244);
}

#[test]
fn directories_and_a_backup_of_feature_level_7_open_completely() {
    assert_sample_with_users_opens(FORMAT_5, 246);
}

#[test]
fn directories_and_a_backup_of_version_0_4_0_open_completely() {
    assert_sample_with_users_opens(FORMAT_6, 246);
}

#[test]
fn directories_and_a_backup_of_version_0_5_0_open_completely() {
    assert_sample_with_users_opens(FORMAT_7, 246);
}

/// Starts the standby that lies beside the unpacked `source`.
fn start_standby(source: &Cluster) -> Cluster {
    let mut standby = Cluster::unstarted(1);
    fs::rename(source.directory().join("standby"), standby.data_dir(1)).unwrap();
    let (code, out, err) = run(server().args(["log", "verify"]).arg(standby.data_dir(1)));
    assert_eq!(code, Some(0), "{out}{err}");

    standby.set_raft_port(1, STANDBY_PORT);
    standby.start_all();
    standby
}

/// Checks the revision of the standby that the release's mirror has received from a watch.
fn assert_mirrored_history(standby: &mut Client, sample: &Path) {
    let expected = fs::read(sample.join("expected-standby.json")).unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();

    let pairs = pairs_at(standby, "", etcd_number(&expected["old revision"]));
    let keys: Value = pairs.iter().map(|pair| BASE64_STANDARD.encode(&pair.key)).collect();
    assert_eq!(pairs.len(), 266);
    assert_eq!(keys, expected["old keys"]);
}

#[test]
fn a_standby_of_version_0_4_0_opens_completely_and_its_mirror_resumes() {
    assert_standby_resumes(FORMAT_6);
}

#[test]
fn a_standby_of_version_0_5_0_opens_completely_and_its_mirror_resumes() {
    assert_standby_resumes(FORMAT_7);
}

fn assert_standby_resumes(sample: &str) {
    let _ports = reserve_ports();
    let mut source = unpack_cluster(sample);
    let standby = start_standby(&source);

    // Without its source, the standby has only what the release has stored.
    let mut at_standby = log_in(&standby.endpoints(), ROOT, "sample root");
    assert_pairs_and_leases(&mut at_standby, &read_expected(source.directory()), 246);
    assert_mirrored_history(&mut at_standby, source.directory());
    let stored = at_standby.standby().unwrap().reply.standby.unwrap();
    assert_eq!((stored.phase, stored.is_copying), (Phase::Mirroring, false));

    verify_and_start(&mut source);
    let addresses = MEMBERS.map(|id| source.client_address(id));
    let mut at_source = log_in(&addresses, ROOT, "sample root");
    wait_for_equal_states(&at_source, &addresses);
    let missed = at_source.put(b"resumed", b"without a mirror").unwrap().header.revision;

    // The standby has stored a client port of the source, which is not reserved for these tests.
    let mut command = programs::cli(&standby.endpoints());
    command.args(["migrate", "mirror", "--from-etcd", &addresses[0], "--etcd-user", ROOT]);
    let mirror = Process::spawn(command.env("ETCDCTL_PASSWORD", "sample root"));
    mirror.wait_for_log("both stores are equal");
    let followed = at_source.put(b"resumed", b"with a mirror").unwrap().header.revision;

    wait_until("the last write", || {
        at_standby.get(b"resumed").unwrap().header.revision == followed
    });
    for revision in [missed.get(), followed.get()] {
        let is_equal =
            pairs_at(&mut at_standby, "", revision) == pairs_at(&mut at_source, "", revision);
        assert!(is_equal, "the pairs differ at revision {revision}");
    }

    // A new copy would also make the stores equal, but would discard the history.
    let resumed = at_standby.standby().unwrap().reply.standby.unwrap();
    assert_eq!(resumed.history_from, stored.history_from);
    assert!(!mirror.log().contains("copying"), "{}", mirror.log());
    assert_mirrored_history(&mut at_standby, source.directory());
}

/// Unpacks the archive of a sample without the data directories, which are large.
fn unpack_archive(file: &str) -> TempDir {
    let sample = TempDir::new().unwrap();
    unpack_only(file, sample.path(), &["archive", "sample-identity.txt", "expected.json"]);
    sample
}

/// Runs a command of `kv-backup` on the sample's archive, and returns its output.
fn kv_backup(sample: &Path, action: &str, flags: &[&str]) -> String {
    let mut command = programs::command(programs::path("kv-backup"));
    command.current_dir(sample).env("TZ", "UTC");
    command.args([action, "archive"]).args(flags);

    let (code, out, err) = run(&mut command);
    assert_eq!(code, Some(0), "{out}{err}");
    out
}

/// Starts a new cluster from the moment of the archive that these flags select.
fn start_from_archive(sample: &Path, moment: &[&str]) -> Cluster {
    let files = ["--identity=sample-identity.txt", "--output=restored.snap", "--force"];
    kv_backup(sample, "restore", &[&files, moment].concat());
    start_restored(&sample.join("restored.snap"))
}

#[test]
fn an_encrypted_archive_of_feature_level_6_opens_completely() {
    let sample = unpack_archive(FORMAT_4);

    let listed = kv_backup(sample.path(), "list", &[]);
    for fact in ["encrypted", "06:25:29.226", "06:26:16.203", "revisions 387 to 448"] {
        assert!(listed.contains(fact), "{listed}");
    }

    // The release has computed these digests, so replaying its log must have the same effects.
    let verified = kv_backup(sample.path(), "verify", &["--identity=sample-identity.txt"]);
    assert!(verified.contains("all 49 digests of the cluster match"), "{verified}");

    let newest = start_from_archive(sample.path(), &[]);
    assert_content_with_users(&newest.endpoints(), &read_expected(sample.path()), 244);
}

#[test]
fn an_encrypted_archive_of_feature_level_6_restores_earlier_moments() {
    let sample = unpack_archive(FORMAT_4);

    // The full backup has revision 387. The log has 60 puts, and then a deletion. According to the
    // audit log, the time lies between two of the puts.
    for (moment, put_count) in
        [("--revision=387", 0), ("--at=2026-12-31T06:25:51.930Z", 31), ("--revision=447", 60)]
    {
        let mut expected = BTreeMap::new();
        expected.insert("archived/first".to_owned(), "in the full backup".to_owned());
        for number in 0..put_count {
            expected.insert(format!("archived/{}", number % 40), format!("in the log {number}"));
        }

        let cluster = start_from_archive(sample.path(), &[moment]);
        let mut root = log_in(&cluster.endpoints(), ROOT, "sample root");
        let pairs = root.range(&Range::prefix(b"archived/")).unwrap().reply.kvs;

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let found: BTreeMap<_, _> =
            pairs.iter().map(|it| (text(&it.key), text(&it.value))).collect();
        assert_eq!(found, expected, "{moment}");
    }
}

#[test]
fn an_encrypted_archive_of_feature_level_7_opens_completely() {
    assert_archive_with_large_value_opens(FORMAT_5, 60);
}

#[test]
fn an_encrypted_archive_of_version_0_4_0_opens_completely() {
    assert_archive_with_large_value_opens(FORMAT_6, 50);
}

#[test]
fn an_encrypted_archive_of_version_0_5_0_opens_completely() {
    assert_archive_with_large_value_opens(FORMAT_7, 67);
}

fn assert_archive_with_large_value_opens(file: &str, digest_count: usize) {
    let sample = unpack_archive(file);

    let verified = kv_backup(sample.path(), "verify", &["--identity=sample-identity.txt"]);
    let expected = format!("all {digest_count} digests of the cluster match");
    assert!(verified.contains(&expected), "{verified}");

    let newest = start_from_archive(sample.path(), &[]);
    assert_content_with_users(&newest.endpoints(), &read_expected(sample.path()), 246);
}

#[test]
fn an_encrypted_archive_of_a_release_is_continued() {
    let newest_first = [FORMAT_7, FORMAT_6, FORMAT_5, FORMAT_4];
    for sample in sized(&newest_first[..1], &newest_first) {
        assert_archive_is_continued(sample);
    }
}

fn assert_archive_is_continued(file: &str) {
    let _ports = reserve_ports();
    let mut cluster = unpack_cluster(file);
    verify_and_start(&mut cluster);
    let addresses = MEMBERS.map(|id| cluster.client_address(id));
    let mut root = log_in(&addresses, ROOT, "sample root");
    let revision = root.put(b"continued", b"today").unwrap().header.revision.get();

    let sample = cluster.directory();
    let identity = fs::read_to_string(sample.join("sample-identity.txt")).unwrap();
    let recipient = identity.split_whitespace().find(|word| word.starts_with("age1")).unwrap();
    let mut command = programs::command(programs::path("kv-backup"));
    command.current_dir(sample).args(["run", "archive", "--recipient", recipient]);
    command.args(["--endpoints", &addresses[0], "--user", "root:sample root"]);
    let mut archiver = Process::spawn(&mut command);
    wait_until("the write", || kv_backup(sample, "list", &[]).contains(&format!(" {revision}\n")));
    archiver.stop();
    assert!(!archiver.log().contains("starting series"), "{}", archiver.log());

    kv_backup(sample, "verify", &["--identity=sample-identity.txt"]);
    let restored = start_from_archive(sample, &[]);
    let mut root = log_in(&restored.endpoints(), ROOT, "sample root");
    assert_eq!(root.range(&Range::prefix(b"continued")).unwrap().reply.kvs.len(), 1);
}

#[test]
fn directories_that_were_taken_over_from_etcd_open_completely() {
    const NAMES: [char; 3] = ['a', 'b', 'c'];
    // Their logs name these ports, which are above those of other tests and outgoing connections.
    let mut etcd = AsEtcd::with_peer_ports([61_011, 61_012, 61_013]);
    unpack(TAKEN_OVER, etcd.directory());
    let expected = read_expected(etcd.directory());
    etcd.start("abc", "abc", &[]);

    let addresses = NAMES.map(|name| etcd.client_address(name));
    let mut root = log_in(&addresses, ROOT, PASSWORD);
    wait_for_equal_states(&root, &addresses);

    // A second takeover would lose the writes since the first one.
    assert_pairs_and_leases(&mut root, &expected, 5);
    // etcd itself has reported the expected history and members.
    assert_history_and_members(&mut root, &expected, "");
    let cluster_id = root.status(&addresses[0]).unwrap().header.cluster_id;
    assert_eq!(cluster_id.to_string(), expected["cluster"]);

    let mut app = log_in(&addresses, "app", PASSWORD);
    app.put(b"app/later", b"").unwrap();
    let denied = app.put(b"other", b"").unwrap_err();
    assert_eq!(denied.rpc_error(), Some(RpcError::NotPermitted));
    assert!(NAMES.iter().all(|name| has_placeholder(&etcd.data_dir(*name))));
    etcd.kill("abc");

    // The release has written no marker, and has told operators to remove `member/`.
    for name in NAMES {
        fs::remove_dir_all(etcd.data_dir(name)).unwrap();
    }
    unpack(TAKEN_OVER, etcd.directory());
    fs::remove_dir_all(etcd.data_dir('b').join("member")).unwrap();

    // The release's record of etcd's database still counts: a node notices another database.
    install(&etcd, 'a', "a");
    etcd.spawn("a", "abc", &[]);
    etcd.wait_for_log('a', "etcd has run on");
    etcd.kill("a");

    etcd.start("bc", "abc", &[]);
    assert_pairs_and_leases(&mut log_in(&addresses[1..], ROOT, PASSWORD), &expected, 5);
}
