//! What the log says about the cluster itself: feature levels, and the timelines of restored
//! clusters.

use kv_proto::{ClusterCommand, Command, FEATURE_LEVEL, Put, Revision, RpcError};
use kv_store::snapshot::Restore;
use kv_store::{ClusterState, Options, Store, StoreError, Timeline};

use crate::support::{Fed, encode, entry};

fn bytes(command: &ClusterCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).expect("it has an encoding");
    bytes
}

fn raise(level: u32) -> Vec<u8> {
    bytes(&ClusterCommand::RaiseFeatureLevel(level))
}

fn begin(id: u64, revision: u64) -> Vec<u8> {
    bytes(&ClusterCommand::BeginTimeline { id, revision: Revision::new(revision) })
}

fn apply(store: &mut Store, command: &[u8]) {
    let at = entry(store.applied_index() + 1);
    store.apply(at, command).expect("the disk works").result.expect("it is done");
}

#[test]
fn the_feature_level_rises_and_never_falls() {
    let mut fed = Fed::new();
    assert_eq!(fed.store.cluster(), ClusterState::default());
    for (asked, then) in [(0, 0), (1, 1), (0, 1), (1, 1)] {
        fed.apply_bytes(&raise(asked)).result.expect("it is done");
        assert_eq!(fed.store.cluster().feature_level, then);
    }
    assert_eq!(fed.revision(), 1, "nothing was written");
}

/// Passing over it would leave this replica with another state than those that understand it.
#[test]
fn a_command_of_a_later_release_is_not_passed_over() {
    let mut later = vec![2];
    later.extend_from_slice(&(FEATURE_LEVEL + 1).to_le_bytes());
    later.extend_from_slice(b"whatever it does");
    for command in [later, raise(FEATURE_LEVEL + 1)] {
        let mut fed = Fed::new();
        let refusal = fed.store.apply(entry(1), &command).expect_err("it cannot be applied");
        assert!(
            matches!(refusal, StoreError::NeedsLevel(level) if level == FEATURE_LEVEL + 1),
            "{refusal}"
        );
        assert!(refusal.to_string().contains("run the same release as the other nodes"));
    }
}

#[test]
fn replicas_that_differ_in_what_they_know_of_the_cluster_have_different_digests() {
    let mut one = Fed::new();
    let mut other = Fed::new();
    one.apply_bytes(&raise(1));
    other.apply_bytes(&raise(0));
    assert_ne!(one.store.digest(), other.store.digest());
}

/// A restored store, and a backup of the same moment restored once more.
#[test]
fn a_restored_cluster_goes_on_above_the_original_under_a_name_of_its_own() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = Options::default();
    let mut original = Store::open(&dir.path().join("original"), &options).expect("a new one");
    apply(&mut original, &encode(&Command::Put(Put::new(b"a", b"1"))));
    apply(&mut original, &encode(&Command::Put(Put::new(b"a", b"2"))));
    original.flush().expect("the disk works");

    let path = dir.path().join("restored");
    let mut restore = Restore::begin(&path).expect("there is room");
    restore.begin_cluster();
    let mut content = original.snapshot().expect("it has a file");
    while let Some(piece) = content.next_piece().expect("it can be read") {
        restore.take(&piece).expect("it is whole");
    }
    restore.finish().expect("it is whole").put_in_place().expect("the disk works");

    let mut restored = Store::open(&path, &options).expect("it is whole");
    let awaits =
        ClusterState { feature_level: 1, timeline: Timeline::Awaited, ..ClusterState::default() };
    assert_eq!((restored.cluster(), restored.revision().get()), (awaits, 3));
    apply(&mut restored, &begin(7, 1000));
    // Another leader had the same idea, and came too late.
    apply(&mut restored, &begin(8, 2000));
    apply(&mut restored, &encode(&Command::Put(Put::new(b"b", b"3"))));
    restored.flush().expect("the disk works");
    drop(restored);

    let restored = Store::open(&path, &options).expect("it is whole");
    assert_eq!(restored.cluster().timeline, Timeline::Named(7));
    assert_eq!((restored.revision().get(), restored.compacted_revision().get()), (1001, 1000));
    let read = |key: &[u8], revision| {
        let mut range = kv_proto::Range::key(key);
        range.options.revision = revision;
        restored.range(&range).map(|reply| reply.kvs.first().map(|kv| kv.mod_revision.get()))
    };
    assert_eq!(read(b"a", None), Ok(Some(3)), "pairs keep their revisions");
    assert_eq!(read(b"b", None), Ok(Some(1001)));
    let compacted = read(b"a", Some(Revision::new(3)));
    assert!(matches!(compacted, Err(RpcError::Compacted { .. })), "{compacted:?}");
}

/// An original cluster has its name from its members: nothing renames it.
#[test]
fn an_original_cluster_gets_no_timeline() {
    let mut fed = Fed::new();
    fed.apply_bytes(&begin(7, 1000));
    assert_eq!((fed.store.cluster().timeline, fed.revision()), (Timeline::Original, 1));
}
