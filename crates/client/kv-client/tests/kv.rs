//! Tests the client for many threads: shared connections, transactions and watches.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use kv_client::kv_proto::{
    Event, EventKind, KeyValue, OperationReply, Outcome, Part, PutReply, Range, RangeReply,
    Revision, Rpc, RpcError, RpcReply, Watch, WatchEnd, WatchReply,
};
use kv_client::{Error, Kv, Options, Watcher};

use crate::fake::{Fake, Play, REVISION};

fn at(server: &Fake) -> Kv {
    let options = Options { timeout: Duration::from_secs(30) };
    Kv::with_options([server.address.as_str()], options).expect("the address is valid")
}

#[test]
fn a_hundred_threads_share_one_connection() {
    let server = Fake::real_store();
    let kv = at(&server);
    kv.put("ready", "").expect("the server is there");

    thread::scope(|scope| {
        for number in 0..100 {
            let kv = kv.clone();
            scope.spawn(move || {
                for round in 0..20 {
                    kv.put(format!("k{number:02}"), format!("{round}")).expect("it is stored");
                }
            });
        }
    });

    assert_eq!(server.accepted(), 1);
    let pairs: Vec<_> = kv.list("k").map(|pair| pair.expect("it is there")).collect();
    assert_eq!(pairs.len(), 100);
    assert!(pairs.iter().all(|pair| &*pair.value == b"19" && pair.version == 20));
}

#[test]
fn responses_find_their_threads_while_an_earlier_request_waits() {
    // The fake server has one thread per connection, so it cannot delay a response without
    // delaying the later ones. It omits the first response instead.
    let asked = AtomicUsize::new(0);
    let (tell, omitted) = mpsc::channel();
    let server = Fake::single(move |call| match call {
        Rpc::Range(_) if asked.fetch_add(1, Ordering::SeqCst) == 0 => {
            tell.send(()).expect("the test waits");
            Play::Hang
        }
        Rpc::Range(range) => {
            let count = range.key[0].into();
            Play::Reply(RpcReply::Range(RangeReply { count, ..RangeReply::default() }))
        }
        _ => Play::Drop,
    });
    let kv = at(&server);
    let echo = |number: u8| {
        let response = kv.range(&Range::key(vec![number])).expect("it gets a response");
        assert_eq!(response.reply.count, u64::from(number));
    };

    thread::scope(|scope| {
        scope.spawn(move || echo(100));
        omitted.recv_timeout(Duration::from_secs(30)).expect("the first request arrives");

        thread::scope(|scope| {
            for number in 1..=20 {
                scope.spawn(move || echo(number));
            }
        });

        // This makes the client retry the first request.
        kv.put("k", "v").expect_err("the server closes the connection");
    });
}

#[test]
fn a_lost_connection_fails_the_writes_in_flight_and_is_replaced() {
    let drops = AtomicUsize::new(0);
    let server = Fake::single(move |call| match call {
        Rpc::Write(_) if drops.fetch_add(1, Ordering::SeqCst) == 0 => Play::Drop,
        Rpc::Write(_) => Play::Reply(RpcReply::Put(PutReply::default())),
        _ => Play::Reply(RpcReply::Range(RangeReply::default())),
    });
    let kv = at(&server);

    let error = kv.put("k", "v").expect_err("the answer is lost");
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");

    kv.put("k", "v").expect("there is a new connection");
}

#[test]
fn a_request_that_is_too_large_fails_alone() {
    let server = Fake::real_store();
    let kv = at(&server);

    let value = vec![b'v'; (1 << 20) + 1];
    let error = kv.put("k", &value).expect_err("it is too large");
    assert!(matches!(error, Error::Server(RpcError::TooLarge { part: Part::Value, .. })));

    kv.put("k", "v").expect("the connection is unharmed");
    assert_eq!(server.accepted(), 1);
}

#[test]
fn a_transaction_reads_like_a_sentence() {
    let server = Fake::real_store();
    let kv = at(&server);
    let own = |owner: &str| {
        kv.txn().if_missing("owner").put("owner", owner).otherwise().get("owner").commit()
    };

    assert!(own("me").expect("it is valid").reply.succeeded);

    let reply = own("you").expect("it is valid").reply;
    let [OperationReply::Range(range)] = &*reply.replies else { panic!("{reply:?}") };
    assert_eq!((reply.succeeded, &*range.kvs[0].value), (false, &b"me"[..]));

    let changed = range.kvs[0].mod_revision;
    let guarded = kv.txn().if_unchanged("owner", changed).if_value("owner", "me").delete("owner");
    assert!(guarded.commit().expect("it is valid").reply.succeeded);
    assert_eq!(kv.get("owner"), Ok(None));
}

