//! Changes of the members, in etcd's order: a member is added before it starts.

use kv_testkit::etcd::{Served, failure, urls};
use kv_testkit::programs::server;
use kv_testkit::{Cluster, rejected, wait_for_ok};

#[test]
fn an_added_learner_moves_starts_once_and_gets_a_vote() {
    let mut served = Served::start(1);
    let mut new = Cluster::unstarted(1);
    assert!(served.add_member(true).is_learner);
    let behind = "etcdserver: can only promote a learner member which is in sync with leader";
    assert_eq!(served.promote_member(2), Err(failure(9, behind)));

    let taken = served.update_member(2, &served.cluster.raft_address(1));
    assert_eq!(taken, Err(failure(9, "etcdserver: Peer URLs already exists")));
    served.update_member(2, &new.raft_address(1)).unwrap();

    let [first, mut second] = ["first", "second"].map(|directory| {
        let mut command = server();
        command.args(["--join", &served.cluster.client_address(1), "--bind", &new.raft_address(1)]);
        command.args(["--client-bind", &new.client_address(1)]);
        command.arg("--data-dir").arg(new.directory().join(directory));
        command
    });
    new.restart_as(1, first);
    let (_, said) = rejected(&mut second);
    assert!(said.contains("cannot listen on"), "{said}");

    let member =
        wait_for_ok("the learner to catch up", || served.promote_member(2)).members.remove(1);
    assert_eq!((&*member.name, member.is_learner), ("node2", false));
    assert_eq!(member.client_urls, urls(&new.client_address(1)));
}
