//! Tests that segments end in `.raft`, and that opening a log renames those that end in `.log`.

use raft_core::{Index, Write};
use raft_node_sim::parts::disk::WhenFull;
use raft_storage::{Disk, Log, Options, discard_damage, repair, verify};

use crate::common::{
    Random, SECTOR, SimDisk, at, filler, matches, model_of, new_disk, open, options, write,
};

const SEGMENT_SECTORS: usize = 8;

/// The offset of the version in the `meta` file. Its checksum follows.
const VERSION_AT: usize = 8;

/// Seven of these writes fill a segment.
fn writes(count: u64) -> Vec<Write> {
    (1..=count).map(|index| write(1, index - 1, vec![filler(1, index, 100)])).collect()
}

/// Returns a log of 20 writes in version 1 of the format, whose segments end in `.log`.
fn disk_of_version_1() -> SimDisk {
    let disk = new_disk();
    open(&disk, &options(SEGMENT_SECTORS)).0.append(&writes(20)).unwrap();

    for name in disk.list().unwrap().iter().filter(|name| name.contains(".raft")) {
        disk.rename(name, &name.replace(".raft", ".log")).unwrap();
    }
    disk.corrupt("meta", |bytes| {
        bytes[VERSION_AT] = 1;
        for end in [VERSION_AT + 4, bytes.len() - 4] {
            let checksum = wire::checksum(&bytes[..end]);
            bytes[end..end + 4].copy_from_slice(&checksum.to_le_bytes());
        }
    });
    disk.sync_directory().unwrap();
    disk
}

fn has_suffix(disk: &SimDisk, suffix: &str) -> bool {
    disk.list().unwrap().iter().any(|name| name.ends_with(suffix))
}

fn has_version_1(disk: &SimDisk) -> bool {
    disk.bytes("meta")[VERSION_AT] == 1
}

/// Checks that the log of 20 writes is complete, and that opening it finishes the renaming.
fn assert_usable(disk: &SimDisk) {
    assert!(!(has_version_1(disk) && has_suffix(disk, ".raft")));
    assert_eq!(verify(disk).unwrap().recovered, model_of(&writes(20)).recovered());

    let disk = disk.copy();
    open(&disk, &options(SEGMENT_SECTORS)).0.append(&writes(40)[20..]).unwrap();
    assert!(!has_version_1(&disk) && !has_suffix(&disk, ".log"));

    let (mut log, recovered) = open(&disk, &options(SEGMENT_SECTORS));
    assert!(matches(&mut log, &recovered, &model_of(&writes(40))));
}

/// Returns what is left of `disk` after each step of opening it, if the process is killed there.
fn interrupted(disk: &SimDisk) -> Vec<SimDisk> {
    let mut disks = Vec::new();
    for step in 0.. {
        let disk = disk.copy();
        disk.fail_once_at(disk.changes() + step, false);
        if Log::open(disk.clone(), &options(SEGMENT_SECTORS)).is_ok() {
            break;
        }
        disks.push(disk.copy());
    }
    disks
}

#[test]
fn a_crash_at_any_step_of_the_renaming_leaves_a_complete_log() {
    let mut random = Random::new(1);
    let mut assert_survives = |disk: &SimDisk| {
        assert_usable(disk);
        for _ in 0..8 {
            let files = disk.after_power_loss(|| random.coin());
            assert_usable(&SimDisk::scripted(WhenFull::Fails, files));
        }
    };

    let killed = interrupted(&disk_of_version_1());
    assert!(killed.iter().any(|disk| has_suffix(disk, ".log") && has_suffix(disk, ".raft")));

    for disk in killed {
        assert_survives(&disk);
        // The next start may be interrupted too.
        interrupted(&disk).iter().for_each(&mut assert_survives);
    }
}

#[test]
fn a_completed_renaming_is_durable() {
    let disk = disk_of_version_1();
    drop(open(&disk, &options(SEGMENT_SECTORS)));

    let disk = disk.crash(|_| false, 0);
    assert!(!has_version_1(&disk) && !has_suffix(&disk, ".log"));
}

#[test]
fn a_full_disk_only_postpones_the_renaming() {
    let disk = disk_of_version_1();
    disk.set_quota(Some(0));

    let (mut log, recovered) = open(&disk, &options(SEGMENT_SECTORS));
    assert!(matches(&mut log, &recovered, &model_of(&writes(20))));
    assert!(has_version_1(&disk));
    drop(log);

    disk.set_quota(None);
    assert_usable(&disk);
}

#[test]
fn a_damaged_log_is_not_renamed() {
    let disk = disk_of_version_1();
    disk.corrupt("00000002.log", |bytes| bytes[2 * SECTOR] ^= 1);
    let before = disk.content();

    assert!(open(&disk, &options(SEGMENT_SECTORS)).1.damage.is_some());
    assert!(disk.content() == before);
}

#[test]
fn an_unfinished_log_of_version_1_is_created_again() {
    let disk = new_disk();
    disk.create("00000001.log").unwrap();

    open(&disk, &options(SEGMENT_SECTORS)).0.append(&writes(1)).unwrap();
    assert!(!has_suffix(&disk, ".log"));
}

#[test]
fn no_file_of_a_new_log_ever_ends_in_log() {
    let disk = new_disk();
    let options = Options { reserve_bytes: (8 * SECTOR) as u64, ..options(SEGMENT_SECTORS) };

    // Segments are created, recycled, and made from the reserve.
    let (mut log, _) = open(&disk, &options);
    log.append(&writes(30)).unwrap();
    log.compact(Index::new(15)).unwrap();
    log.append(&writes(50)[30..]).unwrap();
    disk.set_quota(Some(0));
    assert!(log.append(&writes(80)[50..]).is_err());
    disk.set_quota(None);
    drop(log);

    // Both remedies for damage create a segment.
    disk.corrupt("00000004.raft", |bytes| bytes[2 * SECTOR] ^= 1);
    let repaired = disk.copy();
    assert!(discard_damage(&disk, &options, at(1, 40)).unwrap());
    let damage = repair(&repaired, &options).unwrap().unwrap().damage;
    assert!(damage.file.ends_with("00000004.raft"), "{damage}");

    for disk in [disk, repaired] {
        assert!(open(&disk, &options).1.damage.is_none());
        assert!(!disk.take_history().iter().any(|change| change.contains(".log")));
    }
}

#[test]
fn a_segment_of_another_log_neither_replaces_a_segment_nor_becomes_one() {
    for foreign in ["00000001.raft", "00000009.raft"] {
        let disk = disk_of_version_1();
        disk.create(foreign).unwrap();

        let error = Log::open(disk.clone(), &options(SEGMENT_SECTORS)).map(drop).unwrap_err();
        assert!(error.to_string().contains(foreign), "{error}");

        disk.remove(foreign).unwrap();
        assert_usable(&disk);
    }
}