#[test]
fn a_counter_counts_every_addition_of_all_threads() {
    let server = Fake::real_store();
    let counter = at(&server).counter("visits");

    thread::scope(|scope| {
        for _ in 0..8 {
            let counter = counter.clone();
            scope.spawn(move || {
                for _ in 0..25 {
                    counter.add(1).expect("a number");
                }
            });
        }
    });

    assert_eq!(counter.get(), Ok(200));

    let (value, token) = counter.add(-50).expect("a number");
    assert_eq!(value, 150);
    assert!(counter.add(0).expect("a number").1 > token);

    at(&server).put("visits", "many").expect("it is stored");
    assert!(counter.add(1).expect_err("no number").to_string().contains("\"many\""));
}

fn event(key: &str, revision: u64) -> Event {
    let revision = Revision::new(revision);
    let kv = KeyValue {
        key: key.as_bytes().into(),
        value: (*b"v").into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        lease: None,
    };
    Event::new(EventKind::Put, kv, None)
}

fn events(all: &[(&str, u64)], continues: bool) -> WatchReply {
    let events = all.iter().map(|(key, revision)| event(key, *revision)).collect();
    WatchReply::Events { events, continues }
}

/// The connection breaks between revisions, within one, and while nothing happens.
#[test]
fn a_watch_has_no_gap_and_no_repetition_wherever_its_connection_breaks() {
    let server = Fake::store().with_watches(|watch| {
        let responses = match watch.options.from.map(Revision::get) {
            // The server is at revision 42.
            Some(43) => vec![(43, events(&[("a", 43)], false)), (43, events(&[("b", 45)], true))],
            Some(45) => vec![(45, events(&[("b", 45), ("c", 45), ("d", 45)], false))],
            Some(46) => {
                vec![(50, WatchReply::Progress), (50, WatchReply::Ended(WatchEnd::Cancelled))]
            }
            Some(51) => vec![(52, events(&[("e", 51), ("f", 52)], false))],
            Some(53) => {
                vec![(53, WatchReply::Ended(WatchEnd::Compacted { compacted: Revision::new(60) }))]
            }
            from => panic!("{from:?}"),
        };
        [vec![(42, WatchReply::Created)], responses].concat()
    });

    let mut watcher = at(&server).watch(Watch::prefix(b"")).expect("the server is there");
    let mut seen = Vec::new();
    let end = loop {
        match watcher.next().expect("the last item is an error") {
            Ok(event) => seen.push((event.kv.key.to_vec(), event.kv.mod_revision.get())),
            Err(error) => break error,
        }
    };

    let expected = [("a", 43), ("b", 45), ("c", 45), ("d", 45), ("e", 51), ("f", 52)];
    assert_eq!(seen, expected.map(|(key, revision)| (key.as_bytes().to_vec(), revision)));

    let asked = Revision::new(53);
    let compacted = Revision::new(60);
    assert_eq!(end, Error::Server(RpcError::Compacted { asked, compacted }));
    assert!(watcher.next().is_none());
}

#[test]
fn the_changes_up_to_now_contain_no_later_one() {
    let server = Fake::store()
        .with_watches(|_| vec![(43, events(&[("later", 43)], false)), (43, WatchReply::Progress)]);

    let watch = Watch::prefix(b"").from_revision(Revision::FRESH);
    assert_eq!(at(&server).changes(watch).expect("the server is there").count(), 0);
}

/// A node that is cut off reports the same progress again and again, and fails linearizable reads.
#[test]
fn a_watch_leaves_a_node_whose_progress_stalls() {
    let watches = Arc::new(AtomicUsize::new(0));
    let server = Fake::single({
        let watches = Arc::clone(&watches);
        move |_| {
            if watches.load(Ordering::SeqCst) > 0 {
                return Play::Fail(RpcError::NoLeader);
            }
            Play::At(Revision::new(50), RpcReply::Range(RangeReply::default()))
        }
    });
    let server = server.with_watches(move |_| match watches.fetch_add(1, Ordering::SeqCst) {
        0 => vec![(REVISION, WatchReply::Progress)],
        _ => vec![(50, events(&[("missed", 50)], false)), (50, WatchReply::Progress)],
    });

    // This kind of watch asks for progress all the time.
    let watch = Watch::prefix(b"").from_revision(Revision::FRESH);
    let mut changes = at(&server).changes(watch).expect("the server is there");
    let (sender, first) = mpsc::channel();
    thread::spawn(move || sender.send(changes.next()).is_ok());

    assert_eq!(first.recv_timeout(Duration::from_secs(30)), Ok(Some(Ok(event("missed", 50)))));
}

