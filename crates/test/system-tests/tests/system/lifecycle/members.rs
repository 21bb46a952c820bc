//! Members that come, go, move and are replaced, while clients write.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use kv_client::Error;
use kv_proto::{MemberCommand, NewMember, Outcome, Watch};
use kv_testkit::workload::{StopOnDrop, incompressible, sized};
use kv_testkit::{
    Cluster, TIMEOUT, free_ports, http, programs, wait_for, wait_for_more, wait_until,
};

use crate::lifecycle::fixtures::{client_of_running, unstarted};
use crate::storage::damage::damage_entry;
use crate::storage::snapshots::{SHORT_LOG, first_log_file};

/// Starts a cluster of one node. In these tests, every node's number is also its ID.
fn start_alone(flags: &[&str]) -> Cluster {
    let mut cluster = unstarted(1).with_flags(flags);
    cluster.restart(1);
    wait_for_members(&cluster, &[1]);

    // The flags are not meant for the nodes that join.
    cluster.with_flags(&[])
}

fn running(cluster: &Cluster) -> Vec<usize> {
    cluster.numbers().filter(|node| cluster.is_started(*node)).collect()
}

/// Starts a new member, which must get this ID.
fn join(cluster: &mut Cluster, id: usize, flags: &[&str]) {
    let contact = running(cluster)[0];
    assert_eq!(cluster.join(&[contact], flags), id);
    assert_eq!(cluster.wait_until_ready(id), id as u64);
}

/// Lets these nodes join, and waits until they vote.
fn grow(cluster: &mut Cluster, ids: &[usize]) {
    for id in ids {
        join(cluster, *id, &[]);
    }
    wait_for_members(cluster, &running(cluster));
}

/// Removes members, which exit by themselves and say why.
fn shrink(cluster: &mut Cluster, ids: &[usize]) {
    for &id in ids {
        client_of_running(cluster).change_members(MemberCommand::Remove { id: id as u64 }).unwrap();
    }

    for &id in ids {
        assert!(!cluster.wait_for_exit(id).success());
        assert!(cluster.latest_log(id).contains("no longer a member"));
    }
    wait_for_members(cluster, &running(cluster));
}

/// Kills a member, and restarts it at new addresses.
fn relocate(cluster: &mut Cluster, id: usize) {
    cluster.kill(id);
    cluster.relocate(id);
    cluster.restart(id);

    assert_eq!(cluster.ready_as(id), Some(id as u64));
    wait_for_members(cluster, &running(cluster));
}

/// Waits until all running nodes vote and serve, and know these members and where they are.
fn wait_for_members(cluster: &Cluster, ids: &[usize]) {
    let expected: Vec<_> = ids.iter().map(|id| (*id as u64, cluster.raft_address(*id))).collect();

    for node in running(cluster) {
        let address = cluster.client_address(node);
        wait_for(&format!("node {node} to be one of {ids:?}"), || {
            let members = cluster.client().status(&address).ok()?.reply.members;
            let known: Vec<_> = members.into_iter().map(|it| (it.id, it.raft_address)).collect();
            (known == expected && http::get(&address, "/readyz").0 == 200).then_some(())
        });
    }
    cluster.wait_for_features();
}

/// Makes changes while a client writes and watches. The client is given only the current nodes. No
/// write may fail, and each is applied and reported once. `changes` gets a function that waits for
/// some writes.
fn under_load(cluster: &mut Cluster, changes: impl FnOnce(&mut Cluster, &dyn Fn())) {
    let kv = cluster.kv();
    let mut watcher = kv.watch(Watch::prefix(b"load/")).unwrap();

    let should_stop = AtomicBool::new(false);
    let written = AtomicU64::new(0);
    let write = |writer: u32| {
        for number in (0..u32::MAX).take_while(|_| !should_stop.load(Ordering::Relaxed)) {
            kv.put(format!("load/{writer}/{number}"), "value").unwrap();
            written.fetch_add(1, Ordering::SeqCst);
            thread::sleep(Duration::from_millis(sized(30, 0)));
        }
    };

    let mut versions = Vec::new();
    thread::scope(|scope| {
        let _stop = StopOnDrop(&should_stop);
        for writer in 0..sized(2, 16) {
            scope.spawn(move || write(writer));
        }
        scope.spawn(|| {
            while !should_stop.load(Ordering::Relaxed) {
                let event = watcher.next_within(Duration::from_millis(100)).unwrap();
                versions.extend(event.map(|event| event.kv.version));
            }
        });
        changes(cluster, &|| wait_for_more(&written, sized(6, 1000)));
    });

    let written = written.into_inner();
    while (versions.len() as u64) < written {
        versions.push(watcher.next_within(TIMEOUT).unwrap().expect("an event").kv.version);
    }
    assert!(versions.iter().all(|version| *version == 1));
    assert_eq!((kv.count("load/"), versions.len() as u64), (Ok(written), written));

    wait_for("equal states", || {
        let state = |address: &String| Some(cluster.client().digests(address).ok()?.reply.applied);
        let states = cluster.running_endpoints().iter().map(state).collect::<Option<Vec<_>>>()?;
        states.iter().all(|state| *state == states[0]).then_some(())
    });
    println!("{written} writes");
}

/// Lets a client that is in use ask for the members again.
fn let_clients_learn(some_writes: &dyn Fn()) {
    thread::sleep(Duration::from_secs(3));
    some_writes();
}

#[test]
fn a_cluster_grows_to_three_and_five_and_shrinks_back_under_load() {
    under_load(&mut start_alone(&[]), |cluster, some_writes| {
        for new in [[2, 3], [4, 5]] {
            some_writes();
            grow(cluster, &new);
        }
        let_clients_learn(some_writes);

        // The founder is the only node that the client was given.
        for old in [[5, 1], [2, 4]] {
            shrink(cluster, &old);
            some_writes();
        }

        // The ids of removed members are not used again.
        grow(cluster, &[6]);
        some_writes();
    });
}

