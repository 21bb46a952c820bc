//! A store takes over the content of another one, with its revisions.

use kv_proto::{
    Command, Import, ImportedChange, ImportedPut, LeaseCommand, LeaseId, Put, Range, Revision,
    RpcError, RpcReply, Write,
};
use kv_store::{Options, Store};

use crate::support::workload::{lease_command, tick};
use crate::support::{Fed, encode, entry};

fn put(revision: u64, key: &'static str, created: u64, version: u64) -> ImportedChange<'static> {
    let create_revision = Revision::new(created);
    let put = ImportedPut::new(create_revision, version, None, b"value");
    let key = key.as_bytes();
    ImportedChange::new(Revision::new(revision), 0, key, Some(put))
}

fn deletion(revision: u64, key: &'static str) -> ImportedChange<'static> {
    ImportedChange::new(Revision::new(revision), 0, key.as_bytes(), None)
}

fn import<const N: usize>(changes: [ImportedChange<'static>; N], revision: u64) -> Import<'static> {
    Import::new(changes, Revision::new(revision))
}

fn command(import: Import<'_>) -> Vec<u8> {
    let write = Write::Import(import);
    let mut bytes = Vec::new();
    let mut command = Vec::new();
    write.encode(&mut bytes).expect("it is short");
    write.enclose(&bytes, &mut command).expect("it is short");
    command
}

fn apply(fed: &mut Fed, import: Import<'_>) -> Result<u64, RpcError> {
    match fed.apply_bytes(&command(import)).result? {
        RpcReply::Applied => Ok(fed.store.compacted_revision().get()),
        other => panic!("an import was answered with {other:?}"),
    }
}

fn refusal(fed: &mut Fed, import: Import<'_>) -> String {
    let before = (fed.revision(), fed.range(&Range::prefix(b"")));
    let error = apply(fed, import).expect_err("it is refused").to_string();
    assert_eq!((fed.revision(), fed.range(&Range::prefix(b""))), before, "nothing has changed");
    error
}

#[test]
fn pairs_keep_their_revisions_and_versions() {
    let mut fed = Fed::new();
    assert_eq!(apply(&mut fed, import([put(40, "a", 7, 9), put(50, "b", 50, 1)], 60)), Ok(60));
    let refused = fed.try_put(Put::new(b"c", b"1")).expect_err("the import is not over");
    assert!(refused.to_string().contains("import in progress"), "{refused}");
    let following = [put(61, "a", 7, 10), deletion(62, "b"), put(70, "b", 70, 1)];
    assert_eq!(apply(&mut fed, import(following, 70)), Ok(70));
    assert_eq!(apply(&mut fed, import([], 75).last()), Ok(75));
    assert_eq!(fed.put("a", "own"), 76);
    let pairs = fed.range(&Range::prefix(b"")).kvs.into_iter();
    let numbers = pairs.map(|kv| [kv.create_revision.get(), kv.mod_revision.get(), kv.version]);
    assert_eq!(numbers.collect::<Vec<_>>(), [[7, 76, 11], [70, 70, 1]]);
    assert_eq!(fed.value_at("a", 75), Ok(Some("value".into())));
    assert!(matches!(fed.value_at("a", 74), Err(RpcError::Compacted { .. })));
    assert!(refusal(&mut fed, import([], 80)).contains("without any write"), "it is over");
}

#[test]
fn what_does_not_continue_the_import_is_refused() {
    let mut written = Fed::new();
    written.put("a", "1");
    assert!(refusal(&mut written, import([], 80)).contains("at revision 2"));

    let mut fed = Fed::new();
    apply(&mut fed, import([put(40, "a", 7, 9)], 40)).expect("the store is new");
    for (wrong, says) in [
        (import([put(40, "a", 7, 9)], 40), "twice"),
        (import([put(39, "b", 7, 9)], 40), "continue there"),
        (import([put(42, "b", 7, 9), put(41, "c", 7, 9)], 50), "order"),
        (import([put(42, "b", 7, 9)], 41), "not between"),
        (import([put(42, "b", 7, 1)], 42), "version 1"),
        (import([put(42, "b", 42, 2)], 42), "version 2"),
        (import([deletion(42, "b")], 42), "does not exist"),
        (import([], u64::MAX).last(), "too few for later writes"),
        (import([deletion(42, "a"), deletion(43, "a")], 43), "does not exist"),
    ] {
        let error = refusal(&mut fed, wrong);
        assert!(error.contains(says), "{says}: {error}");
    }

    let mut leased = put(42, "b", 42, 1);
    leased.put.as_mut().unwrap().lease = Some(LeaseId::new(7));
    assert!(refusal(&mut fed, import([leased], 42)).contains("lease 7"));

    // A revision that was split.
    apply(&mut fed, import([put(40, "b", 7, 9)], 40)).expect("it continues");
}

#[test]
fn leases_do_not_end_before_the_import_does() {
    let mut fed = Fed::new();
    let lease = LeaseId::new(7);
    let grant = LeaseCommand::Grant { id: Some(lease), ttl_millis: 1_000 };
    fed.apply_bytes(&lease_command(grant)).result.expect("the id is free");
    let mut leased = put(42, "a", 42, 1);
    leased.put.as_mut().unwrap().lease = Some(lease);
    apply(&mut fed, import([leased], 42)).expect("the store is new");
    fed.apply_bytes(&tick(5_000)).result.expect("a tick cannot fail");
    let revoked = fed.apply_bytes(&lease_command(LeaseCommand::Revoke { id: lease })).result;
    assert!(revoked.expect_err("it changes keys").to_string().contains("import in progress"));
    apply(&mut fed, import([], 42).last()).expect("it continues");
    fed.apply_bytes(&tick(900)).result.expect("a tick cannot fail");
    assert_eq!(fed.get("a").and_then(|kv| kv.lease), Some(lease));
    fed.apply_bytes(&tick(200)).result.expect("a tick cannot fail");
    assert_eq!((fed.get("a"), fed.revision()), (None, 43));
}

#[test]
fn an_import_goes_on_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("state");
    let open = || Store::open(&path, &Options::default()).expect("the disk works");
    let imports = [
        import([put(40, "a", 7, 9), put(50, "b", 50, 1)], 50),
        import([deletion(60, "a"), put(61, "a", 61, 1)], 61),
        import([put(1 << 40, "b", 50, 2)], 1 << 50).last(),
    ];

    let mut in_memory = Fed::new();
    for (index, import) in (1..).zip(imports) {
        let mut store = open();
        let applied = store.apply(entry(index), &command(import.clone())).expect("the disk works");
        assert_eq!(applied, in_memory.apply_bytes(&command(import)));
    }

    let mut store = open();
    let own = encode(&Command::Put(Put::new(b"a", b"own")));
    assert_eq!(store.apply(entry(4), &own).expect("the disk works"), in_memory.apply_bytes(&own));
    assert_eq!(store.digest(), in_memory.store.digest());
    let everything = Range::prefix(b"");
    assert_eq!(store.range(&everything), in_memory.store.range(&everything));
    assert_eq!(store.stats(), in_memory.store.stats());
}
