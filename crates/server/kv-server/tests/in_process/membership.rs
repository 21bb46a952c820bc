//! Changes of the members and of the leader.

use std::collections::BTreeSet;
use std::thread;

use etcd_messages::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse,
};
use kv_client::Error;
use kv_proto::{MemberCommand, Outcome};
use kv_testkit::{Cluster, free_address, grpc, wait_until};

#[test]
fn an_operator_moves_the_leadership_to_a_node_that_can_lead() {
    let cluster = Cluster::in_process(3);
    let first = cluster.leader();
    let next = first % 3 + 1;
    let mut client = cluster.client();

    // The second time, the leader is there already.
    for _ in 0..2 {
        client.transfer_leadership(Some(next as u64)).unwrap();
        assert_eq!(cluster.leader(), next);
    }

    client.transfer_leadership(None).unwrap();
    assert_ne!(cluster.leader(), next);
    client.put(b"key", b"value").unwrap();

    match client.transfer_leadership(Some(9)) {
        Err(Error::Server(why)) => {
            assert!(why.to_string().contains("node 9 is not a voter"), "{why}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn concurrent_additions_through_etcds_api_all_succeed() {
    let cluster = Cluster::in_process(3);
    let add = |mut client: grpc::Client| {
        let peer_urls = vec![format!("http://{}", free_address())];
        let request = MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: true };
        let added: MemberAddResponse =
            client.call("/etcdserverpb.Cluster/MemberAdd", &request).unwrap();
        let member = added.member.unwrap();
        assert_eq!(member.peer_urls, peer_urls);
        member.id
    };
    let clients =
        [1, 2, 3, 1].map(|at| grpc::Client::connect(&cluster.client_address(at)).unwrap());
    let calls = clients.map(|client| thread::spawn(move || add(client)));
    let ids = BTreeSet::from(calls.map(|call| call.join().unwrap()));
    assert_eq!(ids.len(), 4, "{ids:?}");
}

#[test]
fn the_last_voter_that_may_lead_is_not_removed() {
    let mut cluster = Cluster::unstarted_in_process(2);
    cluster.restart(1);
    cluster.restart_with(2, &["--never-lead"]);
    cluster.wait_for_features();
    wait_until("node 1 to lead", || cluster.leader() == 1);

    let error = cluster.client_of(2).change_members(MemberCommand::Remove { id: 1 }).unwrap_err();
    assert!(error.to_string().contains("--never-lead"), "{error}");
    assert_eq!(error.outcome(), Outcome::NotApplied);

    let mut etcd = grpc::Client::connect(&cluster.client_address(2)).unwrap();
    let method = "/etcdserverpb.Cluster/MemberRemove";
    let request = MemberRemoveRequest { id: kv_testkit::etcd::member_id(&mut etcd, 1) };
    let failure = etcd.call::<MemberRemoveResponse>(method, &request).unwrap_err();
    assert!(failure.code == 9 && failure.message.contains("--never-lead"), "{failure}");

    for address in cluster.endpoints() {
        let members = cluster.client().status(&address).unwrap().reply.members;
        assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [1, 2]);
    }
    assert!(!cluster.client().membership().unwrap().reply.records.is_removed(1));
}
