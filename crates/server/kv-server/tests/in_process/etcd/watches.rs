//! Watches.

use std::io::{BufRead, BufReader};
use std::thread;
use std::time::Duration;

use etcd_messages::{
    CompactionRequest, CompactionResponse, EventType, FilterType, PutRequest, PutResponse,
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequestRequestUnion as Asked, WatchResponse,
};
use kv_proto::{Revision, Setting, Watch};
use kv_testkit::etcd::watch::{HUGE_KEYS, ask, create, events, keys, next, write_huge_revision};
use kv_testkit::etcd::{PUT, Served, connect, failure, put};
use kv_testkit::http::{begin_post, metrics};
use kv_testkit::{TIMEOUT, wait_for};

/// How long to wait for an answer that must not come.
const SILENCE: Duration = Duration::from_millis(300);

/// Waits until a counter of the watches has this value. The hub publishes it after the events.
fn await_count(served: &Served, name: &str, count: u32) {
    let series = format!("kv_watch_{name}_total");
    wait_for(&series, || {
        let value = metrics(&served.cluster.client_address(1)).value(&series);
        assert!(value < f64::from(count) + 0.5, "{series} is {value}");
        (value > f64::from(count) - 0.5).then_some(())
    });
}

#[test]
fn an_event_is_encoded_once_for_each_format_however_many_watch_it() {
    let mut served = Served::in_process(1);
    let address = served.cluster.client_address(1);
    let kv = served.cluster.kv();
    served.put("a", "old");

    let mut other = connect(&served.cluster, 1);
    let mut streams = other.open_many("/etcdserverpb.Watch/Watch", 3).unwrap();
    for stream in &mut streams {
        create(stream, WatchCreateRequest { prev_kv: true, ..keys("a", "") });
    }
    let mut lines = [(); 3].map(|()| {
        let request = r#"{"create_request":{"key":"YQ==","prev_kv":true}}"#;
        let lines = BufReader::new(begin_post(&address, "/v3/watch", "", request)).lines();
        let mut lines = lines.map(Result::unwrap).filter(|line| line.starts_with('{'));
        assert!(lines.next().unwrap().contains(r#""created":true"#));
        lines
    });
    let mut watchers = [(); 3].map(|()| kv.watch(Watch::key("a").with_previous()).unwrap());

    let put = PutRequest { value: vec![0; 20_000].into(), ..put("a", "") };
    served.client.call::<PutResponse>(PUT, &put).unwrap();

    for at in 0..3 {
        let event = next(&mut streams[at]).events.remove(0);
        assert_eq!(
            (event.kv.unwrap().value, event.prev_kv.unwrap().value),
            (put.value.clone(), "old".into())
        );
        assert!(lines[at].next().unwrap().ends_with(r#""value":"b2xk"}}]}}"#));
        let event = watchers[at].next_within(TIMEOUT).unwrap().unwrap();
        assert_eq!(
            (event.kv.value.len(), &*event.prev.unwrap().value),
            (20_000, b"old".as_slice())
        );
    }
    for (name, count) in [("events", 9), ("previous_values", 1), ("encodings", 3)] {
        await_count(&served, name, count);
    }
}

#[test]
fn a_watch_of_one_key_resumes_without_reading_the_other_changes() {
    let mut served = Served::in_process(1);
    for key in ["b", "a", "b", "b", "b", "a", "b", "b"] {
        served.put(key, "");
    }
    // The changes are only in the file after this.
    served.cluster.stop(1);
    served.cluster.restart(1);
    let watch = Watch::key("a").from_revision(Revision::new(2));
    let kv = served.cluster.kv();
    let mut watcher = kv.watch(watch).unwrap();
    let revisions =
        [(); 2].map(|()| watcher.next_within(TIMEOUT).unwrap().unwrap().kv.mod_revision);
    assert_eq!(revisions, [3, 7].map(Revision::new));
    await_count(&served, "scanned_changes", 2);
}

#[test]
fn a_watch_reports_each_revision_whole_and_in_order() {
    use EventType::{Delete, Put};
    let mut served = Served::in_process(1);
    served.put("a", "1");
    let mut other = connect(&served.cluster, 1);
    let mut stream = other.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let from_now = create(&mut stream, WatchCreateRequest { prev_kv: true, ..keys("a", "z") });
    assert!(from_now.created && !from_now.canceled);
    // Ids count from 0.
    assert_eq!((from_now.watch_id, from_now.header.unwrap().revision), (0, 2));
    served.put("b", "2");
    let response = next(&mut stream);
    assert_eq!(events(&response), [(Put, "b", 3)]);
    assert_eq!((response.events[0].prev_kv.as_ref(), response.header.unwrap().revision), (None, 3));
    served.delete("a", "z");
    let response = next(&mut stream);
    assert_eq!(events(&response), [(Delete, "a", 4), (Delete, "b", 4)]);
    let event = &response.events[1];
    let pair = event.kv.as_ref().unwrap();
    assert_eq!((pair.create_revision, pair.version, pair.value.len()), (0, 0, 0));
    assert_eq!(event.prev_kv.as_ref().unwrap().value, "2");

    // The past comes first, and the filters leave out one kind.
    let filters = vec![FilterType::Nodelete as i32];
    let past = WatchCreateRequest { start_revision: 2, watch_id: 9, filters, ..keys("a", "z") };
    assert_eq!(create(&mut stream, past).watch_id, 9);
    let mut found = Vec::new();
    while found.len() < 2 {
        let response = next(&mut stream);
        assert_eq!(response.watch_id, 9);
        found.extend(response.events.into_iter().map(|event| event.kv.unwrap().mod_revision));
    }
    assert_eq!(found, [2, 3]);
}

#[test]
fn a_cancelled_watch_is_silent_and_a_refused_one_leaves_the_others() {
    let mut served = Served::in_process(1);
    let mut other = connect(&served.cluster, 1);
    let mut stream = other.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    assert_eq!(create(&mut stream, keys("a", "")).watch_id, 0);
    assert_eq!(create(&mut stream, keys("b", "")).watch_id, 1);

    for (refused, reason) in [
        (
            WatchCreateRequest { watch_id: 1, ..keys("a", "") },
            "mvcc: duplicate watch ID provided on the WatchStream",
        ),
        (keys("b", "a"), "mvcc: watcher range is empty"),
    ] {
        let refused = create(&mut stream, refused);
        assert!(refused.created && refused.canceled);
        assert_eq!((refused.watch_id, &*refused.cancel_reason), (-1, reason));
    }

    // Nothing is said about an unknown watch.
    for watch_id in [77, 0] {
        ask(&mut stream, Asked::CancelRequest(WatchCancelRequest { watch_id }));
    }
    let cancelled = next(&mut stream);
    assert_eq!((cancelled.watch_id, cancelled.canceled, cancelled.created), (0, true, false));

    served.put("a", "1");
    served.put("b", "1");
    let response = next(&mut stream);
    assert_eq!((response.watch_id, events(&response)), (1, vec![(EventType::Put, "b", 3)]));
}

#[test]
fn a_compacted_past_is_reported_with_the_revision_to_begin_at() {
    let mut served = Served::in_process(1);
    for value in ["1", "2", "3"] {
        served.put("a", value);
    }
    let compact = CompactionRequest { revision: 3, physical: false };
    let _: CompactionResponse = served.client.call("/etcdserverpb.KV/Compact", &compact).unwrap();
    let mut other = connect(&served.cluster, 1);
    let mut stream = other.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let created = create(&mut stream, WatchCreateRequest { start_revision: 2, ..keys("a", "") });
    assert!(created.created && !created.canceled);
    let ended = next(&mut stream);
    assert!(!ended.created && ended.canceled && ended.cancel_reason.is_empty());
    assert_eq!((ended.compact_revision, ended.header.unwrap().revision), (3, 0));
}

#[test]
fn an_event_at_the_compacted_revision_has_no_previous_pair() {
    let mut served = Served::in_process(1);
    for value in ["1", "2", "3"] {
        served.put("a", value);
    }
    let compact = CompactionRequest { revision: 3, physical: false };
    let _: CompactionResponse = served.client.call("/etcdserverpb.KV/Compact", &compact).unwrap();
    let mut stream = served.client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    create(&mut stream, WatchCreateRequest { start_revision: 3, prev_kv: true, ..keys("a", "") });
    let mut previous = Vec::new();
    while previous.len() < 2 {
        let events = next(&mut stream).events.into_iter();
        previous.extend(events.map(|event| event.prev_kv.map(|pair| pair.mod_revision)));
    }
    assert_eq!(previous, [None, Some(3)]);
}

#[test]
fn progress_is_reported_for_all_watches_together() {
    let mut served = Served::in_process(1);
    let mut other = connect(&served.cluster, 1);
    let mut stream = other.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let progress = || Asked::ProgressRequest(WatchProgressRequest::default());
    ask(&mut stream, progress());
    assert!(stream.receive_within::<WatchResponse>(SILENCE).is_none(), "there is no watch");
    create(&mut stream, keys("a", ""));
    create(&mut stream, keys("b", ""));
    served.put("c", "1");
    ask(&mut stream, progress());
    let response = next(&mut stream);
    assert_eq!((response.watch_id, response.events.len()), (-1, 0));
    assert_eq!(response.header.unwrap().revision, 2);
    // One of the future has not seen everything yet.
    create(&mut stream, WatchCreateRequest { start_revision: 100, ..keys("a", "") });
    ask(&mut stream, progress());
    assert!(stream.receive_within::<WatchResponse>(SILENCE).is_none());
}

/// The client has sent all its requests, and still wants the answers.
#[test]
fn watches_outlive_the_requests() {
    let mut served = Served::in_process(3);
    let mut other = connect(&served.cluster, 2);
    let mut stream = other.open("/etcdserverpb.Watch/Watch", &[("hasleader", "true")]).unwrap();
    ask(&mut stream, Asked::CreateRequest(keys("a", "")));
    stream.finish();
    assert!(next(&mut stream).created);
    served.put("a", "1");
    assert_eq!(events(&next(&mut stream)), [(EventType::Put, "a", 2)]);
}

#[test]
fn a_refusal_does_not_overtake_the_answer_to_an_earlier_request() {
    let mut served = Served::in_process(1);
    let mut stream = served.client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    ask(&mut stream, Asked::CreateRequest(keys("a", "")));
    ask(&mut stream, Asked::CreateRequest(keys("b", "a")));
    assert_eq!([next(&mut stream).watch_id, next(&mut stream).watch_id], [0, -1]);
}

/// After a broken connection, a client goes on from the last revision that it has heard of.
#[test]
fn progress_is_neither_behind_nor_ahead_of_the_events() {
    const LAST: i64 = 200;
    let mut served = Served::in_process(1);
    let mut writer = connect(&served.cluster, 1);
    let mut stream = served.client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    for key in ["quiet"; 20].into_iter().chain(["busy"]) {
        create(&mut stream, keys(key, ""));
    }

    let load = thread::spawn(move || {
        for _ in 1..LAST {
            let _: PutResponse = writer.call(PUT, &put("busy", "")).unwrap();
        }
    });

    let mut event = 1;
    let mut progress = 1;
    while progress < LAST {
        ask(&mut stream, Asked::ProgressRequest(WatchProgressRequest::default()));
        let response = next(&mut stream);
        if let Some((_, _, revision)) = events(&response).pop() {
            event = revision;
        } else {
            progress = response.header.unwrap().revision;
            assert_eq!(progress, event);
        }
    }
    load.join().unwrap();
}

#[test]
fn a_long_revision_is_cut_only_on_request() {
    let mut served = Served::in_process(1);
    served.put_long_values();
    served.delete("a", "z");
    let mut stream = served.client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let deletions = WatchCreateRequest { start_revision: 5, prev_kv: true, ..keys("a", "z") };
    create(&mut stream, deletions.clone());
    assert_eq!(next(&mut stream).events.len(), 3);
    create(&mut stream, WatchCreateRequest { fragment: true, ..deletions });
    let parts = [(); 3].map(|()| next(&mut stream)).map(|part| (part.events.len(), part.fragment));
    assert_eq!(parts, [(1, true), (1, true), (1, false)]);
}

/// Asks for two such watches, and returns for each its number of events, or why it was cancelled.
fn watch_twice(served: &mut Served, options: &WatchCreateRequest) -> [Result<usize, String>; 2] {
    let mut stream = served.client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    for _ in 0..2 {
        ask(&mut stream, Asked::CreateRequest(options.clone()));
    }

    let mut results = [Ok(0), Ok(0)];
    let mut open = 2;
    let mut fragmented = None;
    while open > 0 {
        let response = next(&mut stream);
        // etcd's client for Go loses events if another answer comes between two fragments.
        assert!(fragmented.is_none_or(|id| id == response.watch_id));
        fragmented = response.fragment.then_some(response.watch_id);
        let result = &mut results[usize::try_from(response.watch_id).unwrap()];
        for (_, key, revision) in events(&response) {
            let count = result.as_mut().unwrap();
            assert!(key == format!("key/{count:02}") || (key, *count) == ("last", HUGE_KEYS));
            assert!(revision <= response.header.as_ref().unwrap().revision);
            *count += 1;
            open -= usize::from(key == "last");
        }
        if response.canceled {
            assert_eq!(*result, Ok(0), "a part of a revision has come");
            *result = Err(response.cancel_reason);
            open -= 1;
        }
    }
    results
}

#[test]
fn a_revision_beyond_the_memory_for_answers_arrives_in_both_forms() {
    const ALL: Result<usize, String> = Ok(HUGE_KEYS + 1);
    let mut served = Served::in_process(1);
    let whole = write_huge_revision(&mut served);
    let in_fragments = WatchCreateRequest { fragment: true, ..whole.clone() };
    for limit_bytes in [1 << 30, 4 << 20] {
        served.cluster.set(Setting::MaxAnswerMemory, limit_bytes);
        assert_eq!(watch_twice(&mut served, &whole), [ALL, ALL]);
        assert_eq!(watch_twice(&mut served, &in_fragments), [ALL, ALL]);
    }
}

#[test]
fn a_compaction_right_after_a_large_deletion_ends_no_watch_that_was_up_to_date() {
    let mut served = Served::in_process(1);
    // Without a cache, the watches must read the deletion from the file.
    served.cluster.set(Setting::CacheSize, 1 << 20);
    for number in 0..HUGE_KEYS {
        let key = format!("key/{number:02}").into();
        let value = vec![0; 500_000].into();
        let put = PutRequest { key, value, ..put("", "") };
        served.client.call::<PutResponse>(PUT, &put).unwrap();
    }

    let mut watcher = connect(&served.cluster, 1);
    let mut stream = watcher.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    create(&mut stream, WatchCreateRequest { prev_kv: true, ..keys("a", "z") });

    served.delete("a", "z");
    served.put("last", "");
    let mut native = served.cluster.client();
    for _ in 0..2 {
        native.put(b"~", &vec![0; 1 << 20]).unwrap();
        native.compact(kv_proto::Compact::Keep(0)).unwrap();
    }

    let mut received = Vec::new();
    while received.len() <= HUGE_KEYS {
        let response = next(&mut stream);
        assert!(!response.canceled, "{response:?}");
        received.extend(response.events);
    }
    let sizes = received.iter().map(|it| it.prev_kv.as_ref().map(|pair| pair.value.len()));
    assert!(sizes.eq([Some(500_000); HUGE_KEYS].into_iter().chain([None])));
}

#[test]
fn a_client_that_needs_a_leader_learns_that_there_is_none() {
    let mut served = Served::in_process(2);
    let path = "/etcdserverpb.Watch/Watch";
    let needs_leader = [("hasleader", "true")];
    let no_leader = Err(failure(14, "etcdserver: no leader"));
    let mut stream = served.client.open(path, &needs_leader).unwrap();
    ask(&mut stream, Asked::CreateRequest(keys("a", "")));
    assert!(next(&mut stream).created);

    served.cluster.stop(2);
    assert_eq!(stream.receive::<WatchResponse>(), no_leader);
    assert_eq!(served.client.open(path, &needs_leader).unwrap().receive(), no_leader);
}

#[test]
fn a_watch_that_needs_a_leader_may_retry_while_its_node_starts() {
    let mut served = Served::in_process(2);
    served.put("a", "1");
    served.cluster.stop(1);
    served.cluster.stop(2);
    // By default, the node would admit no call before it has a leader.
    served.cluster.restart_with(1, &["--wait-for-leader=0s"]);

    let mut client = connect(&served.cluster, 1);
    let mut stream = client.open("/etcdserverpb.Watch/Watch", &[("hasleader", "true")]).unwrap();

    // etcd's Go client retries this code, unless the text is one of etcd's.
    let starting = failure(14, "the node is starting or leaving, and has no leader");
    assert_eq!(stream.receive::<WatchResponse>(), Err(starting));
}
