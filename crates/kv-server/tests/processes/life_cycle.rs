//! A node keeps one command line from its first start on, whatever happens to its data directory
//! and to the other members. Only a change of address changes the flags.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, thread};

use kv_client::{Client, Kv, Options};
use kv_gateway::etcd::messages::{
    LeaseGrantRequest, LeaseGrantResponse, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse,
};
use kv_proto::{MemberCommand, NewMember};

use crate::machines::{Machines, free_address};
use crate::node::{TIMEOUT, wait_for};
use crate::skip::skip;

pub(crate) const PRECIOUS: &[u8] = b"precious";

/// Returns three founders that hold the key [`PRECIOUS`].
pub(crate) fn founded_by_three() -> Machines {
    let machines = Machines::found(3, &[]);
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    machines
}

/// Returns a founder and two joiners that hold the key [`PRECIOUS`].
pub(crate) fn grown_to_three() -> Machines {
    let mut machines = Machines::found(1, &[]);
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    for id in [2, 3] {
        let at = machines.join(&[1], &[]);
        assert_eq!(machines.wait_until_ready(at), id);
    }
    machines.wait_for_voters(&[1, 2, 3]);
    (1..=3).for_each(|at| machines.assert_follows(at));
    machines
}

pub(crate) fn has_key(machines: &Machines, at: usize, key: &[u8]) -> bool {
    machines.client_of(at).get(key).unwrap().reply.is_some()
}

/// Checks that a machine runs as node `id`, has the cluster's data, and votes.
pub(crate) fn assert_is_back(machines: &mut Machines, at: usize, id: u64) {
    assert_eq!(machines.wait_until_ready(at), id);
    machines.wait_until_leads(id);
    assert!(has_key(machines, at, PRECIOUS));
}

pub(crate) fn timeline(machines: &Machines, at: usize) -> Option<u64> {
    machines.client().health(machines.client_address(at)).ok()?.reply?.timeline
}

pub(crate) fn etcd_client(machines: &Machines, at: usize) -> crate::etcd::client::Client {
    crate::etcd::client::Client::connect(machines.client_address(at)).unwrap()
}

#[test]
fn each_node_of_a_grown_cluster_rejoins_on_an_empty_directory() {
    let mut machines = grown_to_three();
    let original = timeline(&machines, 2).unwrap();
    for (at, id) in [(1, 1), (3, 3)] {
        machines.empty(at);
        machines.start(at);
        assert_is_back(&mut machines, at, id);
        assert_eq!(timeline(&machines, at), Some(original));
    }
    machines.wait_for_voters(&[1, 2, 3]);
}

#[test]
fn a_removed_node_that_knows_the_lost_directory_does_not_stop_a_rejoined_one() {
    let mut machines = grown_to_three();
    machines.kill(1);
    machines.join(&[2], &["--replace", "1"]);
    machines.wait_for_voters(&[2, 3, 4]);
    machines.set_flags(3, &["--join", &machines.contacts(&[2])]);
    machines.unlist(1);
    // The removed node must call before the other has caught up, which takes a few attempts.
    for _ in 0..4 {
        machines.empty(3);
        machines.start(3);
        machines.start(1);
        assert_is_back(&mut machines, 3, 3);
        let output = machines.output(3);
        assert!(!output.contains(": restarting"), "{output}");
        machines.kill(1);
    }
}

/// Empties the founder of a grown cluster, and starts it while the others are down. Returns the
/// timeline of the first cluster.
pub(crate) fn found_second_cluster(machines: &mut Machines) -> u64 {
    let first = timeline(machines, 2).unwrap();
    (1..=3).for_each(|at| machines.kill(at));
    machines.empty(1);
    machines.start(1);
    assert_ne!(wait_for("a second cluster", || timeline(machines, 1)), first);
    first
}