#[test]
fn a_killed_machine_is_replaced_by_one_command_under_load() {
    let mut cluster = start_alone(&[]);
    grow(&mut cluster, &[2, 3]);
    under_load(&mut cluster, |cluster, some_writes| {
        some_writes();
        cluster.kill(1);
        join(cluster, 4, &["--replace", "1"]);
        wait_for_members(cluster, &[2, 3, 4]);

        // Two of three are a majority only if the new node votes.
        cluster.kill(3);
        some_writes();
    });
}

/// The node's flags, and what is left of its log and its manifest, all say that it is alone.
#[test]
fn a_founder_that_has_lost_the_growth_of_its_cluster_repairs_itself() {
    for is_missing in [true, false] {
        let mut cluster = start_alone(&[]);
        let manifest = cluster.data_dir(1).join("state.manifest");
        let size = || fs::read(&manifest).unwrap().len();
        let before = size();
        cluster.client().put(b"stored", b"value").unwrap();
        let early = wait_for("a commit of the state", || Some(size()).filter(|it| *it > before));

        cluster.client().put(b"old", b"damaged entry").unwrap();
        grow(&mut cluster, &[2, 3]);
        wait_for("another commit", || (size() > early).then_some(()));

        cluster.kill(1);
        damage_entry(&cluster.data_dir(1), b"damaged entry");
        if is_missing {
            fs::remove_file(&manifest).unwrap();
        } else {
            let mut bytes = fs::read(&manifest).unwrap();
            bytes[early + 14..][..16].fill(0xa5);
            fs::write(&manifest, bytes).unwrap();
        }

        cluster.restart(1);
        assert_eq!(cluster.ready_as(1), Some(1));
        wait_for_members(&cluster, &[1, 2, 3]);
    }
}

#[test]
fn members_that_move_under_load_are_found_by_all() {
    let mut cluster = start_alone(&[]);
    grow(&mut cluster, &[2, 3]);
    under_load(&mut cluster, |cluster, some_writes| {
        // With --join, a node that has a data directory takes everything else from there.
        relocate(cluster, 3);
        some_writes();
        relocate(cluster, 1);
        let_clients_learn(some_writes);
        cluster.kill(2);
        some_writes();
    });
}

#[test]
fn a_new_member_that_never_comes_holds_up_no_other_change() {
    let mut cluster = start_alone(&[]);
    let absent = cluster.add(&[]);
    let address = cluster.raft_address(absent);
    let _silent = TcpListener::bind(&address).unwrap();
    let raft_address = address.clone();
    let client_address = address;
    let add = MemberCommand::Add { id: 2, raft_address, client_address, role: NewMember::Voter };
    cluster.client().change_members(add).unwrap();

    join(&mut cluster, 3, &[]);
    wait_for_members(&cluster, &[1, 2, 3]);
}

#[test]
fn removals_in_quick_succession_leave_a_voter() {
    let mut cluster = start_alone(&[]);
    grow(&mut cluster, &[2]);

    let mut client = cluster.client();
    let mut remove = |id| client.change_members(MemberCommand::Remove { id });
    let is_rejected = |error: Error| error.outcome() == Outcome::NotApplied;
    let [first, second] = [remove(2), remove(1)];
    assert!(first.is_err() || second.is_err_and(is_rejected));
    client.put(b"key", b"value").unwrap();
}

#[test]
fn a_snapshot_to_one_new_member_survives_the_arrival_of_the_next() {
    let mut cluster = start_alone(&[&SHORT_LOG[..], &["--snapshot-rate", "1MiB"]].concat());
    let mut client = cluster.client();

    // New members need the state, which takes some seconds.
    for number in 0..80_u32 {
        client.put(&number.to_le_bytes(), &incompressible(number, 50_000)).unwrap();
    }
    wait_for("a log without its beginning", || {
        (first_log_file(&cluster.data_dir(1)) > 1).then_some(())
    });

    let founder = cluster.client_address(1);
    let progress = || {
        let status = client.status(&founder).unwrap().reply;
        status.node.sending.iter().find(|snapshot| snapshot.to == 2).map(|snapshot| snapshot.done)
    };

    join(&mut cluster, 2, &[]);
    let mut done = wait_for("a snapshot to node 2", || progress().filter(|done| *done > 0));

    join(&mut cluster, 3, &[]);
    while let Some(now) = progress() {
        assert!(now >= done, "it has begun again: {now} after {done}");
        done = now;
        thread::sleep(Duration::from_millis(20));
    }
    wait_for_members(&cluster, &[1, 2, 3]);
}

#[test]
fn a_joiner_serves_clients_at_the_offset_from_its_raft_port() {
    let mut cluster = start_alone(&[]);
    let mut ports = free_ports(2);
    ports.sort_unstable();

    let joiner = cluster.add(&[]);
    let mut command = programs::server();
    command.args(["--join", &cluster.raft_address(1)]);
    command.arg(format!("--bind=127.0.0.1:{}", ports[0]));
    command.arg(format!("--client-port-offset={}", ports[1] - ports[0]));
    command.arg("--data-dir").arg(cluster.data_dir(joiner));
    cluster.restart_as(joiner, command);

    let address = format!("127.0.0.1:{}", ports[1]);
    wait_until("the joiner to vote", || http::get(&address, "/readyz").0 == 200);
    let members = cluster.client().status(&cluster.client_address(1)).unwrap().reply.members;
    assert_eq!(members[1].client_address, Some(address));
}
