//! Tests a store whose writer runs in explicit steps: it writes only then, and always the same.

use kv_store::snapshot::Restore;
use kv_store::{Options, Steps, Store};

use crate::support::sim_disk::{SimDisk, new_disk};
use crate::support::workload::{apply_until, assert_same, forgetful, reference};

fn options() -> Options {
    Options { max_unwritten_bytes: usize::MAX, ..forgetful() }
}

/// Opens a store on this disk. The returned steps run its writer.
fn open(disk: &SimDisk) -> (Store, Steps) {
    let steps = Steps::default();
    let store = Store::open_in_steps(disk.clone(), &options(), &steps);
    (store.expect("it opens"), steps)
}

#[test]
fn only_a_step_writes_and_on_a_full_disk_it_only_looks_for_space() {
    let disk = new_disk();
    let (mut store, steps) = open(&disk);
    steps.step();
    apply_until(&mut store, 50).expect("applied");
    let before = disk.changes();
    std::thread::yield_now();
    assert_eq!((store.durable().index, disk.changes()), (0, before), "nothing has happened");

    steps.step();
    assert_eq!(store.durable().index, 50);

    disk.set_quota(Some(0));
    apply_until(&mut store, 80).expect("applied");
    for _ in 0..3 {
        steps.step();
        assert_eq!(store.durable().index, 50, "there is no room");
    }

    disk.set_quota(None);
    steps.step();
    assert_eq!(store.durable().index, 80);

    // A store in the middle of a batch can be dropped as well.
    disk.set_quota(Some(0));
    apply_until(&mut store, 90).expect("applied");
    steps.step();
    drop(store);
    steps.step();

    disk.set_quota(None);
    let (mut store, _steps) = open(&disk);
    assert_eq!(store.applied_index(), 80);
    apply_until(&mut store, 90).expect("applied");
    assert_same(&store, &reference(&options(), 90));
}

#[test]
fn the_same_steps_write_the_same_bytes() {
    let live = || {
        let disk = new_disk();
        for life in 1..=3 {
            let (mut store, steps) = open(&disk);
            for batch in 1..=10 {
                disk.set_quota((batch % 4 == 3).then_some(0));
                apply_until(&mut store, life * 300 + batch * 25).expect("applied");
                steps.step();
            }
        }
        (disk.changes(), disk.after_power_loss(|| true))
    };
    let first = live();
    let second = live();
    assert_eq!(first.0, second.0, "as many writes and syncs");
    assert!(first.1 == second.1, "the same bytes");
}

#[test]
fn a_snapshot_is_put_together_in_what_a_test_holds() {
    let disk = new_disk();
    let (mut store, steps) = open(&disk);
    apply_until(&mut store, 300).expect("applied");
    steps.step();
    let mut source = store.snapshot().expect("it has a file");
    let draft = new_disk();
    let mut restore = Restore::begin_on(draft.clone()).expect("there is room");
    while let Some(piece) = source.next_piece().expect("it can be read") {
        restore.take(&piece).expect("it is whole");
    }
    let restored = restore.finish().expect("all of it came");
    assert_eq!(restored.position().index, 300);
    restored.put_in_place().expect("the disk works");
    let store = Store::open_on(draft, &options()).expect("it opens");
    assert_same(&store, &reference(&options(), 300));
}
