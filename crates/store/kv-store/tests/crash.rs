//! Tests a loss of power at every write and sync: the files then contain the complete state at one
//! position of the log, and no durable entry is missing.

use kv_proto::Range;
use kv_store::{Options, Store, StoreError};

use crate::support::sim_disk::{Dice, Image, SimDisk, disk_with, left_by, new_disk};
use crate::support::workload::{Stepped, apply_until, assert_same, forgetful, reference};

/// Writes a few batches, and collects garbage. Returns the last index that was reported as durable.
fn live(disk: &SimDisk, last: u64) -> (u64, Result<(), StoreError>) {
    match Stepped::open(disk, &forgetful()) {
        Ok(mut node) => {
            let outcome = node.run_until(last);
            (node.store.durable().index, outcome)
        }
        Err(error) => (0, Err(error)),
    }
}

fn reopen(image: Image) -> Result<Store, StoreError> {
    Store::open_on(disk_with(image), &forgetful())
}

#[test]
fn power_may_fail_at_every_step() {
    const LAST: u64 = 900;
    let references: Vec<_> =
        (0..=LAST / 60).map(|batch| reference(&forgetful(), 60 * batch)).collect();
    let whole = new_disk();
    let (durable, outcome) = live(&whole, LAST);
    assert_eq!((durable, outcome.is_ok()), (LAST, true));
    let numbers: Vec<u64> =
        whole.content().keys().filter_map(|it| it.get(15..21)?.parse().ok()).collect();
    assert!(numbers.last() > Some(&(2 * numbers.len() as u64)), "little garbage: {numbers:?}");
    let mut dice = Dice(1);
    for step in 0..whole.changes() {
        let disk = new_disk();
        disk.fail_power_at(step);
        let (durable, _) = live(&disk, LAST);
        for (nth, image) in left_by(&disk, &mut dice).into_iter().enumerate() {
            assert_whole(image, durable, &references, &format!("step {step}, image {nth}"));
        }
    }
}

#[test]
fn power_may_fail_while_the_manifest_is_replaced() {
    let options = Options { segment_bytes: 800, ..forgetful() };
    // Many small batches, and a journal that has rows from entry 40 on.
    let live = |disk: &SimDisk| {
        let Ok(mut node) = Stepped::open(disk, &options) else { return (0, 0) };
        let mut size = 0;
        let mut replaced = 0;
        for last in 1..=70 {
            if node.run_until(last).is_err() {
                break;
            }
            let now = disk.content()[kv_store::MANIFEST_FILE].len();
            replaced += usize::from(now < std::mem::replace(&mut size, now));
        }
        (node.store.durable().index, replaced)
    };

    let whole = new_disk();
    let mut dice = Dice(6);
    let references: Vec<_> = (0..=70).map(|last| reference(&options, last)).collect();
    assert!(matches!(live(&whole), (70, 3..)));

    for step in 0..whole.changes() {
        let disk = new_disk();
        disk.fail_power_at(step);
        let (durable, _) = live(&disk);
        for image in left_by(&disk, &mut dice) {
            let store = reopen(image).expect("it opens");
            assert!(store.applied_index() >= durable, "step {step}");
            assert_same(&store, &references[usize::try_from(store.applied_index()).unwrap()]);
        }
    }
}

/// A killed process leaves its unsynced writes in the page cache. The next one must not report them
/// as durable before they are.
#[test]
fn power_may_fail_after_a_killed_process_was_restarted() {
    let references: Vec<_> = (0..=8).map(|batch| reference(&forgetful(), 60 * batch)).collect();
    let whole = new_disk();
    live(&whole, 480).1.expect("the disk works");
    for step in 0..whole.changes() {
        let disk = new_disk();
        disk.fail_power_at(step);
        let (before, _) = live(&disk, 480);
        disk.fail_power_at(usize::MAX);
        let restarted = Stepped::open(&disk, &forgetful()).expect("it opens");
        let durable = restarted.store.durable().index;
        assert!(durable >= before, "step {step}");
        assert_whole(
            disk.after_power_loss(|| false),
            durable,
            &references,
            &format!("step {step}"),
        );
    }
}

/// Checks the disk after an error: it contains the state at the end of a batch, and everything that
/// was durable.
fn assert_whole(image: Image, durable: u64, references: &[Store], what: &str) {
    match reopen(image) {
        Ok(store) => {
            let index = store.applied_index();
            assert!(index >= durable, "{what}: {durable} was durable, {index} is left");
            assert_eq!(index % 60, 0, "{what}: a batch is whole or not there");
            assert_same(&store, &references[usize::try_from(index / 60).expect("a few")]);
        }
        Err(error) => panic!("{what}: {error}"),
    }
}

