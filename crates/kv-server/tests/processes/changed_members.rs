//! Restarts, losses and recovery in a cluster whose members are not its founders any more.

use std::fs;
use std::process::{Command, Stdio};

use kv_proto::{MemberCommand, NewMember};

use crate::node::{Cluster, free_ports, refused, run, server, wait_for};

/// Returns the command of the machine `at`, without the flags that say which member it is.
fn machine(cluster: &Cluster, at: usize) -> Command {
    let mut command = server();
    command.args(["--bind", &cluster.raft_address(at)]);
    command.args(["--client-bind", &cluster.client_address(at)]);
    command.arg("--data-dir").arg(cluster.data(at)).env("RUST_LOG", "error").stdout(Stdio::null());
    command
}

/// Returns the command of one of the three founders.
fn founder(cluster: &Cluster, id: usize) -> Command {
    let members = [1, 2, 3].map(|id| cluster.raft_address(id)).join(",");
    let mut command = machine(cluster, id);
    command.args(["--node-id", &id.to_string(), "--cluster", &members]);
    command
}

/// Returns the command of a machine that joins through the first one.
fn joiner(cluster: &Cluster, at: usize, flags: &[&str]) -> Command {
    let mut command = machine(cluster, at);
    command.args(["--join", &cluster.client_address(1)]).args(flags);
    command
}

fn wait_for_voters(cluster: &Cluster, voters: &[u64]) {
    let mut client = cluster.client_of(1);
    wait_for("the voters", || (client.membership().ok()?.reply.voters == voters).then_some(()));
}

/// Checks that a new write reaches this machine.
fn assert_follows(cluster: &Cluster, at: usize) {
    let revision = cluster.client().put(b"key", b"value").unwrap().header.revision;
    wait_for("the write", || cluster.stale_read(at, b"key").filter(|it| it.0.revision >= revision));
}

fn remove(cluster: &Cluster, id: u64, voters: &[u64]) {
    let mut client = cluster.client();
    wait_for("the removal", || {
        let _ = client.change_members(MemberCommand::Remove { id });
        (client.membership().ok()?.reply.voters == voters).then_some(())
    });
    wait_for_voters(cluster, voters);
}

fn wipe(cluster: &mut Cluster, at: usize) {
    cluster.kill(at);
    fs::remove_dir_all(cluster.data(at)).unwrap();
}

fn wait_for_features(cluster: &Cluster) {
    let mut client = cluster.client();
    wait_for("all features", || client.change_settings([].into_iter().collect()).ok());
}

/// Returns a cluster of these many machines, of which the first one has founded it alone.
fn founded_alone(machines: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(machines);
    cluster.restart_as(1, machine(&cluster, 1));
    wait_for_features(&cluster);
    cluster
}

#[test]
fn first_members_follow_a_leader_that_joined_later_and_rejoin_among_the_present_members() {
    let mut cluster = Cluster::unstarted(4);
    for id in 1..=3 {
        cluster.restart_as(id, founder(&cluster, id));
    }
    wait_for_features(&cluster);
    cluster.kill(3);
    cluster.restart_as(4, joiner(&cluster, 4, &[]));
    wait_for_voters(&cluster, &[1, 2, 3, 4]);
    wait_for("node 4 to lead", || cluster.client().transfer_leadership(Some(4)).ok());
    cluster.restart_as(3, founder(&cluster, 3));
    assert_follows(&cluster, 3);

    remove(&cluster, 2, &[1, 3, 4]);
    cluster.kill(2);
    wipe(&mut cluster, 3);
    // Node 4 may know a term in which node 3 has voted. Node 2 does not matter any more.
    cluster.kill(4);
    let (_, said) = refused(founder(&cluster, 3).arg("--rejoin"));
    let silent = format!("but n4 at {} did not respond", cluster.raft_address(4));
    assert!(said.contains(&silent), "{said}");
    cluster.restart_as(4, joiner(&cluster, 4, &[]));
    cluster.restart_as(3, founder(&cluster, 3));
    assert_follows(&cluster, 3);
}

#[test]
fn nodes_join_at_once_and_after_a_removal_and_return_without_their_data() {
    let mut cluster = founded_alone(4);
    cluster.restart_as(2, joiner(&cluster, 2, &[]));
    wait_for_voters(&cluster, &[1, 2]);
    remove(&cluster, 2, &[1]);
    cluster.kill(2);
    for at in [3, 4] {
        cluster.spawn_as(at, joiner(&cluster, at, &[]));
    }
    wait_for_voters(&cluster, &[1, 3, 4]);
    assert_follows(&cluster, 4);

    let id = cluster.client().status(&cluster.client_address(3)).unwrap().header.node_id;
    for flags in [&[][..], &["--rejoin"], &["--replace", &id.to_string()]] {
        wipe(&mut cluster, 3);
        cluster.restart_as(3, joiner(&cluster, 3, flags));
        // Only a node that has everything back can lead.
        wait_for("it to lead", || cluster.client().transfer_leadership(Some(id)).ok());
    }
}

