//! Data of released versions, which every later version must open completely.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kv_client::Client;
use kv_proto::{KeyValue, LeaseId, LeaseQuery, LeaseReply, Range, Revision, Setting};
use kv_store::snapshot;
use serde_json::Value;

use crate::node::{Cluster, refused, run, server, wait_for};
use crate::restore::{everything, restore};
use crate::snapshots::wait_until_equal;

/// Written by the first release: the data directories `1`, `2` and `3` of a cluster that was
/// stopped, an older `backup.snap`, and `expected.json`, which lists every pair that the cluster
/// had. GNU tar packed it with `--sparse`, because most of a log is zeros.
const FORMAT_1: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-1.tar.gz");

/// Written by the release with feature level 3, and packed in the same way: `n1`, `n3` and `n4` of
/// a cluster in which node 4 has replaced node 2, with leases, history, settings and outcomes of
/// rejected writes. Node 3 was killed. `backup.snap` and `expected.json` show the final state.
const FORMAT_2: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/format-2.tar.gz");

/// The Raft ports of those clusters. Their logs name them, so no other test may use them.
pub(crate) const PORTS: [u16; 4] = [24_100, 24_101, 24_102, 24_103];

/// Reserves [`PORTS`] for one test at a time.
fn reserve_ports() -> MutexGuard<'static, ()> {
    static IN_USE: Mutex<()> = Mutex::new(());
    let reserved = IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
    wait_for("the ports to be free", || {
        PORTS.iter().all(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).then_some(())
    });
    reserved
}