#[test]
fn a_second_cluster_without_client_writes_is_discarded_by_the_same_process() {
    let mut machines = grown_to_three();
    let first = found_second_cluster(&mut machines);
    assert!(!has_key(&machines, 1, PRECIOUS));
    machines.start(2);
    machines.start(3);
    wait_for("the first timeline", || (timeline(&machines, 1)? == first).then_some(()));
    assert_is_back(&mut machines, 1, 1);
}

#[test]
fn a_client_of_the_first_cluster_does_not_write_to_the_second() {
    let mut machines = grown_to_three();
    let options = Options { timeout: Duration::from_secs(2) };
    let mut client = Client::new(machines.endpoints(), options).unwrap();
    wait_for("a write", || client.put(b"before", b"").ok());
    found_second_cluster(&mut machines);
    client.put(b"after", b"").unwrap_err();
    assert!(!has_key(&machines, 1, b"after"));
}

/// Kills three machines, and gives them new addresses.
fn relocate_all(machines: &mut Machines) {
    for at in 1..=3 {
        machines.kill(at);
        machines.relocate(at);
    }
}

/// Starts three machines, and checks that they are one cluster with its data.
fn start_all(machines: &mut Machines) {
    (1..=3).for_each(|at| machines.start(at));
    (1..=3).for_each(|at| machines.assert_follows(at));
    assert!(has_key(machines, 1, PRECIOUS));
}

#[test]
fn all_nodes_of_a_founded_cluster_move_repeatedly() {
    let mut machines = founded_by_three();
    for _ in 0..3 {
        relocate_all(&mut machines);
        let list = machines.list([(1, 1), (2, 2), (3, 3)]);
        for at in 1..=3 {
            machines.set_flags(at, &["--node-id", &at.to_string(), "--cluster", &list]);
        }
        start_all(&mut machines);
    }
}

#[test]
fn all_nodes_of_a_grown_cluster_move_repeatedly() {
    let mut machines = grown_to_three();
    for _ in 0..3 {
        relocate_all(&mut machines);
        for at in [2, 3] {
            machines.set_flags(at, &["--join", &machines.contacts(&[1])]);
        }
        start_all(&mut machines);
    }
}

#[test]
fn a_node_that_was_down_while_all_others_were_replaced_catches_up() {
    let mut machines = founded_by_three();
    machines.kill(1);
    for (old, contact, voters) in [(2, 3, [1, 3, 4]), (3, 4, [1, 4, 5])] {
        machines.join(&[contact], &["--replace", &old.to_string()]);
        machines.unlist(old);
        machines.wait_for_voters(&voters);
        machines.kill(old);
    }
    machines.start(1);
    assert_is_back(&mut machines, 1, 1);

    // The flag may also list the current members.
    machines.kill(1);
    let list = machines.list([(1, 1), (4, 4), (5, 5)]);
    machines.set_flags(1, &["--node-id", "1", "--cluster", &list]);
    machines.start(1);
    assert_is_back(&mut machines, 1, 1);
}

/// Returns true in a network namespace that has only a loopback interface. Anywhere else, runs the
/// current test again in such a namespace, if that is allowed, and returns false.
fn enter_network_namespace() -> bool {
    const MARKER: &str = "IN_NETWORK_NAMESPACE";
    if env::var_os(MARKER).is_some() {
        return true;
    }
    let isolated = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"]);
        command
    };
    if !isolated().arg("true").output().is_ok_and(|output| output.status.success()) {
        skip("unshare, ip, and permission to create a network namespace");
        return false;
    }
    let mut test = isolated();
    test.arg(env::current_exe().unwrap()).args(["--exact", thread::current().name().unwrap()]);
    let output = test.env(MARKER, "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    false
}

