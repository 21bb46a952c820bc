//! The power fails at any moment. Afterwards the disk has any subset of the unsynced changes.

use raft_core::{Index, Write};
use raft_storage::{Log, Options};

use crate::common::{
    SECTOR, SimDisk, all_entries, command, config, filler, matches, model_of, new_disk, noop, open,
    options, write,
};

const FIRST: &str = "00000001.raft";

/// Batches of writes: one entry, several records at once, a vote alone, a truncation, a large
/// record, a configuration.
fn story() -> Vec<Vec<Write>> {
    vec![
        vec![write(1, 0, vec![noop(1, 1)])],
        vec![
            write(1, 1, vec![command(1, 2, b"two"), command(1, 3, b"three")]),
            write(1, 1, vec![filler(1, 4, 900)]),
            write(1, 1, vec![command(1, 5, b"five")]),
        ],
        vec![write(2, 1, vec![])],
        vec![write(2, 1, vec![command(2, 4, b"four again")])],
        vec![write(2, 3, vec![config(2, 5, &[1, 2, 3, 4]), filler(2, 6, 2000)])],
        vec![write(3, 5, vec![noop(3, 6)]), write(3, 6, vec![command(3, 7, b"")])],
    ]
}

/// Opens the log after a crash, and checks the promise: it has everything acknowledged, and beyond
/// that at most a prefix of the batch in progress. Returns how many writes it has.
fn check(disk: &SimDisk, options: &Options, writes: &[Write], acknowledged: usize) -> usize {
    let (mut log, recovered) = open(disk, options);
    assert_eq!(recovered.damage, None, "a crash is not damage");
    let found = (acknowledged..=writes.len())
        .find(|count| matches(&mut log, &recovered, &model_of(&writes[..*count])));
    found.unwrap_or_else(|| panic!("{acknowledged} acknowledged, found {recovered:#?}"))
}

fn flat(batches: &[Vec<Write>]) -> Vec<Write> {
    batches.iter().flatten().cloned().collect()
}

/// Writes the batches until the power fails. Returns how many writes were acknowledged, and how
/// many were passed to the log.
fn run(disk: &SimDisk, options: &Options, batches: &[Vec<Write>]) -> (usize, usize) {
    let Ok((mut log, _)) = Log::open(disk.clone(), options) else { return (0, 0) };
    let mut done = 0;
    for batch in batches {
        if log.append(batch).is_err() {
            return (done, done + batch.len());
        }
        done += batch.len();
    }
    (done, done)
}

#[test]
fn the_power_may_fail_at_every_change() {
    for sectors in [4, 6, 9, 64] {
        let options = options(sectors);
        let writes = flat(&story());
        let whole = new_disk();
        run(&whole, &options, &story());

        for moment in 0..=whole.changes() {
            let disk = new_disk();
            disk.fail_power_at(moment);
            let (acknowledged, begun) = run(&disk, &options, &story());

            let count = disk.unsynced().len().min(10);
            for names in 0..=disk.unsynced_names() {
                for subset in 0..1_usize << count {
                    let kept = |nth: usize| nth >= 10 || subset >> nth & 1 == 1;
                    let after = disk.crash(kept, names);
                    check(&after, &options, &writes[..begun], acknowledged);
                }
            }
        }
    }
}

/// If the log waits for a segment, it gets one whose space is reserved but not filled with zeros.
/// Unwritten parts of it must read as zeros all the same. Another thread creates it, so its state
/// at the loss of power differs from run to run.
#[test]
fn the_power_may_fail_while_segments_are_only_reserved() {
    let batches = story();
    let writes = flat(&batches);
    let mut reserved = 0;
    for sectors in [4, 6, 9] {
        let options = Options { background: true, reserve_bytes: 2048, ..options(sectors) };
        let fresh = || {
            let disk = new_disk();
            disk.enable_preallocation();
            disk
        };

        let whole = fresh();
        run(&whole, &options, &batches);
        reserved += whole.preallocated_sectors(".raft");

        for moment in 0..=whole.changes() + 2 {
            let disk = fresh();
            disk.fail_power_at(moment);
            let (acknowledged, begun) = run(&disk, &options, &batches);

            let count = disk.unsynced().len().min(6);
            for names in 0..=disk.unsynced_names() {
                for subset in 0..1_usize << count {
                    let kept = |nth: usize| nth >= 6 || subset >> nth & 1 == 1;
                    let after = disk.crash(kept, names);
                    check(&after, &options, &writes[..begun], acknowledged);
                }
            }
        }
    }
    assert!(reserved > 0, "nothing was only reserved");
}

