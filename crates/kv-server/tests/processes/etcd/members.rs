//! Changes of the members, in etcd's order: a member is added before it starts.

use crate::etcd::client::Failure;
use kv_gateway::etcd::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};

use super::{Served, failure, serve};
use crate::node::{Cluster, free_ports, refused, server, wait_for};

fn urls(address: &str) -> Vec<String> {
    vec![format!("http://{address}")]
}

impl Served {
    fn add(&mut self, is_learner: bool) -> Member {
        let peer_urls = urls(&format!("127.0.0.1:{}", free_ports(1)[0]));
        let request = MemberAddRequest { peer_urls, is_learner };
        let done: MemberAddResponse =
            self.client.call("/etcdserverpb.Cluster/MemberAdd", &request).unwrap();
        done.member.unwrap()
    }

    fn remove(&mut self, id: u64) -> Result<MemberRemoveResponse, Failure> {
        self.client.call("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id })
    }

    fn update(&mut self, id: u64, address: &str) -> Result<MemberUpdateResponse, Failure> {
        let request = MemberUpdateRequest { id, peer_urls: urls(address) };
        self.client.call("/etcdserverpb.Cluster/MemberUpdate", &request)
    }

    fn promote(&mut self, id: u64) -> Result<MemberPromoteResponse, Failure> {
        self.client.call("/etcdserverpb.Cluster/MemberPromote", &MemberPromoteRequest { id })
    }
}

#[test]
fn a_voter_that_never_starts_costs_no_majority() {
    let mut served = serve(1);
    let added = served.add(false);
    assert!(added.name.is_empty() && added.client_urls.is_empty() && !added.is_learner);
    served.put("key", "value");
    assert_eq!(served.promote(2), Err(failure(9, "etcdserver: can only promote a learner member")));
    let too_few = "etcdserver: re-configuration failed due to not enough started members";
    assert_eq!(served.remove(1), Err(failure(9, too_few)));
    assert_eq!(served.remove(2).unwrap().members.len(), 1);
    assert_eq!(served.add(false).id, 3);
}

#[test]
fn an_added_learner_moves_starts_once_and_gets_a_vote() {
    let (mut served, mut new) = (serve(1), Cluster::unstarted(1));
    assert!(served.add(true).is_learner);
    let behind = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(served.promote(2), Err(failure(9, behind)));
    let taken = served.update(2, &served.cluster.raft_address(1));
    assert_eq!(taken, Err(failure(9, "etcdserver: Peer URLs already exists")));
    served.update(2, &new.raft_address(1)).unwrap();
    let [first, mut second] = ["first", "second"].map(|folder| {
        let mut command = server();
        command.args(["--join", &served.cluster.client_address(1), "--bind", &new.raft_address(1)]);
        command.args(["--client-bind", &new.client_address(1)]);
        command.arg("--data-dir").arg(new.folder().join(folder));
        command
    });
    new.restart_as(1, first);
    let (_, said) = refused(&mut second);
    assert!(said.contains("cannot listen on"), "{said}");
    let member = wait_for("a vote", || served.promote(2).ok()).members.remove(1);
    assert_eq!((&*member.name, member.is_learner), ("node2", false));
    assert_eq!(member.client_urls, urls(&new.client_address(1)));
}