#[test]
fn a_founder_that_listens_on_all_interfaces_grows() {
    if !enter_network_namespace() {
        return;
    }
    let mut machines = Machines::unstarted(1, &[]);
    let [raft, clients] = [machines.raft_address(1), machines.client_address(1)]
        .map(|address| address.replace("127.0.0.1", "0.0.0.0"));
    machines.set_flags(1, &["--bind", &raft, "--client-bind", &clients]);
    machines.start(1);
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    for _ in 0..2 {
        machines.join(&[1], &[]);
    }
    machines.wait_for_voters(&[1, 2, 3]);
    for is_restarted in [false, true] {
        if is_restarted {
            machines.kill(1);
            machines.start(1);
        }
        assert_is_back(&mut machines, 1, 1);
        for at in 1..=3 {
            machines.assert_follows(at);
            let native = machines.client_of(at).status(machines.client_address(at)).unwrap();
            let listed: MemberListResponse = etcd_client(&machines, at)
                .call("/etcdserverpb.Cluster/MemberList", &MemberListRequest::default())
                .unwrap();
            let members = format!("{:?} {:?}", native.reply.members, listed.members);
            assert!(!members.contains("0.0.0.0"), "machine {at}: {members}");
        }
    }
}

#[test]
fn an_emptied_founder_waits_for_every_other_member() {
    let mut machines = founded_by_three();
    machines.kill(3);
    machines.empty(2);
    machines.start(2);
    machines.wait_for_output(2, "is waiting to rejoin");
    assert_eq!(machines.ready_as(2), None);
    machines.start(3);
    assert_is_back(&mut machines, 2, 2);
}

#[test]
fn two_volumes_that_were_not_mounted_can_return() {
    for mut machines in [founded_by_three, grown_to_three].into_iter().map(|start| start()) {
        let volume = |machines: &Machines, at| machines.data(at).with_extension("volume");
        for at in [2, 3] {
            machines.kill(at);
            fs::rename(machines.data(at), volume(&machines, at)).unwrap();
        }
        machines.start(2);
        machines.start(3);
        for at in [2, 3] {
            machines.wait_for_output(at, "is waiting to rejoin");
        }
        for at in [2, 3] {
            assert_eq!(machines.ready_as(at), None);
            machines.kill(at);
        }
        for at in [2, 3] {
            // A node that waits need not have created the directory.
            let _ = fs::remove_dir_all(machines.data(at));
            fs::rename(volume(&machines, at), machines.data(at)).unwrap();
            machines.start(at);
        }
        for at in [2, 3] {
            assert_is_back(&mut machines, at, at as u64);
        }
    }
}

#[test]
fn a_node_waits_while_another_process_has_its_id() {
    let mut machines = founded_by_three();
    let list = machines.list([(1, 1), (2, 2), (3, 3)]);
    let address = machines.raft_address(2).to_owned();
    let twin = machines.add(&["--node-id", "2", "--cluster", &list, "--advertise", &address]);
    machines.start(twin);
    machines.wait_for_output(twin, "is waiting to rejoin");
    assert_eq!(machines.ready_as(twin), None);
    machines.kill(twin);
    // The others still accept the directory of the first process.
    machines.kill(2);
    machines.start(2);
    assert_is_back(&mut machines, 2, 2);
}

#[test]
fn a_joiner_waits_for_any_of_its_contacts_and_restarts_without_them() {
    let mut machines = Machines::unstarted(1, &[]);
    let absent = machines.add(&[]);
    let joiner = machines.join(&[absent, 1], &[]);
    // A founder on an empty directory listens for a while first, so the joiner is early.
    machines.start(1);
    assert_eq!(machines.wait_until_ready(joiner), 2);
    machines.wait_for_voters(&[1, 2]);
    machines.kill(1);
    machines.kill(joiner);
    machines.start(joiner);
    assert_eq!(machines.wait_until_ready(joiner), 2);
    machines.start(1);
    machines.assert_follows(joiner);
}

#[test]
fn a_joiner_stores_no_id_on_the_word_of_a_node_without_a_leader() {
    let mut machines = grown_to_three();
    machines.kill(2);
    machines.kill(3);
    wait_for("node 1 to have no leader", || {
        let status = machines.client().status(machines.client_address(1)).ok()?;
        status.reply.node.leader.is_none().then_some(())
    });
    // A directory that stays empty shows that no file was there for a moment either.
    let joiner = machines.join(&[1], &[]);
    machines.wait_for_output(joiner, "no leader");
    assert_eq!(fs::read_dir(machines.data(joiner)).into_iter().flatten().count(), 0);
    machines.start(2);
    assert_is_back(&mut machines, joiner, 4);
}

