//! Tests how many bytes the store reads, writes and keeps for its data.

use kv_proto::{Command, Compact, Delete, FEATURE_LEVEL, Put, Range, Revision};
use kv_store::{Options, Retention, Store};

use crate::support::encode;
use crate::support::sim_disk::{Dice, SimDisk, disk_with, new_disk};
use crate::support::workload::{Stepped, assert_same, numbered, raise, unscrubbed};

const KEYS: u64 = 2_000;
const PAIR_BYTES: usize = 20 + 4_000;
const DATA_BYTES: usize = 2_000 * PAIR_BYTES;

fn options() -> Options {
    let retention = Retention { revisions: 10, history_bytes: u64::MAX };
    Options {
        retention,
        segment_bytes: 80_000,
        cache_bytes: 0,
        read_cache_bytes: 0,
        ..unscrubbed()
    }
}

/// Puts every key once, not in their order.
fn filled() -> (SimDisk, Stepped) {
    let disk = new_disk();
    let mut node = Stepped::open(&disk, &options()).unwrap();
    (0..KEYS).for_each(|key| node.put(key * 1_009 % KEYS, PAIR_BYTES - 20));
    node.step().unwrap();
    (disk, node)
}

fn overwrite(node: &mut Stepped, dice: &mut Dice, puts: u64) {
    for _ in 0..puts / 20 {
        (0..20).for_each(|_| node.put(dice.roll(KEYS), PAIR_BYTES - 20));
        node.step().unwrap();
    }
}

/// Lets the store do what it does without entries.
fn idle(node: &mut Stepped, disk: &SimDisk) {
    node.store.sweep_compacted();
    while node.store.has_sweeping() {
        node.store.sweep(1_000).unwrap();
    }
    let mut before = 0;
    while std::mem::replace(&mut before, disk.changes()) != disk.changes() {
        node.step().unwrap();
    }
}

#[test]
fn overwrites_keep_the_size_the_writes_and_the_number_of_files_within_bounds() {
    let (disk, mut node) = filled();
    let mut dice = Dice(1);
    overwrite(&mut node, &mut dice, 2 * KEYS);
    let before = disk.written_bytes();
    for _ in 0..10 {
        overwrite(&mut node, &mut dice, KEYS / 5);
        assert!(disk.used_bytes() < DATA_BYTES * 3 / 2, "{}", disk.used_bytes());
    }
    // The Raft log has each value once more, and the target for both is 3.5.
    let percent = (disk.written_bytes() - before) * 100 / (2 * DATA_BYTES);
    assert!(percent < 240, "{percent} % of the data was written");
    assert!(disk.content().len() < 400, "{} files", disk.content().len());
}

#[test]
fn a_start_reads_the_keys_and_a_read_what_it_returns() {
    let (disk, mut node) = filled();
    overwrite(&mut node, &mut Dice(2), 2 * KEYS);
    // As after a loss of power.
    let disk = disk_with(disk.after_power_loss(|| false));
    let store = Stepped::open(&disk, &options()).unwrap().store;
    assert!(disk.read_bytes() < disk.used_bytes() / 20, "{} bytes", disk.read_bytes());
    let read_for = |range: Range| {
        let before = disk.read_bytes();
        let pairs = store.range(&range).unwrap().kvs.len();
        assert!(pairs > 0);
        (disk.read_bytes() - before) / pairs
    };
    let expected = PAIR_BYTES..PAIR_BYTES + 30;
    assert!(expected.contains(&read_for(Range::key(numbered(77)))));
    assert!(expected.contains(&read_for(Range::prefix(b"key/00000000000001"))));
}

#[test]
fn neighbours_are_read_together() {
    let disk = new_disk();
    let mut node = Stepped::open(&disk, &options()).unwrap();
    (0..500).for_each(|key| node.put(key, 100));
    drop(node);
    let store = Stepped::open(&disk, &options()).unwrap().store;
    let before = disk.reads();
    assert_eq!(store.range(&Range::prefix(b"")).unwrap().kvs.len(), 500);
    assert_eq!(disk.reads() - before, 1);
}

