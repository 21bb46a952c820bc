//! Tests damaged files: the store reports the damage, never panics, and never returns wrong data.

use std::time::Duration;

use kv_proto::{Range, Revision, RpcError};
use kv_store::{FeedError, MANIFEST_FILE, Options, Store, StoreError};
use raft_storage::Disk;

use crate::support::sim_disk::{Dice, Image, SimDisk, disk_with, flip, new_disk};
use crate::support::workload::{Stepped, assert_same, forgetful, numbered, reference, unscrubbed};
use crate::support::{at, entry};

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
    let (image, expected) = (image(), reference(&forgetful(), LAST));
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
    let (image, expected) = (image(), reference(&forgetful(), LAST));
    let (mut dice, mut noticed) = (Dice(3), 0);
    for (name, bytes) in image.iter().filter(|(name, _)| *name != MANIFEST_FILE) {
        let mut offset = || usize::try_from(dice.roll(bytes.len() as u64)).unwrap();
        for turn in 0..60 {
            let (mut damaged, at, other) = (image.clone(), offset(), offset());
            let (file, count) = (damaged.get_mut(name).unwrap(), bytes.len() - at.max(other));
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
            refused(&|image| image.get_mut(name).unwrap().truncate(length), &what);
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
    let (disk, options) = (new_disk(), Options { segment_bytes: 50_000, ..unscrubbed() });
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
    for place in ["a value", "a key list", "the manifest"] {
        let (disk, segment) = large_values();
        let (name, offset) = match place {
            "a value" => (&*segment, 3_000),
            "a key list" => (&*segment, disk.content()[&segment].len() - 2),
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
    let (manifest, copy) = (dir.path().join(MANIFEST_FILE), dir.path().join("copy"));
    let store = Store::open(dir.path(), &Options::default()).unwrap();
    std::fs::copy(&manifest, &copy).unwrap();
    std::fs::rename(copy, &manifest).unwrap();
    assert!(matches!(failure(&store), StoreError::Removed { file } if file == manifest));
}

#[test]
fn the_scrub_finds_damaged_garbage_that_the_next_start_would_read() {
    let (disk, options) = (new_disk(), Options { segment_bytes: 1 << 20, ..forgetful() });
    let mut node = Stepped::open(&disk, &options).unwrap();
    node.put(0, 100);
    node.step().unwrap();
    (0..30).for_each(|_| node.put(0, 100));
    drop(node);
    let options = Options { scrub_bytes_per_second: 4 << 30, ..options };
    let store = Store::open_on(disk.clone(), &options).unwrap();
    flip(&disk, &disk.list().unwrap()[0], 80);
    assert!(matches!(failure(&store), StoreError::Damaged { .. }));
}

#[test]
fn a_leftover_draft_of_the_current_state_takes_nothing_with_it() {
    let mut image = image();
    image.insert(kv_store::DRAFT_FILE.into(), image[MANIFEST_FILE].clone());
    let disk = disk_with(image);
    kv_store::snapshot::remove_partial(disk.clone()).unwrap();
    assert_same(&open(disk.content()).unwrap(), &reference(&forgetful(), LAST));
}
