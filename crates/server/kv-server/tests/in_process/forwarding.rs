//! Nodes whose client addresses do not lead to them: loopback addresses of other hosts, or the
//! address of a load balancer.

use etcd_messages::PutResponse;
use kv_client::{Client, Kv, Options};
use kv_proto::{LeaseCommand, LeaseQuery, LeaseReply, Setting};
use kv_testkit::etcd::{PUT, put};
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::{Cluster, TIMEOUT, free_address, wait_for};

const OPTIONS: Options = Options { timeout: TIMEOUT };

/// Starts three nodes that all advertise this client address. Returns a follower too.
fn advertising(address: &str) -> (Cluster, usize) {
    let cluster = Cluster::in_process_with(3, &["--client-advertise", address]);
    let follower = cluster.leader() % 3 + 1;
    (cluster, follower)
}

/// Writes through this address with every kind of client, and checks the result there.
fn write_at(address: &str) {
    let mut etcd = EtcdClient::connect(address).unwrap();
    etcd.call::<PutResponse>(PUT, &put("etcd", "")).unwrap();
    let mut client = Client::new([address], OPTIONS).unwrap();
    client.put(b"client", b"").unwrap();
    let kv = Kv::with_options([address], OPTIONS).unwrap();
    kv.put("kv", "").unwrap();
    assert_eq!(kv.count("").unwrap(), 3);
    // Only the leader knows how long a lease has left.
    let grant = LeaseCommand::Grant { id: None, ttl_millis: 60_000 };
    let LeaseReply::Granted { id, .. } = client.change_leases(&grant).unwrap().reply else {
        panic!("no lease")
    };
    client.query_leases(LeaseQuery::TimeToLive { id, keys: false }).unwrap();
}

#[test]
fn writes_at_a_follower_reach_its_leader_although_another_cluster_has_that_address() {
    let other = Cluster::in_process(1);
    let (cluster, follower) = advertising(&other.client_address(1));
    write_at(&cluster.client_address(follower));
    assert_eq!(other.kv().count("").unwrap(), 0);
}

#[test]
fn writes_and_changed_flags_reach_a_leader_whose_address_leads_nowhere() {
    let (mut cluster, follower) = advertising(&free_address());
    write_at(&cluster.client_address(follower));
    cluster.stop(follower);
    cluster.restart_with(follower, &["--keep-revisions", "1234"]);
    let mut client = cluster.client();
    wait_for("the changed flag", || {
        let [set, _] = client.settings().ok()?.reply;
        (set.get(Setting::KeepRevisions) == Some(1234)).then_some(())
    });
}

#[test]
fn writes_reach_a_leader_whose_address_leads_to_a_follower() {
    let cluster = Cluster::unstarted_in_process(3);
    let balancer = cluster.client_address(1);
    let mut cluster = cluster.with_flags(&["--client-advertise", &balancer]);
    cluster.start_all();
    cluster.wait_for_features();
    if cluster.leader() == 1 {
        cluster.client().transfer_leadership(Some(2)).unwrap();
    }
    assert_ne!(cluster.leader(), 1);

    write_at(&balancer);
}
