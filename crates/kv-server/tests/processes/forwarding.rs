//! Nodes whose client addresses do not lead to them: loopback addresses of other hosts, or the
//! address of a load balancer.

use crate::etcd::client::Client as EtcdClient;
use kv_client::{Client, Kv, Options};
use kv_gateway::etcd::messages::{PutRequest, PutResponse};
use kv_proto::{LeaseCommand, LeaseQuery, LeaseReply, Setting};

use crate::node::{Cluster, TIMEOUT, free_ports, send_signal, wait_for};

const OPTIONS: Options = Options { timeout: TIMEOUT };

/// Starts three nodes that all advertise this client address. Returns a follower too.
fn advertising(address: &str) -> (Cluster, usize) {
    let cluster = Cluster::start_with(3, &["--client-advertise", address]);
    cluster.wait_for_features();
    let follower = cluster.leader() % 3 + 1;
    (cluster, follower)
}

fn etcd_put(address: &str, key: &'static str) {
    let request = PutRequest { key: key.into(), ..PutRequest::default() };
    let mut client = EtcdClient::connect(address).unwrap();
    client.call::<PutResponse>("/etcdserverpb.KV/Put", &request).unwrap();
}

/// Writes through this address with every kind of client, and checks the result there.
fn write_at(address: &str) {
    etcd_put(address, "etcd");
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
    let other = Cluster::start(1);
    let (cluster, follower) = advertising(&other.client_address(1));
    write_at(&cluster.client_address(follower));
    assert_eq!(other.kv().count("").unwrap(), 0);
}

#[test]
fn writes_and_changed_flags_reach_a_leader_whose_address_leads_nowhere() {
    let (mut cluster, follower) = advertising(&format!("127.0.0.1:{}", free_ports(1)[0]));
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
    let cluster = Cluster::unstarted(3);
    let balancer = cluster.client_address(1);
    let mut cluster = cluster.with_flags(&["--client-advertise", &balancer]);
    cluster.start_all();
    cluster.wait_for_features();
    wait_for("another leader", || {
        let _ = cluster.client().transfer_leadership(Some(2));
        (cluster.leader() != 1).then_some(())
    });
    write_at(&balancer);
}

#[test]
fn a_forwarded_write_moves_on_from_a_frozen_leader() {
    let cluster = Cluster::start(3);
    cluster.wait_for_features();
    let leader = cluster.leader();
    let follower = cluster.client_address(leader % 3 + 1);
    etcd_put(&follower, "before");
    send_signal(cluster.pid(leader), "-STOP");
    etcd_put(&follower, "after");
}
