//! Tests the repair of a damaged log: its intact beginning and its hard state remain, the rest is
//! moved aside, and the node starts in recovery.

use std::collections::BTreeMap;

use raft_core::{Index, Write};
use raft_storage::{
    Disk, Fault, Log, OpenError, Options, RepairError, discard_damage, repair, skip_damage,
};

use crate::common::{
    SECTOR, SimDisk, all_entries, at, filler, is_kept, matches, model_of, new_disk, noop, open,
    options, write,
};

const FIRST: &str = "00000001.raft";

/// Returns a log of three small segments, with votes in between. The last write is of term 3.
fn written() -> (SimDisk, Options, Vec<Write>) {
    let disk = new_disk();
    let options = options(6);
    let (mut log, _) = open(&disk, &options);
    let entry = |n: u64| write(1 + n / 5, n - 1, vec![filler(1 + n / 5, n, 300)]);
    let writes: Vec<Write> = (1..=11).map(entry).collect();
    for write in &writes {
        log.append(std::slice::from_ref(write)).expect("written");
    }
    (disk, options, writes)
}

fn used_sectors(disk: &SimDisk) -> Vec<(String, usize)> {
    let is_log = |name: &String| name.starts_with("0000");
    let files: BTreeMap<_, _> =
        disk.content().into_iter().filter(|(name, _)| is_log(name)).collect();
    let used = files.into_iter().flat_map(|(name, bytes)| {
        let sectors: Vec<_> = bytes.chunks(SECTOR).map(|it| it.iter().any(|b| *b != 0)).collect();
        (0..sectors.len())
            .filter(|nth| sectors[*nth])
            .map(|nth| (name.clone(), nth))
            .collect::<Vec<_>>()
    });
    used.collect()
}

/// Opens a repaired log, and checks the rules. Returns the number of remaining writes.
fn check_repaired(disk: &SimDisk, options: &Options, writes: &[Write]) -> usize {
    let (mut log, recovered) = open(disk, options);
    assert_eq!(recovered.damage, None);
    assert!(recovered.hard_state.recovering, "the node knows that it lost something");
    let last = writes.last().expect("something was written").hard_state;
    assert!(is_kept(last, recovered.hard_state), "term and vote are kept: {recovered:?}");

    let left = (0..=writes.len())
        .find(|count| matches(&mut log, &recovered, &model_of(&writes[..*count])))
        .expect("a prefix is left");

    let next = recovered.last.index.next().get();
    let hard_state = recovered.hard_state;
    let more = Write { hard_state, ..write(3, 0, vec![noop(3, next)]) };
    let commit = recovered.commit;
    log.append(&[Write { commit, ..more }]).expect("it can be written");
    drop(log);

    let (_, again) = open(disk, options);
    assert_eq!((again.damage, again.last), (None, at(3, next)));
    left
}

#[test]
fn after_damage_to_any_sector_the_beginning_and_the_vote_remain() {
    let (good, options, writes) = written();
    let mut left = Vec::new();
    for (name, sector) in used_sectors(&good) {
        let disk = good.copy();
        disk.corrupt(&name, |bytes| bytes[sector * SECTOR + 40] ^= 4);

        let repaired = repair(&disk, &options).expect("repaired").expect("it was damaged");
        assert!(repaired.damage.to_string().contains(&name), "{}", repaired.damage);
        let aside = format!("data/{name}.damaged-1");
        assert!(repaired.set_aside.contains(&aside), "{:?}", repaired.set_aside);
        left.push(check_repaired(&disk, &options, &writes));
        assert_eq!(repair(&disk, &options).expect("sound"), None, "it is done");
    }

    assert!(left.is_sorted(), "damage further behind leaves more: {left:?}");
    assert_eq!((left.first(), left.last()), (Some(&0), Some(&(writes.len() - 1))));
}

