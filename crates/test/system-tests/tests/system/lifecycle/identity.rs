//! A node never guesses which cluster it belongs to. `raft-lifecycle` simulates the rules; these
//! tests show that real nodes apply them.

use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use etcd_messages::{MemberListRequest, MemberListResponse};
use kv_testkit::http::get;
use kv_testkit::programs::server;
use kv_testkit::{Cluster, free_address, run, wait_for};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::lifecycle::fixtures::{
    AWAITS_CONFIRMATION, AWAITS_FOUNDERS, PRECIOUS, assert_follows, assert_is_back, begin_rejoin,
    bootstrap, bootstrap_second_cluster, bootstrapped_by_three, confirm_rejoin, etcd_client,
    grown_to_three, has_key, resolve, timeline, unstarted, wait_until_leads,
};

const STRAY: &[u8] = b"written to the second cluster";

/// Returns machines with the chart's command line, of which the first three are founders.
fn pods(count: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(count);
    let list = cluster.member_list_of([(1, 1), (2, 2), (3, 3)]);
    for at in 1..=count {
        let name = format!("kv-{}", at - 1);
        cluster.set_member_flags(at, &["--node-id", &name, "--name", &name, "--cluster", &list]);
    }
    cluster
}

/// Starts the first `count` machines, and writes [`PRECIOUS`] to all of them.
fn install(cluster: &mut Cluster, count: usize) {
    (1..=count).for_each(|at| cluster.spawn(at));
    cluster.wait_for_voters(&(1..=count as u64).collect::<Vec<_>>());
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();

    // A member's name is recorded shortly after it has joined, and tells it from a stranger.
    for at in 1..=count {
        assert_follows(cluster, at);
        let mut client = etcd_client(cluster, at);
        wait_for("the names of the members", || {
            let request = MemberListRequest { linearizable: true };
            let list: MemberListResponse =
                client.call("/etcdserverpb.Cluster/MemberList", &request).ok()?;
            list.members.iter().all(|it| it.name.starts_with("kv-")).then_some(())
        });
    }
}

/// Waits until a machine is live, is not ready, and gives this reason.
fn assert_waits(cluster: &mut Cluster, at: usize, reason: &str) {
    cluster.wait_for_log(at, reason);
    let address = cluster.client_address(at);
    assert_eq!(get(&address, "/livez").0, 200);
    wait_for("the reason in /readyz", || {
        let (status, text) = get(&address, "/readyz");
        assert_eq!(status, 503, "{text}");
        text.contains(reason).then_some(())
    });
    assert_eq!(cluster.exit_status(at), None);
}

fn offline(command: &str, more: &[&str]) -> String {
    let (code, out, err) = run(server().arg(command).args(more));
    assert_eq!(code, Some(0), "{err}");
    out
}

fn save_backup(cluster: &Cluster) -> String {
    let backup = cluster.data_dir(1).with_extension("backup");
    let pieces = cluster.client_of(1).backup(kv_client::BackupOptions::default()).unwrap();
    let bytes: Vec<u8> = pieces.flat_map(|piece| piece.unwrap().bytes.to_vec()).collect();
    fs::write(&backup, bytes).unwrap();
    backup.to_str().unwrap().to_owned()
}

/// Restores a machine as one of three members, and returns its flags.
fn restore(cluster: &Cluster, at: usize, backup: &str) -> [String; 4] {
    let list = cluster.member_list_of([(1, 1), (2, 2), (3, 3)]);
    let dir = cluster.data_dir(at);
    let place = ["--node-id", &at.to_string(), "--cluster", &list];
    let files = ["--snapshot", backup, "--data-dir", dir.to_str().unwrap()];
    offline("restore", &[place, files].concat());
    place.map(str::to_owned)
}

fn copy_data(cluster: &Cluster, from: usize, to: usize) {
    let copied =
        Command::new("cp").arg("-a").args([from, to].map(|at| cluster.data_dir(at))).status();
    assert!(copied.unwrap().success());
}