/// Returns a cluster whose node 3 is dead, and a machine with the files of an unanswered attempt
/// to join as node 4: on that cluster's timeline, or on another one.
fn with_unanswered_attempt(is_same_timeline: bool) -> (Machines, usize) {
    let mut machines = grown_to_three();
    let timeline = wait_for("a timeline", || timeline(&machines, 1)) ^ u64::from(!is_same_timeline);
    machines.kill(3);
    let joiner = machines.add(&["--join", &machines.contacts(&[1, 2]), "--replace", "3"]);
    let dir = machines.data(joiner);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("joined"), "4\n").unwrap();
    fs::write(dir.join("identity"), format!("timeline {timeline:x}\n")).unwrap();
    (machines, joiner)
}

/// Records the machine as node 4, which replaces node 3.
fn commit_replacement(machines: &Machines, joiner: usize) {
    let add = MemberCommand::Add {
        id: 4,
        raft_address: machines.raft_address(joiner).into(),
        client_address: machines.client_address(joiner).into(),
        role: NewMember::ReplacementOf(3),
    };
    wait_for("the record of node 4", || {
        let _ = machines.client().change_members(add.clone());
        let has_it = |at| Some(machines.client_of(at).membership().ok()?.reply.learners == [4]);
        (has_it(1)? && has_it(2)?).then_some(())
    });
}

#[test]
fn a_rejected_attempt_to_join_does_not_forget_an_earlier_one_that_commits_later() {
    let (mut machines, joiner) = with_unanswered_attempt(true);
    let contacts = machines.contacts(&[1, 2]);
    machines.set_flags(joiner, &["--join", &contacts, "--replace", "9"]);
    machines.start(joiner);
    machines.wait_for_output(joiner, "node 9 is not a voter");
    machines.kill(joiner);

    commit_replacement(&machines, joiner);
    // A node that had lost its data would wait for node 3.
    machines.set_flags(joiner, &["--join", &contacts, "--replace", "3"]);
    machines.start(joiner);
    assert_is_back(&mut machines, joiner, 4);
    machines.wait_for_voters(&[1, 2, 4]);
}

#[test]
fn an_attempt_through_a_client_port_stores_the_timeline_too() {
    let mut machines = Machines::found(1, &[]);
    let timeline = wait_for("a timeline", || timeline(&machines, 1));
    let contact = machines.client_address(1).to_owned();
    let joiner = machines.add(&["--join", &contact, "--replace", "9"]);
    machines.start(joiner);
    machines.wait_for_output(joiner, "node 9 is not a voter");
    let marks = fs::read_to_string(machines.data(joiner).join("identity")).unwrap();
    assert!(marks.contains(&format!("timeline {timeline:x}")), "{marks}");
}

#[test]
fn an_attempt_to_join_another_cluster_does_not_show_that_a_member_is_new() {
    let (mut machines, joiner) = with_unanswered_attempt(false);
    commit_replacement(&machines, joiner);
    machines.start(joiner);
    machines.wait_for_output(joiner, "rejoining requires a response from every other member");
}

#[test]
fn concurrent_joins_all_succeed() {
    let mut machines = founded_by_three();
    let joiners = [1, 2, 3, 1].map(|contact| machines.join(&[contact], &[]));
    let ids = BTreeSet::from(joiners.map(|at| machines.wait_until_ready(at)));
    assert_eq!(ids.len(), joiners.len(), "{ids:?}");
    machines.wait_for_voters(&[1, 2, 3].into_iter().chain(ids).collect::<Vec<_>>());
}

