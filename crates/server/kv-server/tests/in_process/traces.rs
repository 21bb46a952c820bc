//! Writes that a client follows through the cluster.

use kv_proto::admin::{StageEvent, Trace};
use kv_testkit::{Cluster, wait_for};

#[test]
fn a_traced_write_shows_every_disk_the_commit_and_the_application() {
    let cluster = Cluster::in_process(3);
    let mut client = cluster.client();

    // The leader waits only briefly for the last follower.
    let whole = || {
        Some(client.trace_put(b"key", b"value").unwrap()).filter(|it| it.reply.stages.len() == 5)
    };
    let Trace { index, stages, .. } = wait_for("a write that reaches all nodes", whole).reply;

    for id in 1..=3 {
        let sync_time = |index| client.sync_time(&cluster.client_address(id), index).unwrap();
        assert!(sync_time(index).is_some(), "node {id}");
        assert_eq!(sync_time(index + 1000), None);
    }

    let after = |event| {
        let stage = stages.iter().find(|stage| stage.event == event);
        stage.unwrap_or_else(|| panic!("{event:?} is missing: {stages:?}")).after_micros
    };
    let mut disks = [1, 2, 3].map(|node| after(StageEvent::Durable { node }));
    disks.sort_unstable();
    assert!(after(StageEvent::Committed) >= disks[1], "a majority: {stages:?}");
    assert!(after(StageEvent::Applied) >= after(StageEvent::Committed), "{stages:?}");

    let stored = client.get(b"key").unwrap().reply.unwrap();
    assert_eq!(&*stored.value, b"value");
}
