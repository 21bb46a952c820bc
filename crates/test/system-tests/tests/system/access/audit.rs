//! The audit log across nodes, crashes, snapshots and replacements.

use std::collections::HashSet;
use std::fs;

use etcd_messages::PutRequest;
use kv_client::{Client, Kv};
use kv_proto::auth::AuthCommand;
use kv_proto::{
    Delete, LeaseChange, LeaseCommand, LeaseId, MemberCommand, Put, Setting, Transaction,
};
use kv_testkit::audit::{records, select};
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::users::{PASSWORD, add_users, config, enable_auth, status_code, token};
use kv_testkit::{Cluster, programs, wait_for_ok, wait_until};
use serde_json::Value;

use crate::storage::snapshots::{MANY, SHORT_LOG, is_log_compacted, put_many};

const PUT: &str = "/etcdserverpb.KV/Put";

#[test]
fn every_node_records_the_author_of_each_change_through_both_protocols() {
    let cluster = Cluster::start(3);
    let mut root = enable_auth(&cluster);
    let ann = Kv::with_config(cluster.endpoints(), config("ann")).unwrap();
    ann.put("ann/native", "hush").unwrap();

    // At least two of the nodes forward the write.
    for id in 1..=3 {
        let mut etcd = EtcdClient::connect(&cluster.client_address(id)).unwrap();
        let token = token(&mut etcd, "ann");
        let put = PutRequest {
            key: format!("ann/{id}").into(),
            value: "hush".into(),
            ..PutRequest::default()
        };
        assert_eq!(status_code(&mut etcd, PUT, Some(&token), &put), 0);
    }

    let both = [Delete::key(b"ann/1").into(), Put::new(b"\xff", b"hush").into()];
    let revision = root.transaction(&Transaction::new([], both)).unwrap().header.revision;

    let lease = LeaseId::new(7);
    root.change_leases(&LeaseCommand::Grant { id: Some(lease), ttl_millis: 1 << 20 }).unwrap();
    let mut leased = Put::new(b"leased", b"");
    leased.lease = LeaseChange::Attach(lease);
    _ = root.transaction(&Transaction::new([], [leased.into()])).unwrap();
    root.change_leases(&LeaseCommand::Revoke { id: lease }).unwrap();
    root.set_password("ann", "hush".into()).unwrap();

    let replicated = |records: &[Value]| -> Vec<Value> {
        records.iter().filter(|it| it["node"].is_null()).cloned().collect()
    };
    let first = replicated(&records(&cluster, &mut root, 1));
    assert_eq!(
        select(&first, &["put", "delete", "user-passwd", "auth-enable"]),
        [
            "auth-enable",
            "ann put ann/native",
            "ann put ann/1",
            "ann put ann/2",
            "ann put ann/3",
            "root delete ann/1",
            "root put /w==",
            "root put leased",
            "root delete leased its lease was revoked",
            "root user-passwd ann",
        ]
    );

    assert!(first.iter().all(|it| it["address"].as_str().unwrap().starts_with("127.")));
    assert_eq!(first.iter().filter(|it| it["revision"] == revision.get()).count(), 2);

    for id in 1..=3 {
        assert_eq!(replicated(&records(&cluster, &mut root, id)), first);
        let files = fs::read_dir(cluster.data_dir(id).join("audit")).unwrap();
        let text: String =
            files.map(|it| fs::read_to_string(it.unwrap().path()).unwrap()).collect();
        for secret in ["hush", PASSWORD, "$2"] {
            assert!(!text.contains(secret) && !cluster.log(id).contains(secret), "{secret}");
        }
    }
}

#[test]
fn a_restart_repeats_no_record_and_whatever_is_missing_is_marked() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    let mut root = add_users(&cluster);
    let id = cluster.leader() % 3 + 1;
    let set_size = |root: &mut Client, size| {
        root.change_settings([(Setting::AuditSize, size)].into_iter().collect()).unwrap();
    };

    root.put(b"before", b"").unwrap();
    records(&cluster, &mut root, id);
    cluster.stop(id);
    cluster.restart(id);
    root.put(b"after", b"").unwrap();

    // Lists the puts, and each run of gaps as one "gap".
    let seen = |records: &[Value]| -> Vec<String> {
        let mut seen = select(records, &["put", "gap"]);
        seen.iter_mut().filter(|it| it.starts_with("gap")).for_each(|it| it.truncate(3));
        seen.dedup_by(|one, other| one == "gap" && other == "gap");
        seen
    };
    assert_eq!(seen(&records(&cluster, &mut root, id)), ["put before", "put after"]);

    // The node gets these writes as a snapshot.
    cluster.kill(id);
    put_many(&cluster, 0, MANY);
    let leader = cluster.leader();
    wait_until("the log to be cut", || is_log_compacted(&cluster, leader));
    cluster.restart(id);
    let found = seen(&records(&cluster, &mut root, id));
    assert_eq!(found[..3], ["put before", "put after", "gap"]);

    set_size(&mut root, Some(0));
    root.put(b"unrecorded", b"").unwrap();
    set_size(&mut root, None);
    root.put(b"last", b"").unwrap();
    assert!(
        seen(&records(&cluster, &mut root, leader)).ends_with(&["gap".into(), "put last".into()])
    );
}