/// A disk that fails once and then works again must not be trusted: after a failed sync, it is
/// unknown which changes are durable, and the next sync does not report it.
#[test]
fn after_any_failed_write_or_sync_the_store_stops() {
    const LAST: u64 = 300;
    let references: Vec<_> =
        (0..=LAST / 60).map(|batch| reference(&forgetful(), 60 * batch)).collect();
    let whole = new_disk();
    live(&whole, LAST).1.expect("the disk works");

    let mut dice = Dice(5);
    let mut failed = 0;
    for step in 0..whole.changes() {
        let disk = new_disk();
        disk.fail_once_at(step, true);
        let (durable, outcome) = live(&disk, LAST);
        failed += usize::from(outcome.is_err());

        let what = format!("after step {step} failed");
        // Otherwise, the changes of a later batch would be incomplete here.
        assert_whole(disk.after_power_loss(|| true), durable, &references, &what);
        let torn = disk.after_power_loss(|| dice.roll(2) == 0);
        assert_whole(torn, durable, &references, &what);
    }

    // The last steps close the file. Everything is durable before.
    assert!(failed + 3 > whole.changes(), "{failed} of {} failed", whole.changes());
}

#[test]
fn after_any_failed_read_no_answer_is_wrong() {
    const LAST: u64 = 300;
    // A store opened from a file, because it reads for almost every call.
    let options = Options { cache_bytes: 0, ..forgetful() };
    let begin = new_disk();
    live(&begin, 120).1.expect("the disk works");
    let image = begin.after_power_loss(|| true);

    let run = |disk: &SimDisk| {
        let mut durable = 120;
        let mut answers = Vec::new();
        let mut run = || -> Result<(), StoreError> {
            let mut node = Stepped::open(disk, &options)?;
            while node.store.applied_index() < LAST {
                node.run_until(node.store.applied_index() + 60)?;
                durable = node.store.durable().index;
                answers.push(node.store.range(&Range::prefix(b"")));
                node.store.check()?;
            }
            Ok(())
        };
        let outcome = run();
        (durable, outcome, answers)
    };

    let whole = disk_with(image.clone());
    let (_, outcome, expected) = run(&whole);
    outcome.expect("the disk works");

    let mut failed = 0;
    for read in 0..whole.reads() {
        let disk = disk_with(image.clone());
        disk.fail_read_at(read);
        let (durable, outcome, answers) = run(&disk);
        failed += usize::from(outcome.is_err());
        for (answer, expected) in answers.iter().zip(&expected) {
            assert!(answer.is_err() || answer == expected, "after read {read} failed");
        }

        let what = format!("after read {read} failed");
        // A store that is dropped writes the entries before the failed one.
        let store = reopen(disk.content()).expect("it opens");
        assert!(store.applied_index() >= durable, "{what}");
        assert_same(&store, &reference(&options, store.applied_index()));
    }

    assert!(2 * failed > whole.reads(), "only {failed} of {} were noticed", whole.reads());
}

#[test]
fn the_log_continues_after_repeated_losses_of_power() {
    let mut dice = Dice(2);
    for round in 0..15 {
        let mut image = None;
        let mut last = 0;
        for _ in 0..4 {
            let disk = image.take().map_or_else(new_disk, disk_with);
            disk.fail_power_at(usize::try_from(dice.roll(80)).expect("a few"));
            last += 240;
            let (durable, _) = live(&disk, last);
            let after = disk.after_power_loss(|| dice.roll(2) == 0);
            let store = reopen(after.clone()).expect("it was a store before");
            assert!(store.applied_index() >= durable, "round {round}");
            assert_same(&store, &reference(&forgetful(), store.applied_index()));
            last = store.applied_index();
            image = Some(after);
        }
    }
}

#[test]
fn a_failing_disk_is_reported_and_stops_the_store() {
    let disk = new_disk();
    let mut store = Store::open_on(disk.clone(), &forgetful()).expect("empty");
    apply_until(&mut store, 100).expect("the disk works");
    store.flush().expect("the disk works");
    disk.fail_power_at(0);
    let outcome = apply_until(&mut store, 200).and_then(|()| store.flush());
    let error = outcome.expect_err("the disk is gone");
    assert!(matches!(error, StoreError::System { .. }), "{error}");
    assert!(error.to_string().contains("the disk failed"), "{error}");
    assert!(store.check().is_err() && apply_until(&mut store, 300).is_err());
    assert_eq!(store.durable().index, 100);
}
