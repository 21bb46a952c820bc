//! The size that the quota limits, and what an alarm rejects.

use kv_proto::admin::Alarm;
use kv_proto::{
    AlarmCommand, ClusterCommand, Command, Compact, Delete, FEATURE_LEVEL, LeaseCommand, LeaseId,
    Operation, Put, RpcError, Transaction, Write,
};
use kv_store::{AlarmClearing, Options, Store};

use crate::support::{Fed, enclose};

const NO_SPACE: Alarm = Alarm::NoSpace;

fn change(fed: &mut Fed, command: AlarmCommand) {
    let mut bytes = Vec::new();
    ClusterCommand::Alarm(command).encode(&mut bytes).unwrap();
    fed.apply_bytes(&bytes).result.unwrap();
}

#[test]
fn the_size_in_use_falls_with_the_compaction_and_not_with_the_removal() {
    let mut fed = Fed::new();
    fed.raise_feature_level(FEATURE_LEVEL);
    fed.put("k", "value");
    let one = fed.store.size_in_use();
    for _ in 1..10_000 {
        fed.put("k", "value");
    }
    assert_eq!(fed.store.size_in_use(), 10_000 * one);

    let raise = fed.store.due_alarm(20 * one, 1, AlarmClearing::Automatic).unwrap();
    change(&mut fed, raise);
    assert_eq!(fed.store.due_alarm(20 * one, 1, AlarmClearing::Automatic), None);

    fed.apply(Command::Compact(Compact::Keep(9)));
    assert!(fed.store.stats().overdue_versions > 0);
    assert_eq!(fed.store.size_in_use(), 10 * one);
    assert_eq!(
        fed.store.due_alarm(10 * one, 1, AlarmClearing::Automatic),
        None,
        "it is too close to the quota"
    );
    let disarm = AlarmCommand::Disarm { kind: NO_SPACE, member: 1 };
    assert_eq!(fed.store.due_alarm(20 * one, 1, AlarmClearing::Automatic), Some(disarm));

    fed.delete("k", "");
    fed.apply(Command::Compact(Compact::Keep(0)));
    assert_eq!(fed.store.size_in_use(), 0);
}

#[test]
fn an_alarm_survives_a_restart_and_rejects_only_what_adds_data() {
    let dir = tempfile::tempdir().unwrap();
    let open =
        || Fed { store: Store::open(&dir.path().join("state"), &Options::default()).unwrap() };
    let mut fed = open();
    let id = LeaseId::new(7);
    let grant = Write::Lease(LeaseCommand::Grant { id: Some(id), ttl_millis: 9000 });
    fed.raise_feature_level(FEATURE_LEVEL);
    fed.put("k", "old");
    fed.put("k", "new");
    fed.apply_bytes(&enclose(&grant, None)).result.unwrap();
    for clears_itself in [false, true] {
        change(&mut fed, AlarmCommand::Raise { kind: NO_SPACE, member: 1, clears_itself });
    }

    let size = fed.store.size_in_use();
    fed.store.flush().unwrap();
    drop(fed);
    let mut fed = open();
    assert_eq!(
        (fed.store.size_in_use(), fed.store.due_alarm(u64::MAX, 1, AlarmClearing::Automatic)),
        (size, None)
    );

    let put = Put::new(b"k", b"v");
    let delete = Delete { key: b"k", range_end: b"", prev: false };
    let nested = Operation::Transaction(Transaction::new([], []).or_else([Operation::Put(put)]));
    for (write, is_rejected) in [
        (Write::Command(Command::Put(put)), true),
        (Write::Transaction(Transaction::new([], [nested])), true),
        (grant, true),
        (Write::Lease(LeaseCommand::Renew { ids: vec![id] }), false),
        (Write::Lease(LeaseCommand::Revoke { id }), false),
        (Write::Transaction(Transaction::new([], [Operation::Delete(delete)])), false),
        (Write::Command(Command::Compact(Compact::Keep(0))), false),
    ] {
        let error = fed.apply_bytes(&enclose(&write, None)).result.err();
        assert_eq!(error, is_rejected.then_some(RpcError::Alarm(NO_SPACE)), "{write:?}");
    }
}

#[test]
fn the_alarm_for_memory_clears_itself_after_one_deletion_although_nothing_can_be_put() {
    let mut fed = Fed::new();
    fed.raise_feature_level(FEATURE_LEVEL);
    fed.store.limit_memory(3, 100_000);

    let mut keys = 0;
    while fed.store.due_alarm(u64::MAX, 1, AlarmClearing::Manual).is_none() {
        fed.put(&format!("key/{keys:0100}"), "");
        keys += 1;
    }
    assert!((350..450).contains(&keys), "{keys}");
    let raise = fed.store.due_alarm(u64::MAX, 1, AlarmClearing::Manual).unwrap();
    change(&mut fed, raise);

    fed.delete("key/", "key0");
    assert_eq!(
        fed.store.due_alarm(u64::MAX, 1, AlarmClearing::Manual),
        None,
        "the history has the keys"
    );

    while let Some(oldest) = fed.store.excess(u64::MAX) {
        fed.apply(Command::Compact(Compact::Revision(oldest)));
    }
    fed.store.sweep_compacted();
    while fed.store.has_sweeping() {
        fed.store.sweep(10).unwrap();
    }
    assert_eq!(fed.store.memory_bytes(), 0);
    let disarm = AlarmCommand::Disarm { kind: NO_SPACE, member: 3 };
    assert_eq!(fed.store.due_alarm(u64::MAX, 1, AlarmClearing::Manual), Some(disarm));
}

#[test]
fn the_history_that_is_always_left_does_not_hold_an_alarm_up() {
    for is_of_memory in [false, true] {
        let mut fed = Fed::new();
        fed.raise_feature_level(FEATURE_LEVEL);
        fed.store.keep_memory(1 << 30);
        (0..1000).for_each(|number| _ = fed.put(&format!("key/{number}"), ""));
        fed.apply(Command::Compact(Compact::Keep(0)));

        // The keys take 92 % of the limit.
        let mut quota = fed.store.size_in_use() * 100 / 92;
        if is_of_memory {
            fed.store.limit_memory(1, fed.store.memory_bytes() * 100 / 92);
            quota = u64::MAX;
        }

        while fed.store.due_alarm(quota, 1, AlarmClearing::Automatic).is_none() {
            fed.put("key/0", "");
        }
        let raise = fed.store.due_alarm(quota, 1, AlarmClearing::Automatic).unwrap();
        change(&mut fed, raise);

        while let Some(oldest) = fed.store.excess(quota) {
            fed.apply(Command::Compact(Compact::Revision(oldest)));
        }
        let disarm = AlarmCommand::Disarm { kind: NO_SPACE, member: 1 };
        assert_eq!(
            fed.store.due_alarm(quota, 1, AlarmClearing::Automatic),
            Some(disarm),
            "{is_of_memory}"
        );
    }
}
