//! The client library repeats writes and finds out their outcomes, whatever is lost on the way.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::{Kv, Options, Resolution, Unanswered};
use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{RpcReply, Watch};

use crate::faults::{BRIEFLY, Fault, FaultyCluster, Uplink, call_or_settle, outcome, sized};
use crate::node::{Cluster, TIMEOUT, free_ports, wait_for};
use crate::snapshots::wait_until_equal;

/// Adds 1 to the counter. Counts the calls that ended without an answer, and were applied.
fn increment(kv: &Kv, settled_later: &AtomicU64) {
    wait_for("an increment", || {
        let Err(settled) = call_or_settle(kv, |kv| kv.counter("counter").add(1)) else {
            return Some(());
        };
        match *settled {
            Resolution::NotApplied => None,
            Resolution::Applied(answer) => {
                settled_later.fetch_add(1, Ordering::SeqCst);
                matches!(answer.reply, RpcReply::Transaction(reply) if reply.succeeded)
                    .then_some(())
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn a_counter_is_exact_while_leaders_fail_and_answers_are_lost() {
    const CLIENTS: u64 = 4;
    let (rounds, each) = sized((3, 20), (25, 100));
    let mut faulty = FaultyCluster::start();
    let uplink = Uplink::to(&faulty.cluster);
    uplink.lose_answers(13);
    let machines = [uplink.kv(BRIEFLY), uplink.kv(3 * BRIEFLY)];
    let (done, settled_later) = (AtomicU64::new(0), AtomicU64::new(0));
    for (round, fault) in (0..rounds).zip(Fault::ALL.into_iter().cycle()) {
        thread::scope(|scope| {
            for (_, kv) in (0..CLIENTS).zip(machines.iter().cycle()) {
                scope.spawn(|| {
                    for _ in 0..each {
                        increment(kv, &settled_later);
                        done.fetch_add(1, Ordering::SeqCst);
                    }
                });
            }
            let begun = round * CLIENTS * each + CLIENTS;
            wait_for("increments", || (done.load(Ordering::SeqCst) > begun).then_some(()));
            faulty.fail_leader(fault, || ());
        });
    }
    let counter = faulty.cluster.kv().get("counter").unwrap().unwrap();
    let (total, lost) = (rounds * CLIENTS * each, uplink.lost_answers());
    assert_eq!((&*counter.value, counter.version), (total.to_string().as_bytes(), total));
    assert!(lost >= total / 20, "only {lost} answers were lost");
    println!("{total} increments, {lost} answers lost, {settled_later:?} found by `outcome`");
    wait_until_equal(&faulty.cluster, 3);
}

/// Makes a write whose every answer is lost. Returns it once it is applied.
fn applied_without_answer(kv: &Kv, uplink: &Uplink, key: &str) -> Unanswered {
    uplink.lose_answers(1);
    let write = wait_for("a write that arrives", || {
        let write = kv.track(|kv| kv.put(key, "")).1.pop()?;
        // On a busy machine, no copy may have reached a leader in time.
        uplink.heal();
        let is_applied = matches!(outcome(kv, &write), Resolution::Applied(_));
        uplink.lose_answers(1);
        is_applied.then_some(write)
    });
    uplink.heal();
    write
}

/// At full size this takes a quarter of an hour, because the store's clock cannot be hurried.
#[test]
fn a_client_that_was_cut_off_never_hears_not_applied_about_an_applied_write() {
    const KEPT_MILLIS: u64 = 600_000;
    let mut faulty = FaultyCluster::start();
    let uplink = Uplink::to(&faulty.cluster);
    let (kv, other) = (uplink.kv(BRIEFLY), faulty.cluster.kv());
    let applied = applied_without_answer(&kv, &uplink, "applied");
    let revision = other.get("applied").unwrap().expect("it was applied").mod_revision;
    let held_back = wait_for("a write that is held back", || {
        uplink.heal();
        // A later write of the same client must not make the store forget the outcome.
        kv.put("later", "").ok()?;
        uplink.cut();
        kv.track(|kv| kv.put("held back", "")).1.pop()
    });
    assert_eq!(outcome(&other, &held_back), Resolution::NotApplied);
    let until = faulty.cluster.store_time() + MAX_VALID_MILLIS;
    faulty.fail_leader(Fault::Kill, || ());
    let cut_off_until = |time| {
        uplink.cut();
        while faulty.cluster.store_time() < time {
            thread::sleep(Duration::from_secs(1));
        }
        uplink.heal();
    };

    cut_off_until(sized(0, until + 1));
    let settled = outcome(&kv, &applied);
    assert!(
        matches!(&settled, Resolution::Applied(it) if it.header.revision == revision),
        "{settled:?}"
    );
    assert_eq!(outcome(&kv, &held_back), Resolution::NotApplied);
    if sized(false, true) {
        // Keeps the clock going after the last outcome.
        let _lease = other.lease(TIMEOUT).unwrap();
        cut_off_until(until + KEPT_MILLIS);
        assert_eq!(outcome(&kv, &applied), Resolution::Forgotten);
    }
    assert_eq!(other.get("applied").unwrap().unwrap().version, 1);
    assert_eq!(other.get("held back").unwrap(), None);

    let elsewhere = Cluster::start(1);
    let stranger = elsewhere.kv();
    stranger.revision().unwrap();
    assert!(stranger.resolve(&applied).is_err(), "another cluster cannot know");
}

#[test]
fn a_shared_connection_that_has_gone_silent_is_replaced() {
    let cluster = Cluster::start(3);
    let uplink = Uplink::to(&cluster);
    let kv = uplink.kv(TIMEOUT);
    // Two callers at once, of which the one that stays idle keeps the connection open.
    kv.with(|first| first.put(b"key", b"").and_then(|_| kv.put("key", ""))).unwrap();
    uplink.forget_connections();
    let kv = kv.and_options(Options { timeout: BRIEFLY });
    wait_for("a write", || kv.put("key", "").ok());
}

#[test]
fn neither_writes_nor_watches_go_on_at_another_cluster() {
    let mut cluster = Cluster::start(1);
    let kv = cluster.kv();
    let mut watcher = kv.watch(Watch::key("key")).unwrap();
    // A new cluster serves at the same client address.
    cluster.kill(1);
    std::fs::remove_dir_all(cluster.data(1)).unwrap();
    cluster.set_raft_port(1, free_ports(1)[0]);
    cluster.restart(1);
    let end = watcher.next_within(TIMEOUT).unwrap_err();
    assert!(end.to_string().contains("another cluster"), "{end}");
    kv.and_options(Options { timeout: BRIEFLY }).put("key", "").unwrap_err();
    assert_eq!(cluster.kv().get("key"), Ok(None));
}