#[test]
fn a_compaction_to_the_revision_of_a_deletion_frees_its_space_without_further_entries() {
    for (end, left) in [(numbered(KEYS / 4 * 3), DATA_BYTES / 4), (numbered(KEYS), 0)] {
        let (disk, mut node) = filled();
        node.apply(&raise(FEATURE_LEVEL));
        node.apply(&encode(&Command::Delete(Delete { key: b"k", range_end: &end, prev: false })));
        node.apply(&encode(&Command::Compact(Compact::Keep(0))));
        idle(&mut node, &disk);
        assert!(disk.used_bytes() < left * 3 / 2 + 200_000, "{} bytes", disk.used_bytes());
        assert_eq!(node.store.size_on_disk(), disk.used_bytes() as u64);

        // The deletions stay for watches, also across a restart.
        let again = Store::open_on(disk_with(disk.content()), &options()).unwrap();
        assert_same(&again, &node.store);
        let feed = again.feed().unwrap();
        let start = feed.after(Revision::new(again.revision().get() - 1)).unwrap();
        let events = crate::feed::read(&feed, start, 1 << 20).unwrap();
        assert_eq!(events.len(), (DATA_BYTES - left) / PAIR_BYTES);
    }
}

#[test]
fn versions_of_the_compacted_revision_stay_while_an_earlier_release_may_need_them() {
    let (disk, mut node) = filled();
    node.apply(&raise(3));
    node.apply(&encode(&Command::Delete(Delete { key: b"k", range_end: b"l", prev: false })));
    node.apply(&encode(&Command::Compact(Compact::Keep(0))));
    idle(&mut node, &disk);
    assert_eq!(node.store.stats().superseded_versions, KEYS);
}

#[test]
fn a_defragmentation_leaves_no_compacted_value_in_any_file() {
    let (disk, mut node) = filled();
    let has_secret = || {
        let is_in = |bytes: &Vec<u8>| bytes.windows(6).any(|part| part == b"secret");
        disk.content().values().any(is_in)
    };
    // One goes into a sealed segment, and one into the last.
    for key in [KEYS, KEYS + 1] {
        (0..30).for_each(|other| node.put(other, PAIR_BYTES - 20));
        node.apply(&encode(&Command::Put(Put::new(&numbered(key), b"secret"))));
        node.step().unwrap();
    }
    for key in (KEYS..KEYS + 2).chain([KEYS + 2; 12]) {
        node.put(key, 10);
    }
    idle(&mut node, &disk);
    assert!(has_secret(), "so little garbage is not worth a collection");

    disk.set_quota(Some(0));
    let without_space = node.store.defragment().unwrap();
    while matches!(without_space.is_done(), Ok(false)) {
        node.step().unwrap();
    }
    assert!(without_space.is_done().unwrap_err().to_string().contains("storage"));
    disk.set_quota(None);
    let defragmentation = node.store.defragment().unwrap();
    while !defragmentation.is_done().unwrap() {
        node.step().unwrap();
    }
    assert!(!has_secret());
    assert_same(&Store::open_on(disk_with(disk.content()), &options()).unwrap(), &node.store);
}

#[test]
fn retired_segments_stay_for_a_copy_unless_space_is_short_or_they_are_to_be_erased() {
    let retired_for = std::time::Duration::from_hours(1);
    let options = Options { segment_bytes: 16_000, retired_for, ..unscrubbed() };
    for ends_by_space in [false, true] {
        let disk = SimDisk::reporting(1);
        let mut node = Stepped::open(&disk, &options).unwrap();
        node.apply(&raise(FEATURE_LEVEL));
        (0..100).for_each(|_| node.put(1, 1000));
        node.step().unwrap();
        let first = disk.files("").into_iter().find(|(name, _)| name.contains(".seg")).unwrap().0;
        let is_there = || disk.files("").iter().any(|(name, _)| *name == first);

        node.apply(&encode(&Command::Compact(Compact::Keep(0))));
        node.step().unwrap();
        assert!(node.store.size_on_disk() < 30_000 && is_there());

        if ends_by_space {
            disk.set_room(Some(1 << 20));
        } else {
            node.store.defragment().unwrap();
        }
        node.step().unwrap();
        assert!(!is_there());
    }
}
