//! A removal is reported when it is final, or it is rejected with its reason.

use kv_client::Error;
use kv_gateway::etcd::messages::{MemberRemoveRequest, MemberRemoveResponse};
use kv_proto::{MemberCommand, Outcome};

use crate::cli::{command, kv_cli};
use crate::etcd::client::{Client as EtcdClient, Failure};
use crate::node::{Cluster, run, wait_for};

/// An election on a busy machine would leave the outcome of a removal unknown.
const PATIENT: [&str; 2] = ["--election-timeout-min=2s", "--election-timeout-max=3s"];

fn lead(cluster: &Cluster, id: u64) {
    cluster.wait_for_features();
    wait_for("the transfer", || cluster.client().transfer_leadership(Some(id)).ok());
}

fn remove(cluster: &Cluster, through: usize, id: u64) -> Result<(), Error> {
    cluster.client_of(through).change_members(MemberCommand::Remove { id }).map(drop)
}

fn remove_as_etcd(cluster: &Cluster, through: usize, id: u64) -> Result<(), Failure> {
    let mut client = EtcdClient::connect(&cluster.client_address(through)).unwrap();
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
        let mut cluster = Cluster::start_with(2, &PATIENT);
        lead(&cluster, leader);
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
        let mut cluster = Cluster::start_with(3, &PATIENT);
        lead(&cluster, 3);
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
fn the_last_voter_that_may_lead_is_not_removed() {
    let mut cluster = Cluster::unstarted(2).with_flags(&PATIENT);
    cluster.restart(1);
    cluster.restart_with(2, &["--never-lead"]);
    lead(&cluster, 1);
    let error = remove(&cluster, 2, 1).unwrap_err();
    assert!(error.to_string().contains("--never-lead"), "{error}");
    assert_eq!(error.outcome(), Outcome::NotApplied);
    let failure = remove_as_etcd(&cluster, 2, 1).unwrap_err();
    assert!(failure.code == 9 && failure.message.contains("--never-lead"), "{failure}");
    assert_eq!([members(&cluster, 1), members(&cluster, 2)], [[1, 2], [1, 2]]);
    assert!(!cluster.client().membership().unwrap().reply.records.is_removed(1));
}

/// The removed node never learns of the configuration without it.
#[test]
fn a_removed_node_that_still_runs_does_not_put_itself_back_into_the_lists() {
    let cluster = Cluster::start_with(3, &PATIENT);
    lead(&cluster, 2);
    remove(&cluster, 2, 1).unwrap();
    let nodes = cluster.client().cluster_status().unwrap().nodes;
    assert_eq!(nodes.iter().map(|row| row.member.id).collect::<Vec<_>>(), [2, 3]);
    let Some(program) = kv_cli() else { return };
    let endpoints = [1, 2].map(|id| cluster.client_address(id));
    let (_, out, err) = run(command(&program, &endpoints).args(["member", "list"]));
    assert_eq!(out.lines().map(|line| &line[..1]).collect::<Vec<_>>(), ["2", "3"], "{err}");
}
