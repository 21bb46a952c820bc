//! Tests copy-on-write file systems, which refuse to overwrite data on a full disk: the log waits,
//! and no acknowledged write is lost, even if a part of a refused write is on the disk.

use raft_core::{Index, Write};
use raft_storage::{Log, Options, Room, WriteError};

use crate::common::{
    SECTOR, SimDisk, all_entries, at, filler, matches, model_of, new_disk, open, options, write,
};

/// Returns a write of one entry that fills this number of sectors.
fn entry(term: u64, index: u64, sectors: usize) -> Write {
    write(term, 0, vec![filler(term, index, sectors * 496 - 200)])
}

fn is_refused(appended: Result<(), WriteError>) -> bool {
    match appended {
        Ok(()) => false,
        Err(WriteError::NoSpace { written: 0, .. }) => true,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_rejected_write_waits_and_changes_nothing() {
    let disk = new_disk();
    let options = options(16);
    let (mut log, _) = open(&disk, &options);
    let writes = [entry(1, 1, 1), entry(1, 2, 1), entry(1, 3, 4), entry(2, 3, 1)];
    log.append(&writes[..2]).expect("there is room");

    disk.copy_on_write();
    for room in [0, 2] {
        disk.set_quota(Some(room * SECTOR));
        assert!(is_refused(log.append(&writes[2..3])), "room for {room} sectors of 4");
        assert_eq!((log.room(), log.last().index), (Room::Scarce, Index::new(2)));
        assert_eq!(all_entries(&mut log).len(), 2, "reads go on");
    }

    disk.set_quota(None);
    log.look_for_room();
    log.append(&writes[2..]).expect("there is room again");
    assert_eq!(log.room(), Room::Ample);

    drop(log);
    let (mut log, recovered) = open(&disk.crash(|_| false, 0), &options);
    assert!(matches(&mut log, &recovered, &model_of(&writes)));
}

#[test]
fn a_rejected_write_does_not_remove_the_entries_that_it_should_replace() {
    let disk = new_disk();
    let options = options(16);
    let (mut log, _) = open(&disk, &options);
    let writes: Vec<Write> = (1..=5).map(|index| entry(1, index, 1)).collect();
    log.append(&writes).expect("there is room");

    disk.copy_on_write();
    disk.set_quota(Some(0));
    assert!(is_refused(log.append(&[entry(2, 3, 1)])));

    assert_eq!(log.last(), at(1, 5));
    let entries = all_entries(&mut log);
    disk.set_quota(None);
    assert_eq!(entries, all_entries(&mut open(&disk.copy(), &options).0));
}

#[test]
fn the_reserve_gives_space_for_writes_and_is_restored_later() {
    let disk = new_disk();
    let usual = options(8);
    let options = Options { reserve_bytes: 8 * SECTOR as u64, ..usual };
    let (mut log, _) = open(&disk, &options);
    let has_reserve = || disk.content().contains_key("reserve");

    disk.copy_on_write();
    disk.enable_preallocation();
    disk.set_quota(Some(0));
    log.append(&[entry(1, 1, 2)]).expect("the reserve makes room");
    assert!(!has_reserve());
    assert_eq!(log.room(), Room::Scarce, "that room is for votes");

    // There is exactly enough space for the reserve. Restoring it now would fill the disk again.
    log.look_for_room();
    assert!(!has_reserve());
    assert_eq!(log.room(), Room::Scarce);

    disk.set_quota(Some(17 * SECTOR));
    log.look_for_room();
    assert!(has_reserve());
    assert_eq!(log.room(), Room::Ample);
}

/// Opening a log writes its last batch again.
#[test]
fn a_log_on_a_full_disk_is_opened_with_the_space_of_the_reserve() {
    let disk = new_disk();
    let options = Options { reserve_bytes: 8 * SECTOR as u64, ..options(8) };
    let (mut log, _) = open(&disk, &options);
    log.append(&[entry(1, 1, 2)]).expect("there is room");
    drop(log);
    disk.copy_on_write();
    disk.set_quota(Some(0));
    assert_eq!(all_entries(&mut open(&disk, &options).0).len(), 1);
}

/// The write after a refused one.
fn attempts() -> Vec<(&'static str, Vec<Write>)> {
    let refused = entry(1, 3, 4);
    vec![
        ("the same", vec![refused.clone()]),
        ("the same, and more", vec![refused, entry(1, 4, 2)]),
        ("another one, shorter", vec![entry(2, 3, 1), entry(2, 4, 2)]),
        ("another one, longer", vec![entry(2, 3, 5), entry(2, 4, 1)]),
        ("one for which the segment is too short", vec![entry(2, 3, 12)]),
    ]
}

/// If a part of a refused batch lay where the next one is written, a crash could leave sectors of
/// both, which would look like damage.
#[test]
fn after_a_rejected_write_no_loss_of_power_looks_like_damage() {
    let options = options(12);
    let before = [entry(1, 1, 1), entry(1, 2, 1)];

    for (name, after) in attempts() {
        // Returns how many writes were acknowledged before the power failed, without the refused
        // one.
        let run = |disk: &SimDisk| {
            let Ok((mut log, _)) = Log::open(disk.clone(), &options) else { return 0 };
            if log.append(&before).is_err() {
                return 0;
            }

            disk.copy_on_write();
            disk.set_quota(Some(3 * SECTOR));
            match log.append(&[entry(1, 3, 4)]) {
                Err(WriteError::NoSpace { .. }) => disk.set_quota(None),
                _ => return before.len(),
            }

            let acknowledged =
                after.iter().take_while(|write| log.append(std::slice::from_ref(*write)).is_ok());
            before.len() + acknowledged.count()
        };

        let whole = new_disk();
        assert_eq!(run(&whole), before.len() + after.len(), "{name}");

        let refused = [&before[..], &[entry(1, 3, 4)]].concat();
        let writes = [&before[..], &after].concat();
        for moment in 0..whole.changes() {
            let disk = new_disk();
            disk.fail_power_at(moment);
            let acknowledged = run(&disk);
            disk.set_quota(None);

            // Try every subset of the first seven unsynced sectors.
            let sectors = disk.unsynced().len().min(7);
            for names in 0..=disk.unsynced_names() {
                for subset in 0..1_usize << sectors {
                    let left = disk.crash(|nth| nth >= 7 || subset >> nth & 1 == 1, names);
                    let (mut log, recovered) = open(&left, &options);
                    assert_eq!(recovered.damage, None, "{name}, moment {moment}");

                    let mut holds =
                        |writes: &[Write]| matches(&mut log, &recovered, &model_of(writes));
                    let found = (acknowledged..=writes.len()).any(|count| holds(&writes[..count]))
                        || (acknowledged <= before.len() && holds(&refused));
                    assert!(found, "{name}, moment {moment}: {acknowledged} acknowledged");
                }
            }
        }
    }
}
