//! Writes take turns at a leader that has a backlog.

use std::time::Duration;

use kv_proto::{LeaseCommand, LeaseId, Outcome, RpcError};
use raft_storage::Room;

use crate::cluster::Cluster;

const GREEDY: u64 = 1;
const MODEST: u64 = 2;
const MIB: usize = 1 << 20;

/// Returns a leader whose disk takes no time yet, and that has got this many mebibytes in as many
/// writes. Their requests have the numbers from 100 on.
fn flooded(count: u64) -> Cluster {
    let mut cluster = Cluster::with_leader(1);
    cluster.hold_disk(1);
    (0..count).for_each(|at| cluster.put_from(1, GREEDY, 100 + at, MIB));
    cluster.settle();
    cluster
}

fn revision(cluster: &Cluster, request: u64) -> u64 {
    cluster.answer(1, request).unwrap().header.revision.get()
}

#[test]
fn a_modest_write_waits_for_the_window_and_not_for_the_flood() {
    let mut cluster = flooded(12);
    cluster.put_from(1, MODEST, 1, 100_000);
    cluster.release_disk(1);
    cluster.settle();

    assert_eq!(revision(&cluster, 1), revision(&cluster, 101) + 1);
    assert!((100..112).map(|request| revision(&cluster, request)).is_sorted());
}

#[test]
fn small_writes_pass_a_full_window_within_an_allowance_and_in_their_own_order() {
    let mut cluster = flooded(4);
    cluster.put_from(1, GREEDY, 1, 10);
    (10..15).for_each(|connection| cluster.put_from(1, connection, connection, 10_000));

    // Stopping fails the writes that have not reached the log.
    cluster.stop(1);
    cluster.release_disk(1);
    cluster.settle();

    let passed = [1, 10, 11, 12, 13, 14].map(|request| cluster.answer(1, request).is_ok());
    assert_eq!(passed, [false, true, true, true, false, false]);
}

#[test]
fn the_window_grows_with_the_time_that_a_small_write_takes() {
    for (sync_millis, window_mib) in [(1, 2), (45, 10), (200, 32)] {
        let mut cluster = Cluster::with_leader(1);
        (1..=3).for_each(|node| cluster.set_sync_time(node, sync_millis));
        for request in 1..=5 {
            cluster.put(1, request, "key", "value");
            cluster.pass(Duration::from_millis(2 * sync_millis + 5));
        }

        (100..140).for_each(|request| cluster.put_from(1, GREEDY, request, MIB));
        cluster.stop(1);
        cluster.pass(Duration::from_secs(2));

        let applied = (100..140).filter(|request| cluster.answer(1, *request).is_ok());
        assert_eq!(applied.count(), window_mib, "{sync_millis} ms");
    }
}

#[test]
fn a_renewal_overtakes_the_writes_of_its_own_connection() {
    let mut cluster = flooded(12);
    let ids = vec![LeaseId::new(7)];
    cluster.change_leases_later(1, 1, LeaseCommand::Renew { ids });
    cluster.release_disk(1);
    cluster.settle();

    let applied = cluster.applied_requests(1);
    assert_eq!(applied[..4], [100, 101, 1, 102]);
}

#[test]
fn an_overflow_fails_only_the_newest_writes_of_the_largest_backlog() {
    let mut cluster = flooded(70);
    cluster.put_from(1, MODEST, 1, MIB);
    cluster.settle();
    cluster.release_disk(1);
    cluster.settle();

    assert!(cluster.answer(1, 1).is_ok());
    let failed: Vec<_> = (100..170).filter(|it| cluster.answer(1, *it).is_err()).collect();
    assert!(failed.iter().copied().eq(164..170), "{failed:?}");
    assert_eq!(cluster.error(1, 169), RpcError::Busy);
}

#[test]
fn a_queued_write_may_use_all_of_its_time() {
    let mut cluster = flooded(3);
    cluster.put_within(1, 1, Duration::from_millis(100));

    cluster.pass(Duration::from_millis(98));
    cluster.release_disk(1);

    assert!(cluster.answer(1, 1).is_ok());
}

#[test]
fn a_write_that_is_queued_at_its_deadline_times_out_and_is_never_applied() {
    let mut cluster = flooded(3);
    cluster.put_within(1, 1, Duration::from_millis(100));

    cluster.pass(Duration::from_millis(125));
    assert!(matches!(cluster.error(1, 1), RpcError::Timeout { outcome: Outcome::NotApplied, .. }));

    cluster.release_disk(1);
    cluster.settle();
    assert_eq!(cluster.value(1, "key"), None);
}

#[test]
fn a_long_pause_of_the_disk_fails_no_queued_write() {
    let mut cluster = Cluster::new(1).led_by(1);
    cluster.hold_disk(1);
    (100..112).for_each(|request| cluster.put_from(1, GREEDY, request, MIB));

    cluster.pass(Duration::from_millis(4500));
    cluster.set_sync_time(1, 20);
    cluster.release_disk(1);
    cluster.pass(Duration::from_millis(400));

    assert!((100..112).all(|request| cluster.answer(1, request).is_ok()));
}

#[test]
fn under_a_lasting_overload_the_disk_works_for_writes_that_succeed() {
    let mut cluster = Cluster::new(1).led_by(1);
    cluster.set_sync_time(1, 500);

    // That is twice what the window lets through.
    for request in 0..120 {
        cluster.put_from(1, GREEDY, request, MIB);
        cluster.pass(Duration::from_millis(125));
    }

    let late = 40..75;
    let errors: Vec<_> = late.clone().filter_map(|it| cluster.answer(1, it).err()).collect();
    assert!(errors.len() + 15 <= late.count(), "{errors:?}");
    assert!(errors.iter().all(|error| error.outcome() == Outcome::NotApplied), "{errors:?}");
}

#[test]
fn queued_writes_fail_as_not_applied_when_the_leader_rejects_writes() {
    let stop = |cluster: &mut Cluster| cluster.stop(1);
    let fill = |cluster: &mut Cluster| cluster.set_room(1, Room::Low);
    let depose = |cluster: &mut Cluster| {
        cluster.cut_off(1);
        // A leader with large appends in flight allows for a congested link.
        cluster.pass(Duration::from_millis(2500));
    };

    for trouble in [&stop as &dyn Fn(&mut Cluster), &fill, &depose] {
        let mut cluster = flooded(4);
        trouble(&mut cluster);
        cluster.settle();
        assert_eq!(cluster.error(1, 103).outcome(), Outcome::NotApplied);
    }
}
