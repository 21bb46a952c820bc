//! The pairs of a snapshot without their history.

use kv_proto::{Bytes, KeyValue, Range};
use kv_store::snapshot::Current;
use kv_store::{Options, Store, StoreError};

use crate::support::Fed;
use crate::support::sim_disk::{SimDisk, flip, new_disk};
use crate::support::workload::{apply_until, forgetful, unscrubbed};

/// Returns the pairs in the order of their keys, and checks that their previews match them.
fn pairs(store: &Store) -> Result<Vec<KeyValue>, StoreError> {
    let mut previews = Vec::new();
    let preview = |pair: &KeyValue, bytes| previews.push((pair.clone(), bytes as usize));
    let current = Current::find_with(store.snapshot().unwrap(), || true, preview)?.unwrap();
    let mut pairs = current.pairs().collect::<Result<Vec<_>, _>>()?.concat();

    let preview_of =
        |pair: &KeyValue| (KeyValue { value: Bytes::default(), ..pair.clone() }, pair.value.len());
    assert!(pairs.iter().rev().map(preview_of).eq(previews));
    assert!(pairs.is_sorted_by_key(|pair| pair.mod_revision));

    pairs.sort_by(|one, other| one.key.cmp(&other.key));
    Ok(pairs)
}

/// Returns a store of 100 keys in several segments, and the name and the size of the first segment.
fn filled(disk: &SimDisk) -> (Store, String, usize) {
    let options = Options { segment_bytes: 16_000, ..unscrubbed() };
    let mut fed = Fed { store: Store::open_on(disk.clone(), &options).unwrap() };
    for number in 0..100 {
        fed.put(&number.to_string(), &"v".repeat(1_000));
    }
    fed.store.flush().unwrap();

    let mut files = disk.content().into_iter();
    let (name, bytes) = files.find(|(name, _)| name.contains("-000001")).unwrap();
    (fed.store, name, bytes.len())
}

#[test]
fn the_pairs_are_those_of_a_list_whatever_history_and_garbage_there_is() {
    let mut store = Store::open_on(new_disk(), &forgetful()).unwrap();
    for last in (0..1_000).step_by(37) {
        apply_until(&mut store, last).unwrap();
        store.flush().unwrap();
        assert!(pairs(&store).unwrap() == store.range(&Range::prefix(b"")).unwrap().kvs, "{last}");
    }
}

#[test]
fn a_damaged_key_list_loses_no_pair() {
    let disk = new_disk();
    let (store, segment, size_bytes) = filled(&disk);

    flip(&disk, &segment, size_bytes - 1);
    assert_eq!(pairs(&store).unwrap().len(), 100);
    store.check().unwrap();
}

#[test]
fn a_damaged_value_fails_the_read_and_the_store() {
    let disk = new_disk();
    let (store, segment, _) = filled(&disk);

    flip(&disk, &segment, 500);
    assert!(pairs(&store).is_err());
    assert!(store.check().is_err());
}
