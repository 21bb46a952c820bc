//! Tests the order of entries: each one counts, even if its command is invalid.

use kv_proto::{Command, LeaseCommand, LeaseId, Put, RpcError, Write, WriteId};
use kv_store::StoreError;

use crate::support::workload::{lease_command, tick};
use crate::support::{Fed, enclose, encode, entry};

#[test]
fn every_entry_moves_the_applied_index_by_one() {
    let mut fed = Fed::new();
    assert_eq!(fed.store.applied_index(), 0);
    fed.skip();
    fed.put("a", "1");
    assert!(fed.apply_bytes(b"garbage").result.is_err());
    assert_eq!(fed.store.applied_index(), 3);
    assert_eq!(fed.store.digest().0, 3);
}

#[test]
fn invalid_commands_are_refused_and_change_nothing() {
    let mut fed = Fed::new();
    fed.put("a", "1");
    for bytes in [b"".as_slice(), b"\0", b"\x01", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"] {
        let applied = fed.apply_bytes(bytes);
        assert!(matches!(applied.result, Err(RpcError::Malformed { .. })), "{applied:?}");
        assert_eq!(applied.revision.get(), 2);
    }
}

/// After a lost or repeated entry, the state would differ from that of other replicas. So the store
/// refuses it, and reports which entry is next.
#[test]
fn skipped_and_repeated_entries_are_refused_and_change_nothing() {
    let mut fed = Fed::new();
    fed.put("a", "1");
    fed.skip();
    let before = fed.store.digest();

    for wrong in [0, 1, 2, 4, u64::MAX] {
        let put = encode(&Command::Put(Put::new(b"a", b"2")));
        let refusals = [
            fed.store.apply(entry(wrong), &put).map(|_| ()),
            fed.store.skip(entry(wrong)),
            fed.store.set_members(entry(wrong), b"members"),
        ];
        for refusal in refusals {
            let error = refusal.expect_err("out of order");
            assert!(
                matches!(error, StoreError::OutOfOrder { due: 3, came } if came == wrong),
                "{error}"
            );
        }
    }

    assert_eq!(fed.store.digest(), before);
    assert_eq!(fed.store.members(), b"");
    fed.put("a", "2");
}

#[test]
fn the_digest_covers_everything_that_reads_return_and_more() {
    fn grant(id: u64, ttl_millis: u64) -> Vec<u8> {
        lease_command(LeaseCommand::Grant { id: Some(LeaseId::new(id)), ttl_millis })
    }
    fn put_of(client: u64) -> Vec<u8> {
        let put = Write::Command(Command::Put(Put::new(b"a", b"1")));
        enclose(&put, Some(WriteId::new(client, 1, 1, 1000)))
    }

    let stories: [fn(&mut Fed); 14] = [
        |fed| _ = fed.apply_bytes(&tick(1)),
        |fed| _ = fed.apply_bytes(&tick(2)),
        |fed| _ = fed.apply_bytes(&grant(1, 1000)),
        |fed| _ = fed.apply_bytes(&grant(2, 1000)),
        |fed| _ = fed.apply_bytes(&grant(1, 2000)),
        |fed| _ = fed.apply_bytes(&put_of(1)),
        |fed| _ = fed.apply_bytes(&put_of(2)),
        |_| (),
        |fed| fed.skip(),
        |fed| _ = fed.put("a", "1"),
        |fed| _ = fed.put("a", "2"),
        |fed| _ = fed.put("b", "1"),
        |fed| _ = fed.delete("a", ""),
        |fed| _ = fed.apply_bytes(b"garbage"),
    ];

    let mut digests: Vec<u64> = stories
        .iter()
        .map(|story| {
            let mut fed = Fed::new();
            story(&mut fed);
            fed.store.digest().1
        })
        .collect();
    digests.sort_unstable();
    digests.dedup();
    assert_eq!(digests.len(), stories.len(), "two stories have one digest");
}