/// Only an empty first segment remained of a repaired log. Then its meta file was lost, too. The
/// rest looked like an unfinished new log and was replaced, so the node forgot its vote and its
/// recovery.
#[test]
fn an_empty_repaired_log_is_not_mistaken_for_a_new_one() {
    let (disk, options, _) = written();
    disk.corrupt(FIRST, |bytes| bytes[40] ^= 4);
    repair(&disk, &options).expect("repaired").expect("it was damaged");
    assert!(disk.bytes(FIRST).iter().all(|byte| *byte == 0), "nothing is left");

    disk.remove("meta").expect("removed");
    let before = disk.content();

    let refused = Log::open(disk.clone(), &options).expect_err("there was a log");
    assert!(matches!(refused, OpenError::MissingMeta { .. }), "{refused}");
    assert_eq!(disk.content(), before, "nothing was changed");
}

#[test]
fn a_repair_may_be_interrupted_at_every_change() {
    let (good, options, writes) = written();
    good.corrupt(FIRST, |bytes| bytes[2 * SECTOR + 7] ^= 1);
    let whole = good.copy();
    repair(&whole, &options).expect("repaired");
    let expected = check_repaired(&whole.copy(), &options, &writes);

    for moment in good.changes()..whole.changes() {
        let disk = good.copy();
        disk.fail_power_at(moment);
        repair(&disk, &options).expect_err("the power is off");

        let sectors = disk.unsynced().len().min(4);
        let names = disk.unsynced_names();
        for subset in 0..1_usize << sectors {
            for names in 0..=names {
                let after = disk.crash(|nth| subset >> nth & 1 == 1, names);
                repair(&after, &options).expect("repaired, or found sound");
                assert_eq!(check_repaired(&after, &options, &writes), expected);
            }
        }
    }
}

#[test]
fn a_log_is_not_repaired_if_the_vote_may_be_lost_too() {
    let (good, options, _) = written();
    good.corrupt(FIRST, |bytes| bytes[SECTOR + 7] ^= 1);

    for half in [0, 4096] {
        let disk = good.copy();
        disk.corrupt("witness", |bytes| bytes[half + 33] ^= 1);
        let before = disk.content();

        let refused = repair(&disk, &options).expect_err("the vote is lost");
        assert!(matches!(refused, RepairError::HardStateLost { .. }));
        assert!(refused.to_string().contains("replace this node with a new one"), "{refused}");
        assert_eq!(disk.content(), before, "nothing was changed");
    }
}

#[test]
fn an_intact_log_needs_no_hard_state_copy_and_no_repair() {
    let (disk, options, writes) = written();
    let before = disk.content();
    assert_eq!(repair(&disk, &options).expect("sound"), None);
    assert_eq!(disk.content(), before);

    disk.corrupt("witness", |bytes| bytes[33] ^= 1);
    let (log, recovered) = open(&disk, &options);
    assert_eq!((recovered.damage, recovered.hard_state.recovering), (None, false));
    drop(log);

    let (mut log, recovered) = open(&disk.crash(|_| false, 0), &options);
    assert!(matches(&mut log, &recovered, &model_of(&writes)));
}

/// A truncated log looks like a shorter one. The hard-state copy, which is written with every vote
/// and every segment, reveals it.
#[test]
fn a_missing_end_is_detected_with_the_hard_state_copy() {
    let (good, options, writes) = written();
    let names: Vec<_> =
        good.content().into_keys().filter(|name| name.starts_with("0000")).collect();
    assert!(names.len() > 2);

    let check = |damage: &dyn Fn(&SimDisk, &str), is_expected: fn(&Fault) -> bool| {
        for kept in 1..names.len() {
            let disk = good.copy();
            names[kept..].iter().rev().for_each(|name| damage(&disk, name));
            let (log, recovered) = open(&disk, &options);
            let fault = recovered.damage.expect("it is noticed").fault;
            assert!(is_expected(&fault), "{fault:?}");
            drop(log);
            repair(&disk, &options).expect("repaired").expect("it was damaged");
            check_repaired(&disk, &options, &writes);
        }
    };

    let remove = |disk: &SimDisk, name: &str| Disk::remove(disk, name).expect("removed");
    check(&remove, |fault| *fault == Fault::MissingFile);

    // (If only the last segment is all zeros, the power may have failed right after its creation.)
    let disk = good.copy();
    names[1..].iter().for_each(|name| disk.corrupt(name, |bytes| bytes.fill(0)));
    let (_, recovered) = open(&disk, &options);
    let fault = recovered.damage.expect("it is noticed").fault;
    assert!(matches!(fault, Fault::CutShort { .. }), "{fault:?}");
}

