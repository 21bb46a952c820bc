//! Tests the conversion of the state of earlier releases. The system tests do the same with whole
//! directories that those releases have written.

use kv_store::{Store, StoreError, old_data};

use crate::support::sim_disk::{Dice, Image, SimDisk, disk_with, flip, left_by, new_disk};
use crate::support::workload::{Stepped, assert_same, forgetful, reference};

const LAST: u64 = 600;

/// Version 0.5.0 has written these files: the first [`LAST`] entries of the workload as a database,
/// and a fence. Each is an LZ4 block behind its size.
const DATABASE: &[u8] = include_bytes!("data/state.redb.lz4");
const FENCE: &[u8] = include_bytes!("data/fence.redb.lz4");

fn current() -> Image {
    let disk = new_disk();
    Stepped::open(&disk, &forgetful()).unwrap().run_until(LAST).unwrap();
    disk.content()
}

fn unpack(compressed: &[u8]) -> Image {
    let bytes = lz4_flex::block::decompress_size_prepended(compressed).unwrap();
    Image::from([(old_data::FILE.to_owned(), bytes)])
}

fn database() -> Image {
    unpack(DATABASE)
}

fn current_with_fence() -> SimDisk {
    disk_with(current().into_iter().chain(unpack(FENCE)).collect())
}

fn open(disk: &SimDisk) -> Result<Store, StoreError> {
    Stepped::open(disk, &forgetful()).map(|node| node.store)
}

#[test]
fn power_may_fail_at_every_step_of_a_conversion() {
    let expected = reference(&forgetful(), LAST);
    let mut dice = Dice(1);
    let whole = disk_with(database());
    open(&whole).unwrap();

    for step in 0..=whole.changes() {
        let disk = disk_with(database());
        disk.fail_power_at(step);
        let is_done = open(&disk).is_ok();

        for image in left_by(&disk, &mut dice) {
            let is_undone = is_done && image.contains_key(old_data::FILE);
            assert!(!is_undone, "step {step}: a finished conversion was undone");
            assert_same(&open(&disk_with(image)).unwrap(), &expected);
        }
    }
}

#[test]
fn a_converted_store_continues_and_is_not_converted_again() {
    let disk = disk_with(database());
    Stepped::open(&disk, &forgetful()).unwrap().run_until(2 * LAST).unwrap();
    assert!(!disk.content().contains_key(old_data::FILE));
    assert_same(&open(&disk).unwrap(), &reference(&forgetful(), 2 * LAST));
}

#[test]
fn without_space_nothing_changes_and_the_error_names_an_amount_that_is_enough() {
    let before = database();
    for tells_free_space in [true, false] {
        let disk = disk_with(before.clone());
        let leave = |bytes| {
            if tells_free_space {
                disk.set_capacity(Some(disk.used_bytes() + bytes), true);
            } else {
                disk.set_quota(Some(bytes));
            }
        };
        leave(10_000);
        let Err(StoreError::NoSpaceToConvert { needed_bytes, .. }) = open(&disk) else { panic!() };
        assert!(disk.content() == before);
        leave(needed_bytes.try_into().unwrap());
        assert_same(&open(&disk).unwrap(), &reference(&forgetful(), LAST));
    }
}

#[test]
fn a_damaged_database_is_refused_and_stays_as_it_is() {
    let before = database();
    let expected = reference(&forgetful(), LAST);
    let mut noticed = 0;
    let pages = before[old_data::FILE].chunks(4096).enumerate();
    for (page, _) in pages.filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0)).take(30) {
        let disk = disk_with(before.clone());
        flip(&disk, old_data::FILE, page * 4096 + page % 3 * 9);
        let damaged = disk.content();
        match open(&disk) {
            Ok(store) => assert_same(&store, &expected),
            Err(error) => {
                assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
                assert!(disk.content() == damaged);
                noticed += 1;
            }
        }
    }
    assert!(noticed > 5, "{noticed}");
}

#[test]
fn an_old_copy_of_the_database_does_not_replace_a_newer_state() {
    let disk = disk_with(database());
    Stepped::open(&disk, &forgetful()).unwrap().run_until(LAST + 1).unwrap();
    let mixed: Image = disk.content().into_iter().chain(database()).collect();
    let disk = disk_with(mixed.clone());
    assert!(matches!(open(&disk), Err(StoreError::Outdated { .. })));
    assert!(disk.content() == mixed);
}

#[test]
fn a_fence_is_deleted() {
    let disk = current_with_fence();
    assert_same(&open(&disk).unwrap(), &reference(&forgetful(), LAST));
    assert!(!disk.content().contains_key(old_data::FILE));
}

#[test]
fn a_damaged_fence_does_not_stop_the_store() {
    let disk = current_with_fence();
    flip(&disk, old_data::FILE, 2);
    assert_same(&open(&disk).unwrap(), &reference(&forgetful(), LAST));
}
