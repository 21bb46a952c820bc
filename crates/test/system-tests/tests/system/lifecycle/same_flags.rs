//! A node keeps one command line from its first start on, whatever happens to its data directory
//! and to the other members. Only a change of address changes the flags.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use etcd_messages::{LeaseGrantRequest, LeaseGrantResponse, MemberListRequest, MemberListResponse};
use kv_client::{Kv, Options};
use kv_proto::{MemberCommand, NewMember};
use kv_testkit::{Cluster, Need, TIMEOUT, free_address, require, run, wait_for};

use crate::lifecycle::fixtures::{
    PRECIOUS, assert_follows, assert_is_back, begin_rejoin, bootstrap, bootstrap_only,
    bootstrap_second_cluster, bootstrapped_by_three, confirm_rejoin, etcd_client, grown_to_three,
    has_key, resolve, timeline, unstarted,
};

#[test]
fn each_node_of_a_grown_cluster_rejoins_on_an_empty_directory() {
    let mut cluster = grown_to_three();
    let original = timeline(&cluster, 2).unwrap();

    for (at, id) in [(1, 1), (3, 3)] {
        cluster.wipe(at);
        begin_rejoin(&mut cluster, at);
        assert_is_back(&mut cluster, at, id);
        assert_eq!(timeline(&cluster, at), Some(original));
    }
    cluster.wait_for_voters(&[1, 2, 3]);
}

#[test]
fn a_removed_node_that_knows_the_lost_directory_does_not_stop_a_rejoined_one() {
    let mut cluster = grown_to_three();
    cluster.kill(1);
    cluster.join(&[2], &["--replace", "1"]);
    cluster.wait_for_voters(&[2, 3, 4]);
    cluster.set_member_flags(3, &["--join", &cluster.contacts(&[2])]);
    cluster.unlist(1);

    // The removed node must call before the other has caught up, which takes a few attempts.
    for _ in 0..4 {
        cluster.wipe(3);
        begin_rejoin(&mut cluster, 3);
        cluster.spawn(1);
        assert_is_back(&mut cluster, 3, 3);
        let output = cluster.latest_log(3);
        assert!(!output.contains(": restarting"), "{output}");
        cluster.kill(1);
    }
}

#[test]
fn a_second_cluster_without_client_writes_is_discarded_by_the_same_process() {
    let mut cluster = grown_to_three();
    let first = bootstrap_second_cluster(&mut cluster);
    assert!(!has_key(&cluster, 1, PRECIOUS));

    cluster.spawn(2);
    cluster.spawn(3);
    confirm_rejoin(&cluster, 1);
    wait_for("the first timeline", || (timeline(&cluster, 1)? == first).then_some(()));
    assert_is_back(&mut cluster, 1, 1);
}

#[test]
fn a_client_of_the_first_cluster_does_not_write_to_the_second() {
    let mut cluster = grown_to_three();
    let mut client = cluster.client_with_timeout(Duration::from_secs(5));
    client.put(b"before", b"").unwrap();

    bootstrap_second_cluster(&mut cluster);
    client.put(b"after", b"").unwrap_err();
    assert!(!has_key(&cluster, 1, b"after"));
}

/// Kills three machines, and gives them new addresses.
fn relocate_all(cluster: &mut Cluster) {
    for at in 1..=3 {
        cluster.kill(at);
        cluster.relocate(at);
    }
}

/// Starts three machines, and checks that they are one cluster with its data.
fn start_all(cluster: &mut Cluster) {
    (1..=3).for_each(|at| cluster.spawn(at));
    (1..=3).for_each(|at| assert_follows(cluster, at));
    assert!(has_key(cluster, 1, PRECIOUS));
}

#[test]
fn all_nodes_of_a_bootstrapped_cluster_move_repeatedly() {
    let mut cluster = bootstrapped_by_three();
    for _ in 0..3 {
        relocate_all(&mut cluster);
        let list = cluster.member_list_of([(1, 1), (2, 2), (3, 3)]);
        for at in 1..=3 {
            cluster.set_member_flags(at, &["--node-id", &at.to_string(), "--cluster", &list]);
        }
        start_all(&mut cluster);
    }
}

#[test]
fn all_nodes_of_a_grown_cluster_move_repeatedly() {
    let mut cluster = grown_to_three();
    for _ in 0..3 {
        relocate_all(&mut cluster);
        for at in [2, 3] {
            cluster.set_member_flags(at, &["--join", &cluster.contacts(&[1])]);
        }
        start_all(&mut cluster);
    }
}