#[test]
fn a_log_without_intact_records_is_empty_after_the_repair() {
    let (disk, options, writes) = written();
    let (mut log, _) = open(&disk, &options);
    log.compact(Index::new(8)).expect("compacted");
    log.free_room().expect("what waits to be used again is gone");
    drop(log);

    let first = disk.content().into_keys().find(|name| name.starts_with("0000")).expect("a log");
    assert_ne!(first, FIRST);
    disk.corrupt(&first, |bytes| bytes[9] ^= 1);

    let repaired = repair(&disk, &options).expect("repaired").expect("it was damaged");
    assert_eq!(repaired.kept, at(0, 0));
    assert_eq!(check_repaired(&disk, &options, &writes), 0);
}

#[test]
fn an_open_log_is_not_repaired() {
    let (disk, options, _) = written();
    let (_log, _) = open(&disk, &options);

    let refused = repair(&disk, &options).expect_err("it is in use");
    assert!(refused.to_string().contains("in use by another process"), "{refused}");
    assert!(Log::open(disk, &options).is_err());
}

/// Checks that the log has exactly the entries after `applied`, its vote, and takes more.
fn check_discarded(disk: &SimDisk, options: &Options, writes: &[Write], applied: usize) {
    let (mut log, recovered) = open(disk, options);
    let last = writes.last().expect("something was written");
    assert_eq!((&recovered.damage, recovered.hard_state), (&None, last.hard_state));
    assert_eq!(recovered.commit, last.commit.max(recovered.start.index));
    let rest: Vec<_> = writes[applied..].iter().map(|it| it.entries[0].clone()).collect();
    assert_eq!(all_entries(&mut log), rest);

    log.append(&[write(3, 11, vec![noop(3, 12)])]).expect("it can be written");
    drop(log);
    let (_, again) = open(disk, options);
    assert_eq!((again.damage, again.last), (None, at(3, 12)));
}

#[test]
fn damage_is_discarded_exactly_if_the_state_has_every_lost_entry() {
    let (good, options, writes) = written();
    for (name, sector) in used_sectors(&good) {
        // Each write fills a sector, and names its number in the low byte of its sequence.
        let lost = if sector == 0 { None } else { Some(good.bytes(&name)[sector * SECTOR + 8]) };
        let before_segment = good.bytes(&name)[SECTOR + 8] - 1;
        for (applied, is_zeroed) in (1..=writes.len()).flat_map(|it| [(it, false), (it, true)]) {
            // A lost last write looks like one that was never made.
            if is_zeroed && lost.unwrap_or(before_segment + 1) == 11 {
                continue;
            }

            let disk = good.copy();
            disk.corrupt(&name, |bytes| match &mut bytes[sector * SECTOR..][..SECTOR] {
                bytes if is_zeroed => bytes.fill(0),
                bytes => bytes[40] ^= 4,
            });

            let before = disk.content();
            let position = writes[applied - 1].entries[0].at;
            let needed = usize::from(lost.unwrap_or(before_segment));

            let kept = skip_damage(&disk, &options, position).expect("no error");
            let end = kept.map(|(_, recovered)| recovered.last);
            assert_eq!(disk.content(), before, "skipping changes nothing");

            let is_discarded = discard_damage(&disk, &options, position).expect("no error");
            // Nothing says what the last record had.
            assert_eq!(is_discarded, needed <= applied && needed < 11, "{name} {sector} {applied}");
            assert_eq!(end, is_discarded.then_some(at(3, 11)));
            if is_discarded {
                check_discarded(&disk, &options, &writes, applied);
            } else {
                assert_eq!(disk.content(), before, "nothing was changed");
            }
        }
    }
}