/// Returns the lines of `kv-cli audit`.
fn merged_lines(cluster: &Cluster) -> Vec<String> {
    let mut command = programs::cli(&cluster.running_endpoints());
    command.args(["--user", "root", "audit"]).env("KV_PASSWORD", PASSWORD).env("KV_TIMEOUT", "30s");

    // A node that is behind may still name a member that has exited.
    kv_testkit::wait_for_ok("the records of all members", || match kv_testkit::run(&mut command) {
        (Some(0), out, _) => Ok(out.lines().map(Into::into).collect()),
        (_, _, error) => Err(error),
    })
}

/// Logs in at these nodes. Authentication is enabled only meanwhile, so joins need no admission.
fn log_in_at(cluster: &Cluster, nodes: &[usize]) {
    let mut root = root_of(cluster);
    root.change_auth(AuthCommand::Enable).unwrap();
    root.token().unwrap();
    for node in nodes {
        token(&mut EtcdClient::connect(&cluster.client_address(*node)).unwrap(), "ann");
    }
    root.change_auth(AuthCommand::Disable).unwrap();
}

/// Returns a client of root that knows the running members.
fn root_of(cluster: &Cluster) -> Client {
    Client::with_config(cluster.running_endpoints(), config("root")).unwrap()
}

/// Fills the audit log, and waits until a new member would need a snapshot.
fn write_history(cluster: &Cluster, count: u32) {
    put_many(cluster, 0, count);
    let leader = cluster.leader();
    wait_until("the log to be cut", || is_log_compacted(cluster, leader));
}

/// Waits until a new member has every change. A slow voter is copied from only after the vote.
fn wait_for_changes(cluster: &Cluster, node: usize) {
    wait_until("the copied changes", || {
        let found = records(cluster, &mut root_of(cluster), node);
        assert!(found.is_sorted_by_key(|it| it["index"].as_u64()));
        let lacks_entries = found.iter().any(|it| it["action"] == "gap" && it["count"].is_u64());
        !lacks_entries && select(&found, &["put"]).len() == MANY as usize
    });
}

#[test]
fn replacing_every_machine_loses_and_repeats_no_record() {
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    add_users(&cluster);
    write_history(&cluster, MANY);
    log_in_at(&cluster, &[1, 2, 3]);
    let before = merged_lines(&cluster);

    // Nodes 1 and 2 are replaced in one step.
    for (old, voters) in [(1, [2, 3, 4]), (2, [3, 4, 5])] {
        let new = cluster.join(&[3], &["--replace", &old.to_string()]);
        cluster.unlist(old);
        cluster.wait_for_voters(&voters);
        cluster.wait_for_exit(old);
        wait_for_changes(&cluster, new);
    }

    // Node 3 has a login that is newer than every member, and is then removed.
    cluster.join(&[4], &[]);
    cluster.wait_for_voters(&[3, 4, 5, 6]);
    wait_for_changes(&cluster, 6);
    log_in_at(&cluster, &[3]);
    let before: HashSet<_> = before.into_iter().chain(merged_lines(&cluster)).collect();
    cluster.unlist(3);
    root_of(&cluster).change_members(MemberCommand::Remove { id: 3 }).unwrap();
    cluster.wait_for_exit(3);

    // A busy machine may not read a member before it exits. Then a gap must name that member.
    wait_for_ok("every record, or a gap for its node", || {
        let after = merged_lines(&cluster);
        let distinct: HashSet<_> = after.iter().collect();
        assert_eq!(distinct.len(), after.len());

        // Each node dates the cluster's own changes by itself.
        let undated = |line: &str| line.split_once('\t').unwrap().1.to_owned();
        let kept: HashSet<_> = after.iter().map(|line| undated(line)).collect();
        let is_marked = |line: &str| {
            let Some((_, node)) = line.rsplit_once("on node ") else { return false };
            after.iter().any(|it| it.contains(&format!("node {node} has left")))
        };
        let lost = before.iter().find(|line| !kept.contains(&undated(line)) && !is_marked(line));
        lost.map_or(Ok(()), Err)
    });
}

#[test]
fn a_new_member_stays_within_the_size_and_marks_the_events_of_a_lost_machine() {
    const MAX_BYTES: u64 = 1 << 20;
    let mut cluster = Cluster::start_with(3, &SHORT_LOG);
    add_users(&cluster);
    cluster.set(Setting::AuditSize, MAX_BYTES);
    write_history(&cluster, 3 * MANY);
    cluster.kill(1);

    let new = cluster.join(&[2, 3], &["--replace", "1"]);
    cluster.wait_for_voters(&[2, 3, 4]);
    cluster.wait_for_log(new, "the audit log has a gap");

    // On a busy machine, the copy may continue after the vote.
    wait_until("the copied records", || {
        let found = records(&cluster, &mut root_of(&cluster), new);
        select(&found, &["user-add"]).len() == 2
            && select(&found, &["put"]).len() > 1000
            && found.iter().any(|it| it["dropped"].is_u64())
    });
    wait_until("the gap", || {
        merged_lines(&cluster).iter().any(|it| it.contains("node 1 has left"))
    });

    wait_until("the files to fit", || {
        let files = fs::read_dir(cluster.data_dir(new).join("audit")).unwrap();
        let bytes: u64 = files.filter_map(|it| Some(it.ok()?.metadata().ok()?.len())).sum();
        bytes <= MAX_BYTES
    });
}
