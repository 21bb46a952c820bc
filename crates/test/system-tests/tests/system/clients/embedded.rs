//! The embedded store in a cluster with a spawned node.

use std::time::Duration;

use kv_proto::MemberCommand;
use kv_server::Embedded;
use kv_testkit::{Process, TIMEOUT, programs, wait_for};
use tempfile::TempDir;

#[test]
fn a_store_that_is_removed_from_its_cluster_reports_it_and_the_process_continues() {
    let store = Embedded::temporary().unwrap();
    let kv = store.kv().and_options(kv_client::Options { timeout: TIMEOUT });
    let contact = kv.with(kv_client::Client::cluster_status).unwrap().nodes.remove(0).member;

    let directory = TempDir::new().unwrap();
    let (mut command, _) = programs::single_node(directory.path());
    let _joined = Process::start_server(command.args(["--join", &contact.raft_address]));

    let failure = wait_for("the removal", || {
        // The removal is rejected until the other node votes.
        let brief = kv.and_options(kv_client::Options { timeout: Duration::from_secs(1) });
        let _ = brief.with(|client| client.change_members(MemberCommand::Remove { id: 1 }));
        store.failure()
    });
    assert!(failure.to_string().contains("no longer a member"), "{failure}");
}
