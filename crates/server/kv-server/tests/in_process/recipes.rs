//! Locks, elections and barriers of the client library.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::Error;
use kv_client::kv_proto::Compact;
use kv_client::recipes::Wait;
use kv_testkit::{Cluster, TIMEOUT, wait_for};

const TTL: Duration = Duration::from_secs(5);

/// The store cannot stop a holder that was paused, but it refuses its writes.
#[test]
fn the_next_holder_comes_after_the_lease_of_a_vanished_one() {
    let cluster = Cluster::in_process(1);
    let kv = cluster.kv();
    let first = kv.lock("jobs", Duration::from_secs(2)).unwrap();
    // As a program that is stopped: it neither renews its lease nor ends it.
    let key = first.key().to_vec();
    let token = first.token();
    let second = kv.lock_with("jobs", TTL, &Wait::at_most(Duration::ZERO)).unwrap();
    assert!(second.is_none());
    kv.change_leases(&kv_client::kv_proto::LeaseCommand::Revoke { id: first.lease().id() })
        .unwrap();
    let second = kv.lock("jobs", TTL).unwrap();
    assert!(second.token() > token && second.key() != key);
    let late = kv.txn().compare(first.compare()).put("result", "old").commit().unwrap();
    assert!(!late.reply.succeeded);
    let good = kv.txn().compare(second.compare()).put("result", "new").commit().unwrap();
    assert!(good.reply.succeeded);
    assert!(wait_for("the holder to notice", || first.wait_for_loss(TIMEOUT).then_some(true)));
    assert!(second.is_held());
}

#[test]
fn writers_wait_for_readers_and_permits_are_counted() {
    let cluster = Cluster::in_process(1);
    let kv = cluster.kv();

    let readers = [kv.read_lock("rw", TTL).unwrap(), kv.read_lock("rw", TTL).unwrap()];
    let order = std::sync::Mutex::new(Vec::new());
    thread::scope(|scope| {
        scope.spawn(|| {
            let _writer = kv.write_lock("rw", TTL).unwrap();
            order.lock().unwrap().push("writer");
        });
        wait_for("the writer to wait", || (kv.count("rw/write/").unwrap() == 1).then_some(()));
        for reader in readers {
            order.lock().unwrap().push("reader");
            reader.release().unwrap();
        }
    });
    assert_eq!(*order.lock().unwrap(), ["reader", "reader", "writer"]);

    let first = kv.semaphore("pool", 2, TTL).unwrap();
    let _second = kv.semaphore("pool", 2, TTL).unwrap();
    let has_third = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let _third = kv.semaphore("pool", 2, TTL).unwrap();
            has_third.store(true, Ordering::SeqCst);
        });
        wait_for("the third to wait", || (kv.count("pool/").unwrap() == 3).then_some(()));
        assert!(!has_third.load(Ordering::SeqCst));
        first.release().unwrap();
    });
    assert!(has_third.load(Ordering::SeqCst));
}

#[test]
fn candidates_lead_in_turn_and_observers_see_each() -> Result<(), Error> {
    let cluster = Cluster::in_process(1);
    let kv = cluster.kv();
    let election = kv.election("scheduler");
    let mut observer = election.observe()?;

    let first = election.campaign("a", TTL)?;
    let leader = observer.next_within(TIMEOUT)?.expect("a leader");
    assert_eq!((&*leader.value, leader.token), (&b"a"[..], first.held().token()));
    let mut overtaken = election.observe()?;
    assert_eq!(overtaken.next_within(TIMEOUT)?, Some(leader.clone()));

    first.announce("a2")?;
    assert_eq!(observer.next_within(TIMEOUT)?.expect("a leader").value, b"a2");
    kv.compact(Compact::Revision(kv.put("other", "")?))?;
    assert_eq!(overtaken.next_within(TIMEOUT)?.expect("a leader").value, b"a2");

    thread::scope(|scope| {
        let second = scope.spawn(|| election.campaign("b", TTL));
        wait_for("the second candidate", || (kv.count("scheduler/").unwrap() == 2).then_some(()));
        first.resign()?;
        let second = second.join().unwrap()?;
        assert!(second.held().token() > leader.token);
        assert_eq!(observer.next_within(TIMEOUT)?.expect("a leader").value, b"b");
        Ok(())
    })
}

#[test]
fn a_barrier_opens_for_all_that_wait() -> Result<(), Error> {
    let cluster = Cluster::in_process(1);
    let kv = cluster.kv();
    let barrier = kv.barrier("migration");
    assert!(barrier.wait(Duration::ZERO)?);
    assert!(barrier.close()?.is_some() && barrier.close()?.is_none());
    // It has been closed for longer than the history reaches.
    kv.put("other", "1")?;
    kv.compact(Compact::Revision(kv.put("other", "2")?))?;
    assert!(!barrier.wait(Duration::from_millis(300))?);
    thread::scope(|scope| {
        let waiting: Vec<_> = (0..3).map(|_| scope.spawn(|| barrier.wait(TIMEOUT))).collect();
        barrier.open()?;
        for waiting in waiting {
            assert!(waiting.join().unwrap()?);
        }
        Ok(())
    })
}

#[test]
fn a_holder_notices_that_its_key_was_deleted() {
    let cluster = Cluster::in_process(1);
    let kv = cluster.kv();
    let held = kv.lock("job", Duration::from_hours(1)).unwrap();
    kv.delete(held.key()).unwrap();
    assert!(held.wait_for_loss(TIMEOUT) && !held.is_held());
}
