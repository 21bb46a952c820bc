//! Reads of values that are only on disk.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use kv_proto::{KeyValue, Range};
use kv_testkit::Cluster;
use kv_testkit::workload::{StopOnDrop, incompressible};

const KEYS: u32 = 600;

/// With these numbers, the values take twice the memory that the store uses for recent writes and
/// reads.
const VALUE_BYTES: usize = 60 << 10;

fn key(number: u32) -> String {
    format!("value/{number:04}")
}

/// Returns the value of a key in a round. It does not compress well, and each byte depends on both
/// numbers.
fn value(number: u32, round: u32) -> Vec<u8> {
    [&round.to_le_bytes()[..], &incompressible(round * KEYS + number, VALUE_BYTES)].concat()
}

/// Returns the round of a pair, after checking its whole value.
fn round_of(pair: &KeyValue) -> u32 {
    let name = std::str::from_utf8(&pair.key).unwrap();
    let number = name.strip_prefix("value/").unwrap().parse().unwrap();
    let round = u32::from_le_bytes(pair.value[..4].try_into().unwrap());
    assert!(*pair.value == value(number, round), "{name} is not what it was in round {round}");
    round
}

/// Returns a node with all keys in round 0, and no value in memory.
fn with_values_on_disk() -> Cluster {
    let mut cluster = Cluster::start_with(1, &["--keep-revisions", "100"]);
    let mut client = cluster.client();
    for number in 0..KEYS {
        client.put(key(number).as_bytes(), &value(number, 0)).unwrap();
    }

    // The restart does not replay the log, which would bring the values into memory.
    cluster.stop(1);
    cluster.restart(1);
    cluster.leader();
    cluster
}

/// Returns the processor time of the threads that read values.
fn processor_time_of_readers(pid: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let threads = threads.map(|thread| thread.unwrap().path());
    let is_reader = |name: String| name.trim() == "read";
    // Another thread may exit during the listing.
    let readers = threads.filter(|it| fs::read_to_string(it.join("comm")).is_ok_and(is_reader));
    let nanos = readers.map(|thread| {
        let schedstat = fs::read_to_string(thread.join("schedstat")).unwrap();
        schedstat.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    });
    Duration::from_nanos(nanos.sum())
}

/// The result of a read is fixed at its turn, and its values are read later. Meanwhile, writes
/// replace them, and their old versions are removed from disk.
#[test]
fn reads_of_values_on_disk_are_correct_while_all_values_are_overwritten() {
    let cluster = with_values_on_disk();
    let rounds: Vec<AtomicU32> = (0..KEYS).map(|_| AtomicU32::new(0)).collect();
    let should_stop = AtomicBool::new(false);

    let read = |from: u32| {
        let mut client = cluster.client();
        for turn in (0..).take_while(|_| !should_stop.load(Ordering::Relaxed)) {
            // One key ahead of the writer, and one behind it.
            let number = (from + 7 * turn) % KEYS;
            let minimum = rounds[number as usize].load(Ordering::SeqCst);
            let pair = client.get(key(number).as_bytes()).unwrap().reply.expect("it is there");
            assert!(
                round_of(&pair) >= minimum,
                "{} is older than what was acknowledged",
                key(number)
            );
        }
    };

    let read_pages = || {
        let mut client = cluster.client();
        while !should_stop.load(Ordering::Relaxed) {
            let minimum: Vec<u32> = rounds.iter().map(|it| it.load(Ordering::SeqCst)).collect();
            let page = client.range(&Range::prefix(b"value/")).unwrap().reply;
            assert_eq!(page.count, u64::from(KEYS));
            // The writer updates the keys in order, so a consistent page has at most two rounds.
            let found: Vec<u32> = page.kvs.iter().map(round_of).collect();
            assert!(!found.is_empty(), "the page is empty");
            assert!(found.is_sorted_by(|one, next| one >= next), "{found:?}");
            assert!(found.iter().zip(&minimum).all(|(found, minimum)| found >= minimum));
        }
    };

    std::thread::scope(|scope| {
        let stop = StopOnDrop(&should_stop);
        let mut readers: Vec<_> =
            [0, KEYS / 3, KEYS / 2].map(|from| scope.spawn(move || read(from))).into();
        readers.push(scope.spawn(read_pages));

        let mut writer = cluster.client();
        for round in 1..=3 {
            for number in 0..KEYS {
                writer.put(key(number).as_bytes(), &value(number, round)).unwrap();
                rounds[number as usize].store(round, Ordering::SeqCst);
            }
        }

        drop(stop);
        for reader in readers {
            reader.join().unwrap();
        }
    });

    let beside = processor_time_of_readers(cluster.pid(1));
    assert!(beside > Duration::from_millis(5), "{beside:?} beside the thread that applies");
}

#[test]
fn a_single_node_that_finds_damaged_values_rebuilds_them_from_its_log() {
    let mut cluster = with_values_on_disk();
    for path in crate::storage::damage::state_segments(&cluster.data_dir(1)) {
        let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
        for at in (0..file.metadata().unwrap().len()).step_by(4 << 10) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, at).unwrap();
            file.write_all_at(&[!byte[0]], at).unwrap();
        }
    }

    // The node restarts when it finds the damage, and the client retries the read by itself.
    let mut client = cluster.client();
    for number in 0..KEYS {
        let response = client.get(key(number).as_bytes()).unwrap();
        round_of(&response.reply.expect("it is there"));
    }

    cluster.wait_for_log(1, ".seg is damaged");
    cluster.wait_for_log(1, "Rebuilding the");
    assert!(cluster.is_running(1));
}
