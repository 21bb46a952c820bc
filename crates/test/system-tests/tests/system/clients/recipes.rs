//! Locks, elections and watches of the client library, while nodes are killed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::kv_proto::{EventKind, Revision, Watch};
use kv_client::recipes::Wait;
use kv_testkit::{Cluster, TIMEOUT, wait_for};

const TTL: Duration = Duration::from_secs(5);

/// Kills the leader, and starts it again.
fn replace_leader(cluster: &mut Cluster) {
    let leader = cluster.leader();
    cluster.kill(leader);
    // This write waits until the other nodes have elected a leader.
    cluster.client().put(b"elected", b"").unwrap();
    cluster.restart(leader);
}

#[test]
fn a_watch_has_no_gap_and_no_duplicate_across_leader_changes() {
    const COUNT: u64 = 600;
    let mut cluster = Cluster::start(3);
    let kv = cluster.kv();
    let mut watcher = kv.watch(Watch::prefix(b"n/")).unwrap();

    let written = AtomicU64::new(0);
    thread::scope(|scope| {
        let kv = &kv;
        let written = &written;
        scope.spawn(move || {
            for number in 0..COUNT {
                let key = format!("n/{number:04}");
                _ = kv.txn().if_missing(&key).put(&key, "").commit().unwrap();
                written.store(number, Ordering::SeqCst);
            }
        });

        for part in [COUNT / 4, COUNT / 2] {
            wait_for("some writes", || (written.load(Ordering::SeqCst) > part).then_some(()));
            replace_leader(&mut cluster);
        }

        let mut last = Revision::ZERO;
        for number in 0..COUNT {
            let event = watcher.next_within(TIMEOUT).unwrap().expect("an event");
            assert_eq!(&*event.kv.key, format!("n/{number:04}").as_bytes());
            assert!(event.kind == EventKind::Put && event.kv.mod_revision > last);
            last = event.kv.mod_revision;
        }
    });
    assert_eq!(watcher.next_within(Duration::from_millis(200)).unwrap(), None);
}

#[test]
fn a_lock_has_one_holder_at_a_time_while_leaders_are_killed() {
    const ROUNDS: u64 = 10;
    let mut cluster = Cluster::start(3);
    let kv = cluster.kv();
    let is_held = AtomicBool::new(false);
    let highest = AtomicU64::new(0);
    let rounds = AtomicU64::new(0);

    thread::scope(|scope| {
        for _ in 0..4 {
            let kv = kv.clone();
            let is_held = &is_held;
            let highest = &highest;
            let rounds = &rounds;
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let held = kv.lock("jobs", TTL).unwrap();
                    assert!(!is_held.swap(true, Ordering::SeqCst), "there are two holders");
                    let token = held.token().get();
                    assert!(highest.swap(token, Ordering::SeqCst) < token);

                    thread::sleep(Duration::from_millis(5));
                    is_held.store(false, Ordering::SeqCst);
                    let _ = held.release();
                    rounds.fetch_add(1, Ordering::SeqCst);
                }
            });
        }

        wait_for("some rounds", || (rounds.load(Ordering::SeqCst) > ROUNDS).then_some(()));
        replace_leader(&mut cluster);
    });

    assert_eq!(rounds.load(Ordering::SeqCst), 4 * ROUNDS);
}

#[test]
fn a_loss_that_was_reported_is_final_and_does_not_block_the_next_campaign() {
    let mut cluster = Cluster::start(1);
    let election = cluster.kv().election("boss");
    let old = election.campaign("a", Duration::from_secs(2)).unwrap();

    cluster.kill(1);
    assert!(old.held().wait_for_loss(TIMEOUT));

    // The lease has not aged on the server, so a renewal would succeed.
    cluster.restart(1);
    let new = election.campaign_with("a", TTL, &Wait::at_most(TIMEOUT)).unwrap();
    assert!(new.is_some() && !old.held().is_held());
}