#[test]
fn a_grown_cluster_restarts_and_its_founder_is_recovered_where_it_has_moved() {
    let mut cluster = founded_alone(3);
    for at in [2, 3] {
        cluster.restart_as(at, joiner(&cluster, at, &[]));
    }
    wait_for_voters(&cluster, &[1, 2, 3]);
    for at in [2, 3] {
        assert_follows(&cluster, at);
    }
    // After a stop in order, only the state file has the changes.
    for at in 1..=3 {
        cluster.stop(at);
    }
    cluster.set_raft_port(1, free_ports(1)[0]);
    for at in 1..=3 {
        cluster.restart_as(at, machine(&cluster, at));
    }
    assert_follows(&cluster, 1);
    wait_for("the new address to be recorded", || {
        let records = cluster.client_of(1).membership().ok()?.reply.records.0;
        (records.get(&1)?.raft_address == cluster.raft_address(1)).then_some(())
    });

    cluster.kill_all();
    let (_, out, err) = run(server().args(["recover", "--yes", "--data-dir"]).arg(cluster.data(1)));
    assert!(out.contains(&format!("--bind {} ", cluster.raft_address(1))), "{out}{err}");
    cluster.restart_as(1, machine(&cluster, 1));
    assert!(cluster.client_of(1).get(b"key").unwrap().reply.is_some());
}

#[test]
fn a_removed_node_stops_although_only_one_other_node_can_tell_it() {
    let mut cluster = founded_alone(3);
    for at in [2, 3] {
        cluster.restart_as(at, joiner(&cluster, at, &[]));
    }
    wait_for_voters(&cluster, &[1, 2, 3]);
    assert_follows(&cluster, 3);
    cluster.stop(3);
    remove(&cluster, 3, &[1, 2]);
    wait_for("node 2 to know it", || {
        (cluster.client_of(2).membership().ok()?.reply.voters == [1, 2]).then_some(())
    });
    cluster.kill(1);
    let (_, said) = refused(&mut machine(&cluster, 3));
    assert!(said.contains("n3 is no longer a member of its cluster"), "{said}");
}

#[test]
fn an_emptied_member_joins_no_other_cluster_at_the_address_of_its_contact() {
    let mut cluster = founded_alone(4);
    for at in 2..=4 {
        cluster.restart_as(at, joiner(&cluster, at, &[]));
        wait_for_voters(&cluster, &(1..=at as u64).collect::<Vec<_>>());
    }
    let mut client = cluster.client_of(2);
    wait_for("the removal", || {
        let _ = client.change_members(MemberCommand::Remove { id: 1 });
        (client.membership().ok()?.reply.voters == [2, 3, 4]).then_some(())
    });
    wipe(&mut cluster, 1);
    cluster.restart_as(1, machine(&cluster, 1));
    wipe(&mut cluster, 4);
    let assert_waits = |cluster: &mut Cluster, reason: &str| {
        let mut usual = joiner(cluster, 4, &[]);
        let log = cluster.folder().join("joiner.log");
        usual.env("RUST_LOG", "warn").stderr(fs::File::create(&log).unwrap());
        cluster.spawn_as(4, usual);
        wait_for("its reason", || {
            assert_eq!(cluster.client_of(1).membership().ok()?.reply.voters, [1]);
            fs::read_to_string(&log).unwrap().contains(reason).then_some(())
        });
        cluster.kill(4);
    };
    assert_waits(&mut cluster, "has a member at this node's address");
    cluster.kill(3);
    assert_waits(&mut cluster, "has no majority now");
    cluster.restart_as(3, joiner(&cluster, 3, &[]));
    cluster.restart_as(4, joiner(&cluster, 4, &["--join", &cluster.raft_address(2)]));
    let revision = client.put(b"key", b"value").unwrap().header.revision;
    assert_eq!(cluster.client_of(4).get(b"key").unwrap().header.revision, revision);

    // An announcement shows that the operator does mean the other cluster.
    wipe(&mut cluster, 4);
    let (raft_address, client_address) = (cluster.raft_address(4), String::new());
    let add = MemberCommand::Add { id: 9, raft_address, client_address, role: NewMember::Voter };
    cluster.client_of(1).change_members(add).unwrap();
    cluster.spawn_as(4, joiner(&cluster, 4, &[]));
    wait_for_voters(&cluster, &[1, 9]);
}

#[test]
fn a_member_that_was_removed_in_the_middle_of_its_rejoin_joins_again() {
    let mut cluster = founded_alone(3);
    for at in 2..=3 {
        cluster.restart_as(at, joiner(&cluster, at, &[]));
        wait_for_voters(&cluster, &(1..=at as u64).collect::<Vec<_>>());
    }
    cluster.kill(3);
    remove(&cluster, 3, &[1, 2]);
    // As an interrupted rejoin leaves it: a log, and no state.
    for file in fs::read_dir(cluster.data(3)).unwrap().map(|it| it.unwrap()) {
        if file.file_name().to_str().unwrap().starts_with("state.") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    fs::write(cluster.data(3).join("rejoining"), "").unwrap();
    cluster.restart_as(3, joiner(&cluster, 3, &[]));
    wait_for_voters(&cluster, &[1, 2, 4]);
}
