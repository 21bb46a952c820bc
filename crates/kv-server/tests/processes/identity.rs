//! A node never guesses which cluster it belongs to. `raft-lifecycle` simulates the rules; these
//! tests show that real nodes apply them.

use std::fs;
use std::process::Command;

use kv_gateway::etcd::messages::{MemberListRequest, MemberListResponse};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::http::get;
use crate::life_cycle::{
    PRECIOUS, assert_is_back, etcd_client, found_second_cluster, founded_by_three, grown_to_three,
    has_key, timeline,
};
use crate::machines::{Machines, free_address};
use crate::node::{run, server, wait_for};

const STRAY: &[u8] = b"written to the second cluster";

/// Returns machines with the chart's command line, of which the first three are founders.
fn pods(count: usize) -> Machines {
    let mut machines = Machines::unstarted(count, &["--bootstrap=all"]);
    let list = machines.list([(1, 1), (2, 2), (3, 3)]);
    for at in 1..=count {
        let name = format!("kv-{}", at - 1);
        machines.set_flags(at, &["--node-id", &name, "--name", &name, "--cluster", &list]);
    }
    machines
}

/// Starts the first `count` machines, and writes [`PRECIOUS`] to all of them.
fn install(machines: &mut Machines, count: usize) {
    (1..=count).for_each(|at| machines.start(at));
    machines.wait_for_voters(&(1..=count as u64).collect::<Vec<_>>());
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    // A member's name is recorded shortly after it has joined, and tells it from a stranger.
    for at in 1..=count {
        machines.assert_follows(at);
        let mut client = etcd_client(machines, at);
        wait_for("the names of the members", || {
            let request = MemberListRequest { linearizable: true };
            let list: MemberListResponse =
                client.call("/etcdserverpb.Cluster/MemberList", &request).ok()?;
            list.members.iter().all(|it| it.name.starts_with("kv-")).then_some(())
        });
    }
}

/// Waits until a machine is live, is not ready, and gives this reason.
fn assert_waits(machines: &mut Machines, at: usize, reason: &str) {
    machines.wait_for_output(at, reason);
    let address = machines.client_address(at).to_owned();
    assert_eq!(get(&address, "/livez").0, 200);
    wait_for("the reason in /readyz", || {
        let (status, text) = get(&address, "/readyz");
        assert_eq!(status, 503, "{text}");
        text.contains(reason).then_some(())
    });
    assert_eq!(machines.exit_status(at), None);
}

fn offline(command: &str, more: &[&str]) -> String {
    let (code, out, err) = run(server().arg(command).args(more));
    assert_eq!(code, Some(0), "{err}");
    out
}

fn resolve(machines: &Machines, at: usize, how: &str) {
    offline("resolve", &[machines.data(at).to_str().unwrap(), how]);
}

fn save_backup(machines: &Machines) -> String {
    let backup = machines.data(1).with_extension("backup");
    let pieces = machines.client_of(1).backup(kv_client::BackupOptions::default()).unwrap();
    let bytes: Vec<u8> = pieces.flat_map(|piece| piece.unwrap().bytes.to_vec()).collect();
    fs::write(&backup, bytes).unwrap();
    backup.to_str().unwrap().to_owned()
}

/// Restores a machine as one of three members, and returns its flags.
fn restore(machines: &Machines, at: usize, backup: &str) -> [String; 4] {
    let (list, dir) = (machines.list([(1, 1), (2, 2), (3, 3)]), machines.data(at));
    let place = ["--node-id", &at.to_string(), "--cluster", &list];
    let files = ["--snapshot", backup, "--data-dir", dir.to_str().unwrap()];
    offline("restore", &[place, files].concat());
    place.map(str::to_owned)
}

fn copy_data(machines: &Machines, from: usize, to: usize) {
    let copied = Command::new("cp").arg("-a").args([from, to].map(|at| machines.data(at))).status();
    assert!(copied.unwrap().success());
}

#[test]
fn a_leftover_pod_does_not_stop_the_next_installation() {
    let mut machines = pods(4);
    install(&mut machines, 4);
    machines.kill(4);
    (1..=3).for_each(|at| machines.empty(at));
    install(&mut machines, 3);
    machines.start(4);
    machines.unlist(4);
    for at in 1..=3 {
        machines.wait_for_output(at, "come from different bootstraps");
    }
    // A founder asks its caller within a few heartbeats, and each transfer takes some.
    for id in [1, 2, 3, 1, 2, 3] {
        assert_is_back(&mut machines, id, id as u64);
    }
    assert_eq!(machines.exit_status(4), None);
}

