//! The memory that watches and long reads take in a node.

use std::io::{BufRead, BufReader};
use std::thread;
use std::time::Duration;

use etcd_messages::RangeResponse;
use kv_proto::{Operation, Put, Setting, Transaction};
use kv_testkit::etcd::long_list::{KEYS, all, begin_json, filled, finish_json, pairs, pairs_of};
use kv_testkit::etcd::watch::{HUGE_KEYS, write_huge_revision};
use kv_testkit::etcd::{RANGE, Served, connect, range};
use kv_testkit::http::{begin_post, metrics};
use kv_testkit::{Cluster, memory_bytes, peak_memory_bytes, wait_until};

use crate::clients::resident_kib;

#[test]
fn paused_watchers_of_a_huge_revision_hold_little_memory_and_lose_nothing() {
    let _turn = crate::memory_turn();

    let mut served = Served::start(1);
    let whole = write_huge_revision(&mut served);
    for key in ["other/1", "other/2"] {
        served.cluster.client().put(key.as_bytes(), &vec![0; 100_000]).unwrap();
    }
    served.cluster.set(Setting::MaxAnswerMemory, 4 << 20);
    served.cluster.set(Setting::CacheSize, 1 << 20);

    let address = served.cluster.client_address(1);
    let revision = whole.start_revision;
    let options = r#""key":"YQ==","range_end":"bQ==","prev_kv":true"#;
    let request = format!(r#"{{"create_request":{{{options},"start_revision":{revision}}}}}"#);
    let pause = |_| {
        let mut watch = BufReader::new(begin_post(&address, "/v3/watch", "", &request));
        let mut head = Vec::new();
        while !head.ends_with(br#""events":["#) {
            assert!(watch.read_until(b'[', &mut head).unwrap() > 0);
        }
        watch
    };

    let before_kib = resident_kib(&served.cluster);
    let mut paused: Vec<_> = (0..20).map(pause).collect();
    // Each line has 16 MB.
    let grown_mib = resident_kib(&served.cluster).saturating_sub(before_kib) >> 10;
    assert!(grown_mib < 150, "{grown_mib} MiB");
    let listed = served.range(&range("other", "other0"));
    assert_eq!(listed.kvs.len(), 2, "they block no large read");

    // The node closes a connection after a pause of a minute, which the first watchers can reach on
    // a busy machine. The last watcher pauses just long enough for the node to drop its piece.
    let resumed = paused.pop().unwrap();
    thread::sleep(Duration::from_secs(2));
    let rest = resumed.lines().map(Result::unwrap).take_while(|it| !it.contains("bGFzdA"));
    assert_eq!(rest.map(|it| it.matches("prev_kv").count()).sum::<usize>(), HUGE_KEYS);
}

#[test]
fn many_lists_wait_their_turn_in_little_memory_and_small_reads_do_not() {
    const CLIENTS: usize = 8;
    let _turn = crate::memory_turn();

    let mut served = filled(Cluster::start(1));
    served.put("small", "value");

    // The caches of the node fill with the first list.
    served.range(&all());
    let cluster = &served.cluster;
    let before_bytes = peak_memory_bytes(cluster.pid(1));

    // None of these reads its response for now.
    let mut stalled: Vec<_> = (0..CLIENTS).map(|_| begin_json(cluster)).collect();
    thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                let response = connect(cluster, 1).call(RANGE, &all()).unwrap();
                assert!(pairs_of(&response) == pairs());
            });
            scope.spawn(|| {
                let mut client = cluster.client();
                let pages = client.list(b"key/");
                assert_eq!(pages.map(|page| page.unwrap().reply.kvs.len()).sum::<usize>(), KEYS);
            });
        }
        for _ in 0..20 {
            served.client.call::<RangeResponse>(RANGE, &range("small", "")).unwrap();
        }
    });
    assert!(finish_json(stalled.remove(0)) == pairs(), "it continues where it has stopped");

    // Whole responses would take 300 MB. The allocator keeps some memory for each thread.
    let grown_bytes = peak_memory_bytes(cluster.pid(1)) - before_bytes;
    assert!(grown_bytes < 80 << 20, "{} MiB more", grown_bytes >> 20);
}

#[test]
fn the_memory_of_lists_and_of_an_emptied_cache_returns_to_the_system() {
    const PODS: usize = 4000;
    const POD_BYTES: usize = 10_000;
    let _turn = crate::memory_turn();

    let mut served = Served::start(1);
    served.cluster.set(Setting::CacheSize, 1 << 30);

    let pid = served.cluster.pid(1);
    let address = served.cluster.client_address(1);
    let resident_bytes = || memory_bytes(pid, "RssAnon:");
    let heap_bytes = || metrics(&address).value("kv_heap_bytes");
    let before_bytes = resident_bytes();

    // Long keys are allocated between the cached values, and outlive them.
    let keys: Vec<_> = (0..PODS).map(|number| format!("pods/{number:040}")).collect();
    let value = vec![7; POD_BYTES];
    let mut client = served.cluster.client();
    for batch in keys.chunks(20) {
        let puts = batch.iter().map(|key| Operation::Put(Put::new(key.as_bytes(), &value)));
        _ = client.transaction(&Transaction::new([], puts.collect::<Vec<_>>())).unwrap();
    }
    assert!(resident_bytes() > (PODS * POD_BYTES) as u64);

    served.cluster.set(Setting::CacheSize, 1 << 20);
    for _ in 0..4 {
        assert_eq!(served.range(&range("pods/", "pods0")).kvs.len(), PODS);
    }

    wait_until("the memory to return", || {
        // The cache evicts when it gets a write.
        client.put(b"lease", b"").unwrap();
        resident_bytes() < before_bytes + (30 << 20)
    });
    assert!((1e5..30e6).contains(&heap_bytes()), "{} bytes", heap_bytes());
}