#[test]
fn every_subset_of_the_sectors_of_the_last_batch_may_be_there() {
    let options = options(64);
    let batches = [
        vec![write(1, 0, vec![noop(1, 1), filler(1, 2, 700)])],
        vec![
            write(1, 1, vec![filler(1, 3, 1300)]),
            write(2, 2, vec![]),
            write(2, 3, vec![filler(2, 4, 300), filler(2, 5, 1700)]),
            write(2, 3, vec![command(2, 5, b"five"), filler(2, 6, 900)]),
        ],
    ];
    let writes = flat(&batches);

    let disk = new_disk();
    let (mut log, _) = open(&disk, &options);
    log.append(&batches[0]).expect("the first batch");

    disk.fail_next("sync", ".raft");
    log.append(&batches[1]).expect_err("the sync fails");
    let count = disk.unsynced().len();
    assert_eq!(count, 13, "twelve sectors of the log, and the copy of the new term");

    let mut seen = [0; 6];
    for subset in 0..1_usize << count {
        let after = disk.crash(|nth| subset >> nth & 1 == 1, 0);
        let survived = check(&after, &options, &writes, 1);
        seen[survived] += 1;
    }
    assert!(seen[1..].iter().all(|times| *times > 0), "every prefix was seen: {seen:?}");
}

#[test]
fn remains_of_a_torn_batch_never_become_part_of_a_later_one() {
    // The batch [A, B] is torn: B is there, A is not. Then A is written again, exactly as it was.
    // If B's sectors were still there, B would continue A, although B was never written again.
    let options = options(16);
    let a = write(1, 0, vec![noop(1, 1)]);
    let b = write(1, 0, vec![command(1, 2, b"ghost")]);
    let disk = new_disk();
    let (mut log, _) = open(&disk, &options);
    log.append(&[write(1, 0, vec![])]).expect("something before");

    disk.fail_next("sync", ".raft");
    log.append(&[a.clone(), b]).expect_err("the sync fails");
    drop(log);

    let disk = disk.crash(|nth| nth == 1, 0);
    let (mut log, recovered) = open(&disk, &options);
    assert!(recovered.torn.is_some());
    log.append(&[a]).expect("A again");
    drop(log);

    let (log, recovered) = open(&disk.crash(|_| false, 0), &options);
    assert_eq!((recovered.torn, recovered.damage), (None, None));
    assert_eq!(log.last().index, Index::new(1));
}

#[test]
fn recovery_itself_may_be_cut_short_at_every_change() {
    let options = options(32);
    let batches = story();
    let writes = flat(&batches);
    let disk = new_disk();
    let (mut log, _) = open(&disk, &options);
    for batch in &batches[..4] {
        log.append(batch).expect("written");
    }

    disk.fail_next("sync", ".raft");
    log.append(&batches[4]).expect_err("the sync fails");
    drop(log);

    let acknowledged = batches[..4].iter().map(Vec::len).sum();
    let torn = disk.unsynced().len();
    for subset in 0..1_usize << torn {
        let after = disk.crash(|nth| subset >> nth & 1 == 1, 0);
        let before = after.changes();
        let undisturbed = after.copy();
        check(&undisturbed, &options, &writes, acknowledged);

        for moment in before..undisturbed.changes() {
            let again = after.copy();
            again.fail_power_at(moment);
            assert!(Log::open(again.clone(), &options).is_err(), "the power is off");
            for kept in 0..1_usize << again.unsynced().len().min(6) {
                let after = again.crash(|nth| kept >> nth & 1 == 1, again.unsynced_names());
                check(&after, &options, &writes, acknowledged);
            }
        }
    }
}