#[test]
fn concurrent_additions_through_etcds_api_all_succeed() {
    // With longer timeouts, no election interrupts the calls, which are not retried.
    let machines = Machines::found(3, &["--election-timeout-min=1s", "--election-timeout-max=2s"]);
    let add = |mut client: crate::etcd::client::Client| {
        let peer_urls = vec![format!("http://{}", free_address())];
        let request = MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: true };
        let added: MemberAddResponse =
            client.call("/etcdserverpb.Cluster/MemberAdd", &request).unwrap();
        let member = added.member.unwrap();
        assert_eq!(member.peer_urls, peer_urls);
        member.id
    };
    let clients = [1, 2, 3, 1].map(|at| etcd_client(&machines, at));
    let calls = clients.map(|client| thread::spawn(move || add(client)));
    let ids = BTreeSet::from(calls.map(|call| call.join().unwrap()));
    assert_eq!(ids.len(), 4, "{ids:?}");
}

#[test]
fn a_replacement_that_was_given_up_is_removed_and_never_votes() {
    let mut machines = founded_by_three();
    machines.kill(2);
    // This is what a node with `--replace 2` leaves behind if it is killed before it has caught up.
    let (raft_address, client_address) = (free_address(), free_address());
    let role = NewMember::ReplacementOf(2);
    let add = MemberCommand::Add { id: 4, raft_address, client_address, role };
    machines.client_of(1).change_members(add).unwrap();
    wait_for("a learner", || {
        (machines.client().membership().ok()?.reply.learners == [4]).then_some(())
    });
    let second = machines.join(&[1, 3], &["--replace", "2"]);
    assert_eq!(machines.wait_until_ready(second), 5);
    machines.wait_for_voters(&[1, 3, 5]);
    wait_for("its id to be retired", || {
        machines.client().membership().ok()?.reply.records.is_removed(4).then_some(())
    });
}

#[test]
fn a_host_name_identifies_a_member_at_a_new_address_on_an_empty_directory() {
    let mut machines = Machines::unstarted(1, &[]);
    machines.set_flags(1, &["--node-id", "kv-0"]);
    machines.start(1);
    assert_eq!(machines.wait_until_ready(1), 1);
    machines.client_of(1).put(PRECIOUS, b"").unwrap();
    // The ids follow the names, not the order of arrival.
    let [_, pod] = [("kv-2", 3), ("kv-1.kv.svc", 2)].map(|(name, id)| {
        let at = machines.join(&[1], &["--node-id", name]);
        assert_eq!(machines.wait_until_ready(at), id);
        at
    });
    machines.wait_for_voters(&[1, 2, 3]);
    machines.empty(pod);
    machines.relocate(pod);
    machines.start(pod);
    assert_is_back(&mut machines, pod, 2);
    machines.wait_for_voters(&[1, 2, 3]);
}

/// Checks that the first attempts at a lease and at a transaction succeed.
fn assert_serves_everything(machines: &Machines) {
    let kv = Kv::with_options(machines.endpoints(), Options { timeout: TIMEOUT }).unwrap();
    kv.lease(Duration::from_mins(1)).unwrap();
    kv.txn().if_missing("key").put("key", "value").commit().unwrap();
    assert!(kv.get("key").unwrap().is_some());
}

#[test]
fn two_of_three_founding_nodes_serve_everything_and_remove_the_third() {
    let mut machines = Machines::unstarted(3, &[]);
    machines.start(1);
    machines.start(2);
    assert_serves_everything(&machines);
    machines.remove(3);
    machines.wait_for_voters(&[1, 2]);
}

#[test]
fn a_single_node_grants_a_lease_immediately_after_its_start() {
    let [mut native, mut etcd] = [(); 2].map(|()| Machines::unstarted(1, &[]));
    native.start(1);
    assert_serves_everything(&native);
    etcd.start(1);
    etcd.wait_until_ready(1);
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let granted = etcd_client(&etcd, 1).call("/etcdserverpb.Lease/LeaseGrant", &grant);
    assert_eq!(granted.map(|lease: LeaseGrantResponse| lease.ttl), Ok(60));
}
