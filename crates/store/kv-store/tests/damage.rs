//! Tests damaged files: the store reports the damage, never panics, and never returns wrong data.

use std::time::Duration;

use kv_proto::{Command, Compact, Range, Revision, RpcError};
use kv_store::damaged::{Rebuilt, leave_to_log, remains};
use kv_store::{
    FeedError, Lookup, MANIFEST_FILE, Options, Previous, ScrubProgress, Store, StoreError,
};
use raft_storage::Disk;

use crate::support::sim_disk::{Dice, Image, SimDisk, disk_with, flip, new_disk};
use crate::support::workload::{
    Stepped, apply_until, assert_same, forgetful, numbered, reference, unscrubbed,
};
use crate::support::{at, encode, entry};

const LAST: u64 = 700;

/// Returns files with every kind of content.
fn image() -> Image {
    let disk = new_disk();
    Stepped::open(&disk, &forgetful()).unwrap().run_until(LAST).unwrap();
    disk.content()
}

fn open(image: Image) -> Result<Store, StoreError> {
    Store::open_on(disk_with(image), &forgetful())
}

/// Checks that the damage is reported, or that every revision reads as in `expected`.
fn is_noticed(store: Result<Store, StoreError>, expected: &Store, what: &str) -> bool {
    let read_all = |store: Store| {
        assert_eq!(store.digest(), expected.digest(), "{what}");
        assert_eq!(store.clock(), expected.clock(), "{what}");
        for revision in [store.compacted_revision(), store.revision()] {
            let everything = at(Range::prefix(b""), revision.get());
            match store.range(&everything) {
                Err(RpcError::Internal { .. }) => assert!(store.check().is_err(), "{what}"),
                answer => assert_eq!(answer, expected.range(&everything), "{what}"),
            }
        }
        store.check()
    };
    let Err(error) = store.and_then(read_all) else { return false };
    assert!(matches!(error, StoreError::Damaged { .. }), "{what}: {error}");
    assert!(error.to_string().contains("the state file data/state."), "{what}: {error}");
    true
}

#[test]
fn every_flipped_byte_of_the_manifest_is_detected() {
    let image = image();
    let expected = reference(&forgetful(), LAST);
    assert_same(&open(image.clone()).unwrap(), &expected);
    for offset in (0..200).chain((200..image[MANIFEST_FILE].len()).step_by(7)) {
        let mut damaged = image.clone();
        damaged.get_mut(MANIFEST_FILE).unwrap()[offset] ^= 1 << (offset % 8);
        // That byte only asks for a check of all values.
        let what = format!("byte {offset}");
        assert_eq!(is_noticed(open(damaged), &expected, &what), offset != 30, "{what}");
    }
}

#[test]
fn flipped_zeroed_and_misplaced_bytes_of_segments_are_detected_unless_they_are_garbage() {
    let image = image();
    let expected = reference(&forgetful(), LAST);
    let mut dice = Dice(3);
    let mut noticed = 0;

    for (name, bytes) in image.iter().filter(|(name, _)| *name != MANIFEST_FILE) {
        let mut offset = || usize::try_from(dice.roll(bytes.len() as u64)).unwrap();
        for turn in 0..60 {
            let mut damaged = image.clone();
            let at = offset();
            let other = offset();
            let file = damaged.get_mut(name).unwrap();
            let count = bytes.len() - at.max(other);
            match turn % 3 {
                0 => file[at] ^= 1 << (turn % 8),
                1 => file[at..][..count.min(512)].fill(0),
                _ => file.copy_within(other..other + count.min(512), at),
            }
            noticed += usize::from(is_noticed(open(damaged), &expected, &format!("{name} {at}")));
        }
    }

    assert!(noticed > 60, "only {noticed} were noticed");
}