#[test]
fn a_node_that_was_down_while_all_others_were_replaced_catches_up() {
    let mut cluster = bootstrapped_by_three();
    cluster.kill(1);

    for (old, contact, voters) in [(2, 3, [1, 3, 4]), (3, 4, [1, 4, 5])] {
        cluster.join(&[contact], &["--replace", &old.to_string()]);
        cluster.unlist(old);
        cluster.wait_for_voters(&voters);
        cluster.kill(old);
    }

    cluster.spawn(1);
    assert_is_back(&mut cluster, 1, 1);

    // The flag may also list the current members.
    cluster.kill(1);
    let list = cluster.member_list_of([(1, 1), (4, 4), (5, 5)]);
    cluster.set_member_flags(1, &["--node-id", "1", "--cluster", &list]);
    cluster.spawn(1);
    assert_is_back(&mut cluster, 1, 1);
}

/// Runs `body` in a network namespace that has only a loopback interface, by running the current
/// test again there.
fn in_network_namespace(body: fn()) {
    const MARKER: &str = "IN_NETWORK_NAMESPACE";
    if env::var_os(MARKER).is_some() {
        return body();
    }
    require(Need::NetworkNamespaces);

    let mut test = Command::new("unshare");
    test.args(["--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]);
    test.arg(env::current_exe().unwrap()).args(["--exact", thread::current().name().unwrap()]);

    let (code, out, err) = run(test.env(MARKER, "1"));
    assert!(code == Some(0) && out.contains(" 1 passed"), "{out}{err}");
}

#[test]
fn a_founder_that_listens_on_all_interfaces_grows() {
    in_network_namespace(grow_from_all_interfaces);
}

fn grow_from_all_interfaces() {
    let mut cluster = unstarted(1);
    let [raft, clients] = [cluster.raft_address(1), cluster.client_address(1)]
        .map(|address| address.replace("127.0.0.1", "0.0.0.0"));
    cluster.set_member_flags(1, &["--bind", &raft, "--client-bind", &clients, "--insecure"]);
    resolve(&cluster, 1, "--bootstrap");
    cluster.spawn(1);
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();

    for id in [2, 3] {
        let at = cluster.add(&["--join", &cluster.contacts(&[1])]);
        let raft_address = cluster.raft_address(at);
        let client_address = String::new();
        let add = MemberCommand::Add { id, raft_address, client_address, role: NewMember::Voter };
        cluster.client_of(1).change_members(add).unwrap();

        cluster.spawn(at);
        cluster.wait_for_voters(&(1..=id).collect::<Vec<_>>());
    }

    for is_restarted in [false, true] {
        if is_restarted {
            cluster.kill(1);
            cluster.spawn(1);
        }
        assert_is_back(&mut cluster, 1, 1);
        for at in 1..=3 {
            assert_follows(&cluster, at);
            let native = cluster.client_of(at).status(&cluster.client_address(at)).unwrap();
            let listed: MemberListResponse = etcd_client(&cluster, at)
                .call("/etcdserverpb.Cluster/MemberList", &MemberListRequest::default())
                .unwrap();
            let members = format!("{:?} {:?}", native.reply.members, listed.members);
            assert!(!members.contains("0.0.0.0"), "machine {at}: {members}");
        }
    }
}

#[test]
fn an_emptied_founder_waits_for_every_other_member() {
    let mut cluster = bootstrapped_by_three();
    cluster.kill(3);
    cluster.wipe(2);

    begin_rejoin(&mut cluster, 2);
    cluster.wait_for_log(2, "is waiting to rejoin");
    assert_eq!(cluster.ready_as(2), None);

    cluster.spawn(3);
    assert_is_back(&mut cluster, 2, 2);
}

#[test]
fn two_volumes_that_were_not_mounted_can_return() {
    for mut cluster in [bootstrapped_by_three, grown_to_three].into_iter().map(|start| start()) {
        let volume = |cluster: &Cluster, at| cluster.data_dir(at).with_extension("volume");
        for at in [2, 3] {
            cluster.kill(at);
            fs::rename(cluster.data_dir(at), volume(&cluster, at)).unwrap();
        }

        cluster.spawn(2);
        cluster.spawn(3);
        for at in [2, 3] {
            // Not even a mistaken confirmation locks the volumes out.
            confirm_rejoin(&cluster, at);
            cluster.wait_for_log(at, "is waiting to rejoin");
        }
        for at in [2, 3] {
            assert_eq!(cluster.ready_as(at), None);
            cluster.kill(at);
        }

        for at in [2, 3] {
            // A node that waits need not have created the directory.
            let _ = fs::remove_dir_all(cluster.data_dir(at));
            fs::rename(volume(&cluster, at), cluster.data_dir(at)).unwrap();
            cluster.spawn(at);
        }

        for at in [2, 3] {
            assert_is_back(&mut cluster, at, at as u64);
        }
    }
}

#[test]
fn a_node_waits_while_another_process_has_its_id() {
    let mut cluster = bootstrapped_by_three();
    let list = cluster.member_list_of([(1, 1), (2, 2), (3, 3)]);
    let address = cluster.raft_address(2);
    let twin = cluster.add(&["--node-id", "2", "--cluster", &list, "--advertise", &address]);

    // A confirmation would not help, so the node must not ask for one.
    cluster.spawn(twin);
    cluster.wait_for_log(twin, "another process runs with this node id");
    assert_eq!(cluster.ready_as(twin), None);
    cluster.kill(twin);

    // The others still accept the directory of the first process.
    cluster.kill(2);
    cluster.spawn(2);
    assert_is_back(&mut cluster, 2, 2);
}

#[test]
fn a_joiner_waits_for_any_of_its_contacts_and_restarts_without_them() {
    let mut cluster = unstarted(1);
    let absent = cluster.add(&[]);
    let joiner = cluster.join(&[absent, 1], &[]);

    // A founder on an empty directory listens for a while first, so the joiner is early.
    cluster.spawn(1);
    assert_eq!(cluster.wait_until_ready(joiner), 2);
    cluster.wait_for_voters(&[1, 2]);

    cluster.kill(1);
    cluster.kill(joiner);
    cluster.spawn(joiner);
    assert_eq!(cluster.wait_until_ready(joiner), 2);

    cluster.spawn(1);
    assert_follows(&cluster, joiner);
}

#[test]
fn a_joiner_stores_no_id_on_the_word_of_a_node_without_a_leader() {
    let mut cluster = grown_to_three();
    cluster.kill(2);
    cluster.kill(3);
    wait_for("node 1 to have no leader", || {
        let status = cluster.polling_client().status(&cluster.client_address(1)).ok()?;
        status.reply.node.leader.is_none().then_some(())
    });

    // A directory that stays empty shows that no file was there for a moment either.
    let joiner = cluster.join(&[1], &[]);
    cluster.wait_for_log(joiner, "no leader");
    assert_eq!(fs::read_dir(cluster.data_dir(joiner)).into_iter().flatten().count(), 0);

    cluster.spawn(2);
    assert_is_back(&mut cluster, joiner, 4);
}

/// The cluster that a machine has tried to join.
#[derive(Clone, Copy)]
enum Attempted {
    ThisCluster,
    AnotherCluster,
}

/// Returns a cluster whose node 3 is dead, and a machine with the files of an attempt to join as
/// node 4 that got no response.
fn with_unanswered_attempt(attempted: Attempted) -> (Cluster, usize) {
    let mut cluster = grown_to_three();
    let own = wait_for("a timeline", || timeline(&cluster, 1));
    let timeline = match attempted {
        Attempted::ThisCluster => own,
        Attempted::AnotherCluster => own ^ 1,
    };

    cluster.kill(3);
    let joiner = cluster.add(&["--join", &cluster.contacts(&[1, 2]), "--replace", "3"]);
    let dir = cluster.data_dir(joiner);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("joined"), "4\n").unwrap();
    fs::write(dir.join("identity"), format!("timeline {timeline:x}\n")).unwrap();
    (cluster, joiner)
}

/// Records the machine as node 4, which replaces node 3.
fn commit_replacement(cluster: &Cluster, joiner: usize) {
    let add = MemberCommand::Add {
        id: 4,
        raft_address: cluster.raft_address(joiner),
        client_address: cluster.client_address(joiner),
        role: NewMember::ReplacementOf(3),
    };
    cluster.client_of(1).change_members(add).unwrap();

    wait_for("the record of node 4", || {
        let has_it = |at| Some(cluster.client_of(at).membership().ok()?.reply.learners == [4]);
        (has_it(1)? && has_it(2)?).then_some(())
    });
}

#[test]
fn a_rejected_attempt_to_join_does_not_forget_an_earlier_one_that_commits_later() {
    let (mut cluster, joiner) = with_unanswered_attempt(Attempted::ThisCluster);
    let contacts = cluster.contacts(&[1, 2]);
    cluster.set_member_flags(joiner, &["--join", &contacts, "--replace", "9"]);
    cluster.spawn(joiner);
    cluster.wait_for_log(joiner, "node 9 is not a voter");
    cluster.kill(joiner);

    commit_replacement(&cluster, joiner);
    // A node that had lost its data would wait for node 3.
    cluster.set_member_flags(joiner, &["--join", &contacts, "--replace", "3"]);
    cluster.spawn(joiner);
    assert_is_back(&mut cluster, joiner, 4);
    cluster.wait_for_voters(&[1, 2, 4]);
}

#[test]
fn an_attempt_through_a_client_port_stores_the_timeline_too() {
    let mut cluster = bootstrap(1, &[]);
    let timeline = wait_for("a timeline", || timeline(&cluster, 1));

    let contact = cluster.client_address(1);
    let joiner = cluster.add(&["--join", &contact, "--replace", "9"]);
    cluster.spawn(joiner);
    cluster.wait_for_log(joiner, "node 9 is not a voter");

    let marks = fs::read_to_string(cluster.data_dir(joiner).join("identity")).unwrap();
    assert!(marks.contains(&format!("timeline {timeline:x}")), "{marks}");
}

#[test]
fn an_attempt_to_join_another_cluster_does_not_show_that_a_member_is_new() {
    let (mut cluster, joiner) = with_unanswered_attempt(Attempted::AnotherCluster);
    commit_replacement(&cluster, joiner);
    begin_rejoin(&mut cluster, joiner);
    cluster.wait_for_log(joiner, "rejoining requires a response from every other member");
}

#[test]
fn concurrent_joins_all_succeed() {
    let mut cluster = bootstrapped_by_three();
    let joiners = [1, 2, 3, 1].map(|contact| cluster.join(&[contact], &[]));
    let ids = BTreeSet::from(joiners.map(|at| cluster.wait_until_ready(at)));
    assert_eq!(ids.len(), joiners.len(), "{ids:?}");
    cluster.wait_for_voters(&[1, 2, 3].into_iter().chain(ids).collect::<Vec<_>>());
}

#[test]
fn a_replacement_that_was_given_up_is_removed_and_never_votes() {
    let mut cluster = bootstrapped_by_three();
    cluster.kill(2);

    // This is what a node with `--replace 2` leaves behind if it is killed before it has caught up.
    let raft_address = free_address();
    let client_address = free_address();
    let role = NewMember::ReplacementOf(2);
    let add = MemberCommand::Add { id: 4, raft_address, client_address, role };
    cluster.client_of(1).change_members(add).unwrap();
    wait_for("a learner", || {
        (cluster.polling_client().membership().ok()?.reply.learners == [4]).then_some(())
    });

    let second = cluster.join(&[1, 3], &["--replace", "2"]);
    assert_eq!(cluster.wait_until_ready(second), 5);
    cluster.wait_for_voters(&[1, 3, 5]);
    wait_for("its id to be retired", || {
        cluster.polling_client().membership().ok()?.reply.records.is_removed(4).then_some(())
    });
}

#[test]
fn a_host_name_identifies_a_member_at_a_new_address_on_an_empty_directory() {
    let mut cluster = unstarted(1);
    cluster.set_member_flags(1, &["--node-id", "kv-0"]);
    cluster.spawn(1);
    assert_eq!(cluster.wait_until_ready(1), 1);
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();

    // The IDs follow the names, not the order in which the nodes join.
    let [_, pod] = [("kv-2", 3), ("kv-1.kv.svc", 2)].map(|(name, id)| {
        let at = cluster.join(&[1], &["--node-id", name]);
        assert_eq!(cluster.wait_until_ready(at), id);
        at
    });
    cluster.wait_for_voters(&[1, 2, 3]);

    cluster.wipe(pod);
    cluster.relocate(pod);
    begin_rejoin(&mut cluster, pod);
    assert_is_back(&mut cluster, pod, 2);
    cluster.wait_for_voters(&[1, 2, 3]);
}

/// Checks that the first attempts at a lease and at a transaction succeed.
fn assert_serves_everything(cluster: &Cluster) {
    // `Cluster::kv` would wait for the feature level.
    let kv = Kv::with_options(cluster.running_endpoints(), Options { timeout: TIMEOUT }).unwrap();
    kv.lease(Duration::from_mins(1)).unwrap();
    _ = kv.txn().if_missing("key").put("key", "value").commit().unwrap();
    assert!(kv.get("key").unwrap().is_some());
}

#[test]
fn two_initial_members_serve_everything_and_remove_a_third_that_failed_in_the_bootstrap() {
    let mut cluster = unstarted(3);
    bootstrap_only(&mut cluster, &[1, 2]);
    assert_serves_everything(&cluster);

    let mut client = cluster.client();
    client.change_members(MemberCommand::Remove { id: 3 }).unwrap();
    assert!(client.membership().unwrap().reply.records.is_removed(3));
    cluster.wait_for_voters(&[1, 2]);
}

#[test]
fn a_single_node_grants_a_lease_immediately_after_its_start() {
    let mut native = unstarted(1);
    native.spawn(1);
    assert_serves_everything(&native);

    let mut etcd = unstarted(1);
    etcd.restart(1);
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let granted = etcd_client(&etcd, 1).call("/etcdserverpb.Lease/LeaseGrant", &grant);
    assert_eq!(granted.map(|lease: LeaseGrantResponse| lease.ttl), Ok(60));
}
