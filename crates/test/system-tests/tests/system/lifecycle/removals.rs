//! A removal is reported when it is final, or it is rejected with its reason.

use etcd_messages::{MemberRemoveRequest, MemberRemoveResponse};
use kv_client::Error;
use kv_proto::MemberCommand;
use kv_testkit::grpc::{Client as EtcdClient, Failure};
use kv_testkit::http::get;
use kv_testkit::{Cluster, free_ports, programs, run, wait_for};

fn remove(cluster: &Cluster, through: usize, id: u64) -> Result<(), Error> {
    cluster.client_of(through).change_members(MemberCommand::Remove { id }).map(drop)
}

fn remove_as_etcd(cluster: &Cluster, through: usize, id: u64) -> Result<(), Failure> {
    let mut client = EtcdClient::connect(&cluster.client_address(through)).unwrap();
    let id = kv_testkit::etcd::member_id(&mut client, id);
    let path = "/etcdserverpb.Cluster/MemberRemove";
    client.call::<MemberRemoveResponse>(path, &MemberRemoveRequest { id }).map(drop)
}

fn members(cluster: &Cluster, at: usize) -> Vec<u64> {
    let status = cluster.client().status(&cluster.client_address(at)).unwrap();
    status.reply.members.iter().map(|member| member.id).collect()
}

#[test]
fn either_of_two_nodes_can_be_killed_as_soon_as_it_has_reported_its_own_removal() {
    for (leader, is_etcd) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut cluster = Cluster::start(2);
        cluster.client().transfer_leadership(Some(leader)).unwrap();

        if is_etcd {
            remove_as_etcd(&cluster, 1, 1).unwrap();
        } else {
            remove(&cluster, 1, 1).unwrap();
        }
        cluster.kill(1);

        assert_eq!(cluster.client().membership().unwrap().reply.voters, [2]);
        assert_eq!(members(&cluster, 2), [2]);
        cluster.client().put(b"key", b"value").unwrap();
    }
}

#[test]
fn a_running_member_is_not_removed_while_the_dead_leader_is_replaced() {
    for is_etcd in [false, true] {
        let mut cluster = Cluster::start(3);
        cluster.client().transfer_leadership(Some(3)).unwrap();
        cluster.kill(3);

        let error = if is_etcd {
            remove_as_etcd(&cluster, 2, 1).unwrap_err().to_string()
        } else {
            remove(&cluster, 2, 1).unwrap_err().to_string()
        };

        cluster.client().put(b"key", b"value").unwrap_or_else(|_| panic!("after: {error}"));
        assert!(!cluster.client().membership().unwrap().reply.records.is_removed(1), "{error}");
    }
}

#[test]
fn kv_cli_removes_a_running_member_only_at_its_address_and_a_stopped_one_by_its_id() {
    let mut cluster = Cluster::start(5);
    cluster.client().transfer_leadership(Some(1)).unwrap();
    let endpoints = [cluster.client_address(1)];
    let remove =
        |words: &[&str]| run(programs::cli(&endpoints).args(["member", "remove"]).args(words));

    for words in [&["2"][..], &["2", &cluster.raft_address(3)]] {
        let (code, _, why) = remove(words);
        assert!(code == Some(2) && why.contains(&cluster.raft_address(2)), "{why}");
    }
    assert_eq!(members(&cluster, 1), [1, 2, 3, 4, 5]);

    assert_eq!(remove(&["2", &cluster.raft_address(2)]).0, Some(0));
    assert_eq!(remove(&["3", &cluster.client_address(3)]).0, Some(0));
    cluster.kill(4);
    assert_eq!(remove(&["4"]).0, Some(0));
    assert_eq!(cluster.client_of(1).membership().unwrap().reply.voters, [1, 5]);
}

/// As behind `kubectl port-forward`.
#[test]
fn kv_cli_does_not_take_a_member_that_only_it_cannot_reach_for_stopped() {
    let mut cluster = Cluster::start(3);
    let unreachable = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.kill(3);
    cluster.restart_with(3, &["--client-advertise", &unreachable]);

    let endpoints = [cluster.client_address(1)];
    let member = |words: &[&str]| run(programs::cli(&endpoints).arg("member").args(words));
    wait_for("the new address, and a connection to the node", || {
        let (_, metrics) = get(&endpoints[0], "/metrics");
        let is_connected = metrics.contains("kv_peer_connected{peer=\"3\"} 1");
        (is_connected && member(&["list"]).1.contains(&unreachable)).then_some(())
    });

    let (code, _, why) = member(&["remove", "3"]);
    assert!(code == Some(2) && why.contains(&cluster.raft_address(3)), "{why}");
}

/// The removed node never learns of the configuration without it.
#[test]
fn a_removed_node_that_still_runs_does_not_put_itself_back_into_the_lists() {
    let cluster = Cluster::start(3);
    cluster.client().transfer_leadership(Some(2)).unwrap();
    remove(&cluster, 2, 1).unwrap();

    let nodes = cluster.client().cluster_status().unwrap().nodes;
    assert_eq!(nodes.iter().map(|row| row.member.id).collect::<Vec<_>>(), [2, 3]);

    let endpoints = [1, 2].map(|id| cluster.client_address(id));
    let (_, out, err) = run(programs::cli(&endpoints).args(["member", "list"]));
    assert_eq!(out.lines().map(|line| &line[..1]).collect::<Vec<_>>(), ["2", "3"], "{err}");
}