#[test]
fn an_empty_node_with_another_name_is_not_the_member_at_its_address() {
    let mut machines = pods(3);
    install(&mut machines, 3);
    let (flags, volume) = (machines.flags(3).to_vec(), machines.data(3).with_extension("real"));
    machines.kill(3);
    fs::rename(machines.data(3), &volume).unwrap();
    machines.set_flags(3, &["--node-id", "3", "--name", "unrelated"]);
    machines.start(3);
    assert!(!has_key(&machines, 3, PRECIOUS));
    machines.empty(3);
    fs::rename(&volume, machines.data(3)).unwrap();
    machines.set_flags(3, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    machines.start(3);
    assert_is_back(&mut machines, 3, 3);
}

#[test]
fn a_node_that_cannot_compare_a_claim_waits_and_stores_nothing() {
    let mut machines = grown_to_three();
    machines.empty(1);
    // The record of the member has no name.
    machines.set_flags(1, &["--name", "new"]);
    machines.start(1);
    assert_waits(&mut machines, 1, "cannot tell whether it is that member");
    assert!(machines.output(1).contains("--separate"));
    let files = fs::read_dir(machines.data(1)).unwrap().map(|it| it.unwrap().metadata().unwrap());
    assert_eq!(files.map(|it| it.len()).sum::<u64>(), 0);
    resolve(&machines, 1, "--rejoin");
    assert_is_back(&mut machines, 1, 1);
}

#[test]
fn wiped_former_founders_found_nothing_even_when_the_cluster_is_down() {
    let mut machines = founded_by_three();
    for (old, voters) in [(2, [1, 3, 4]), (3, [1, 4, 5])] {
        machines.join(&[1], &["--replace", &old.to_string()]);
        machines.unlist(old);
        machines.wait_for_voters(&voters);
        machines.empty(old);
    }
    for at in [2, 3] {
        machines.start(at);
        assert_waits(&mut machines, at, "does not list this node as a member");
    }
    (1..=5).for_each(|at| machines.kill(at));
    for at in [2, 3] {
        machines.start(at);
        assert_waits(&mut machines, at, "has shown that this node was a member");
        assert!(machines.output(at).contains(machines.raft_address(1)));
    }
    for at in [2, 3] {
        resolve(&machines, at, "--separate");
    }
    assert!(!has_key(&machines, 2, PRECIOUS));
}

#[test]
fn waiting_nodes_forget_a_member_that_is_gone_when_they_are_told_to() {
    let mut machines = founded_by_three();
    (1..=3).for_each(|at| machines.kill(at));
    machines.start(3);
    for at in [1, 2] {
        machines.empty(at);
        machines.start(at);
        assert_waits(&mut machines, at, "rejoining requires a response from every other member");
    }
    machines.kill(3);
    for at in [1, 2] {
        resolve(&machines, at, "--separate");
    }
    assert!(!has_key(&machines, 1, PRECIOUS));
}

#[test]
fn a_node_does_not_lock_out_its_volume_for_a_rejoin_that_cannot_finish() {
    let mut machines = founded_by_three();
    (1..=3).for_each(|at| machines.assert_follows(at));
    (1..=3).for_each(|at| machines.kill(at));
    assert_waits_for_its_volume(&mut machines, 2, 3);
}

/// Starts three stopped machines, of which one lacks its volume and one is recovering.
fn assert_waits_for_its_volume(machines: &mut Machines, at: usize, recovering: usize) {
    // Without the end of its log, a node is recovering, as it is while it copies a snapshot.
    let log = machines.data(recovering).join("00000001.log");
    fs::File::options().write(true).open(log).unwrap().set_len(1536).unwrap();
    let volume = machines.data(at).with_extension("real");
    fs::rename(machines.data(at), &volume).unwrap();
    (1..=3).for_each(|at| machines.start(at));
    assert_waits(machines, at, "rejoining requires a leader");
    machines.empty(at);
    fs::rename(&volume, machines.data(at)).unwrap();
    machines.start(at);
    assert_is_back(machines, at, at as u64);
}

#[test]
fn one_of_two_voters_does_not_rejoin_beside_a_learner_that_prevents_an_election() {
    let mut machines = Machines::found(2, &[]);
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    let learner = machines.join(&[1], &["--learner"]);
    (1..=3).for_each(|at| machines.assert_follows(at));
    (1..=3).for_each(|at| machines.kill(at));
    assert_waits_for_its_volume(&mut machines, 2, learner);
}

#[test]
fn one_of_two_voters_does_not_rejoin_beside_a_member_that_has_never_started() {
    let mut machines = Machines::found(2, &[]);
    let mut client = machines.client_of(1);
    client.put(PRECIOUS, b"").unwrap();
    let (raft_address, client_address) = (free_address(), String::new());
    let role = kv_proto::NewMember::Voter;
    let add = kv_proto::MemberCommand::Add { id: 3, raft_address, client_address, role };
    client.change_members(add).unwrap();
    wait_for("the learner", || (client.membership().ok()?.reply.learners == [3]).then_some(()));
    (1..=2).for_each(|at| machines.assert_follows(at));
    machines.kill(2);
    let volume = machines.data(2).with_extension("real");
    fs::rename(machines.data(2), &volume).unwrap();
    machines.start(2);
    assert_waits(&mut machines, 2, "rejoining requires a leader");
    machines.empty(2);
    fs::rename(&volume, machines.data(2)).unwrap();
    machines.start(2);
    assert_is_back(&mut machines, 2, 2);
}

#[test]
fn with_all_an_emptied_majority_waits_for_the_last_founder() {
    let mut machines = pods(3);
    install(&mut machines, 3);
    machines.kill(1);
    for at in [2, 3] {
        machines.empty(at);
    }
    for at in [2, 3] {
        machines.start(at);
        assert_waits(&mut machines, at, "founding requires every founder");
    }
    machines.start(1);
    for at in [2, 3] {
        assert_waits(&mut machines, at, "is waiting to rejoin");
    }

    // The documented way out needs no other flags, and no restart of the waiting pods.
    machines.kill(1);
    offline("recover", &["--yes", "--data-dir", machines.data(1).to_str().unwrap()]);
    machines.start(1);
    machines.wait_for_voters(&[1, 2, 3]);
    for at in 1..=3 {
        machines.kill(at);
        machines.start(at);
        assert_is_back(&mut machines, at, at as u64);
    }
}

#[test]
fn emptied_founders_find_a_recovered_pod_that_their_flags_do_not_list() {
    let mut machines = pods(4);
    install(&mut machines, 4);
    machines.kill(4);
    (1..=3).for_each(|at| machines.empty(at));
    offline("recover", &["--yes", "--data-dir", machines.data(4).to_str().unwrap()]);
    machines.start(4);
    for at in 1..=3 {
        machines.start(at);
        assert_is_back(&mut machines, at, at as u64);
    }
}

#[test]
fn one_restored_founder_is_enough_and_the_empty_ones_elect_none_of_themselves() {
    let mut machines = pods(3);
    install(&mut machines, 3);
    let backup = save_backup(&machines);
    (1..=3).for_each(|at| machines.empty(at));
    restore(&machines, 2, &backup);
    // This one was in the middle of a rejoin when its cluster was lost.
    fs::create_dir_all(machines.data(3)).unwrap();
    fs::write(machines.data(3).join("rejoining"), "").unwrap();
    (1..=3).for_each(|at| machines.start(at));
    (1..=3).for_each(|at| assert_is_back(&mut machines, at, at as u64));
}

#[test]
fn a_node_that_waits_to_rejoin_takes_its_seat_in_a_restored_cluster() {
    let mut machines = grown_to_three();
    let backup = save_backup(&machines);
    for at in [2, 3] {
        machines.empty(at);
    }
    machines.start(3);
    assert_waits(&mut machines, 3, "rejoining requires a response");
    machines.empty(1);
    for at in [1, 2] {
        let flags = restore(&machines, at, &backup);
        machines.set_flags(at, &flags.each_ref().map(String::as_str));
        machines.start(at);
    }
    assert_is_back(&mut machines, 3, 3);
}

#[test]
fn with_never_a_node_only_enters_a_cluster_that_exists() {
    let mut machines = Machines::unstarted(3, &[]);
    let list = machines.list([(1, 1), (2, 2), (3, 3)]);
    machines.set_flags(3, &["--node-id", "3", "--cluster", &list, "--bootstrap", "never"]);
    machines.start(1);
    machines.start(3);
    assert_waits(&mut machines, 3, "it must not found a cluster");
    machines.start(2);
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    assert_is_back(&mut machines, 3, 3);
}

/// Returns a grown cluster whose founder has founded a twin with a write, and is suspended.
fn with_suspended_twin() -> Machines {
    let mut machines = grown_to_three();
    found_second_cluster(&mut machines);
    machines.client_of(1).put(STRAY, b"").unwrap();
    machines.start(2);
    machines.start(3);
    assert_waits(&mut machines, 1, "this node is suspended");
    machines.kill(1);
    machines.start(1);
    assert_waits(&mut machines, 1, "this node is suspended");
    machines
}

#[test]
fn a_twin_with_client_data_is_suspended_until_it_is_told_to_rejoin() {
    let mut machines = with_suspended_twin();
    resolve(&machines, 1, "--rejoin");
    assert_is_back(&mut machines, 1, 1);
    assert!(!has_key(&machines, 1, STRAY));
    // What it has set aside is a data directory.
    let other = machines.add(&[]);
    fs::rename(machines.data(1).join("before-rejoin-1"), machines.data(other)).unwrap();
    resolve(&machines, other, "--separate");
    machines.start(other);
    assert!(has_key(&machines, other, STRAY));
}

#[test]
fn a_twin_that_is_told_to_stay_separate_serves_its_data() {
    let mut machines = with_suspended_twin();
    resolve(&machines, 1, "--separate");
    assert!(has_key(&machines, 1, STRAY));
    machines.kill(1);
    machines.start(1);
    machines.wait_for_output(1, "come from different bootstraps");
    assert!(has_key(&machines, 1, STRAY) && has_key(&machines, 2, PRECIOUS));
    let (code, _, said) = run(server().arg("resolve").arg(machines.data(2)).arg("--rejoin"));
    assert!(code == Some(1) && said.contains("nothing to resolve"), "{said}");
}

#[test]
fn the_settings_in_its_own_flags_are_no_client_data() {
    let mut machines = grown_to_three();
    machines.set_flags(1, &["--set", "max-txn-ops=256"]);
    let first = found_second_cluster(&mut machines);
    machines.wait_for_output(1, "ready to serve client requests");
    machines.start(2);
    machines.start(3);
    wait_for("the first timeline", || (timeline(&machines, 1)? == first).then_some(()));
}

#[test]
fn a_learner_that_never_ran_blocks_no_rejoin() {
    let mut machines = founded_by_three();
    let (raft_address, client_address) = (free_address(), String::new());
    let role = kv_proto::NewMember::Learner;
    let add = kv_proto::MemberCommand::Add { id: 4, raft_address, client_address, role };
    machines.client_of(1).change_members(add).unwrap();
    (1..=3).for_each(|at| machines.assert_follows(at));
    machines.empty(3);
    machines.start(3);
    assert_is_back(&mut machines, 3, 3);
}

#[test]
fn a_copy_of_a_grown_cluster_with_its_own_addresses_never_calls_the_original() {
    let mut machines = grown_to_three();
    let copies = [1, 2, 3].map(|at| {
        machines.kill(at);
        let copy = machines.add(&[]);
        copy_data(&machines, at, copy);
        copy
    });
    // The ports of the original accept connections, so they would show any call.
    let listen = |at| std::net::TcpListener::bind(machines.raft_address(at)).unwrap();
    let originals = [1, 2, 3].map(listen);
    let list = machines.list((1..).zip(copies));
    for (id, at) in (1..).zip(copies) {
        machines.set_flags(at, &["--node-id", &format!("{id}"), "--cluster", &list]);
    }
    // One node is alone for a while, and tries every address that it has.
    for _ in 0..2 {
        for at in copies {
            machines.start(at);
            machines.wait_until_ready(at);
        }
        for (id, at) in (1..).zip(copies) {
            assert_is_back(&mut machines, at, id);
        }
        for at in &copies {
            machines.kill(*at);
        }
    }
    for original in originals {
        original.set_nonblocking(true).unwrap();
        assert_eq!(original.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}

#[test]
fn a_clone_at_another_address_does_not_displace_a_running_member() {
    let mut machines = grown_to_three();
    machines.kill(3);
    let clone = machines.add(&["--join", &machines.contacts(&[1])]);
    copy_data(&machines, 3, clone);
    machines.start(3);
    machines.wait_until_leads(3);
    (1..=2).for_each(|at| machines.assert_follows(at));
    machines.start(clone);
    machines.unlist(clone);
    machines.wait_for_output(clone, "two processes are running as n3");
    machines.kill(2);
    machines.assert_follows(3);
    let status = machines.client().status(machines.client_address(1)).unwrap().reply;
    assert_eq!(status.members[2].raft_address, machines.raft_address(3));
}

#[test]
fn copies_of_the_founders_do_not_call_the_pods_that_they_do_not_list() {
    let mut machines = pods(5);
    install(&mut machines, 4);
    (1..=4).for_each(|at| machines.kill(at));
    let original = std::net::TcpListener::bind(machines.raft_address(4)).unwrap();
    (1..=3).for_each(|at| machines.relocate(at));
    let list = machines.list([(1, 1), (2, 2), (3, 3)]);
    for _ in 0..2 {
        for at in 1..=3 {
            let name = format!("kv-{}", at - 1);
            machines.set_flags(at, &["--node-id", &name, "--name", &name, "--cluster", &list]);
            machines.start(at);
        }
        machines.unlist(4);
        (1..=3).for_each(|at| machines.assert_follows(at));
        // A new pod would take the addresses from the records.
        machines.set_flags(5, &["--node-id", "kv-4", "--cluster", &list]);
        machines.start(5);
        machines.wait_for_output(5, "it has no address for n4");
        for at in [1, 2, 3, 5] {
            machines.kill(at);
        }
    }
    original.set_nonblocking(true).unwrap();
    assert_eq!(original.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);

    drop(original);
    (1..=3).for_each(|at| machines.start(at));
    machines.set_flags(5, &["--join", &machines.contacts(&[1]), "--replace", "4"]);
    machines.start(5);
    machines.wait_for_voters(&[1, 2, 3, 5]);
}

#[test]
fn an_emptied_sole_founder_waits_beside_a_recovered_member_until_it_is_told_to_join() {
    let mut machines = grown_to_three();
    (1..=3).for_each(|at| machines.kill(at));
    machines.empty(1);
    offline("recover", &["--yes", "--data-dir", machines.data(2).to_str().unwrap()]);
    machines.start(2);
    machines.wait_until_ready(2);
    machines.start(1);
    assert_waits(&mut machines, 1, "cannot tell whether it is that member");
    let wrong = machines.data(1).join("data");
    let (code, _, said) = run(server().arg("resolve").arg(&wrong).arg("--rejoin"));
    assert!(code == Some(1) && said.contains("no node is waiting") && !wrong.exists(), "{said}");
    resolve(&machines, 1, "--rejoin");
    assert_is_back(&mut machines, 1, 1);
}

#[test]
fn founders_that_have_missed_a_recovered_pod_report_it() {
    let mut machines = pods(4);
    install(&mut machines, 4);
    machines.kill(4);
    (1..=3).for_each(|at| machines.empty(at));
    offline("recover", &["--yes", "--data-dir", machines.data(4).to_str().unwrap()]);
    install(&mut machines, 3);
    machines.start(4);
    let metric = format!("kv_foreign_node{{peer=\"4\",address=\"{}\"}}", machines.raft_address(4));
    let is_reported = || get(machines.client_address(1), "/metrics").1.contains(&metric);
    wait_for("the report", || is_reported().then_some(()));
}

#[test]
fn a_waiting_node_resumes_from_a_directory_that_is_moved_back_but_not_from_one_being_copied() {
    let mut machines = founded_by_three();
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    (1..=3).for_each(|at| machines.assert_follows(at));
    (2..=3).for_each(|at| machines.kill(at));
    let (data, aside) = (machines.data(2), machines.data(2).with_extension("aside"));
    fs::rename(&data, &aside).unwrap();
    machines.start(2);
    assert_waits(&mut machines, 2, "is waiting to rejoin");
    fs::copy(aside.join("meta"), data.join("meta")).unwrap();
    assert_waits(&mut machines, 2, "may be incomplete");

    machines.empty(2);
    machines.start(2);
    assert_waits(&mut machines, 2, "is waiting to rejoin");
    assert!(data.join("identity").exists());
    // As atomic as a mount: the node may create a missing directory at any moment.
    renameat_with(CWD, &aside, CWD, &data, RenameFlags::EXCHANGE).unwrap();
    machines.assert_follows(2);
}

#[test]
fn an_emptied_node_does_not_prefer_a_recovered_copy_to_its_own_cluster() {
    let mut machines = pods(4);
    install(&mut machines, 3);
    (1..=3).for_each(|at| machines.kill(at));
    copy_data(&machines, 1, 4);
    offline("recover", &["--yes", "--data-dir", machines.data(4).to_str().unwrap()]);
    // The copy has an address of its own, and still lists the others.
    let list = machines.list([(1, 4), (2, 2), (3, 3)]);
    machines.set_flags(4, &["--node-id", "kv-0", "--cluster", &list]);
    machines.empty(3);
    for at in [1, 4] {
        machines.start(at);
    }
    machines.wait_until_ready(4);
    machines.unlist(4);
    wait_for("node 1", || machines.client_of(1).status(machines.client_address(1)).ok());
    machines.start(3);
    assert_waits(&mut machines, 3, "belong to different clusters");
    machines.kill(4);
    machines.start(2);
    assert_is_back(&mut machines, 3, 3);
}