#[test]
fn a_leftover_pod_does_not_stop_the_next_installation() {
    let mut cluster = pods(4);
    install(&mut cluster, 4);
    cluster.kill(4);
    (1..=3).for_each(|at| cluster.wipe(at));
    install(&mut cluster, 3);

    cluster.spawn(4);
    cluster.unlist(4);
    for at in 1..=3 {
        cluster.wait_for_log(at, "come from different bootstraps");
    }

    // A founder asks its caller within a few heartbeats, and must not stop on the response.
    thread::sleep(Duration::from_secs(1));
    for id in [1, 2, 3, 1, 2, 3] {
        assert_is_back(&mut cluster, id, id as u64);
    }
    assert_eq!(cluster.exit_status(4), None);
}

#[test]
fn an_empty_node_with_another_name_is_not_the_member_at_its_address() {
    let mut cluster = pods(3);
    install(&mut cluster, 3);

    let flags = cluster.member_flags(3);
    let volume = cluster.data_dir(3).with_extension("real");
    cluster.kill(3);
    fs::rename(cluster.data_dir(3), &volume).unwrap();
    cluster.set_member_flags(3, &["--node-id", "3", "--name", "unrelated"]);
    cluster.spawn(3);
    assert!(!has_key(&cluster, 3, PRECIOUS));

    cluster.wipe(3);
    fs::rename(&volume, cluster.data_dir(3)).unwrap();
    cluster.set_member_flags(3, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn(3);
    assert_is_back(&mut cluster, 3, 3);
}

#[test]
fn a_node_that_cannot_compare_a_claim_waits_and_stores_nothing() {
    let mut cluster = grown_to_three();
    cluster.wipe(1);
    // The record of the member has no name.
    cluster.set_member_flags(1, &["--name", "new"]);
    cluster.spawn(1);

    assert_waits(&mut cluster, 1, "cannot tell whether it is that member");
    assert!(cluster.latest_log(1).contains("--separate"));
    let files =
        fs::read_dir(cluster.data_dir(1)).unwrap().map(|it| it.unwrap().metadata().unwrap());
    assert_eq!(files.map(|it| it.len()).sum::<u64>(), 0);

    resolve(&cluster, 1, "--rejoin");
    assert_is_back(&mut cluster, 1, 1);
}

#[test]
fn wiped_former_founders_bootstrap_nothing_even_when_the_cluster_is_down() {
    let mut cluster = bootstrapped_by_three();
    for (old, voters) in [(2, [1, 3, 4]), (3, [1, 4, 5])] {
        cluster.join(&[1], &["--replace", &old.to_string()]);
        cluster.unlist(old);
        cluster.wait_for_voters(&voters);
        cluster.wipe(old);
    }

    for at in [2, 3] {
        cluster.spawn(at);
        assert_waits(&mut cluster, at, "does not list this node as a member");
    }

    (1..=5).for_each(|at| cluster.kill(at));
    for at in [2, 3] {
        cluster.spawn(at);
        assert_waits(&mut cluster, at, "has shown that this node was a member");
        assert!(cluster.latest_log(at).contains(&cluster.raft_address(1)));
    }

    for at in [2, 3] {
        resolve(&cluster, at, "--separate");
    }

    // They are new now, and a majority of the initial members.
    (2..=3).for_each(|at| assert_waits(&mut cluster, at, AWAITS_FOUNDERS));
    cluster.wipe(1);
    cluster.spawn(1);
    assert!(!has_key(&cluster, 2, PRECIOUS));
}

#[test]
fn waiting_nodes_forget_a_member_that_is_gone_when_they_are_told_to() {
    let mut cluster = bootstrapped_by_three();
    (1..=3).for_each(|at| cluster.kill(at));

    cluster.spawn(3);
    for at in [1, 2] {
        cluster.wipe(at);
        begin_rejoin(&mut cluster, at);
        assert_waits(&mut cluster, at, "rejoining requires a response from every other member");
    }

    cluster.kill(3);
    for at in [1, 2] {
        resolve(&cluster, at, "--separate");
    }

    cluster.wipe(3);
    cluster.spawn(3);
    assert!(!has_key(&cluster, 1, PRECIOUS));
}

#[test]
fn a_node_does_not_lock_out_its_volume_for_a_rejoin_that_cannot_finish() {
    let mut cluster = bootstrapped_by_three();
    (1..=3).for_each(|at| assert_follows(&cluster, at));
    (1..=3).for_each(|at| cluster.kill(at));
    assert_waits_for_its_volume(&mut cluster, 2, 3);
}

/// Starts three stopped machines, of which one lacks its volume and one is recovering.
fn assert_waits_for_its_volume(cluster: &mut Cluster, at: usize, recovering: usize) {
    // Without the end of its log, a node is recovering, as it is while it copies a snapshot.
    let log = cluster.data_dir(recovering).join("00000001.raft");
    fs::File::options().write(true).open(log).unwrap().set_len(1536).unwrap();
    let volume = cluster.data_dir(at).with_extension("real");
    fs::rename(cluster.data_dir(at), &volume).unwrap();

    (1..=3).for_each(|at| cluster.spawn(at));
    confirm_rejoin(cluster, at);
    assert_waits(cluster, at, "rejoining requires a leader");

    cluster.wipe(at);
    fs::rename(&volume, cluster.data_dir(at)).unwrap();
    cluster.spawn(at);
    assert_is_back(cluster, at, at as u64);
}

#[test]
fn one_of_two_voters_does_not_rejoin_beside_a_learner_that_prevents_an_election() {
    let mut cluster = bootstrap(2, &[]);
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    let learner = cluster.join(&[1], &["--learner"]);
    (1..=3).for_each(|at| assert_follows(&cluster, at));
    (1..=3).for_each(|at| cluster.kill(at));
    assert_waits_for_its_volume(&mut cluster, 2, learner);
}

#[test]
fn one_of_two_voters_does_not_rejoin_beside_a_member_that_has_never_started() {
    let mut cluster = bootstrap(2, &[]);
    let mut client = cluster.client_of(1);
    client.put(PRECIOUS, b"").unwrap();

    let raft_address = free_address();
    let client_address = String::new();
    let role = kv_proto::NewMember::Voter;
    let add = kv_proto::MemberCommand::Add { id: 3, raft_address, client_address, role };
    client.change_members(add).unwrap();
    wait_for("the learner", || (client.membership().ok()?.reply.learners == [3]).then_some(()));
    (1..=2).for_each(|at| assert_follows(&cluster, at));

    cluster.kill(2);
    let volume = cluster.data_dir(2).with_extension("real");
    fs::rename(cluster.data_dir(2), &volume).unwrap();
    begin_rejoin(&mut cluster, 2);
    assert_waits(&mut cluster, 2, "rejoining requires a leader");

    cluster.wipe(2);
    fs::rename(&volume, cluster.data_dir(2)).unwrap();
    cluster.spawn(2);
    assert_is_back(&mut cluster, 2, 2);
}

#[test]
fn an_emptied_majority_waits_for_the_last_founder() {
    let mut cluster = pods(3);
    install(&mut cluster, 3);
    cluster.kill(1);
    for at in [2, 3] {
        cluster.wipe(at);
    }

    for at in [2, 3] {
        cluster.spawn(at);
        assert_waits(&mut cluster, at, AWAITS_FOUNDERS);
    }

    cluster.spawn(1);
    for at in [2, 3] {
        assert_waits(&mut cluster, at, AWAITS_CONFIRMATION);
    }

    // The documented way out needs no other flags, and no restart of the waiting pods.
    cluster.kill(1);
    offline("recover", &["--yes", "--data-dir", cluster.data_dir(1).to_str().unwrap()]);
    cluster.spawn(1);
    cluster.wait_for_voters(&[1, 2, 3]);
    for at in 1..=3 {
        cluster.kill(at);
        cluster.spawn(at);
        assert_is_back(&mut cluster, at, at as u64);
    }
}

#[test]
fn emptied_founders_find_a_recovered_pod_that_their_flags_do_not_list() {
    let mut cluster = pods(4);
    install(&mut cluster, 4);
    cluster.kill(4);
    (1..=3).for_each(|at| cluster.wipe(at));
    offline("recover", &["--yes", "--data-dir", cluster.data_dir(4).to_str().unwrap()]);
    cluster.spawn(4);

    for at in 1..=3 {
        cluster.spawn(at);
        assert_is_back(&mut cluster, at, at as u64);
    }
}

#[test]
fn one_restored_founder_is_enough_and_the_empty_ones_elect_none_of_themselves() {
    let mut cluster = pods(3);
    install(&mut cluster, 3);
    let backup = save_backup(&cluster);

    (1..=3).for_each(|at| cluster.wipe(at));
    restore(&cluster, 2, &backup);
    // Node 3 was in the middle of a rejoin when its cluster was lost.
    fs::create_dir_all(cluster.data_dir(3)).unwrap();
    fs::write(cluster.data_dir(3).join("rejoining"), "").unwrap();

    (1..=3).for_each(|at| cluster.spawn(at));
    (1..=3).for_each(|at| assert_is_back(&mut cluster, at, at as u64));
}

#[test]
fn empty_members_do_not_make_a_majority_for_an_old_backup_without_a_confirmation() {
    let mut cluster = pods(3);
    install(&mut cluster, 3);
    let backup = save_backup(&cluster);
    (1..=3).for_each(|at| cluster.wipe(at));
    restore(&cluster, 2, &backup);

    (1..=3).for_each(|at| cluster.spawn(at));
    for at in [1, 3] {
        assert_waits(&mut cluster, at, "no majority of the members has");
    }

    crate::lifecycle::fixtures::resolve(&cluster, 1, "--rejoin");
    (1..=3).for_each(|at| assert_is_back(&mut cluster, at, at as u64));
}

#[test]
fn a_node_that_waits_to_rejoin_becomes_a_member_of_a_restored_cluster() {
    let mut cluster = grown_to_three();
    let backup = save_backup(&cluster);
    for at in [2, 3] {
        cluster.wipe(at);
    }
    begin_rejoin(&mut cluster, 3);
    assert_waits(&mut cluster, 3, "rejoining requires a response");

    cluster.wipe(1);
    for at in [1, 2] {
        let flags = restore(&cluster, at, &backup);
        cluster.set_member_flags(at, &flags.each_ref().map(String::as_str));
        cluster.spawn(at);
    }

    assert_is_back(&mut cluster, 3, 3);
}

#[test]
fn a_majority_of_the_initial_members_waits_for_the_last_one_and_names_it() {
    let mut cluster = unstarted(3);
    cluster.spawn(1);
    cluster.spawn(3);

    let reason = format!("{AWAITS_FOUNDERS}, but n2 at {} did not", cluster.raft_address(2));
    for at in [1, 3] {
        assert_waits(&mut cluster, at, &reason);
        assert!(!cluster.data_dir(at).join("meta").exists());
    }

    cluster.spawn(2);
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    assert_is_back(&mut cluster, 3, 3);
}

/// Returns a grown cluster whose founder has bootstrapped a twin with a write, and is suspended.
fn with_suspended_twin() -> Cluster {
    let mut cluster = grown_to_three();
    bootstrap_second_cluster(&mut cluster);
    cluster.client_of(1).put(STRAY, b"").unwrap();

    cluster.spawn(2);
    cluster.spawn(3);
    assert_waits(&mut cluster, 1, "this node is suspended");

    cluster.kill(1);
    cluster.spawn(1);
    assert_waits(&mut cluster, 1, "this node is suspended");
    cluster
}

#[test]
fn a_twin_with_client_data_is_suspended_until_it_is_told_to_rejoin() {
    let mut cluster = with_suspended_twin();
    resolve(&cluster, 1, "--rejoin");
    assert_is_back(&mut cluster, 1, 1);
    assert!(!has_key(&cluster, 1, STRAY));

    // The files that the node has set aside are a usable data directory.
    let other = cluster.add(&[]);
    fs::rename(cluster.data_dir(1).join("before-rejoin-1"), cluster.data_dir(other)).unwrap();
    resolve(&cluster, other, "--separate");
    cluster.spawn(other);
    assert!(has_key(&cluster, other, STRAY));
}

#[test]
fn a_suspended_original_gives_the_facts_and_can_be_recovered() {
    let mut cluster = bootstrapped_by_three();
    (1..=3).for_each(|at| cluster.kill(at));
    let volume = cluster.data_dir(1).with_extension("real");
    fs::rename(cluster.data_dir(1), &volume).unwrap();

    // All nodes start without their volumes, and then only the first volume returns.
    (2..=3).for_each(|at| cluster.wipe(at));
    (1..=3).for_each(|at| cluster.spawn(at));
    (1..=3).for_each(|at| assert_follows(&cluster, at));
    cluster.kill(1);
    cluster.wipe(1);
    fs::rename(&volume, cluster.data_dir(1)).unwrap();
    cluster.spawn(1);
    assert_waits(&mut cluster, 1, "this node is suspended");

    let (_, said) = get(&cluster.client_address(1), "/readyz");
    let parts = ["cannot tell", "The node at", "log ends at", "back up", "--separate", "--rejoin"];
    let positions = parts.map(|part| said.find(part));
    assert!(positions[0].is_some() && positions.is_sorted(), "{said}");

    (1..=3).for_each(|at| cluster.kill(at));
    offline("recover", &["--yes", "--data-dir", cluster.data_dir(1).to_str().unwrap()]);
    cluster.spawn(1);
    assert!(has_key(&cluster, 1, PRECIOUS));
}

#[test]
fn a_twin_that_is_told_to_stay_separate_serves_its_data() {
    let mut cluster = with_suspended_twin();
    resolve(&cluster, 1, "--separate");
    assert!(has_key(&cluster, 1, STRAY));

    cluster.kill(1);
    cluster.spawn(1);
    cluster.wait_for_log(1, "come from different bootstraps");
    assert!(has_key(&cluster, 1, STRAY) && has_key(&cluster, 2, PRECIOUS));

    let (code, _, said) = run(server().arg("resolve").arg(cluster.data_dir(2)).arg("--rejoin"));
    assert!(code == Some(1) && said.contains("nothing to resolve"), "{said}");
}

#[test]
fn the_settings_in_its_own_flags_are_no_client_data() {
    let mut cluster = grown_to_three();
    cluster.set_member_flags(1, &["--set", "max-txn-ops=256"]);
    let first = bootstrap_second_cluster(&mut cluster);
    cluster.wait_for_log(1, "ready to serve client requests");

    cluster.spawn(2);
    cluster.spawn(3);
    confirm_rejoin(&cluster, 1);
    wait_for("the first timeline", || (timeline(&cluster, 1)? == first).then_some(()));
}

#[test]
fn a_learner_that_never_ran_blocks_no_rejoin() {
    let mut cluster = bootstrapped_by_three();
    let raft_address = free_address();
    let client_address = String::new();
    let role = kv_proto::NewMember::Learner;
    let add = kv_proto::MemberCommand::Add { id: 4, raft_address, client_address, role };
    cluster.client_of(1).change_members(add).unwrap();
    (1..=3).for_each(|at| assert_follows(&cluster, at));

    cluster.wipe(3);
    begin_rejoin(&mut cluster, 3);
    assert_is_back(&mut cluster, 3, 3);
}

#[test]
fn a_copy_of_a_grown_cluster_with_its_own_addresses_never_calls_the_original() {
    let mut cluster = grown_to_three();
    let copies = [1, 2, 3].map(|at| {
        cluster.kill(at);
        let copy = cluster.add(&[]);
        copy_data(&cluster, at, copy);
        copy
    });

    // The ports of the original accept connections, so they would show any call.
    let listen = |at| std::net::TcpListener::bind(cluster.raft_address(at)).unwrap();
    let originals = [1, 2, 3].map(listen);

    let list = cluster.member_list_of((1..).zip(copies));
    for (id, at) in (1..).zip(copies) {
        cluster.set_member_flags(at, &["--node-id", &format!("{id}"), "--cluster", &list]);
    }

    // One node is alone for a while, and tries every address that it has.
    for _ in 0..2 {
        for at in copies {
            cluster.restart(at);
        }
        for (id, at) in (1..).zip(copies) {
            assert_is_back(&mut cluster, at, id);
        }
        for at in &copies {
            cluster.kill(*at);
        }
    }

    for original in originals {
        original.set_nonblocking(true).unwrap();
        assert_eq!(original.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}

#[test]
fn a_clone_at_another_address_does_not_displace_a_running_member() {
    let mut cluster = grown_to_three();
    cluster.kill(3);
    let clone = cluster.add(&["--join", &cluster.contacts(&[1])]);
    copy_data(&cluster, 3, clone);

    cluster.spawn(3);
    wait_until_leads(&cluster, 3);
    (1..=2).for_each(|at| assert_follows(&cluster, at));

    cluster.spawn(clone);
    cluster.unlist(clone);
    cluster.wait_for_log(clone, "two processes are running as n3");

    cluster.kill(2);
    assert_follows(&cluster, 3);
    let status = cluster.polling_client().status(&cluster.client_address(1)).unwrap().reply;
    assert_eq!(status.members[2].raft_address, cluster.raft_address(3));
}

#[test]
fn copies_of_the_founders_do_not_call_the_pods_that_they_do_not_list() {
    let mut cluster = pods(5);
    install(&mut cluster, 4);
    (1..=4).for_each(|at| cluster.kill(at));

    let original = std::net::TcpListener::bind(cluster.raft_address(4)).unwrap();
    (1..=3).for_each(|at| cluster.relocate(at));
    let list = cluster.member_list_of([(1, 1), (2, 2), (3, 3)]);

    for _ in 0..2 {
        for at in 1..=3 {
            let name = format!("kv-{}", at - 1);
            cluster
                .set_member_flags(at, &["--node-id", &name, "--name", &name, "--cluster", &list]);
            cluster.spawn(at);
        }
        cluster.unlist(4);
        (1..=3).for_each(|at| assert_follows(&cluster, at));

        // A new pod would take the addresses from the records.
        cluster.set_member_flags(5, &["--node-id", "kv-4", "--cluster", &list]);
        cluster.spawn(5);
        cluster.wait_for_log(5, "it has no address for n4");
        for at in [1, 2, 3, 5] {
            cluster.kill(at);
        }
    }

    original.set_nonblocking(true).unwrap();
    assert_eq!(original.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);

    drop(original);
    (1..=3).for_each(|at| cluster.spawn(at));
    cluster.set_member_flags(5, &["--join", &cluster.contacts(&[1]), "--replace", "4"]);
    cluster.spawn(5);
    cluster.wait_for_voters(&[1, 2, 3, 5]);
}

#[test]
fn an_emptied_sole_founder_waits_beside_a_recovered_member_until_it_is_told_to_join() {
    let mut cluster = grown_to_three();
    (1..=3).for_each(|at| cluster.kill(at));
    cluster.wipe(1);
    offline("recover", &["--yes", "--data-dir", cluster.data_dir(2).to_str().unwrap()]);
    cluster.restart(2);

    cluster.spawn(1);
    assert_waits(&mut cluster, 1, "cannot tell whether it is that member");

    let wrong = cluster.data_dir(1).join("data");
    let (code, _, said) = run(server().arg("resolve").arg(&wrong).arg("--rejoin"));
    assert!(code == Some(1) && said.contains("no node is waiting") && !wrong.exists(), "{said}");

    resolve(&cluster, 1, "--rejoin");
    assert_is_back(&mut cluster, 1, 1);
}

#[test]
fn members_that_return_after_a_recovery_are_suspended_until_the_operator_decides() {
    let mut cluster = bootstrapped_by_three();
    (1..=3).for_each(|at| assert_follows(&cluster, at));

    // A leader has met both other members.
    wait_until_leads(&cluster, 1);
    cluster.wait_until_equal();
    cluster.kill(1);
    cluster.client().put(STRAY, b"").unwrap();
    cluster.kill_all();

    offline("recover", &["--yes", "--data-dir", cluster.data_dir(1).to_str().unwrap()]);
    (1..=3).for_each(|at| cluster.spawn(at));
    (2..=3).for_each(|at| assert_waits(&mut cluster, at, "This node has later writes"));

    resolve(&cluster, 2, "--rejoin");
    wait_for("the recovered data", || {
        let joined = timeline(&cluster, 2)?;
        (Some(joined) == timeline(&cluster, 1)).then_some(())
    });
    assert!(cluster.data_dir(2).join("before-rejoin-1/meta").exists());
    assert!(!cluster.data_dir(2).join("superseded-by").exists());

    resolve(&cluster, 3, "--separate");
    let old = wait_for("the old data", || timeline(&cluster, 3));
    assert_ne!(Some(old), timeline(&cluster, 1));
}

#[test]
fn a_cluster_whose_members_are_emptied_in_turn_bootstraps_again_only_when_it_is_told_to() {
    let mut cluster = pods(3);
    install(&mut cluster, 3);
    (1..=2).for_each(|at| cluster.wipe(at));
    (1..=2).for_each(|at| cluster.spawn(at));
    (1..=2).for_each(|at| assert_waits(&mut cluster, at, AWAITS_CONFIRMATION));

    (1..=2).for_each(|at| cluster.kill(at));
    cluster.wipe(3);
    (1..=3).for_each(|at| cluster.spawn(at));
    (1..=2).for_each(|at| assert_waits(&mut cluster, at, "has shown that this node was a member"));
    assert_waits(&mut cluster, 3, "knows that a cluster exists, but lacks its data");

    (1..=2).for_each(|at| resolve(&cluster, at, "--separate"));
    cluster.wait_for_voters(&[1, 2, 3]);
    assert!(!has_key(&cluster, cluster.leader(), PRECIOUS));
}

#[test]
fn with_auto_rejoin_a_cluster_whose_members_are_emptied_in_turn_bootstraps_again() {
    let mut cluster = pods(3).with_flags(&["--auto-rejoin"]);
    install(&mut cluster, 3);
    (1..=2).for_each(|at| cluster.wipe(at));
    (1..=2).for_each(|at| cluster.spawn(at));
    (1..=2).for_each(|at| assert_waits(&mut cluster, at, "is waiting to rejoin"));

    // The member list outlives a restart.
    cluster.kill(1);
    cluster.wipe(3);
    cluster.spawn(1);
    cluster.spawn(3);
    cluster.wait_for_voters(&[1, 2, 3]);
    assert!(!has_key(&cluster, cluster.leader(), PRECIOUS));
}

#[test]
fn founders_that_have_missed_a_recovered_pod_report_it() {
    let mut cluster = pods(4);
    install(&mut cluster, 4);
    cluster.kill(4);
    (1..=3).for_each(|at| cluster.wipe(at));
    offline("recover", &["--yes", "--data-dir", cluster.data_dir(4).to_str().unwrap()]);

    install(&mut cluster, 3);
    cluster.spawn(4);

    let metric = format!("kv_foreign_node{{peer=\"4\",address=\"{}\"}}", cluster.raft_address(4));
    let is_reported = || get(&cluster.client_address(1), "/metrics").1.contains(&metric);
    wait_for("the report", || is_reported().then_some(()));
}

#[test]
fn a_waiting_node_resumes_from_a_directory_that_is_moved_back_but_not_from_one_being_copied() {
    let mut cluster = bootstrapped_by_three();
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    (1..=3).for_each(|at| assert_follows(&cluster, at));
    (2..=3).for_each(|at| cluster.kill(at));

    let data = cluster.data_dir(2);
    let aside = cluster.data_dir(2).with_extension("aside");
    fs::rename(&data, &aside).unwrap();
    cluster.spawn(2);
    assert_waits(&mut cluster, 2, AWAITS_CONFIRMATION);

    fs::copy(aside.join("meta"), data.join("meta")).unwrap();
    assert_waits(&mut cluster, 2, "may be incomplete");

    cluster.wipe(2);
    cluster.spawn(2);
    assert_waits(&mut cluster, 2, AWAITS_CONFIRMATION);
    assert!(data.join("identity").exists());
    // As atomic as a mount: the node may create a missing directory at any moment.
    renameat_with(CWD, &aside, CWD, &data, RenameFlags::EXCHANGE).unwrap();
    assert_follows(&cluster, 2);
}

#[test]
fn an_emptied_node_does_not_prefer_a_recovered_copy_to_its_own_cluster() {
    let mut cluster = pods(4);
    install(&mut cluster, 3);

    (1..=3).for_each(|at| cluster.kill(at));
    copy_data(&cluster, 1, 4);
    offline("recover", &["--yes", "--data-dir", cluster.data_dir(4).to_str().unwrap()]);

    // The copy has an address of its own, and still lists the others.
    let list = cluster.member_list_of([(1, 4), (2, 2), (3, 3)]);
    cluster.set_member_flags(4, &["--node-id", "kv-0", "--cluster", &list]);
    cluster.wipe(3);
    for at in [1, 4] {
        cluster.spawn(at);
    }
    cluster.wait_until_ready(4);
    cluster.unlist(4);
    wait_for("node 1", || cluster.client_of(1).status(&cluster.client_address(1)).ok());

    cluster.spawn(3);
    assert_waits(&mut cluster, 3, "belong to different clusters");

    cluster.kill(4);
    cluster.spawn(2);
    confirm_rejoin(&cluster, 3);
    assert_is_back(&mut cluster, 3, 3);
}
