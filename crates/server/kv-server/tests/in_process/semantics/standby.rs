//! What the watchers of a standby see.

use kv_proto::standby::{SourceCluster, StandbyCommand, Step};
use kv_proto::{
    ClusterCommand, ImportedChange, ImportedPut, Revision, Rpc, Watch, WatchEnd, WatchReply,
};
use kv_testkit::semantics::{Servers, check};
use kv_testkit::{Cluster, wait_for_ok};

use super::watches::Watching;

/// Sends the step at `position`, with the creation of a key at a revision, if one is given.
fn send(servers: &Servers, position: u64, step: Step, created: Option<(&str, u64)>) {
    let mut command = StandbyCommand::new(position, 1, step);
    if let Some((key, revision)) = created {
        let revision = Revision::new(revision);
        let put = ImportedPut::new(revision, 1, None, b"mirrored");
        ImportedChange::new(revision, 0, key.as_bytes(), Some(put)).encode(&mut command.changes);
    }

    let mut bytes = Vec::new();
    ClusterCommand::Standby(Box::new(command)).encode(&mut bytes).unwrap();
    // The first step waits for the feature level.
    wait_for_ok("a step of the standby", || servers.ask(&Rpc::Write(&bytes)));
}

fn copy(revision: u64) -> Step {
    Step::Copy { part: 0, revision: Revision::new(revision), is_last: true }
}

fn watch_from(servers: &Servers, revision: u64) -> Watching {
    let mut watch = Watch::prefix(b"");
    watch.options.from = Some(Revision::new(revision));
    Watching::start(servers, watch)
}

fn compacted(revision: u64) -> WatchReply {
    WatchReply::Ended(WatchEnd::Compacted { compacted: Revision::new(revision) })
}

#[test]
fn no_watch_silently_passes_a_catch_up_or_a_promotion() {
    check(
        Cluster::in_process(3),
        &[|servers| {
            send(servers, 0, Step::Attach(SourceCluster::default()), None);
            send(servers, 1, copy(10), Some(("copied", 5)));

            let mut live = watch_from(servers, 11);
            send(servers, 2, Step::Follow { part: 0 }, Some(("followed", 11)));
            assert_eq!(live.expect(&["followed"]).get(), 11);

            // A copy knows neither the overwritten values nor the revisions of the deletions.
            send(servers, 3, copy(20), Some(("caught up", 15)));
            assert_eq!(live.next().1, compacted(21));
            assert_eq!(watch_from(servers, 20).next().1, compacted(21));

            // This client has seen revisions of the source that never reached the standby.
            let mut ahead = watch_from(servers, 25);
            send(servers, 4, Step::Promote { revision: Revision::new(1000) }, None);
            assert_eq!(ahead.next().1, compacted(1001));

            let mut relisted = watch_from(servers, 1001);
            assert_eq!(servers.put("own", "1"), relisted.expect(&["own"]));
        }],
    );
}
