//! Quotas by prefix, as an operator and a tenant meet them.

use std::fs;

use kv_client::{Client, Error};
use kv_proto::quota::{QuotaCommand, QuotaRule, QuotaUnit};
use kv_proto::{Compare, Put, RpcError, Setting, Transaction};
use kv_testkit::faults::SmallDisk;
use kv_testkit::http::{console_call, get, post};
use kv_testkit::{Cluster, programs, run, users, wait_for, wait_until};
use serde_json::{Value, json};

/// Runs `kv-cli` with words that are separated by spaces.
fn cli(cluster: &Cluster, words: &str) -> (Option<i32>, String, String) {
    run(programs::cli(&cluster.running_endpoints()).args(words.split(' ')))
}

/// Limits `full/` to two keys, and fills it.
pub(crate) fn fill(client: &mut Client) {
    client.change_quota(QuotaCommand::Set(QuotaRule::new("full/", None, Some(2)))).unwrap();
    for key in [b"full/1", b"full/2"] {
        client.put(key, b"").unwrap();
    }
    wait_until("the prefix to close", || {
        !client.quotas().unwrap().reply.prefixes[0].state.is_open()
    });
}

/// Checks that the prefix of [`fill`] is still closed, and that it opens after a deletion.
pub(crate) fn assert_full_until_deletion(client: &mut Client) {
    let error = client.put(b"full/3", b"").unwrap_err();
    assert_eq!(error.rpc_error(), Some(QuotaUnit::Keys.reached(b"full/", 2)));

    client.delete(b"full/1").unwrap();
    wait_for("the prefix to open", || client.put(b"full/3", b"").ok());
}

#[test]
fn a_change_that_stops_halfway_does_not_say_that_nothing_was_changed() {
    let cluster = Cluster::start(1);
    cluster.wait_for_features();
    fill(&mut cluster.client());
    cluster.set(Setting::MaxTxnOps, 8);

    // The first transaction has only keys outside the full prefix.
    let file = cluster.directory().join("keys.yaml");
    let names = (0..16).map(|number| format!("a{number}")).chain(["full/3".to_owned()]);
    fs::write(&file, names.map(|name| name + ": v\n").collect::<String>()).unwrap();

    let (code, _, said) = cli(&cluster, &format!("apply {} --prefix=", file.display()));
    assert!(code == Some(4) && said.contains("has reached its quota"), "{said}");
    assert!(!said.contains("nothing was changed"), "{said}");
    assert_eq!(cli(&cluster, "get a0").1, "v\n");
}

