//! The client library retries writes and resolves their outcomes, whichever messages are lost.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::{Kv, Options, Resolution, Unanswered};
use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{RpcReply, Watch};
use kv_testkit::faults::{Fault, Uplink};
use kv_testkit::workload::sized;
use kv_testkit::{Cluster, TIMEOUT, free_ports, wait_for};

use super::unknown_outcomes::{SHORT_TIMEOUT, call_or_settle, outcome};

/// Adds 1 to the counter. Counts the calls that ended without a response, and were applied.
fn increment(kv: &Kv, settled_later: &AtomicU64) {
    wait_for("an increment", || {
        let Err(settled) = call_or_settle(kv, |kv| kv.counter("counter").add(1)) else {
            return Some(());
        };
        match *settled {
            Resolution::NotApplied => None,
            Resolution::Applied(response) => {
                settled_later.fetch_add(1, Ordering::SeqCst);
                matches!(response.reply, RpcReply::Transaction(reply) if reply.succeeded)
                    .then_some(())
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn a_counter_is_exact_while_leaders_fail_and_responses_are_lost() {
    const CLIENTS: u64 = 4;
    let (rounds, each) = sized((3, 20), (25, 100));
    let mut cluster = Cluster::start_with_relays();
    let uplink = Uplink::to(cluster.endpoints());
    uplink.lose_responses(13);
    let machines = [uplink.kv(SHORT_TIMEOUT), uplink.kv(3 * SHORT_TIMEOUT)];

    let done = AtomicU64::new(0);
    let settled_later = AtomicU64::new(0);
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
            cluster.fail_leader(fault, || ());
        });
    }

    let counter = cluster.kv().get("counter").unwrap().unwrap();
    let total = rounds * CLIENTS * each;
    let lost = uplink.lost_responses();
    assert_eq!((&*counter.value, counter.version), (total.to_string().as_bytes(), total));
    assert!(lost >= total / 20, "only {lost} answers were lost");
    println!("{total} increments, {lost} answers lost, {settled_later:?} found by `outcome`");
    cluster.wait_until_equal();
}

/// Makes a write whose every response is lost. Returns it once it is applied.
fn applied_without_response(kv: &Kv, uplink: &Uplink, key: &str) -> Unanswered {
    uplink.lose_responses(1);
    // The call always times out. It must last long enough for the write to reach the leader.
    let kv = kv.and_options(Options { timeout: 5 * SHORT_TIMEOUT });
    let write = kv.track(|kv| kv.put(key, "")).1.pop().expect("an unknown outcome");

    uplink.heal();
    assert!(matches!(outcome(&kv, &write), Resolution::Applied(_)));
    write
}

/// At full size this takes a quarter of an hour, because the store's clock cannot be hurried.
#[test]
fn a_client_that_was_cut_off_never_hears_not_applied_about_an_applied_write() {
    const KEPT_MILLIS: u64 = 600_000;
    let mut cluster = Cluster::start_with_relays();
    let uplink = Uplink::to(cluster.endpoints());
    let kv = uplink.kv(SHORT_TIMEOUT);
    let other = cluster.kv();
    let applied = applied_without_response(&kv, &uplink, "applied");
    let revision = other.get("applied").unwrap().expect("it was applied").mod_revision;

    // A later write of the same client must not make the store forget the outcome.
    kv.and_options(Options { timeout: TIMEOUT }).put("later", "").unwrap();

    uplink.cut();
    let held_back = kv.track(|kv| kv.put("held back", "")).1.pop().expect("an unknown outcome");
    assert_eq!(outcome(&other, &held_back), Resolution::NotApplied);

    let until = cluster.store_time() + MAX_VALID_MILLIS;
    cluster.fail_leader(Fault::Kill, || ());
    let cut_off_until = |time| {
        uplink.cut();
        while cluster.store_time() < time {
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
fn neither_writes_nor_watches_go_on_at_another_cluster() {
    let mut cluster = Cluster::start(1);
    let kv = cluster.kv();
    let mut watcher = kv.watch(Watch::key("key")).unwrap();

    // A new cluster serves at the same client address.
    cluster.wipe(1);
    cluster.set_raft_port(1, free_ports(1)[0]);
    cluster.restart(1);

    let end = watcher.next_within(TIMEOUT).unwrap_err();
    assert!(end.to_string().contains("another cluster"), "{end}");
    kv.and_options(Options { timeout: SHORT_TIMEOUT }).put("key", "").unwrap_err();
    assert_eq!(cluster.kv().get("key"), Ok(None));
}
