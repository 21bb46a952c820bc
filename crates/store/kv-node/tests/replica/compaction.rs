//! The compactions that a leader proposes by itself.

use std::time::Duration;

use kv_node::replica::{Event, Notice};

use crate::cluster::Cluster;

#[test]
fn a_new_leader_compacts_only_when_its_state_is_current() {
    for is_withdrawn in [false, true] {
        let mut cluster = Cluster::with_leader(1);
        cluster.put(1, 1, "key", "value");
        let revision = cluster.store(1).revision();

        // The next leader cannot commit, so its log may have entries that it has not applied.
        cluster.cut_off(1);
        cluster.lose_entries();
        let leader = cluster.wait_for_other_leader(1);
        cluster.event(leader, Event::Notice(Notice::ExcessHistory(Some(revision))));
        cluster.turn(leader);

        // The apply thread reports this if one of those entries raises the limits of the history.
        if is_withdrawn {
            cluster.event(leader, Event::Notice(Notice::ExcessHistory(None)));
        }

        cluster.stop_losing_entries();
        cluster.pass(Duration::from_secs(2));
        let is_compacted = cluster.store(leader).compacted_revision() == revision;
        assert_eq!(is_compacted, !is_withdrawn);
    }
}
