//! Tests faults in entries that the state machine has stored: they only compact the log.

use std::fs;

use raft_core::{Index, Write};
use raft_storage::{Disk, FileDisk, Log, ReadError, discard_damage};

use crate::common::{SECTOR, SimDisk, all_entries, at, filler, new_disk, open, options, write};

const SEGMENT_SECTORS: usize = 8;

/// Seven of these writes fill a segment.
fn writes(count: u64) -> Vec<Write> {
    (1..=count).map(|index| write(1, index - 1, vec![filler(1, index, 100)])).collect()
}

/// Returns a log of 40 entries, in six segments.
fn log_on<D: Disk>(disk: D, stored: u64) -> Log<D> {
    let (mut log, _) = Log::open(disk, &options(SEGMENT_SECTORS)).unwrap();
    log.append(&writes(40)).unwrap();
    log.note_stored(Index::new(stored));
    log
}

fn flip_entry(disk: &SimDisk, index: u64) {
    let nth = usize::try_from(index - 1).unwrap();
    let name = format!("{:08}.raft", nth / 7 + 1);
    disk.corrupt(&name, |bytes| bytes[(nth % 7 + 1) * SECTOR + 100] ^= 1);
}

fn read_all<D: Disk>(log: &mut Log<D>) -> Result<usize, ReadError> {
    log.read(Index::new(1), Index::new(40), usize::MAX).map(|entries| entries.len())
}

/// Checks that the log has all entries after its start, and that it can be compacted and grow.
fn assert_goes_on<D: Disk>(log: &mut Log<D>) {
    log.check_files().unwrap();
    log.append(&writes(50)[40..]).unwrap();
    let expected: Vec<_> = (log.start().index.get() + 1..=50).map(|n| filler(1, n, 100)).collect();
    assert_eq!(all_entries(log), expected);

    log.compact(Index::new(49)).unwrap();
    log.append(&writes(90)[50..]).unwrap();
}

#[test]
fn damage_is_a_compaction_exactly_if_the_state_has_the_entry() {
    // A start discards damage only if an intact record follows it.
    for (damaged, stored) in (1..40).flat_map(|it| [0, 10, 14, 38, 40].map(|stored| (it, stored))) {
        let disk = new_disk();
        let mut log = log_on(disk.clone(), stored);
        flip_entry(&disk, damaged);

        let read = read_all(&mut log);
        if damaged > stored {
            assert!(matches!(read, Err(ReadError::Damaged(_))), "{damaged} {stored}: {read:?}");
            assert_eq!(log.start(), at(0, 0));
            continue;
        }

        assert!(matches!(read, Err(ReadError::NotInLog { .. })), "{damaged} {stored}: {read:?}");
        assert!((damaged..=stored).contains(&log.start().index.get()), "{damaged} {stored}");

        // A start right now has all that the state lacks.
        let killed = disk.copy();
        discard_damage(&killed, &options(SEGMENT_SECTORS), at(1, stored)).unwrap();
        let (_, recovered) = open(&killed, &options(SEGMENT_SECTORS));
        assert_eq!((recovered.damage, recovered.last), (None, at(1, 40)));
        assert!(recovered.start.index.get() <= stored);

        assert_goes_on(&mut log);
        assert_eq!(open(&disk.copy(), &options(SEGMENT_SECTORS)).1.damage, None);
    }
}

#[test]
fn a_damaged_segment_is_removed_instead_of_recycled() {
    let disk = new_disk();
    let mut log = log_on(disk.clone(), 30);
    flip_entry(&disk, 7);

    assert!(read_all(&mut log).is_err());
    assert!(!disk.list().unwrap().contains(&"00000001.raft".to_owned()));
    assert_eq!(log.start(), at(1, 7));
}

#[test]
fn an_unreadable_segment_is_a_compaction() {
    let disk = new_disk();
    let mut log = log_on(disk.clone(), 30);
    disk.fail_read_at(disk.reads());

    assert!(matches!(read_all(&mut log), Err(ReadError::NotInLog { .. })));
    assert_goes_on(&mut log);
}

#[test]
fn a_deleted_segment_is_a_compaction_whoever_notices_it() {
    let noticers: [fn(&mut Log<FileDisk>); 3] = [
        |log| assert!(matches!(read_all(log), Err(ReadError::NotInLog { .. }))),
        |log| log.check_files().unwrap(),
        |log| log.compact(Index::new(14)).unwrap(),
    ];

    for notice in noticers {
        let dir = tempfile::tempdir().unwrap();
        let mut log = log_on(FileDisk::create(dir.path()).unwrap(), 14);
        fs::remove_file(dir.path().join("00000002.raft")).unwrap();

        notice(&mut log);
        assert_eq!(log.start(), at(1, 14));
        assert_goes_on(&mut log);
    }
}

#[test]
fn a_deleted_segment_stops_the_log_if_the_state_lacks_one_of_its_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log_on(FileDisk::create(dir.path()).unwrap(), 13);
    for name in ["00000001.raft", "00000002.raft"] {
        fs::remove_file(dir.path().join(name)).unwrap();
    }

    let error = log.check_files().unwrap_err();
    assert!(error.to_string().contains("00000002.raft"), "{error}");
}

#[test]
fn a_segment_may_be_deleted_while_it_waits_to_be_recycled() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log_on(FileDisk::create(dir.path()).unwrap(), 14);
    log.compact(Index::new(14)).unwrap();

    fs::remove_file(dir.path().join("00000001.raft")).unwrap();
    assert_goes_on(&mut log);
}
