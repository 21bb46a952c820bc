//! When a leader with a slow disk transfers leadership, and when it must not.

use std::time::Duration;

use raft_driver::replica::DiskNotice;
use raft_storage::Room;

use crate::cluster::Cluster;

/// A cluster led by node 1, and a client that writes to the leader.
struct Load {
    cluster: Cluster,
    requests: u64,
}

impl Load {
    fn new(sync_millis: [u64; 3]) -> Self {
        let mut cluster = Cluster::with_leader(1);
        (1..).zip(sync_millis).for_each(|(node, millis)| cluster.set_sync_time(node, millis));
        Self { cluster, requests: 0 }
    }

    /// Writes at uneven intervals for this long, and returns the number of leader changes.
    fn run(&mut self, seconds: u64) -> u64 {
        let term = self.cluster.term(1);
        let mut left = seconds * 1000;
        while left > 0 {
            self.requests += 1;
            if let Some(leader) = self.cluster.leader() {
                self.cluster.put(leader, self.requests, "key", "value");
            }
            let pause = left.min(1 + self.requests * 37 % 59);
            self.cluster.pass(Duration::from_millis(pause));
            left -= pause;
        }
        self.cluster.term(1) - term
    }
}

#[test]
fn a_leader_with_the_only_slow_disk_transfers_leadership_once_and_says_why() {
    let mut load = Load::new([2, 2, 2]);
    assert_eq!(load.run(4), 0);

    load.cluster.set_sync_time(1, 200);
    assert_eq!(load.run(7), 1);
    assert_ne!(load.cluster.leader(), Some(1));
    let notices = load.cluster.take_notices(1);
    assert!(
        matches!(notices[..], [.., DiskNotice::Slow(_), DiskNotice::TransfersLeadership(_)]),
        "{notices:?}"
    );

    assert_eq!(load.run(30), 0);
}

#[test]
fn leadership_stays_unless_a_majority_is_much_faster() {
    // All slow, a slow majority, a slow follower, a small ratio, and a small difference.
    for millis in [[100, 101, 99], [100, 100, 1], [1, 100, 1], [60, 25, 25], [8, 1, 1]] {
        assert_eq!(Load::new(millis).run(30), 0, "{millis:?}");
    }
}

#[test]
fn short_stalls_do_not_move_leadership() {
    let mut load = Load::new([2, 2, 2]);
    for _ in 0..10 {
        load.cluster.set_sync_time(1, 200);
        assert_eq!(load.run(2), 0);
        load.cluster.set_sync_time(1, 2);
        assert_eq!(load.run(1), 0);
    }
}

#[test]
fn another_voter_is_asked_if_the_first_declines() {
    let mut load = Load::new([100, 1, 1]);
    load.cluster.set_room(2, Room::Low);
    assert_eq!(load.run(12), 1);
    assert_eq!(load.cluster.leader(), Some(3));
}

#[test]
fn a_disk_that_is_slow_wherever_the_leader_is_moves_leadership_ever_more_rarely() {
    let mut load = Load::new([1, 1, 1]);
    let mut changes_in = |seconds| {
        let second = |_| {
            for node in 1..=3 {
                let leads = load.cluster.leader() == Some(node);
                load.cluster.set_sync_time(node, if leads { 100 } else { 1 });
            }
            load.run(1)
        };
        (0..seconds).map(second).sum::<u64>()
    };

    let changes = [(); 4].map(|()| changes_in(30));
    assert!(changes[0] >= 4 && changes[3] <= 2, "{changes:?}");
}
