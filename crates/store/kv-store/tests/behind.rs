//! Tests a disk that is slower than the log: memory stays bounded.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kv_proto::{Command, Put};
use kv_store::{Options, Store};

use crate::support::sim_disk::new_disk;
use crate::support::{encode, entry};

#[test]
fn applying_waits_for_a_disk_that_is_too_far_behind() {
    let disk = new_disk();
    let applied = AtomicU64::new(0);
    let options = Options { max_unwritten_bytes: 100_000, ..Options::default() };
    let mut store = Store::open_on(disk.clone(), &options).expect("an empty disk");

    std::thread::scope(|scope| {
        let held = disk.hold_syncs();
        scope.spawn(|| {
            for index in 1..=600_u64 {
                let put = encode(&Command::Put(Put::new(&index.to_be_bytes(), &[7; 1_000])));
                store.apply(entry(index), &put).expect("the disk works");
                applied.store(index, Ordering::SeqCst);
                assert!(index - store.durable().index <= 100, "entry {index} is too far ahead");
            }
        });

        while applied.load(Ordering::SeqCst) < 90 {
            std::thread::yield_now();
        }
        // Time for the other thread to make its mistake.
        std::thread::sleep(Duration::from_millis(50));
        drop(held);
    });

    assert_eq!(store.applied_index(), 600);
}
