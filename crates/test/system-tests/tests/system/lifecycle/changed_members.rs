//! Restarts, losses and recovery in a cluster whose members have changed since its bootstrap.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use kv_proto::{MemberCommand, NewMember};
use kv_testkit::programs::server;
use kv_testkit::{Cluster, free_ports, rejected, run, wait_for};

use crate::lifecycle::fixtures::{
    IMPATIENT_REJOIN, assert_follows, confirm_rejoin, wait_until_leads,
};

/// Creates machines without the flags that say which member they are. Each start adds its own.
fn bare_machines(count: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(count);
    cluster.numbers().for_each(|at| cluster.set_member_flags(at, &[]));
    cluster
}

/// Returns the command of one of the three founders.
fn founder(cluster: &Cluster, id: usize) -> Command {
    let members = cluster.contacts(&[1, 2, 3]);
    let mut command = cluster.command(id);
    command.args(["--node-id", &id.to_string(), "--cluster", &members]);
    command
}

/// Returns the command of a machine that joins through the first one.
fn joiner(cluster: &Cluster, at: usize, flags: &[&str]) -> Command {
    let mut command = cluster.command(at);
    command.args(["--join", &cluster.client_address(1)]).args(flags);
    command
}

/// Asks only the first machine, because the others may be in another cluster.
fn wait_for_voters(cluster: &Cluster, voters: &[u64]) {
    let mut client = cluster.client_of(1);
    wait_for("the voters", || (client.membership().ok()?.reply.voters == voters).then_some(()));
}

fn remove(cluster: &Cluster, id: u64, voters: &[u64]) {
    cluster.client_of(1).change_members(MemberCommand::Remove { id }).unwrap();
    wait_for_voters(cluster, voters);
}

/// Returns a cluster of this many machines, which the first machine has bootstrapped alone.
fn bootstrapped_alone(machines: usize) -> Cluster {
    let mut cluster = bare_machines(machines);
    cluster.restart(1);
    cluster.wait_for_features();
    cluster
}

#[test]
fn first_members_follow_a_leader_that_joined_later_and_rejoin_among_the_present_members() {
    let mut cluster = bare_machines(4);
    for id in 1..=3 {
        cluster.spawn_as(id, founder(&cluster, id));
    }
    cluster.wait_for_features();

    cluster.kill(3);
    cluster.restart_as(4, joiner(&cluster, 4, &[]));
    wait_for_voters(&cluster, &[1, 2, 3, 4]);
    wait_until_leads(&cluster, 4);
    cluster.restart_as(3, founder(&cluster, 3));
    assert_follows(&cluster, 3);

    remove(&cluster, 2, &[1, 3, 4]);
    cluster.kill(2);
    cluster.wipe(3);

    // Node 4 may know a term in which node 3 has voted. Node 2 does not matter any more.
    cluster.kill(4);
    let (_, said) = rejected(founder(&cluster, 3).args(IMPATIENT_REJOIN));
    let silent = format!("but n4 at {} did not respond", cluster.raft_address(4));
    assert!(said.contains(&silent), "{said}");

    cluster.restart_as(4, joiner(&cluster, 4, &[]));
    cluster.spawn_as(3, founder(&cluster, 3));
    confirm_rejoin(&cluster, 3);
    assert_follows(&cluster, 3);
}

#[test]
fn nodes_join_concurrently_and_after_a_removal_and_return_without_their_data() {
    let mut cluster = bootstrapped_alone(4);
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
        cluster.wipe(3);
        cluster.spawn_as(3, joiner(&cluster, 3, flags));
        if flags != ["--rejoin"] {
            confirm_rejoin(&cluster, 3);
        }
        assert_eq!(cluster.wait_until_ready(3), id);

        // Only a node that has everything back can lead.
        wait_until_leads(&cluster, id);
    }
}

#[test]
fn a_grown_cluster_restarts_and_its_founder_is_recovered_where_it_has_moved() {
    let mut cluster = bootstrapped_alone(3);
    for at in [2, 3] {
        cluster.restart_as(at, joiner(&cluster, at, &[]));
    }
    wait_for_voters(&cluster, &[1, 2, 3]);
    for at in [2, 3] {
        assert_follows(&cluster, at);
    }

    // After a graceful shutdown, only the state file has the changes.
    for at in 1..=3 {
        cluster.stop(at);
    }
    cluster.set_raft_port(1, free_ports(1)[0]);
    for at in 1..=3 {
        cluster.restart(at);
    }

    assert_follows(&cluster, 1);
    wait_for("the new address to be recorded", || {
        let records = cluster.client_of(1).membership().ok()?.reply.records.0;
        (records.get(&1)?.raft_address == cluster.raft_address(1)).then_some(())
    });

    cluster.kill_all();
    let (_, out, err) =
        run(server().args(["recover", "--yes", "--data-dir"]).arg(cluster.data_dir(1)));
    assert!(out.contains(&format!("--bind {} ", cluster.raft_address(1))), "{out}{err}");
    cluster.restart(1);
    assert!(cluster.client_of(1).get(b"probe").unwrap().reply.is_some());
}

