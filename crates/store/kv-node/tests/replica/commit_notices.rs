//! The messages with which followers learn of a commit.

use std::time::Duration;

use kv_node::replica::Event;
use kv_proto::Consistency;
use raft_core::{Body, Index, Message, NodeId, Term};

use crate::cluster::{Cluster, HEARTBEAT};

fn heartbeat(cluster: &mut Cluster, term: u64, round: u64) -> Vec<Body> {
    let body = Body::Heartbeat { commit: Index::ZERO, round };
    let message = Message { from: NodeId::new(1), to: NodeId::new(2), term: Term::new(term), body };
    cluster.messages_of(2, |cluster| cluster.event(2, Event::Message(message)))
}

#[test]
fn a_lone_write_takes_three_messages_for_each_follower_and_no_timer() {
    let mut cluster = Cluster::with_leader(1);

    let messages = cluster.messages_of(2, |cluster| cluster.put(1, 1, "color", "blue"));

    assert!(
        matches!(
            messages[..],
            [Body::Append { .. }, Body::Appended { .. }, Body::Heartbeat { .. }]
        ),
        "{messages:?}"
    );
    assert_eq!(cluster.value(2, "color"), Some(b"blue".to_vec()));
}

#[test]
fn a_client_that_writes_in_a_loop_causes_a_notice_only_when_it_pauses() {
    let mut cluster = Cluster::with_leader(1);
    let count_messages = |cluster: &mut Cluster, request: u64| {
        cluster.messages_of(2, |it| it.put(1, request, "count", &request.to_string())).len()
    };

    let counts = [1, 2, 3, 4, 5, 6].map(|request| count_messages(&mut cluster, request));
    assert_eq!(counts, [3, 3, 3, 2, 2, 2]);

    cluster.pass(Duration::from_millis(1));
    assert_eq!(cluster.value(2, "count"), Some(b"6".to_vec()));
    assert_eq!(count_messages(&mut cluster, 7), 3);
}

#[test]
fn overlapping_writes_share_one_notice() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(2);
    cluster.hold_disk(3);
    for request in 1..=5 {
        cluster.put(1, request, "count", &request.to_string());
    }

    let messages = cluster.messages_of(2, |cluster| cluster.release_disk(2));

    let notices = messages.iter().filter(|body| matches!(body, Body::Heartbeat { .. }));
    assert_eq!(notices.count(), 1, "{messages:?}");
    assert_eq!(cluster.value(2, "count"), Some(b"5".to_vec()));
}

#[test]
fn a_follower_gets_its_notice_only_when_it_has_the_entry() {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(3);

    let early = cluster.messages_of(3, |cluster| cluster.put(1, 1, "color", "blue"));
    assert!(matches!(early[..], [Body::Append { .. }]), "{early:?}");

    let to_other = cluster.messages_of(2, |cluster| cluster.release_disk(3));
    assert_eq!(to_other, []);
    assert_eq!(cluster.value(3, "color"), Some(b"blue".to_vec()));
}

#[test]
fn a_stuck_write_does_not_delay_the_previous_commit_until_the_next_heartbeat() {
    let mut cluster = Cluster::with_leader(1);
    // A read begins a round, so the next heartbeat is a whole interval away.
    cluster.get(1, 3, "color", Consistency::Linearizable);

    cluster.hold_disk(2);
    cluster.hold_disk(3);
    cluster.put(1, 1, "color", "blue");
    cluster.lose_entries();
    cluster.put(1, 2, "color", "red");

    cluster.release_disk(2);
    cluster.pass(HEARTBEAT / 4);

    assert_eq!(cluster.value(2, "color"), Some(b"blue".to_vec()));
}

#[test]
fn a_round_is_confirmed_once_in_each_term_and_a_stale_sender_always_gets_a_reply() {
    let mut cluster = Cluster::with_leader(1);
    let term = cluster.term(1);

    for term in [term, term + 1] {
        assert_eq!(heartbeat(&mut cluster, term, 99), [Body::HeartbeatReply { round: 99 }]);
        assert_eq!(heartbeat(&mut cluster, term, 99), []);
    }
    for _ in 0..2 {
        assert_eq!(heartbeat(&mut cluster, term, 99), [Body::HeartbeatReply { round: 0 }]);
    }
}