#[test]
fn no_damage_is_discarded_for_another_history_or_if_the_end_is_lost_too() {
    let (good, options, _) = written();
    assert!(!discard_damage(&good, &options, at(2, 7)).expect("intact"));

    good.corrupt(FIRST, |bytes| bytes[2 * SECTOR + 7] ^= 1);
    for applied in [at(1, 7), at(3, 12)] {
        assert!(!discard_damage(&good, &options, applied).expect("no error"));
    }

    for name in ["00000003.raft", "witness"] {
        let disk = good.copy();
        Disk::remove(&disk, name).expect("removed");
        assert!(!discard_damage(&disk, &options, at(2, 7)).expect("no error"), "{name}");
    }
}

#[test]
fn a_segment_without_its_header_and_its_end_is_not_taken_for_whole() {
    let disk = new_disk();
    let options = options(16);
    let (mut log, _) = open(&disk, &options);
    for n in 1..=8 {
        log.append(&[write(1, n - 1, vec![filler(1, n, 300)])]).expect("written");
    }
    drop(log);

    disk.corrupt(FIRST, |bytes| {
        bytes[40] ^= 4;
        bytes.truncate(6 * SECTOR);
    });

    assert!(!discard_damage(&disk, &options, at(1, 3)).expect("no error"));
}

#[test]
fn damage_where_nothing_was_written_costs_no_entry() {
    let (good, options, writes) = written();
    // The last record is in sector 1. The next one could have been in sector 2.
    for (sector, is_harmless) in [(2, false), (3, true), (5, true)] {
        let disk = good.copy();
        disk.corrupt("00000003.raft", |bytes| bytes[sector * SECTOR + 7] ^= 1);
        assert_eq!(discard_damage(&disk, &options, at(0, 0)).expect("no error"), is_harmless);
        if is_harmless {
            check_discarded(&disk.crash(|_| false, 0), &options, &writes, 0);
        }
    }

    // Anything but a flipped bit may be what is left of acknowledged records.
    good.corrupt("00000003.raft", |bytes| bytes[3 * SECTOR..4 * SECTOR].fill(0x55));
    assert!(!discard_damage(&good, &options, at(2, 7)).expect("no error"));
}

#[test]
fn a_damaged_first_header_costs_no_entry_even_without_a_state() {
    let (disk, options, writes) = written();
    disk.corrupt(FIRST, |bytes| bytes[40] ^= 4);

    assert!(discard_damage(&disk, &options, at(0, 0)).expect("no error"));
    check_discarded(&disk, &options, &writes, 0);
}

#[test]
fn discarding_damage_may_be_interrupted_at_every_change() {
    let (good, options, writes) = written();
    for name in [FIRST, "00000002.raft"] {
        good.corrupt(name, |bytes| bytes[2 * SECTOR + 7] ^= 1);
    }

    let whole = good.copy();
    assert!(discard_damage(&whole, &options, at(2, 8)).expect("no error"));

    for moment in good.changes()..whole.changes() {
        let disk = good.copy();
        disk.fail_power_at(moment);
        discard_damage(&disk, &options, at(2, 8)).expect_err("the power is off");

        let sectors = disk.unsynced().len().min(4);
        let names = disk.unsynced_names();
        for subset in 0..1_usize << sectors {
            for names in 0..=names {
                let after = disk.crash(|nth| subset >> nth & 1 == 1, names);
                discard_damage(&after, &options, at(2, 8)).expect("no error");
                check_discarded(&after, &options, &writes, 8);
            }
        }
    }
}
