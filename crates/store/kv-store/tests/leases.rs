//! Leases: what ends them, and what that does to their keys.

use kv_proto::{
    ClusterCommand, LeaseChange, LeaseCommand, LeaseId, LeaseQuery, LeaseReply, Operation, Put,
    Range, Revision, RpcError, RpcReply, Transaction, Write,
};
use kv_store::snapshot::Restore;
use kv_store::{Clock, Options, Store};

use crate::support::workload::{assert_same, lease_command, tick};
use crate::support::{Fed, entry};

const TTL: u64 = 1000;

impl Fed {
    fn lease(&mut self, command: LeaseCommand) -> Result<LeaseReply, RpcError> {
        match self.apply_bytes(&lease_command(command)).result? {
            RpcReply::Lease(reply) => Ok(reply),
            other => panic!("a change of leases was answered with {other:?}"),
        }
    }

    fn grant(&mut self, id: u64) {
        let command = LeaseCommand::Grant { id: Some(LeaseId::new(id)), ttl_millis: TTL };
        let granted = LeaseReply::Granted { id: LeaseId::new(id), ttl_millis: TTL };
        assert_eq!(self.lease(command), Ok(granted));
    }

    fn attach(&mut self, key: &str, id: u64) -> Result<(), RpcError> {
        let lease = LeaseChange::Attach(LeaseId::new(id));
        self.try_put(Put { lease, ..Put::new(key.as_bytes(), b"value") }).map(|_| ())
    }

    fn tick(&mut self, millis: u64) {
        self.apply_bytes(&tick(millis)).result.expect("a tick cannot fail");
    }

    fn all(&self) -> Vec<String> {
        self.keys(&Range::prefix(b""))
    }