#[test]
fn a_full_prefix_is_explained_everywhere_and_stops_nobody_else() {
    let cluster = Cluster::start(1);
    let address = cluster.client_address(1);
    let mut client = cluster.client();
    cluster.wait_for_features();
    cluster.set(Setting::Quota, 1 << 20);

    assert_eq!(cli(&cluster, "quota list"), (Some(0), String::new(), String::new()));
    assert_eq!(cli(&cluster, "quota remove /").0, Some(1));
    client.change_quota(QuotaCommand::Set(QuotaRule::new("/", Some(0), None))).unwrap_err();
    client.put(b"/a/1", &[0; 972]).unwrap();

    let (_, out, said) = cli(&cluster, "quota set / --each-child --size 2KiB --keys 10");
    assert_eq!(out, "each child of / is limited to 2.0 KiB and 10 keys\n");
    assert!(said.contains("history may be discarded"), "{said}");

    client.put(b"/a/2", &[0; 972]).unwrap();
    let row = "/a/\t2.0 KiB of 2.0 KiB (100%)\t2 of 10 (20%)\tfull\teach child of /\n";
    wait_until("the prefix to close", || cli(&cluster, "quota list").1.ends_with(row));

    let reason = "the prefix \"/a/\" has reached its quota of 2048 bytes";
    let (code, _, said) = cli(&cluster, "put /a/3 value");
    assert!(code == Some(4) && said.contains(reason), "{said}");

    // The key is `/a/3`. No client of etcd retries the code 3, and no alert counts it.
    let (_, body) = post(&address, "/v3/kv/put", r#"{"key":"L2EvMw=="}"#);
    let body: Value = serde_json::from_str(&body).unwrap();
    assert!(body["code"] == 3 && body["message"].as_str().unwrap().contains(reason), "{body}");

    client.put(b"/b/1", b"").unwrap();
    assert_eq!(get(&address, "/health").0, 200);
    assert_eq!(cli(&cluster, "status").0, Some(0));

    let metrics = get(&address, "/metrics").1;
    assert!(metrics.contains("\nkv_quota_full_prefixes 1\n") && !metrics.contains("/a/"));
    assert!(metrics.contains("kv_limit_near{resource=\"prefix_size\""));
    wait_until("the doctor's finding", || {
        cli(&cluster, "doctor").1.contains("a prefix takes 2.0 KiB, and its quota is 2.0 KiB")
    });

    // The folder is `/a/`.
    let (_, folder) = console_call(&address, None, "folder", &json!({ "prefix": "L2Ev" }));
    assert_eq!(
        (&folder["quota"]["bytes"], &folder["quota"]["isFull"]),
        (&json!(2048), &json!(true))
    );

    assert_eq!(cli(&cluster, "quota set /c/ --size 2MiB").0, Some(0));
    wait_until("the doctor's warning", || {
        cli(&cluster, "doctor").1.contains("add up to 2.0 MiB, and the quota of the store is 1.0")
    });

    assert!(cli(&cluster, "quota remove /a/").2.contains("the quota for each child of /"));
    assert_eq!(cli(&cluster, "quota remove /").0, Some(0));
    client.put(b"/a/3", b"").unwrap();
}

#[test]
fn a_rejected_write_enters_no_log() {
    let cluster = Cluster::start(3);
    let mut client = cluster.client();
    cluster.wait_for_features();
    fill(&mut client);

    let leader = cluster.leader();
    let last_index = || cluster.status(leader).unwrap().last_index;
    let before = last_index();

    // Half of the writes go through the gateways. The key is `full/3`.
    let full = Some(QuotaUnit::Keys.reached(b"full/", 2));
    for node in (1..=3).cycle().take(100) {
        assert_eq!(client.put(b"full/3", b"").unwrap_err().rpc_error(), full);
        let body = r#"{"success":[{"request_put":{"key":"ZnVsbC8z"}}]}"#;
        let (_, said) = post(&cluster.client_address(node), "/v3/kv/txn", body);
        assert!(said.contains("has reached its quota"), "{said}");
    }

    // The leader's clock ticks meanwhile.
    assert!(last_index() < before + 100, "{before} has become {}", last_index());
    client.put(b"full/1", b"an update").unwrap();
}

#[test]
fn writes_that_store_nothing_do_not_fill_the_disk() {
    let mut cluster = Cluster::unstarted(1).with_flags(&["--log-segment-size=4MiB"]);
    let _disk = SmallDisk::mount(&cluster.data_dir(1), 128);
    cluster.start_all();
    let mut client = cluster.client();
    client.put(b"key", b"").unwrap();

    let value = vec![7; 1_000_000];
    let create = Transaction::new([Compare::missing(b"key")], [Put::new(b"key", &value).into()]);
    for _ in 0..140 {
        assert!(!client.transaction(&create).unwrap().reply.succeeded);

        // A file may be deleted meanwhile.
        let files = fs::read_dir(cluster.data_dir(1)).unwrap();
        let used_bytes: u64 = files.filter_map(|it| Some(it.ok()?.metadata().ok()?.len())).sum();
        assert!(used_bytes < 104 << 20, "the files take {used_bytes} bytes");
    }
    cluster.kill_all();
}

#[test]
fn values_far_above_their_quota_can_still_be_deleted_as_kubernetes_does() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    cluster.wait_for_features();
    for key in [&b"pod"[..], b"runaway"] {
        client.put(key, &[0; 3000]).unwrap();
    }

    assert_eq!(cli(&cluster, "quota set  --size 1KiB").0, Some(0));
    wait_until("the prefix to close", || !cli(&cluster, "quota list").1.contains("open"));

    // A deletion timestamp, and the kubelet's reports, while another key grows until it is stopped.
    client.put(b"pod", &[0; 3100]).unwrap();
    let mut sizes = (3000..20_000).step_by(500);
    sizes.find_map(|size| client.put(b"runaway", &vec![0; size]).err()).expect("a rejection");
    for size in [3200, 3199, 3200, 5000] {
        client.put(b"pod", &vec![0; size]).unwrap();
    }
}

