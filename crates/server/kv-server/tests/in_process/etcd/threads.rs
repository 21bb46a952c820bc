//! What must hold across the threads that serve clients. Connections that are open at the same time
//! are on different threads, of which every node in these tests has four.

use etcd_messages::{
    CompactionRequest, CompactionResponse, PutResponse, RangeRequest, RangeResponse,
};
use kv_testkit::Cluster;
use kv_testkit::etcd::watch::watch_all;
use kv_testkit::etcd::{PUT, RANGE, connect, put, range};

/// A follower learns of a commit only after it has the leader's response.
#[test]
fn a_follower_shows_a_write_to_its_other_connections() {
    let cluster = Cluster::in_process(3);
    let follower = cluster.leader() % 3 + 1;
    let [mut writer, mut reader, mut watcher] = [(); 3].map(|()| connect(&cluster, follower));
    let stale = RangeRequest { serializable: true, ..range("key", "") };
    for round in 0..40 {
        let written: PutResponse = writer.call(PUT, &put("key", "value")).unwrap();
        let seen = if round % 2 == 0 {
            reader.call::<RangeResponse>(RANGE, &stale).unwrap().header.unwrap().revision
        } else {
            watch_all(&mut watcher).1
        };
        assert_eq!(seen, written.header.unwrap().revision, "round {round}");
    }
}

#[test]
fn a_follower_has_applied_a_compaction_when_it_responds() {
    let cluster = Cluster::in_process(3);
    let follower = cluster.leader() % 3 + 1;
    let mut client = connect(&cluster, follower);
    for round in 0..10 {
        let [_, written] =
            [(); 2].map(|()| client.call::<PutResponse>(PUT, &put("key", "")).unwrap());
        let revision = written.header.unwrap().revision;
        let compact = CompactionRequest { revision, physical: false };
        client.call::<CompactionResponse>("/etcdserverpb.KV/Compact", &compact).unwrap();
        let stale = RangeRequest { serializable: true, revision: revision - 1, ..range("key", "") };
        let read = client.call::<RangeResponse>(RANGE, &stale);
        assert!(read.is_err_and(|it| it.message.contains("has been compacted")), "round {round}");
    }
}