    /// The time that a lease has left, and its keys.
    fn left(&self, id: u64) -> Option<(u64, usize)> {
        let query = LeaseQuery::TimeToLive { id: LeaseId::new(id), keys: true };
        match self.store.find_lease(&query, 0) {
            LeaseReply::Remaining { remaining_millis, keys, .. } => {
                Some((remaining_millis, keys.len()))
            }
            LeaseReply::Unknown => None,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn rule_29_the_tick_that_reaches_its_end_deletes_all_keys_of_a_lease_in_one_revision() {
    let mut fed = Fed::new();
    fed.grant(7);
    for key in ["b", "a", "c"] {
        fed.attach(key, 7).expect("the lease exists");
    }
    fed.put("other", "value");
    let before = fed.revision();
    fed.tick(TTL);
    assert_eq!(fed.all(), ["a", "b", "c", "other"], "the clock may be a millisecond ahead");
    assert_eq!(fed.revision(), before, "a tick changes no key");
    fed.tick(1);
    assert_eq!((fed.all(), fed.revision()), (vec!["other".to_owned()], before + 1));
    assert_eq!(fed.left(7), None);
    assert_eq!(fed.attach("a", 7), Err(RpcError::LeaseNotFound { lease: LeaseId::new(7) }));
    assert!(!fed.store.clock().is_awaited);
}

#[test]
fn rule_29_leases_that_expire_together_have_a_revision_each_from_feature_level_5_on() {
    let mut fed = Fed::new();
    // What is left in each new revision. Leases expire by id, and lease 2 has no key.
    let mut expire_at_level = |level| -> Vec<Vec<String>> {
        let mut raise = Vec::new();
        ClusterCommand::RaiseFeatureLevel(level).encode(&mut raise).expect("it is short");
        fed.apply_bytes(&raise).result.expect("the level is supported");
        (1..=3).for_each(|id| fed.grant(id));
        for (key, id) in [("a", 3), ("b", 1), ("c", 3)] {
            fed.attach(key, id).expect("the lease exists");
        }

        let before = fed.revision();
        fed.tick(2 * TTL);
        let keys_at = |revision| {
            let mut all = Range::prefix(b"");
            all.options.revision = Some(Revision::new(revision));
            fed.keys(&all)
        };
        (before + 1..=fed.revision()).map(keys_at).collect()
    };

    assert_eq!(expire_at_level(4), [[""; 0]]);
    assert_eq!(expire_at_level(5), [vec!["a", "c"], vec![]]);
}

#[test]
fn rule_30_a_renewed_lease_lives_for_its_whole_time_again() {
    let mut fed = Fed::new();
    fed.grant(1);
    fed.grant(2);
    fed.tick(900);
    let renew = LeaseCommand::Renew { ids: [1, 3].map(LeaseId::new).to_vec() };
    assert_eq!(fed.lease(renew), Ok(LeaseReply::Renewed { ttl_millis: vec![TTL, 0] }));
    fed.tick(900);
    assert_eq!((fed.left(1), fed.left(2)), (Some((101, 0)), None));
}

#[test]
fn rule_28_a_lease_is_granted_once_and_revoked_once() {
    let mut fed = Fed::new();
    fed.grant(1);
    fed.attach("a", 1).expect("the lease exists");
    let id = LeaseId::new(1);
    let again = LeaseCommand::Grant { id: Some(id), ttl_millis: 9 * TTL };
    assert_eq!(fed.lease(again), Ok(LeaseReply::Exists { id }));
    assert_eq!(fed.left(1), Some((TTL, 1)));
    assert_eq!(fed.lease(LeaseCommand::Revoke { id }), Ok(LeaseReply::Revoked { deleted: 1 }));
    assert_eq!(fed.all(), [""; 0]);
    assert_eq!(fed.lease(LeaseCommand::Revoke { id }), Err(RpcError::LeaseNotFound { lease: id }));
}

#[test]
fn rule_12_a_put_decides_which_lease_the_key_has() {
    let mut fed = Fed::new();
    fed.grant(1);
    fed.grant(2);
    for key in ["moved", "kept", "detached", "deleted"] {
        fed.attach(key, 1).expect("the lease exists");
    }

    fed.attach("moved", 2).expect("the lease exists");
    let keep = Put { lease: LeaseChange::Keep, ..Put::new(b"kept", b"new") };
    fed.try_put(keep).expect("the key exists");
    fed.put("detached", "new");
    fed.delete("deleted", "");

    let lease = LeaseChange::Attach(LeaseId::new(1));
    let put = Put { lease, ..Put::new(b"by transaction", b"value") };
    let write = Write::Transaction(Transaction::new([], [Operation::from(put)]));
    let mut bytes = Vec::new();
    let mut command = Vec::new();
    write.encode(&mut bytes).expect("it is short");
    write.enclose(&bytes, &mut command).expect("it is short");
    fed.apply_bytes(&command).result.expect("the lease exists");

    assert_eq!((fed.left(1), fed.left(2)), (Some((TTL, 2)), Some((TTL, 1))));
    fed.lease(LeaseCommand::Revoke { id: LeaseId::new(1) }).expect("it exists");
    assert_eq!(fed.all(), ["detached", "moved"]);
}

/// Otherwise one entry could take seconds.
#[test]
fn rule_29_a_tick_leaves_most_of_very_many_leases_to_the_next_one() {
    let mut fed = Fed::new();
    (1..=10_002).for_each(|id| fed.grant(id));
    fed.tick(2 * TTL);
    assert_eq!((fed.left(10_000), fed.left(10_001)), (None, Some((0, 0))));
    assert!(fed.store.clock().next_end.is_some_and(|end| end <= fed.store.clock().now));
    let renew = LeaseCommand::Renew { ids: vec![LeaseId::new(10_002)] };
    assert_eq!(fed.lease(renew), Ok(LeaseReply::Renewed { ttl_millis: vec![TTL] }));
    fed.tick(0);
    assert_eq!((fed.left(10_001), fed.left(10_002)), (None, Some((TTL, 0))));
}

#[test]
fn rule_29_a_tick_ends_fewer_leases_once_each_has_its_own_revision() {
    let mut fed = Fed::new();
    fed.raise_feature_level(5);
    (1..=2_001).for_each(|id| fed.grant(id));
    fed.tick(2 * TTL);
    assert_eq!((fed.left(2_000), fed.left(2_001)), (None, Some((0, 0))));
}

#[test]
fn rule_29_a_tick_ends_a_whole_lease_and_no_further_one_after_very_many_keys() {
    let mut fed = Fed::new();
    (1..=2).for_each(|id| fed.grant(id));
    for number in 0..10_001 {
        fed.attach(&format!("many/{number}"), 1).expect("the lease exists");
    }
    fed.attach("one", 2).expect("the lease exists");
    fed.tick(2 * TTL);
    assert_eq!(fed.all(), ["one"]);
    fed.tick(0);
    assert_eq!(fed.all(), [""; 0]);
}

/// Renews a thousand leases so often that the journal in the file is written again several times.
#[test]
fn leases_survive_restarts_and_go_into_snapshots() {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let path = dir.path().join("state");
    let ids: Vec<_> = (1..=1000).map(LeaseId::new).collect();
    let mut in_memory = Store::new(Options::default().limits);

    for round in 0..6_u64 {
        let mut store = Store::open(&path, &Options::default()).expect("it opens");
        assert_same(&store, &in_memory);
        let mut apply = |command: LeaseCommand| {
            for store in [&mut store, &mut in_memory] {
                let at = entry(store.applied_index() + 1);
                store.apply(at, &lease_command(command.clone())).expect("the disk works");
            }
        };

        if round == 0 {
            for id in &ids {
                apply(LeaseCommand::Grant { id: Some(*id), ttl_millis: TTL });
            }
        }
        for _ in 0..40 {
            apply(LeaseCommand::Renew { ids: ids.clone() });
        }
        store.flush().expect("the disk works");
    }

    let store = Store::open(&path, &Options::default()).expect("it opens");
    let other = dir.path().join("other");
    let mut restore = Restore::begin(&other).expect("the disk works");
    let mut snapshot = store.snapshot().expect("it has a file");
    while let Some(piece) = snapshot.next_piece().expect("the disk works") {
        restore.take(&piece).expect("it is whole");
    }
    restore.finish().expect("it is whole").put_in_place().expect("the disk works");
    assert_same(&Store::open(&other, &Options::default()).expect("it opens"), &in_memory);
}

/// The owners of the leases have yet to find the new cluster.
#[test]
fn the_leases_of_a_restored_cluster_live_for_their_whole_time_again() {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let path = dir.path().join("state");
    let mut store = Store::open(&path, &Options::default()).expect("it opens");
    let grant = LeaseCommand::Grant { id: Some(LeaseId::new(1)), ttl_millis: TTL };
    for command in [lease_command(grant), tick(999)] {
        let at = entry(store.applied_index() + 1);
        store.apply(at, &command).expect("the disk works");
    }
    assert_eq!(store.clock().next_end, Some(TTL + 1));
    store.begin_cluster().expect("the disk works");
    assert_eq!(store.clock().next_end, Some(999 + TTL + 1));
    drop(store);
    let store = Store::open(&path, &Options::default()).expect("it opens");
    assert_eq!(store.clock().next_end, Some(999 + TTL + 1));
}

#[test]
fn rule_25_only_ticks_advance_the_clock_and_an_idle_store_needs_none() {
    let mut fed = Fed::new();
    fed.put("a", "1");
    assert!(!fed.store.clock().is_awaited);
    fed.grant(1);
    fed.skip();
    assert_eq!(
        fed.store.clock(),
        Clock {
            now: 0,
            next_end: Some(TTL + 1),
            shortest_ttl: Some(TTL),
            is_awaited: true,
            is_frozen: false
        }
    );
    fed.tick(TTL + 1);
    assert_eq!(fed.store.clock(), Clock { now: TTL + 1, ..Clock::default() });
}

#[test]
fn rule_26_a_tick_adds_its_time_and_rule_27_the_clock_never_goes_back() {
    let mut fed = Fed::new();
    for (millis, now) in [(70, 70), (0, 70), (5, 75), (u64::MAX, u64::MAX), (1, u64::MAX)] {
        fed.tick(millis);
        assert_eq!(fed.store.clock().now, now);
    }
}

#[test]
fn rule_28_the_store_neither_chooses_an_id_nor_raises_a_time_to_live() {
    let mut fed = Fed::new();
    let id = LeaseId::new(1);
    let ttl_millis = 1;
    assert!(fed.lease(LeaseCommand::Grant { id: None, ttl_millis }).is_err());
    let granted = fed.lease(LeaseCommand::Grant { id: Some(id), ttl_millis });
    assert_eq!(granted, Ok(LeaseReply::Granted { id, ttl_millis }));
}

#[test]
fn rule_31_the_time_left_includes_the_leaders_count_and_a_revoked_lease_is_unknown() {
    let mut fed = Fed::new();
    let id = LeaseId::new(1);
    fed.grant(1);
    assert_eq!((fed.attach("a", 1), fed.attach("b", 1)), (Ok(()), Ok(())));
    let left = fed.store.find_lease(&LeaseQuery::TimeToLive { id, keys: false }, 301);
    assert!(matches!(left, LeaseReply::Remaining { remaining_millis: 700, .. }), "{left:?}");
    assert_eq!(fed.lease(LeaseCommand::Revoke { id }), Ok(LeaseReply::Revoked { deleted: 2 }));
    assert_eq!((fed.revision(), fed.left(1)), (4, None));
}