/// A killed start leaves its changes in the page cache, where the next start finds them done. For
/// example, a segment whose torn first batch was zeroed looks unused.
#[test]
fn opening_syncs_everything_that_a_killed_start_left_unsynced() {
    for sectors in [4, 6, 9] {
        let options = options(sectors);
        let whole = new_disk();
        run(&whole, &options, &story());

        for moment in 0..whole.changes() {
            let disk = new_disk();
            disk.fail_power_at(moment);
            run(&disk, &options, &story());
            let disk = disk.crash(|nth| nth % 2 == 1, disk.unsynced_names());

            disk.fail_next("sync", ".raft");
            assert!(Log::open(disk.clone(), &options).is_err(), "killed before the sync");

            drop(open(&disk, &options));
            let durable = disk.crash(|_| false, disk.unsynced_names());
            assert!(durable.content() == disk.content(), "{sectors} sectors, change {moment}");
        }
    }
}

#[test]
fn recovered_writes_are_durable_even_if_they_were_never_synced_before() {
    // The process is killed between its write and its sync: the next one finds the bytes in the
    // system's memory, and takes them for durable. So opening has to make them durable.
    let options = options(16);
    let disk = new_disk();
    let (mut log, _) = open(&disk, &options);
    disk.fail_next("sync", ".raft");
    log.append(&[write(1, 0, vec![noop(1, 1)])]).expect_err("killed before the sync");
    drop(log);

    let (log, recovered) = open(&disk, &options);
    assert_eq!(recovered.last.index, Index::new(1));
    drop(log);

    assert_eq!(check(&disk.crash(|_| false, 0), &options, &[write(1, 0, vec![noop(1, 1)])], 1), 1);
}

#[test]
fn every_cut_at_a_sector_is_a_prefix_of_what_was_acknowledged() {
    let options = options(64);
    let disk = new_disk();
    let writes = flat(&story());
    run(&disk, &options, &story());
    let bytes = disk.bytes(FIRST);

    let mut last = 0;
    for cut in (0..=bytes.len()).step_by(SECTOR) {
        let after = disk.crash(|_| true, 9);
        after.corrupt(FIRST, |bytes| bytes[cut..].fill(0));

        let (mut log, recovered) = open(&after, &options);
        // If the hard-state copy was written since, the cut is detected.
        let is_noticed = recovered.damage.is_some();
        let found = (last..=writes.len())
            .find(|count| matches(&mut log, &recovered, &model_of(&writes[..*count])));
        last = found.expect("a prefix that grows with what is left");
        assert!(is_noticed || last + story()[5].len() >= writes.len(), "cut at {cut}: {last}");
    }
    assert_eq!(last, writes.len());
}

#[test]
fn every_cut_of_the_file_keeps_a_prefix_and_is_reported() {
    let options = options(12);
    let disk = new_disk();
    let writes = flat(&story());
    run(&disk, &options, &story()[..3]);
    let bytes = disk.bytes(FIRST);

    for cut in 0..bytes.len() {
        let after = disk.crash(|_| true, 9);
        after.corrupt(FIRST, |bytes| bytes.truncate(cut));
        let before = after.content();

        let (mut log, recovered) = open(&after, &options);
        let damage = recovered.damage.clone().expect("segments never get shorter");
        assert!(damage.to_string().contains("00000001.raft"), "{damage}");
        let is_prefix =
            (0..=writes.len()).any(|n| matches(&mut log, &recovered, &model_of(&writes[..n])));
        assert!(is_prefix, "cut at {cut}");
        assert_eq!(after.content(), before, "a damaged log is left as it is");
    }
}