fn unpack(archive: &str, folder: &Path) {
    let unpacked = Command::new("tar").args(["-xzf", archive, "-C"]).arg(folder).status();
    assert!(unpacked.expect("tar runs").success());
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
    unpack(FORMAT_1, old.folder());
    for id in 1..=3 {
        let (code, out, err) = run(server().args(["log", "verify"]).arg(old.data(id)));
        assert_eq!(code, Some(0), "{out}{err}");
        old.set_raft_port(id, PORTS[id - 1]);
    }
    old.start_all();
    wait_until_equal(&old, 3);

    let expected = fs::read(old.folder().join("expected.json")).unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();
    let pairs: Vec<KeyValue> = expected["kvs"].as_array().unwrap().iter().map(pair).collect();
    let found = old.client().range(&Range::prefix(b"")).unwrap();
    assert_eq!(Some(found.header.revision.get()), expected["revision"].as_u64());
    assert_eq!(pairs.len(), 275);
    assert_eq!(found.reply.kvs, pairs);

    // The backup has the data of an old revision, which the cluster can still read.
    let file = old.folder().join("backup.snap");
    let backup = snapshot::verify(&mut File::open(&file).unwrap()).unwrap();
    let mut then = Range::prefix(b"");
    then.options.revision = Some(Revision::new(backup.revision));
    let mut new = Cluster::unstarted(1);
    let (code, _, err) = restore(&new, 1, &file);
    assert_eq!(code, Some(0), "{err}");
    new.start_all();
    let restored = everything(&mut new.client());
    assert_eq!(restored.count, 255);
    assert_eq!(restored, old.client().range(&then).unwrap().reply);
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

/// Compares the pairs, leases and settings of a cluster with those of [`FORMAT_2`].
fn assert_content(client: &mut Client, expected: &Value) {
    let pairs = etcd_pairs(&expected["pairs"]);
    assert_eq!(pairs.len(), 231);
    assert!(everything(client).kvs == pairs, "the pairs differ");
    let leases = client.query_leases(LeaseQuery::List { after: None }).unwrap().reply;
    let LeaseReply::Leases { ids, .. } = leases else { panic!("{leases:?}") };
    let mut ids: Vec<String> = ids.iter().map(|id| id.get().cast_signed().to_string()).collect();
    ids.sort();
    assert_eq!(Value::from(ids), expected["leases"]);
    let [settings, _] = client.settings().unwrap().reply;
    assert_eq!(settings.limit(Setting::MaxTxnOps), etcd_number(&expected["max-txn-ops"]));
}

/// Starts a node of [`FORMAT_2`] with the flags that created it.
fn start_as_released(cluster: &mut Cluster, id: usize) {
    let address = |id: usize| format!("127.0.0.1:{}", PORTS[id - 1]);
    let mut command = server();
    if id == 4 {
        command.args(["--join", &address(1), "--replace", "2", "--bind", &address(4)]);
    } else {
        let members = [1, 2, 3].map(|id| format!("{id}={}", address(id))).join(",");
        command.args(["--node-id", &id.to_string(), "--cluster", &members]);
    }
    command.args(["--client-bind", &cluster.client_address(id)]);
    command.arg("--data-dir").arg(cluster.folder().join(format!("n{id}")));
    command.stdout(Stdio::null()).stderr(Stdio::null());
    cluster.spawn_as(id, command);
}

#[test]
fn directories_and_a_backup_of_feature_level_3_open_completely() {
    const MEMBERS: [usize; 3] = [1, 3, 4];
    let _ports = reserve_ports();
    let mut old = Cluster::unstarted(4);
    unpack(FORMAT_2, old.folder());
    let expected = fs::read(old.folder().join("expected.json")).unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();
    let wait_for_equal_states = |cluster: &Cluster| {
        wait_for("equal states", || {
            let first = cluster.applied(cluster.leader())?;
            MEMBERS.iter().all(|id| cluster.applied(*id) == Some(first)).then_some(())
        });
    };
    for id in MEMBERS {
        let data = old.folder().join(format!("n{id}"));
        let (code, out, err) = run(server().args(["log", "verify"]).arg(data));
        assert_eq!(code, Some(0), "{out}{err}");
        start_as_released(&mut old, id);
    }
    wait_for_equal_states(&old);
    let mut client = old.client();
    assert_content(&mut client, &expected);
    let mut then = Range::prefix(b"");
    then.options.revision = Some(Revision::new(etcd_number(&expected["old revision"])));
    let history = client.range(&then).unwrap().reply.kvs;
    assert!(history == etcd_pairs(&expected["old pairs"]), "the history differs");
    let members = client.status(&old.client_address(1)).unwrap().reply.members;
    let members: Vec<String> = members.iter().map(|member| member.id.to_string()).collect();
    assert_eq!(Value::from(members), expected["members"]);

    // Without its state, a node applies the whole log again, rejected writes included. It must
    // arrive at the digest that the release has computed on the other nodes.
    old.kill(3);
    fs::remove_file(old.folder().join("n3/state.manifest")).unwrap();
    start_as_released(&mut old, 3);
    wait_for_equal_states(&old);

    let mut new = Cluster::unstarted(1);
    let (code, _, err) = restore(&new, 1, &old.folder().join("backup.snap"));
    assert_eq!(code, Some(0), "{err}");
    new.start_all();
    assert_content(&mut new.client(), &expected);
    // The release has recorded no time in its backups.
    assert!(err.contains("no recorded time") && err.contains("--bump-revision"), "{err}");
    assert!(new.kv().put("token", "").unwrap().get() > 1_700_000_000_000_000);
}

/// `cargo xtask upgrade` shows the way back while it is open, with the releases themselves.
#[test]
fn a_downgrade_names_why_it_is_not_possible() {
    let mut cluster = Cluster::start(1);
    let (data, elsewhere) = (cluster.data(1), cluster.folder().join("nowhere"));
    let fails_with = |dir: &Path, reason: &str| {
        let (code, said) = refused(server().arg("downgrade").arg(dir));
        assert!(code == Some(1) && said.contains(reason), "{said}");
    };
    cluster.kv().put("key", "value").unwrap();
    fails_with(&elsewhere, "cannot find a data directory");
    fails_with(&data, "in use");
    cluster.stop(1);
    fails_with(&data, "restore a backup");
    assert!(!elsewhere.exists());
}