#[test]
fn a_rule_that_probably_misses_its_purpose_is_pointed_out() {
    let cluster = Cluster::start(1);
    cluster.wait_for_features();

    for (rule, expected_code, remark) in [
        ("/registry --each-child --size 1MiB", 2, "must end with /"),
        ("/t/* --size 1MiB", 2, "is no wildcard"),
        ("/t/*/ --each-child --size 1MiB", 2, "is no wildcard"),
        ("/t --size 1MiB", 0, "/t2/key"),
        ("/ --each-child --size 1MiB", 0, ""),
        ("/g/ --keys 5", 0, "the --size of the quota for each child of / does not apply to /g/"),
        ("/g/ --keys 5 --size 1MiB", 0, ""),
    ] {
        let (code, _, said) = cli(&cluster, &format!("quota set {rule}"));
        assert_eq!(code, Some(expected_code), "{rule}: {said}");
        assert!(said.contains(remark) && said.is_empty() == remark.is_empty(), "{rule}: {said}");
    }
}

#[test]
fn the_first_quota_can_be_set_while_a_member_is_down() {
    let mut cluster = Cluster::start(3);
    let follower = if cluster.leader() == 2 { 3 } else { 2 };
    cluster.kill(follower);
    assert_eq!(cli(&cluster, "quota set /a/ --keys 2").0, Some(0));

    cluster.restart(follower);
    cluster.wait_until_equal();
}

#[test]
fn import_apply_and_undo_obey_a_quota() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    cluster.wait_for_features();
    client.put(b"full/deleted", b"").unwrap();
    client.delete(b"full/deleted").unwrap();
    fill(&mut client);

    let file = cluster.directory().join("keys.json");
    fs::write(&file, r#"{"new": "value"}"#).unwrap();
    let file = file.display();

    let commands = ["import", "apply"].map(|verb| format!("{verb} {file} --prefix full/"));
    for words in commands.into_iter().chain(["undo full/deleted".into()]) {
        let (code, _, said) = cli(&cluster, &words);
        assert!(code == Some(4) && said.contains("its quota of 2 keys"), "{words}: {said}");
    }
}

#[test]
fn only_root_changes_rules_and_a_user_sees_only_its_own_prefix() {
    let cluster = Cluster::start(1);
    let mut root = users::enable_auth(&cluster);
    let mut ann = Client::with_config(cluster.endpoints(), users::config("ann")).unwrap();
    let rule = QuotaCommand::Set(QuotaRule::new("", Some(1000), Some(5)).per_child());

    let denial = |result: Result<_, Error>| result.map(drop).unwrap_err().rpc_error();
    assert_eq!(denial(ann.change_quota(rule.clone())), Some(RpcError::NotPermitted));

    root.change_quota(rule).unwrap();
    root.put(b"bob/key", b"").unwrap();
    ann.put(b"ann/key", b"").unwrap();
    let prefixes = |client: &mut Client| -> Vec<_> {
        client.quotas().unwrap().reply.prefixes.into_iter().map(|usage| usage.prefix).collect()
    };
    assert_eq!(prefixes(&mut ann), [b"ann/"]);
    assert_eq!(prefixes(&mut root), [&b""[..], b"ann/", b"bob/"]);

    let removal = QuotaCommand::Remove(Vec::new());
    assert_eq!(denial(ann.change_quota(removal.clone())), Some(RpcError::NotPermitted));
    root.change_quota(removal).unwrap();

    let password = cluster.directory().join("password");
    fs::write(&password, users::PASSWORD).unwrap();
    let removal = format!("--user ann --password-file {} quota remove /", password.display());
    assert_eq!(cli(&cluster, &removal).0, Some(6));

    let audit = format!("--user root --password-file {} audit", password.display());
    wait_until("the audit records", || {
        let records = cli(&cluster, &audit).1;
        records.contains("1000 bytes and 5 keys for each child") && records.contains("quota-remove")
    });
}

#[test]
fn a_prefix_stays_full_through_a_snapshot_and_a_leader_change() {
    let small_log = ["--log-keep-entries=5", "--log-keep-size=64KiB", "--log-segment-size=64KiB"];
    let mut cluster = Cluster::start_with(1, &small_log);
    let mut client = cluster.client();
    cluster.wait_for_features();
    fill(&mut client);

    // A new member gets the rule and the state only from a snapshot.
    let files = fs::read_dir(cluster.data_dir(1)).unwrap().map(|it| it.unwrap().path());
    let newest = files.filter(|it| it.extension().is_some_and(|it| it == "raft")).max().unwrap();
    wait_until("the log to be compacted", || {
        client.put(b"large", &vec![7; 100 << 10]).unwrap();
        !newest.exists()
    });

    let joined = cluster.join(&[1], &[]);
    let id = cluster.wait_until_ready(joined);
    cluster.wait_for_log(joined, "has installed a snapshot");

    wait_for("the transfer", || client.transfer_leadership(Some(id)).ok());
    assert_full_until_deletion(&mut client);
    cluster.wait_until_equal();
}