#[test]
fn a_crash_in_the_middle_of_compaction_loses_nothing_and_leaves_nothing() {
    let options = options(4);
    let writes: Vec<Write> = (1..=12).map(|n| write(1, n - 1, vec![filler(1, n, 400)])).collect();
    let fill = |disk: &SimDisk| {
        let (mut log, _) = open(disk, &options);
        for write in &writes {
            log.append(std::slice::from_ref(write)).expect("written");
        }
        log
    };

    let whole = new_disk();
    let mut log = fill(&whole);
    let before = whole.changes();
    log.compact(Index::new(8)).expect("compacted");
    let start = log.start().index;
    assert!(start > Index::ZERO && start <= Index::new(8));
    let end = whole.changes();
    drop(log);

    // Recycled segments are removed at the next start.
    drop(open(&whole, &options));
    let files = whole.content().len();

    for moment in before..end {
        let disk = new_disk();
        let mut log = fill(&disk);
        disk.fail_power_at(moment);
        log.compact(Index::new(8)).expect_err("the power is off");
        drop(log);

        for names in 0..=disk.unsynced_names() {
            let after = disk.crash(|_| true, names);
            let (mut log, recovered) = open(&after, &options);
            assert_eq!(recovered.damage, None);
            assert!(recovered.start.index == start || recovered.start.index == Index::ZERO);
            let entries = all_entries(&mut log);
            assert_eq!(entries.last().map(|entry| entry.at.index), Some(Index::new(12)));
            let left = after.content().len();
            assert!(recovered.start.index == Index::ZERO || left == files, "{left} files left");
        }
    }
}

/// A process was killed after it had written the `witness` file and before the sync. The next
/// process relied on the term and vote that it found there. Then the power failed, and they were
/// lost: the node could have voted for another candidate in the same term.
#[test]
fn the_hard_state_copy_is_durable_after_opening() {
    let disk = new_disk();
    let options = options(8);
    let (mut log, _) = open(&disk, &options);
    log.append(&[write(1, 0, vec![noop(1, 1)])]).expect("written");

    disk.fail_next("sync", "witness");
    log.append(&[write(2, 0, vec![noop(2, 2)])]).expect_err("the process ends here");
    drop(log);

    let (log, recovered) = open(&disk, &options);
    let found = recovered.hard_state;
    assert_eq!(found.term.get(), 2, "it was written");
    drop(log);

    let (_, again) = open(&disk.crash(|_| false, 0), &options);
    assert_eq!(again.hard_state, found, "the power takes nothing away that was relied upon");
}

#[test]
fn the_two_copies_of_a_vote_are_synced_independently_and_both_are_needed() {
    for failing_file in [".raft", "witness"] {
        let options = Options { background: true, reserve_bytes: 0, ..options(16) };
        let disk = new_disk();
        let (mut log, _) = open(&disk, &options);

        let vote = write(2, 0, vec![]);
        disk.fail_next("sync", failing_file);
        log.append(std::slice::from_ref(&vote)).expect_err("one copy is not enough");
        drop(log);

        // A sync that waited for the failed one would never have started.
        let (_, recovered) = open(&disk.crash(|_| false, 0), &options);
        assert_eq!(recovered.hard_state, vote.hard_state, "{failing_file}");
    }
}

#[test]
fn a_vote_that_only_reached_the_log_gets_its_copy_at_the_next_start() {
    let options = options(16);
    let disk = new_disk();
    let (mut log, _) = open(&disk, &options);
    let vote = write(2, 0, vec![]);
    disk.fail_next("sync", "witness");
    log.append(std::slice::from_ref(&vote)).expect_err("the sync fails");
    drop(log);

    let disk = disk.crash(|_| false, 0);
    drop(open(&disk, &options));
    disk.corrupt(FIRST, |bytes| bytes[SECTOR] ^= 1);

    let (_, recovered) = open(&disk, &options);
    assert!(recovered.damage.is_some());
    assert_eq!(recovered.hard_state, vote.hard_state);
}
