//! Writes while leaders die.

use std::thread;

use kv_gateway::etcd::messages::{MoveLeaderRequest, MoveLeaderResponse, PutRequest, PutResponse};
use kv_proto::LeaseCommand;

use super::{PUT, connect, put, range, serve};
use crate::node::wait_for;

/// The node to which the client is connected. It lives.
const OWN: usize = 1;

/// etcd would answer some of them with an error, and the client could not know whether they count.
#[test]
fn no_write_fails_or_counts_twice_when_leaders_die() {
    const ROUNDS: usize = 3;
    const WRITES: i64 = 150;
    let mut served = serve(3);
    // Only then can the cluster tell copies of a write apart, and the node knows it after a read.
    let nothing = LeaseCommand::Renew { ids: Vec::new() };
    wait_for("the feature level", || served.cluster.client().change_leases(&nothing).ok());
    served.range(&range("key", ""));
    let mut last = served.put("key", "value").header.unwrap().revision;
    for _ in 0..ROUNDS {
        let leader = wait_for("another leader", || {
            // This fails if another node leads already, or if node 2 is still behind.
            let (path, away) =
                ("/etcdserverpb.Maintenance/MoveLeader", MoveLeaderRequest { target_id: 2 });
            let _ = served.client.call::<MoveLeaderResponse>(path, &away);
            Some(served.cluster.leader()).filter(|leader| *leader != OWN)
        });
        let mut own = connect(&served.cluster, OWN);
        let writes = thread::spawn(move || {
            let write = |_| {
                // The store does not keep so long an answer for the second copy of a write.
                let value = vec![b'v'; 2100].into();
                let put = PutRequest { value, prev_kv: true, ..put("key", "") };
                let done: PutResponse = own.call(PUT, &put).unwrap();
                let revision = done.header.unwrap().revision;
                assert_eq!(done.prev_kv.unwrap().mod_revision, revision - 1);
                revision
            };
            (0..WRITES).map(write).collect::<Vec<_>>()
        });
        wait_for("the first write", || {
            (served.range(&range("key", "")).kvs[0].mod_revision > last).then_some(())
        });
        served.cluster.kill(leader);
        let revisions = writes.join().unwrap();
        assert!((last + 1..).zip(&revisions).all(|(expected, found)| expected == *found));
        last += WRITES;
        served.cluster.restart(leader);
    }
}