#[test]
fn truncated_missing_and_swapped_files_are_refused() {
    let image = image();
    let expected = reference(&forgetful(), LAST);
    let refused = |change: &dyn Fn(&mut Image), what: &str| {
        let mut damaged = image.clone();
        change(&mut damaged);
        let disk = disk_with(damaged.clone());
        let error = Store::open_on(disk.clone(), &forgetful()).expect_err(what);
        assert!(matches!(error, StoreError::Damaged { .. }), "{what}: {error}");
        assert!(disk.content() == damaged, "{what}: the files were changed");
    };

    let segments: Vec<_> = image.keys().filter(|name| *name != MANIFEST_FILE).collect();
    for (name, bytes) in &image {
        for length in [0, 1, bytes.len() / 2, bytes.len() - 1] {
            let what = format!("{length} bytes of {name}");
            let mut damaged = image.clone();
            damaged.get_mut(name).unwrap().truncate(length);
            // The end of a segment may be its key list, or garbage.
            if is_noticed(open(damaged), &expected, &what) || length < 2 || name == MANIFEST_FILE {
                refused(&|image| image.get_mut(name).unwrap().truncate(length), &what);
            }
        }
        for other in segments.iter().filter(|other| **other != name) {
            let swap =
                |damaged: &mut Image| _ = damaged.insert(name.clone(), image[*other].clone());
            refused(&swap, &format!("{other} as {name}"));
        }
    }

    for name in segments {
        refused(&|image| _ = image.remove(name), name);
    }
}

/// Returns a disk with 100 large values, and the name of a segment that has its key list.
fn large_values() -> (SimDisk, String) {
    let disk = new_disk();
    let options = Options { segment_bytes: 50_000, ..unscrubbed() };
    let mut node = Stepped::open(&disk, &options).unwrap();
    (0..100).for_each(|key| node.put(key, 6_000));
    drop(node);
    let name = disk.list().unwrap().into_iter().find(|name| name.contains("-000001.")).unwrap();
    (disk, name)
}

#[test]
fn a_value_damaged_while_the_store_is_open_stops_every_kind_of_read() {
    let reads: [fn(&Store) -> bool; 3] = [
        |store| matches!(store.range(&Range::key(numbered(0))), Err(RpcError::Internal { .. })),
        |store| {
            let feed = store.feed().unwrap();
            matches!(feed.read(feed.after(Revision::FRESH).unwrap(), 1), Err(FeedError::Failed(_)))
        },
        |store| {
            let mut snapshot = store.snapshot().unwrap();
            (0..2).any(|_| snapshot.next_piece().is_err())
        },
    ];
    for fails in reads {
        let (disk, name) = large_values();
        let mut store = Store::open_on(disk.clone(), &unscrubbed()).unwrap();
        flip(&disk, &name, 3_000);
        assert_eq!(store.range(&Range::key(numbered(1))).unwrap().kvs[0].value.len(), 6_000);
        assert!(fails(&store));
        assert!(store.skip(entry(101)).is_err(), "nothing goes on from here");
    }
}

/// Waits until the store has failed by itself.
fn failure(store: &Store) -> StoreError {
    loop {
        match store.check() {
            Ok(()) => std::thread::sleep(Duration::from_millis(5)),
            Err(error) => return error,
        }
    }
}

#[test]
fn the_scrub_finds_damage_that_nobody_reads_and_the_next_start_remembers_it() {
    for place in ["a value", "the header", "a commit"] {
        let (disk, segment) = large_values();
        let (name, offset) = match place {
            "a value" => (&*segment, 3_000),
            "the header" => (MANIFEST_FILE, 12),
            _ => (MANIFEST_FILE, 50),
        };
        let options = Options { scrub_bytes_per_second: 4 << 30, ..Options::default() };
        let store = Store::open_on(disk.clone(), &options).unwrap();
        flip(&disk, name, offset);
        let error = failure(&store).to_string();
        assert!(error.contains(&format!("{name} is damaged")), "{place}: {error}");
        drop(store);
        let error = Store::open_on(disk.clone(), &unscrubbed()).expect_err(place).to_string();
        assert!(error.contains(&format!("{name} is damaged")), "{place}: {error}");

        // If the disk returns the right bytes again, one start checks everything, and the next not.
        flip(&disk, name, offset);
        let read_by_start = || {
            let before = disk.read_bytes();
            Store::open_on(disk.clone(), &unscrubbed()).unwrap();
            disk.read_bytes() - before
        };
        assert!(read_by_start() > 600_000 && read_by_start() < 60_000, "{place}");
    }
}

#[test]
fn a_segment_that_is_removed_while_the_store_is_open_is_noticed() {
    let (disk, name) = large_values();
    let store = Store::open_on(disk.clone(), &Options::default()).unwrap();
    disk.remove(&name).unwrap();
    assert!(matches!(failure(&store), StoreError::Removed { file } if file.ends_with(name)));
}

