//! Tests the installation of a snapshot on a disk with too little space, for every amount of free
//! space from none to enough.

use kv_store::snapshot::{Restore, Restored, SnapshotError, remove_partial};

use crate::support::sim_disk::{SimDisk, new_disk};
use crate::support::workload::{Stepped, assert_same, reference, unscrubbed};

/// Last indexes of the existing store, and of the one in the snapshot.
const OLD: u64 = 300;
const NEW: u64 = 1_200;

fn open(disk: &SimDisk, last: u64) -> Stepped {
    let mut node = Stepped::open(disk, &unscrubbed()).expect("it opens");
    node.run_until(last).expect("the disk works");
    node
}

fn take_in(disk: &SimDisk, pieces: &[Vec<u8>]) -> Result<Restored, SnapshotError> {
    let mut restore = Restore::begin_on(disk.clone())?;
    pieces.iter().try_for_each(|piece| restore.take(piece))?;
    restore.finish()
}

#[test]
fn a_snapshot_is_installed_or_changes_nothing_for_every_amount_of_space() {
    let mut snapshot = open(&new_disk(), NEW).store.snapshot().expect("it has files");
    let sent: Vec<_> = std::iter::from_fn(|| snapshot.next_piece().expect("it is whole")).collect();
    let disk = new_disk();
    drop(open(&disk, OLD));
    let before = disk.content();

    let mut refused = 0;
    let restored = loop {
        disk.set_quota(Some(refused * 40_000));
        match take_in(&disk, &sent) {
            Err(SnapshotError::NoSpace { .. }) => refused += 1,
            taken => break taken.expect("nothing else goes wrong"),
        }
        remove_partial(disk.clone()).expect("it can be removed");
        assert!(disk.content() == before);
    };
    assert!(refused > 5, "the steps are too large: {refused} were refused");

    // Both states open without free space, and the old one is removed.
    disk.set_quota(Some(0));
    assert_same(&open(&disk, OLD).store, &reference(&unscrubbed(), OLD));
    restored.put_in_place().expect("a name is all it takes");
    assert_same(&open(&disk, NEW).store, &reference(&unscrubbed(), NEW));
    assert_eq!(disk.content().len(), 2, "the manifest and one segment");
}

#[test]
fn a_snapshot_that_cannot_fit_is_declined_at_its_first_piece() {
    let mut sender = Stepped::open(&new_disk(), &unscrubbed()).unwrap();
    sender.apply(&crate::support::workload::raise(kv_proto::FEATURE_LEVEL));
    (0..30).for_each(|key| sender.put(key, 100_000));
    sender.step().unwrap();
    let mut snapshot = sender.store.snapshot().unwrap();
    snapshot.announce_size();
    let header = snapshot.next_piece().unwrap().unwrap();
    let offer = |room_bytes| {
        let disk = SimDisk::reporting(1);
        disk.set_room(Some(room_bytes));
        Restore::begin_on(disk).unwrap().take(&header)
    };
    let declined = offer(2_900_000).unwrap_err();
    assert!(matches!(declined, SnapshotError::NoSpace { .. }));
    assert!(declined.to_string().contains("it needs 3 MiB, and 2 MiB are free"), "{declined}");
    offer(3_100_000).unwrap();
}
