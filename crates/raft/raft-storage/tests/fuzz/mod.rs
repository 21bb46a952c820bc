//! Fuzz tests of the decoder of records: see `target`. The corpus is in `tests/corpus`.

#[path = "../../../../base/wire/tests/hunt/mod.rs"]
mod hunt;
mod target;

use std::path::{Path, PathBuf};

use hunt::{Found, corpus, corpus_has, hunt};
use target::check;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus")
}

/// Edits by name: sector, place, value.
fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let edit = |sector: u8, place: u16, value: u8| {
        let [low, high] = place.to_le_bytes();
        [sector, low, high, value]
    };
    vec![
        ("none", Vec::new()),
        ("header-of-segment", edit(0, 72, 9).to_vec()),
        ("size-of-segment", edit(0, 47, 1).to_vec()),
        ("smaller-than-its-records", edit(0, 44, 3).to_vec()),
        ("count-of-entries", edit(1, 36, 2).to_vec()),
        ("index-before", edit(3, 40, 1).to_vec()),
        ("flags", edit(2, 4, 4).to_vec()),
        ("length-of-payload", edit(4, 28, 3).to_vec()),
        ("term-of-entry", edit(1, 96, 7).to_vec()),
        ("kind-of-entry", edit(1, 104, 2).to_vec()),
        ("two", [edit(1, 108, 1), edit(5, 64, 200)].concat()),
    ]
}

fn hunted() -> Option<Found> {
    hunt(&corpus(&folder()), test_budget::cases(6_000), check)
}

#[test]
fn the_corpus_has_an_edit_of_every_kind() {
    assert_eq!(corpus_has(&folder(), &seeds()), Ok(()));
}

#[test]
fn finishing_again_changes_nothing() {
    let (disk, _) = target::written();
    let log_id = disk.bytes("meta")[16..24].to_vec();
    let mut segment = disk.bytes("00000001.raft");
    target::finish_all(&log_id, &mut segment);
    assert_eq!(segment, disk.bytes("00000001.raft"), "the edits have the checksums of the log");
}

#[test]
fn a_log_with_changed_records_is_consistent() {
    assert_eq!(hunted(), None);
}
