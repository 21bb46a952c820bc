//! Tests [`rename_segments`], and logs whose segments end in `.raft`.

use raft_core::{Index, Write};
use raft_node_sim::parts::disk::WhenFull;
use raft_storage::SegmentExtension::{self, Log as DotLog, Raft as DotRaft};
use raft_storage::{Disk, OpenError, Options, discard_damage, rename_segments, repair, verify};

use crate::common::{
    Random, SECTOR, SimDisk, at, filler, matches, model_of, new_disk, open, options, write,
};

const SEGMENT_SECTORS: usize = 8;

/// Seven of these writes fill a segment.
fn writes(count: u64) -> Vec<Write> {
    (1..=count).map(|index| write(1, index - 1, vec![filler(1, index, 100)])).collect()
}

fn disk_with(extension: SegmentExtension, count: u64) -> SimDisk {
    let disk = new_disk();
    open(&disk, &options(SEGMENT_SECTORS)).0.append(&writes(count)).unwrap();
    rename_segments(&disk, extension).unwrap();
    disk
}

fn has_suffix(disk: &SimDisk, suffix: &str) -> bool {
    disk.list().unwrap().iter().any(|name| name.ends_with(suffix))
}

/// Earlier releases open only version 1, and look only for `*.log`.
fn admits_earlier_releases(disk: &SimDisk) -> bool {
    disk.bytes("meta")[8] == 1
}

/// Checks that the log of 20 writes is complete and usable, and can get either extension.
fn assert_usable(disk: &SimDisk) {
    assert!(!(admits_earlier_releases(disk) && has_suffix(disk, ".raft")));
    assert_eq!(verify(disk).unwrap().recovered, model_of(&writes(20)).recovered());

    for (extension, gone) in [(DotLog, ".raft"), (DotRaft, ".log")] {
        let disk = disk.copy();
        open(&disk, &options(SEGMENT_SECTORS)).0.append(&writes(40)[20..]).unwrap();
        rename_segments(&disk, extension).unwrap();

        let (mut log, recovered) = open(&disk, &options(SEGMENT_SECTORS));
        assert!(matches(&mut log, &recovered, &model_of(&writes(40))));
        assert!(log.has_extension(extension) && !has_suffix(&disk, gone));
        assert_eq!(admits_earlier_releases(&disk), extension == DotLog);
    }
}

/// Returns what is left of `disk` after each step of a renaming, if the process is killed there.
fn interrupted(disk: &SimDisk, extension: SegmentExtension) -> Vec<SimDisk> {
    let mut disks = Vec::new();
    for step in 0.. {
        let disk = disk.copy();
        disk.fail_once_at(disk.changes() + step, false);
        if rename_segments(&disk, extension).is_ok() {
            break;
        }
        disks.push(disk.copy());
    }
    disks
}

#[test]
fn a_crash_at_any_step_leaves_a_complete_log_that_no_earlier_release_misreads() {
    let mut random = Random(1);
    let mut assert_survives = |disk: &SimDisk| {
        assert_usable(disk);
        for _ in 0..8 {
            let files = disk.after_power_loss(|| random.coin());
            assert_usable(&SimDisk::scripted(WhenFull::Fails, files));
        }
    };

    for (from, to) in [(DotLog, DotRaft), (DotRaft, DotLog)] {
        let killed = interrupted(&disk_with(from, 20), to);
        assert!(killed.len() > 6, "{} steps", killed.len());

        for disk in killed {
            assert_survives(&disk);
            // The next start may go either way, and be interrupted too.
            [from, to].iter().flat_map(|it| interrupted(&disk, *it)).for_each(|it| {
                assert_survives(&it);
            });
        }
    }
}

#[test]
fn a_completed_renaming_is_durable() {
    for (from, to) in [(DotLog, DotRaft), (DotRaft, DotLog)] {
        let disk = disk_with(from, 20);
        rename_segments(&disk, to).unwrap();

        let disk = disk.crash(|_| false, 0);
        assert!(open(&disk, &options(SEGMENT_SECTORS)).0.has_extension(to));
    }
}

#[test]
fn no_later_file_ends_in_log() {
    let disk = disk_with(DotRaft, 0);
    let options = Options { reserve_bytes: (8 * SECTOR) as u64, ..options(SEGMENT_SECTORS) };
    disk.take_history();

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
        let (log, recovered) = open(&disk, &options);
        assert!(log.has_extension(DotRaft) && recovered.damage.is_none());
        assert!(!disk.take_history().iter().any(|change| change.contains(".log")));
    }
}

#[test]
fn a_segment_of_another_log_neither_replaces_a_segment_nor_becomes_one() {
    for (from, to, foreign) in [
        (DotLog, DotRaft, "00000001.raft"),
        (DotLog, DotRaft, "00000009.raft"),
        (DotRaft, DotLog, "00000001.log"),
    ] {
        let disk = disk_with(from, 20);
        disk.create(foreign).unwrap();

        let error = rename_segments(&disk, to).unwrap_err();
        assert!(error.to_string().contains(foreign), "{error}");
        let (mut log, recovered) = open(&disk, &options(SEGMENT_SECTORS));
        assert!(matches(&mut log, &recovered, &model_of(&writes(20))));
    }
}

#[test]
fn an_open_log_is_not_renamed() {
    let disk = disk_with(DotLog, 1);
    let _open = open(&disk, &options(SEGMENT_SECTORS));
    assert!(matches!(rename_segments(&disk, DotRaft), Err(OpenError::Locked { .. })));
}
