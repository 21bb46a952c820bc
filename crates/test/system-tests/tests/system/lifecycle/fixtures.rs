//! Clusters with a history, and checks of their members.
//!
//! A *machine* in these tests is a node number of the [`Cluster`]: a command line, a data directory
//! and a pair of addresses. It need not equal the ID of the member that runs there.

use std::net::TcpListener;

use kv_client::{Client, Options};
use kv_node::members::Members;
use kv_proto::Revision;
use kv_testkit::programs::server;
use kv_testkit::{Cluster, TIMEOUT, grpc, run, wait_for, wait_for_ok, wait_until};
use raft_core::NodeId;
use raft_lifecycle::Response;
use raft_net_tcp::{Reception, Security};

/// A key that is written before the first fault, and that only the original cluster has.
pub(super) const PRECIOUS: &[u8] = b"precious";

/// Why an empty initial member waits while another one is silent.
pub(super) const AWAITS_FOUNDERS: &str =
    "a new cluster forms when all initial members have started";

/// Why an emptied member waits until [`confirm_rejoin`].
pub(super) const AWAITS_CONFIRMATION: &str = "a rejoin needs a confirmation";

/// For a `--rejoin` that is expected to fail, which takes many election timeouts.
pub(super) const IMPATIENT_REJOIN: [&str; 4] = [
    "--rejoin",
    "--heartbeat-interval=50ms",
    "--election-timeout-min=150ms",
    "--election-timeout-max=300ms",
];

/// Creates machines whose `--cluster` names the node IDs. A single machine has no `--cluster`.
pub(super) fn unstarted(size: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(size);
    if size == 1 {
        cluster.set_member_flags(1, &[]);
        return cluster;
    }

    let list = cluster.member_list_of((1..).zip(cluster.numbers()));
    for at in cluster.numbers() {
        cluster.set_member_flags(at, &["--node-id", &at.to_string(), "--cluster", &list]);
    }
    cluster
}

/// Starts [`unstarted`] machines concurrently, and waits until all of them follow a leader.
pub(super) fn bootstrap(size: usize, flags: &[&str]) -> Cluster {
    let mut cluster = unstarted(size).with_flags(flags);
    cluster.numbers().for_each(|at| cluster.spawn(at));

    cluster.wait_for_features();
    cluster.numbers().for_each(|at| assert_follows(&cluster, at));
    cluster
}

/// Starts some members of a new cluster. The others report that they are new, and then fail before
/// they have created their logs. The test plays them.
pub(super) fn bootstrap_only(cluster: &mut Cluster, founders: &[usize]) {
    let cluster_id = cluster.member_list().parse::<Members>().unwrap().cluster_id();
    let report_as_new = |at: usize| {
        let listener = TcpListener::bind(cluster.raft_address(at)).unwrap();
        let response = Response::New { id: NodeId::new(at as u64), cluster_id, token: None };
        (Reception::start(&listener, Security::default(), response).unwrap(), listener)
    };

    let others = cluster.numbers().filter(|at| !founders.contains(at));
    let played: Vec<_> = others.map(report_as_new).collect();
    cluster.start_together(founders);

    for (reception, listener) in played {
        drop(reception);
        kv_testkit::stop_listening(listener);
    }
}

/// Returns three founders that hold the key [`PRECIOUS`].
pub(super) fn bootstrapped_by_three() -> Cluster {
    let cluster = bootstrap(3, &[]);
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    cluster
}

/// Returns a founder and two joiners that hold the key [`PRECIOUS`].
pub(super) fn grown_to_three() -> Cluster {
    let mut cluster = bootstrap(1, &[]);
    cluster.client_of(1).put(PRECIOUS, b"").unwrap();
    for id in [2, 3] {
        let at = cluster.join(&[1], &[]);
        assert_eq!(cluster.wait_until_ready(at), id);
    }
    cluster.wait_for_voters(&[1, 2, 3]);
    (1..=3).for_each(|at| assert_follows(&cluster, at));
    cluster
}

/// Empties the founder of a grown cluster, and starts it while the others are down. Returns the
/// timeline of the first cluster.
pub(super) fn bootstrap_second_cluster(cluster: &mut Cluster) -> u64 {
    let first = timeline(cluster, 2).unwrap();
    (1..=3).for_each(|at| cluster.kill(at));
    cluster.wipe(1);
    cluster.spawn(1);
    assert_ne!(wait_for("a second cluster", || timeline(cluster, 1)), first);
    first
}

/// Runs `kv-server resolve` on the directory of a machine.
#[track_caller]
pub(super) fn resolve(cluster: &Cluster, at: usize, how: &str) {
    let (code, _, err) = run(server().arg("resolve").arg(cluster.data_dir(at)).arg(how));
    assert_eq!(code, Some(0), "{err}");
}

/// Waits until an emptied machine asks whether its data is lost, and confirms that.
#[track_caller]
pub(super) fn confirm_rejoin(cluster: &Cluster, at: usize) {
    cluster.wait_for_log(at, AWAITS_CONFIRMATION);
    resolve(cluster, at, "--rejoin");
}

/// Starts an emptied machine with its usual flags, and confirms its rejoin.
#[track_caller]
pub(super) fn begin_rejoin(cluster: &mut Cluster, at: usize) {
    cluster.spawn(at);
    confirm_rejoin(cluster, at);
}

/// Like [`begin_rejoin`], and waits until the machine accepts connections.
#[track_caller]
pub(super) fn rejoin(cluster: &mut Cluster, at: usize) {
    begin_rejoin(cluster, at);
    cluster.wait_until_ready(at);
}

pub(super) fn has_key(cluster: &Cluster, at: usize, key: &[u8]) -> bool {
    cluster.client_of(at).get(key).unwrap().reply.is_some()
}

/// Checks that a machine runs as node `id`, has the cluster's data, and votes.
pub(super) fn assert_is_back(cluster: &mut Cluster, at: usize, id: u64) {
    assert_eq!(cluster.wait_until_ready(at), id);
    wait_until_leads(cluster, id);
    assert!(has_key(cluster, at, PRECIOUS));
}

pub(super) fn timeline(cluster: &Cluster, at: usize) -> Option<u64> {
    cluster.polling_client().health(&cluster.client_address(at)).ok()?.reply.timeline
}

pub(super) fn etcd_client(cluster: &Cluster, at: usize) -> grpc::Client {
    grpc::Client::connect(&cluster.client_address(at)).unwrap()
}

/// Returns a client that is not told of stopped or unlisted machines.
pub(super) fn client_of_running(cluster: &Cluster) -> Client {
    Client::new(cluster.running_endpoints(), Options { timeout: TIMEOUT }).unwrap()
}

/// Waits until a node has recovered and votes, by making it the leader.
#[track_caller]
pub(super) fn wait_until_leads(cluster: &Cluster, id: u64) {
    wait_for_ok(&format!("node {id} to lead"), || {
        cluster.polling_client().transfer_leadership(Some(id))
    });
}

/// Checks that the cluster accepts a write, and that the write reaches this machine.
#[track_caller]
pub(super) fn assert_follows(cluster: &Cluster, at: usize) {
    let written = client_of_running(cluster).put(b"probe", b"").unwrap();
    wait_for_revision(cluster, at, written.header.revision);
}

#[track_caller]
pub(super) fn wait_for_revision(cluster: &Cluster, at: usize, revision: Revision) {
    wait_until(&format!("the write to reach machine {at}"), || {
        cluster.stale_read(at, b"probe").is_some_and(|(header, _)| header.revision >= revision)
    });
}