/// Returns a node with one event, and a client whose watch is at the `quiet` node.
fn watching_elsewhere(quiet: &Fake, created: &mpsc::Receiver<()>) -> (Fake, Kv, Watcher) {
    let other = Fake::store().with_term(4);
    let other =
        other.with_watches(|_| vec![(43, events(&[("k", 43)], false)), (43, WatchReply::Progress)]);

    let kv = Kv::new([&quiet.address, &other.address]).expect("the addresses are valid");
    let kv = kv.and_options(Options { timeout: Duration::from_secs(30) });
    let watcher = kv.watch(Watch::key("k")).expect("the server is there");
    created.recv_timeout(Duration::from_secs(30)).expect("the watch arrives");
    (other, kv, watcher)
}

fn without_events(server: Fake) -> (Fake, mpsc::Receiver<()>) {
    let (sender, created) = mpsc::channel();
    let watches = move |_: &Watch| {
        let _ = sender.send(());
        vec![(REVISION, WatchReply::Progress)]
    };
    (server.with_watches(watches), created)
}

/// The first node passes every check of its own, so only the new term can move the watch.
#[test]
fn a_watch_follows_as_soon_as_a_call_finds_a_new_leader() {
    let (old, created) = without_events(Fake::single(|call| match call {
        Rpc::Write(_) => Play::Fail(RpcError::NoLeader),
        _ => Play::Reply(RpcReply::Range(RangeReply::default())),
    }));
    let (_new, kv, mut watcher) = watching_elsewhere(&old, &created);

    kv.put("k", "v").expect("the other node leads");
    assert_eq!(watcher.next_within(Duration::from_secs(30)), Ok(Some(event("k", 43))));
}

#[test]
fn a_watch_leaves_a_node_that_does_not_respond_to_pings() {
    let (silent, created) = without_events(Fake::start(|call| match call {
        Rpc::Status => Play::Hang,
        _ => Play::Reply(RpcReply::Range(RangeReply::default())),
    }));

    let (_other, _kv, mut watcher) = watching_elsewhere(&silent, &created);
    assert_eq!(watcher.next_within(Duration::from_secs(30)), Ok(Some(event("k", 43))));
}

/// A read that was left half done would time out until the next call, and fail that one.
#[test]
fn an_observer_completes_the_read_that_follows_a_change() -> Result<(), Error> {
    let server = Fake::real_store();
    let long = Duration::from_mins(1);
    let kv = Kv::with_options([&server.address], Options { timeout: long })?;
    let mut observer = kv.election("boss").observe()?;
    let leadership = kv.election("boss").campaign("0", long)?;
    assert!(observer.next_within(long)?.is_some());

    for value in ["1", "2", "3"] {
        leadership.announce(value)?;
        // This server sends the event ahead of the next response.
        kv.revision()?;
        let leader = observer.next_within(Duration::ZERO)?;
        assert_eq!(leader.map(|leader| leader.value), Some(value.into()));
    }
    Ok(())
}

#[test]
fn pairs_come_completely_in_every_order() -> Result<(), Error> {
    use kv_client::kv_proto::SortBy::{CreateRevision, Key, ModRevision, Value, Version};
    use kv_client::kv_proto::{Direction, Range};

    let server = Fake::real_store();
    let kv = Kv::new([&server.address])?.namespace("shop/");
    for number in [7, 3, 9, 0, 3, 5, 1, 9, 3, 8] {
        kv.put([number], [number % 4])?;
    }

    for sort_by in [Key, Version, CreateRevision, ModRevision, Value] {
        for (direction, keys_only) in [(Direction::Ascending, true), (Direction::Descending, false)]
        {
            let mut range = Range::prefix(b"");
            range.options.sort_by = sort_by;
            range.options.direction = direction;
            range.options.keys_only = keys_only;
            let expected = kv.range(&range)?.reply.kvs;

            for (max_bytes, limit) in [(1, None), (15, None), (15, Some(5)), (999, Some(2))] {
                range.options.max_bytes = Some(max_bytes);
                range.options.limit = limit;
                let limit = limit.filter(|_| !range.options.is_by_key_ascending());
                let expected = &expected[..limit.map_or(expected.len(), |it| it as usize)];

                let mut pairs = kv.pairs(range.clone());
                let first = pairs.next();
                // All pages are of one revision.
                kv.put("later", "")?;
                assert_eq!(
                    first.into_iter().chain(pairs).collect::<Result<Vec<_>, _>>()?,
                    expected
                );
                kv.delete("later")?;
            }
        }
    }
    Ok(())
}