#[test]
fn a_manifest_that_is_replaced_by_its_copy_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let manifest = dir.path().join(MANIFEST_FILE);
    let copy = dir.path().join("copy");
    let store = Store::open(dir.path(), &Options::default()).unwrap();
    std::fs::copy(&manifest, &copy).unwrap();
    std::fs::rename(copy, &manifest).unwrap();
    assert!(matches!(failure(&store), StoreError::Removed { file } if file == manifest));
}

/// Returns a disk whose only segment has no key list: three versions of a key that are garbage, and
/// the versions that can be read. Also returns the size of the garbage.
fn small_values() -> (SimDisk, Options, usize) {
    let disk = new_disk();
    let options = Options { segment_bytes: 1 << 20, ..forgetful() };
    let mut node = Stepped::open(&disk, &options).unwrap();
    (0..3).for_each(|_| node.put(0, 30));
    node.step().unwrap();
    let garbage_bytes = disk.content()[&disk.list().unwrap()[0]].len();
    (0..30).for_each(|key| node.put(key, 30));
    drop(node);
    (disk, options, garbage_bytes)
}

#[test]
fn no_flipped_bit_in_garbage_stops_a_start_and_every_one_in_live_data_does() {
    let (disk, options, garbage_bytes) = small_values();
    let image = disk.content();
    let name = disk.list().unwrap().remove(0);
    let expected = Store::open_on(disk, &options).unwrap();
    for bit in 0..8 * (garbage_bytes + 100) {
        let disk = disk_with(image.clone());
        disk.corrupt(&name, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        let opened = Stepped::open(&disk, &options);
        assert_eq!(opened.is_ok(), bit < 8 * garbage_bytes, "bit {bit}");
        let Ok(node) = opened else { continue };
        assert_same(&node.store, &expected);
        assert_eq!(node.store.scrub_progress().flaws, 1);
        node.step().unwrap();
        assert!(!disk.list().unwrap().contains(&name), "bit {bit}: the file is replaced");
        drop(node);
        let again = Store::open_on(disk, &options).unwrap();
        assert_same(&again, &expected);
        assert_eq!(again.scrub_progress().flaws, 0);
    }
}

#[test]
fn a_watch_that_a_compaction_overtakes_reads_no_garbage_for_a_previous_pair() {
    let disk = new_disk();
    let mut node = Stepped::open(&disk, &unscrubbed()).unwrap();
    for key in [0, 0, 1, 2, 3, 4] {
        node.put(key, 3_000);
    }
    drop(node);
    let mut node = Stepped::open(&disk, &unscrubbed()).unwrap();
    let feed = node.store.feed().unwrap();
    let second_put = feed.after(Revision::FRESH.next()).unwrap().next;
    node.apply(&encode(&Command::Compact(Compact::Keep(0))));
    node.step().unwrap();
    flip(&disk, &disk.list().unwrap()[0], 1_000);
    assert_eq!(
        feed.previous_pairs(Lookup::MemoryAndFile).get(second_put).unwrap(),
        Previous::Known(None)
    );
    node.step().unwrap();
}

#[test]
fn the_scrub_has_files_replaced_whose_garbage_or_key_list_is_damaged() {
    let (unlisted, options, _) = small_values();
    let (listed, with_list) = large_values();
    let list_at = listed.content()[&with_list].len() - 2;
    for (disk, options, offset) in [(unlisted, options, 20), (listed, unscrubbed(), list_at)] {
        let name = disk.list().unwrap().remove(0);
        let node = Stepped::open(&disk, &options).unwrap();

        flip(&disk, &name, offset);
        Stepped::open(&disk_with(disk.content()), &options).expect("a start tolerates it too");
        assert!(node.store.scrub().unwrap());
        node.step().unwrap();
        assert!(!node.store.scrub().unwrap() && !disk.list().unwrap().contains(&name));
    }
}

#[test]
fn a_manifest_that_is_intact_only_in_the_cache_is_rewritten_as_soon_as_there_is_space() {
    // The disk either reports that it is full, or lets the write fail.
    for is_reported in [true, false] {
        let disk = new_disk();
        let node = Stepped::open(&disk, &unscrubbed()).unwrap();
        let step_and_count_rewrites = || {
            disk.take_history();
            node.step().unwrap();
            let is_rewrite = |it: &&String| it.starts_with("rename") && it.ends_with(MANIFEST_FILE);
            disk.take_history().iter().filter(is_rewrite).count()
        };

        // Without segments, the first read of a scrub is that of the manifest from the device.
        disk.set_capacity(Some(disk.used_bytes()), is_reported);
        disk.fail_read_at(disk.reads());
        node.store.scrub().unwrap();
        assert_eq!(step_and_count_rewrites(), 0);

        disk.set_capacity(None, is_reported);
        assert_eq!(step_and_count_rewrites(), 1);
        assert_eq!(step_and_count_rewrites(), 0);
    }
}

#[test]
fn the_scrub_continues_after_a_restart() {
    let disk = new_disk();
    let mut node = Stepped::open(&disk, &unscrubbed()).unwrap();
    (0..100).for_each(|key| node.put(key, 100_000));
    drop(node);
    let scrub_until = |bytes_per_second, is_enough: &dyn Fn(ScrubProgress) -> bool| {
        let options = Options { scrub_bytes_per_second: bytes_per_second, ..Options::default() };
        let store = Store::open_on(disk.clone(), &options).unwrap();
        while !is_enough(store.scrub_progress()) {
            std::thread::sleep(Duration::from_millis(1));
        }
        store.scrub_progress()
    };
    let first = scrub_until(10 << 20, &|progress| progress.read_bytes > 2_000_000);
    let second = scrub_until(100 << 20, &|progress| progress.passes > 0);
    // A busy machine may have let the first store end its pass.
    assert!(first.passes > 0 || second.read_bytes < 8_500_000, "{first:?} {second:?}");
}

/// Each file of a copy is from another moment, and files that were created meanwhile are missing.
#[test]
fn a_copy_with_a_later_manifest_than_its_segments_returns_to_an_earlier_commit() {
    let disk = new_disk();
    let options = Options { segment_bytes: 50_000, ..unscrubbed() };
    let mut node = Stepped::open(&disk, &options).unwrap();
    node.run_until(300).unwrap();
    let mut copy = disk.content();
    node.run_until(420).unwrap();
    copy.insert(MANIFEST_FILE.into(), disk.content()[MANIFEST_FILE].clone());
    let disk = disk_with(copy.clone());
    assert!(Store::open_on(disk.clone(), &options).unwrap_err().is_damage());

    assert_eq!(leave_to_log(disk.clone(), 300..=420).unwrap(), None, "the log begins too late");
    assert!(disk.content() == copy, "nothing was changed");
    assert_eq!(leave_to_log(disk.clone(), 299..=420).unwrap(), Some(Rebuilt::After(300)));
    let mut store = Store::open_on(disk, &options).unwrap();
    apply_until(&mut store, 420).unwrap();
    assert_same(&store, &node.store);
}

#[test]
fn a_damaged_state_is_deleted_only_if_the_log_has_all_of_it() {
    for (log_end, are_files_kept) in [(100, false), (99, true)] {
        let (disk, name) = large_values();
        disk.remove(&name).unwrap();
        assert_eq!(remains(disk.clone(), 100).applied_index(), 100);
        assert_eq!(remains(disk.clone(), 101).applied_index(), 0, "it is outdated");
        assert_eq!(leave_to_log(disk.clone(), 1..=log_end).unwrap(), None);
        let rebuilt = leave_to_log(disk.clone(), 0..=log_end).unwrap();
        assert_eq!(rebuilt, Some(Rebuilt::Everything { are_files_kept }));
        assert_eq!(disk.list().unwrap().len() > 10, are_files_kept);
        assert_eq!(Store::open_on(disk, &unscrubbed()).unwrap().applied_index(), 0);
    }
}

#[test]
fn a_leftover_draft_of_the_current_state_takes_nothing_with_it() {
    let mut image = image();
    image.insert(kv_store::DRAFT_FILE.into(), image[MANIFEST_FILE].clone());
    let disk = disk_with(image);
    kv_store::snapshot::remove_partial(disk.clone()).unwrap();
    assert_same(&open(disk.content()).unwrap(), &reference(&forgetful(), LAST));
}
