//! Tests the asynchronous client under tokio: its futures, their cancellation, and its guards.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures_lite::future::{self, poll_once};
use futures_lite::{FutureExt, StreamExt};
use kv_client::kv_proto::{
    LeaseCommand, LeaseReply, Limits, PutReply, RangeReply, Rpc, RpcReply, TransactionReply, Write,
};
use kv_client::{
    AsyncKv, Error, Kv, LeaseId, Options, Outcome, Revision, RpcError, Watch, recipes,
};
use tokio::time::{sleep, timeout};

use crate::fake::{Fake, Play};

const LONG: Duration = Duration::from_mins(1);

fn at(server: &Fake) -> AsyncKv {
    AsyncKv::with_options([server.address.as_str()], Options { timeout: LONG }).expect("an address")
}

/// Runs a test as a task, so that all of its futures must be `Send`.
fn run(test: impl Future<Output = Result<(), Error>> + Send + 'static) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.expect("a runtime");
    let result = runtime.block_on(runtime.spawn(async { timeout(2 * LONG, test).await }));
    result.expect("no panic").expect("the test does not hang").expect("no error");
}

async fn until(mut is_so: impl FnMut() -> bool) {
    while !is_so() {
        sleep(Duration::from_millis(5)).await;
    }
}

async fn until_count(kv: &AsyncKv, prefix: &str, count: u64) -> Result<(), Error> {
    while kv.count(prefix).await? != count {
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

#[test]
fn released_types_keep_their_auto_traits() {
    fn check<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + 'static>() {}
    check::<(kv_client::Client, Kv, kv_client::Pairs, kv_client::Lease, kv_client::Txn<'_>)>();
    check::<(kv_client::Watcher, kv_client::Changes, AsyncKv, kv_client::AsyncWatcher)>();
    check::<(recipes::Leadership, recipes::Election, recipes::Observer, recipes::Counter)>();
}

#[test]
fn calls_are_futures_and_lists_and_watches_are_streams() {
    run(async {
        let server = Fake::real_store();
        let kv = at(&server);

        let (first, second) = future::zip(kv.put("k/a", "1"), kv.put("k/b", "2")).await;
        // Concurrent calls have no order.
        let expected = if first? < second? { [b"k/a", b"k/b"] } else { [b"k/b", b"k/a"] };

        let history = Watch::prefix(b"k/").from_revision(Revision::FRESH);
        let mut watch = kv.watch(history.clone()).await?;
        let mut keys = Vec::new();
        while keys.len() < 2 {
            // A future that is dropped loses no event.
            if let Some(event) = poll_once(watch.recv()).await {
                keys.push(event.expect("it goes on")?.kv.key.to_vec());
            }
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(keys, expected);

        assert!(kv.txn().if_exists("k/a").delete("k/a").commit().await?.reply.succeeded);
        assert_eq!(kv.list("k/").count().await, 1);
        assert_eq!(kv.changes(history).await?.count().await, 3);

        let mut followed = kv.follow(Watch::prefix(b"k/")).await?;
        assert_eq!(&*followed.recv().await.expect("it exists")?.kv.key, b"k/b");

        let mut invalid = kv.watch(Watch::key("")).await?;
        assert_eq!(invalid.recv().await, Some(Err(RpcError::EmptyKey.into())));
        assert_eq!((invalid.recv().await, server.accepted()), (None, 1));
        Ok(())
    });
}

#[test]
fn every_recipe_is_a_future() {
    run(async {
        let server = Fake::real_store();
        let kv = at(&server);
        let now = Duration::ZERO;

        let reader = kv.read_lock("rw", LONG).await?;
        assert!(kv.read_lock_within("rw", LONG, now).await?.is_some());
        assert!(kv.write_lock_within("rw", LONG, now).await?.is_none());

        let (writer, released) =
            future::zip(kv.write_lock("rw", LONG), reader.release_async()).await;
        let writer = released.and(writer)?;
        kv.delete(writer.key()).await?;
        writer.lost().await;

        let _permits = (kv.semaphore("s", 2, LONG).await?, kv.semaphore("s", 2, LONG).await?);
        assert!(kv.semaphore_within("s", 2, LONG, now).await?.is_none());
        assert!(kv.lock_within("s", LONG, now).await?.is_none());

        let election = kv.election("boss");
        let mut leaders = election.observe().await?;
        let leadership = election.campaign("a", LONG).await?;
        assert_eq!(leaders.recv().await.expect("no end")?.value, b"a");
        assert!(election.campaign_within("b", LONG, now).await?.is_none());
        leadership.announce_async("a2").await?;
        assert_eq!(leaders.recv().await.expect("no end")?.value, b"a2");
        leadership.resign_async().await?;
        assert_eq!(election.leader().await?, None);

        let barrier = kv.barrier("gate");
        assert!(barrier.close().await?.is_some() && !barrier.wait(now).await?);
        assert_eq!(future::zip(barrier.wait(LONG), barrier.open()).await, (Ok(true), Ok(())));

        let lease = kv.lease(LONG).await?;
        kv.put_leased("mine", "", &lease).await?;
        future::zip(lease.expired(), lease.revoke_async()).await.1?;
        assert_eq!((kv.get("mine").await?, kv.counter("n").add(2).await?.0), (None, 2));
        Ok(())
    });
}

#[test]
fn a_lock_future_that_is_dropped_at_any_point_leaves_the_queue() {
    run(async {
        let server = Fake::real_store();
        let kv = at(&server);
        let held = kv.lock("job", LONG).await?;

        for round_trips in 0..6 {
            let mut waiter = pin!(kv.lock("job", Duration::from_hours(1)));
            for _ in 0..=round_trips {
                assert!(poll_once(&mut waiter).await.is_none());
                kv.revision().await?;
            }
        }

        until_count(&kv, "job/", 1).await?;
        drop(held);
        until_count(&kv, "job/", 0).await
    });
}

/// If dropping waited for the revocation, it would time out and nothing would be sent again.
#[test]
fn a_dropped_guard_is_revoked_in_the_background_once_the_server_responds() {
    run(async {
        let is_back = Arc::new(AtomicBool::new(false));
        let revocations = Arc::new(AtomicUsize::new(0));

        let back = Arc::clone(&is_back);
        let counted = Arc::clone(&revocations);
        let id = LeaseId::new(7);
        let server = Fake::single(move |call| match call {
            Rpc::Write(bytes) => match Write::decode(bytes) {
                Ok(Write::Lease(LeaseCommand::Grant { ttl_millis, .. })) => {
                    Play::Reply(RpcReply::Lease(LeaseReply::Granted { id, ttl_millis }))
                }
                _ if back.load(Ordering::SeqCst) => {
                    counted.fetch_add(1, Ordering::SeqCst);
                    Play::Fail(RpcError::LeaseNotFound { lease: id })
                }
                _ => Play::Fail(RpcError::NoLeader),
            },
            _ => Play::Drop,
        });

        drop(at(&server).lease(Duration::from_hours(1)).await?);
        is_back.store(true, Ordering::SeqCst);

        until(|| revocations.load(Ordering::SeqCst) > 0).await;
        Ok(())
    });
}

#[test]
fn calls_beyond_the_limit_of_the_server_wait_in_the_client_where_they_can_be_cancelled() {
    run(async {
        // After the first write, the server blocks until `resume` is dropped.
        let (resume, paused) = mpsc::channel::<()>();
        let paused = Mutex::new(paused);
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&writes);
        let server = Fake::single(move |_| {
            if counted.fetch_add(1, Ordering::SeqCst) > 0 {
                let _ = paused.lock().expect("no panic").recv();
            }
            Play::Reply(RpcReply::Put(PutReply::default()))
        });
        let server = server.with_time(5);
        let kv = at(&server);
        kv.put("first", "").await?;

        let limit = Limits::default().max_in_flight as usize;
        let mut calls: Vec<_> = (0..2 * limit).map(|_| Box::pin(kv.put("k", ""))).collect();
        for call in &mut calls {
            assert!(poll_once(call).await.is_none());
        }

        drop(calls);
        drop(resume);
        kv.put("last", "").await?;

        assert!(writes.load(Ordering::SeqCst) <= limit + 2, "{writes:?}");
        assert_eq!(server.accepted(), 1);
        Ok(())
    });
}

#[test]
fn a_hanging_node_is_left_although_every_call_is_cancelled_early() {
    run(async {
        let is_hanging = Arc::new(AtomicBool::new(false));
        let hanging = Arc::clone(&is_hanging);
        let first = Fake::start(move |_| {
            if hanging.load(Ordering::SeqCst) {
                Play::Hang
            } else {
                Play::Reply(RpcReply::Range(RangeReply::default()))
            }
        });

        let second = Fake::store();
        let options = Options { timeout: Duration::from_millis(900) };
        let kv = AsyncKv::with_options([&first.address, &second.address], options)?;
        kv.and_options(Options { timeout: LONG }).get("k").await?;

        is_hanging.store(true, Ordering::SeqCst);
        while !matches!(timeout(Duration::from_millis(100), kv.get("k")).await, Ok(Ok(_))) {}
        Ok(())
    });
}

#[test]
fn a_cancelled_write_is_tracked_and_no_later_write_lets_the_store_forget_it() {
    run(async {
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&writes);
        let server = Fake::single(move |_| match counted.fetch_add(1, Ordering::SeqCst) {
            0 => Play::Hang,
            _ => Play::Reply(RpcReply::Put(PutReply::default())),
        });
        let server = server.with_time(5);
        let kv = at(&server);

        let cancelled = |kv: AsyncKv| async move {
            let sent = until(|| writes.load(Ordering::SeqCst) == 1);
            sent.or(async { panic!("{:?}", kv.put("k", "").await) }).await;
        };
        assert_eq!(kv.track(cancelled).await.1.len(), 1);

        kv.put("k", "").await?;
        let ids = server.identities();
        assert_ne!(ids[0].client, ids[1].client);
        Ok(())
    });
}

#[test]
fn a_watch_that_is_not_read_pauses_without_a_gap_and_delays_nobody() {
    run(async {
        let server = Fake::real_store();
        let kv = at(&server);
        let mut slow = kv.watch(Watch::key("large")).await?;
        let mut quick = kv.watch(Watch::key("large")).await?;

        for version in 1..=8 {
            kv.put("large", vec![0; 512 << 10]).await?;
            assert_eq!(quick.recv().await.expect("it goes on")?.kv.version, version);
        }

        until(|| server.ended_watches() > 0).await;
        for version in 1..=8 {
            assert_eq!(slow.recv().await.expect("it goes on")?.kv.version, version);
        }

        kv.revision().await?;
        let ended = server.ended_watches();
        drop(quick);
        until(|| server.ended_watches() > ended).await;
        assert_eq!(server.accepted(), 1);
        Ok(())
    });
}

#[test]
fn the_callers_of_one_client_waste_no_request_on_a_counter() {
    run(async {
        let server = Fake::real_store().with_time(5);
        let counter = at(&server).counter("n");

        let add = |_| {
            let counter = counter.clone();
            tokio::spawn(async move { counter.add(1).await })
        };
        for added in (0..50).map(add).collect::<Vec<_>>() {
            added.await.expect("no panic")?;
        }

        assert_eq!((counter.get().await?, server.identities().len()), (50, 50));
        Ok(())
    });
}

#[test]
fn a_counter_that_always_loses_gives_up_at_the_timeout() {
    run(async {
        let lost = || Play::Reply(RpcReply::Transaction(TransactionReply::default()));
        let server = Fake::single(move |_| lost()).with_time(5);
        let counter = at(&server).and_options(Options { timeout: Duration::from_millis(300) });

        // On a slow machine, the last attempt itself may time out.
        loop {
            let error = counter.counter("n").add(1).await.expect_err("it never wins");
            if error.to_string().contains("other updates") {
                assert_eq!(error.outcome(), Outcome::NotApplied);
                break;
            }
            server.identities();
        }

        assert!(server.identities().len() < 50, "it backs off");
        Ok(())
    });
}

#[test]
fn an_error_of_the_server_is_not_also_its_own_source() {
    let error = Error::from(RpcError::EmptyKey);
    assert_eq!(error.to_string(), RpcError::EmptyKey.to_string());
    assert!(std::error::Error::source(&error).is_none());
}