#[test]
fn a_removed_node_stops_although_only_one_other_node_can_tell_it() {
    let mut cluster = bootstrapped_alone(3);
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
    let (_, said) = rejected(&mut cluster.command(3));
    assert!(said.contains("n3 is no longer a member of its cluster"), "{said}");
}

#[test]
fn a_restarted_member_does_not_dial_a_removed_one() {
    let mut cluster = bootstrapped_alone(2);
    cluster.restart_as(2, joiner(&cluster, 2, &[]));
    wait_for_voters(&cluster, &[1, 2]);

    let mut client = cluster.client_of(2);
    client.change_members(MemberCommand::Remove { id: 1 }).unwrap();
    wait_for("the removal", || (client.membership().ok()?.reply.voters == [2]).then_some(()));
    cluster.kill(1);
    cluster.stop(2);

    let successor = TcpListener::bind(cluster.raft_address(1)).unwrap();
    successor.set_nonblocking(true).unwrap();
    for _ in 0..3 {
        cluster.restart(2);
        cluster.stop(2);
    }

    assert!(successor.accept().is_err(), "node 2 has dialled the removed member");
}

#[test]
fn an_emptied_member_joins_no_other_cluster_at_the_address_of_its_contact() {
    let mut cluster = bootstrapped_alone(4);
    for at in 2..=4 {
        cluster.restart_as(at, joiner(&cluster, at, &[]));
        wait_for_voters(&cluster, &(1..=at as u64).collect::<Vec<_>>());
    }

    let mut client = cluster.client_of(2);
    client.change_members(MemberCommand::Remove { id: 1 }).unwrap();
    wait_for("the removal", || (client.membership().ok()?.reply.voters == [2, 3, 4]).then_some(()));
    cluster.wipe(1);
    cluster.restart(1);
    cluster.wipe(4);

    let assert_waits = |cluster: &mut Cluster, reason: &str| {
        cluster.spawn_as(4, joiner(cluster, 4, &[]));
        wait_for("its reason", || {
            assert_eq!(cluster.client_of(1).membership().ok()?.reply.voters, [1]);
            cluster.latest_log(4).contains(reason).then_some(())
        });
        cluster.kill(4);
    };
    assert_waits(&mut cluster, "has a member at this node's address");
    cluster.kill(3);
    assert_waits(&mut cluster, "has no majority now");

    cluster.restart_as(3, joiner(&cluster, 3, &[]));
    cluster.spawn_as(4, joiner(&cluster, 4, &["--join", &cluster.raft_address(2)]));
    confirm_rejoin(&cluster, 4);
    cluster.wait_until_ready(4);
    let revision = client.put(b"key", b"value").unwrap().header.revision;
    assert_eq!(cluster.client_of(4).get(b"key").unwrap().header.revision, revision);

    // An announcement shows that the operator does mean the other cluster.
    cluster.wipe(4);
    let raft_address = cluster.raft_address(4);
    let client_address = String::new();
    let add = MemberCommand::Add { id: 9, raft_address, client_address, role: NewMember::Voter };
    cluster.client_of(1).change_members(add).unwrap();
    cluster.spawn_as(4, joiner(&cluster, 4, &[]));
    wait_for_voters(&cluster, &[1, 9]);
}

#[test]
fn a_member_that_was_removed_in_the_middle_of_its_rejoin_joins_again() {
    let mut cluster = bootstrapped_alone(3);
    for at in 2..=3 {
        cluster.restart_as(at, joiner(&cluster, at, &[]));
        wait_for_voters(&cluster, &(1..=at as u64).collect::<Vec<_>>());
    }

    cluster.kill(3);
    remove(&cluster, 3, &[1, 2]);

    // An interrupted rejoin leaves a log, and no state.
    for file in fs::read_dir(cluster.data_dir(3)).unwrap().map(|it| it.unwrap()) {
        if file.file_name().to_str().unwrap().starts_with("state.") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    fs::write(cluster.data_dir(3).join("rejoining"), "").unwrap();

    cluster.restart_as(3, joiner(&cluster, 3, &[]));
    wait_for_voters(&cluster, &[1, 2, 4]);
}
