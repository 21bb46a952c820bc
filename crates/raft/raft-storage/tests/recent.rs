//! Tests [`Log::open_recent`], which leaves old segments unread until they are needed.

use raft_core::{Entry, Index, Write};
use raft_storage::{Log, MemoryLog, ReadError, Recovered};

use crate::common::{
    Random, SECTOR, SimDisk, all_entries, at, config, filler, new_disk, open, options, write,
};

const SEGMENT_SECTORS: usize = 8;

fn disk_with(sectors: usize, writes: &[Write]) -> SimDisk {
    let disk = new_disk();
    open(&disk, &options(sectors)).0.append(writes).unwrap();
    disk
}

/// Opens a log, and reads its last three segments.
fn open_recent(disk: &SimDisk, sectors: usize) -> (Log<SimDisk>, Recovered) {
    let recent_bytes = (3 * sectors * SECTOR) as u64;
    Log::open_recent(disk.clone(), &options(sectors), recent_bytes).unwrap()
}

/// Returns writes of one term. Seven of them fill a segment.
fn small_writes(count: u64) -> Vec<Write> {
    (1..=count).map(|index| write(1, index - 1, vec![filler(1, index, 100)])).collect()
}

/// Returns the entries from `first` on. A single read may end before a skipped segment.
fn entries_from(log: &mut Log<SimDisk>, mut first: Index) -> Result<Vec<Entry>, ReadError> {
    let mut entries = Vec::new();
    while first <= log.last().index {
        let read = log.read(first, log.last().index, usize::MAX)?;
        first = read.last_position().unwrap().index.next();
        entries.extend(read.iter().cloned());
    }
    Ok(entries)
}

#[test]
fn most_of_a_long_log_is_not_read() {
    const SECTORS: usize = 4096;
    let writes: Vec<_> = (1..=120).map(|n| write(1, n - 1, vec![filler(1, n, 500_000)])).collect();
    let disk = disk_with(SECTORS, &writes);

    let before = disk.read_bytes();
    let (_log, recovered) = open_recent(&disk, SECTORS);
    let read_bytes = disk.read_bytes() - before;

    assert_eq!((recovered.start, recovered.last), (at(0, 0), at(1, 120)));
    assert!(read_bytes < disk.used_bytes() / 3, "{read_bytes} bytes");
}

/// Returns a history in which new leaders replace entries, and members change.
fn random_writes(random: &mut Random) -> Vec<Write> {
    let mut model = MemoryLog::new();
    let mut writes = Vec::new();
    let mut term = 1;

    for _ in 0..150 {
        let held = model.recovered();
        let mut prev = held.last.index.get();
        if random.below(25) == 0 {
            term += 1;
            prev = prev.saturating_sub(random.below(30) as u64).max(held.commit.get());
        }

        let count = random.below(4) as u64;
        let entries = (prev + 1..=prev + count).map(|index| match random.below(20) {
            0 => config(term, index, &[1, index]),
            _ => filler(term, index, random.below(400)),
        });
        let commit = prev.saturating_sub(30).max(held.commit.get());
        let next = write(term, commit, entries.collect());

        model.append(std::slice::from_ref(&next)).unwrap();
        writes.push(next);
    }
    writes
}

#[test]
fn the_log_is_the_same_as_after_a_full_check() {
    for seed in 0..100 {
        let mut random = Random::new(seed);
        let disk = disk_with(SEGMENT_SECTORS, &random_writes(&mut random));
        let (mut full, mut expected) = open(&disk.copy(), &options(SEGMENT_SECTORS));
        let (mut log, recovered) = open_recent(&disk, SEGMENT_SECTORS);

        let unchecked = log.last_unchecked().unwrap();
        expected.configs.retain(|(index, _)| *index > unchecked);
        assert_eq!(recovered, expected, "seed {seed}");

        let upto = Index::new(random.below(100) as u64).min(recovered.commit);
        log.compact(upto).unwrap();
        full.compact(upto).unwrap();

        let first = log.start().index.next();
        assert_eq!(entries_from(&mut log, first).unwrap(), all_entries(&mut full), "seed {seed}");
        assert_eq!(log.last_unchecked(), None);
    }
}

#[test]
fn a_damaged_old_segment_counts_as_compacted() {
    let disk = disk_with(SEGMENT_SECTORS, &small_writes(70));
    disk.corrupt("00000003.raft", |bytes| bytes[4 * SECTOR] ^= 1);
    let (mut log, recovered) = open_recent(&disk, SEGMENT_SECTORS);
    assert_eq!(recovered.damage, None);

    let read = entries_from(&mut log, Index::new(1));
    assert!(matches!(read, Err(ReadError::NotInLog { .. })), "{read:?}");
    assert_eq!(log.start(), at(1, 21));
    assert_eq!(entries_from(&mut log, Index::new(22)).unwrap().len(), 49);

    // The file is removed, so the next start finds no damage.
    drop(log);
    assert_eq!(open(&disk, &options(SEGMENT_SECTORS)).1.damage, None);
}

#[test]
fn entries_that_a_snapshot_has_replaced_count_as_compacted() {
    let mut writes = small_writes(100);
    writes.drain(17..40);
    writes[17].reset = Some(at(1, 40));
    let (mut log, _) = open_recent(&disk_with(SEGMENT_SECTORS, &writes), SEGMENT_SECTORS);

    let read = entries_from(&mut log, Index::new(30));
    assert!(matches!(read, Err(ReadError::NotInLog { .. })), "{read:?}");
    assert_eq!(entries_from(&mut log, Index::new(45)).unwrap().len(), 56);
}

#[test]
fn damage_in_a_recent_segment_causes_a_full_check() {
    let disk = disk_with(SEGMENT_SECTORS, &small_writes(70));
    for file in ["00000003.raft", "00000010.raft"] {
        disk.corrupt(file, |bytes| bytes[4 * SECTOR] ^= 1);
    }

    let (_, recovered) = open_recent(&disk, SEGMENT_SECTORS);
    assert!(recovered.damage.unwrap().file.ends_with("00000003.raft"));
}
