//! Revisions, ranges, puts and deletes.

use kv_client::{Connection, Deadline};
use kv_proto::{
    Command, Consistency, Direction, Filters, LeaseChange, LeaseId, Put, PutReply, Query, Range,
    RangeOptions, RangeReply, Revision, Rpc, RpcError, RpcReply, Setting, SortBy, Write,
};
use kv_testkit::semantics::{HOUR_MILLIS, Servers, assert_rejected, check, encoded, leased};
use kv_testkit::{Cluster, TIMEOUT, wait_for};

#[test]
fn rules_of_revisions_ranges_and_puts() {
    check(
        Cluster::in_process(3),
        &[
            each_change_makes_one_revision,
            the_end_of_a_range_selects_its_keys,
            a_limit_cuts_the_pairs_and_not_the_count,
            pairs_come_in_the_order_and_form_that_was_asked_for,
            every_node_serves_every_consistency,
            a_key_counts_its_versions_since_it_was_created,
            revisions_can_be_read_from_the_compacted_to_the_current_one,
            a_put_keeps_only_what_it_is_told_to_keep,
            a_put_returns_the_previous_pair_or_changes_nothing,
            sizes_are_limited_as_the_handshake_says,
            the_leader_compacts_old_revisions_on_every_node,
            filters_choose_pairs_by_their_revisions,
        ],
    );
}

fn all_with(change: impl FnOnce(&mut RangeOptions)) -> Range {
    let mut range = Range::prefix(b"");
    change(&mut range.options);
    range
}

fn keys(reply: &RangeReply) -> String {
    let keys = reply.kvs.iter().map(|pair| str::from_utf8(&pair.key).unwrap());
    keys.collect::<Vec<_>>().join(" ")
}

fn each_change_makes_one_revision(servers: &mut Servers) {
    assert_eq!(servers.revision().get(), 1);
    assert_eq!(["b", "a1", "a2"].map(|key| servers.put(key, "value").get()), [2, 3, 4]);
    assert_eq!(servers.delete("missing").get(), 4);
}

fn the_end_of_a_range_selects_its_keys(servers: &mut Servers) {
    let read = |key: &str, end: &str| servers.range(Range::new(key.into(), end.into()));
    for (key, end, found) in [
        ("a", "", ""),
        ("a1", "", "a1"),
        ("a", "b", "a1 a2"),
        ("a2", "\0", "a2 b"),
        ("\0", "\0", "a1 a2 b"),
    ] {
        assert_eq!(keys(&read(key, end).unwrap().1), found);
    }
    assert_eq!(read("", ""), Err(RpcError::EmptyKey));
}

fn a_limit_cuts_the_pairs_and_not_the_count(servers: &mut Servers) {
    for first in [all_with(|it| it.limit = Some(1)), all_with(|it| it.max_bytes = Some(8))] {
        let (revision, page) = servers.range(first).unwrap();
        assert_eq!((&*keys(&page), page.count, page.more), ("a1", 3, true));
        servers.put("a3", "later");
        let key = page.next_key.unwrap().to_vec();
        let (_, rest) =
            servers.range(Range { key, ..all_with(|it| it.revision = Some(revision)) }).unwrap();
        assert_eq!((&*keys(&rest), rest.more), ("a2 b", false));
        servers.delete("a3");
    }
}

fn pairs_come_in_the_order_and_form_that_was_asked_for(servers: &mut Servers) {
    let read = |change: fn(&mut RangeOptions)| servers.range(all_with(change)).unwrap().1;
    assert_eq!(keys(&read(|it| it.direction = Direction::Descending)), "b a2 a1");
    assert_eq!(keys(&read(|it| it.sort_by = SortBy::CreateRevision)), "b a1 a2");
    assert!(read(|it| it.keys_only = true).kvs[0].value.is_empty());
    let counted = read(|it| it.count_only = true);
    assert_eq!((counted.count, counted.kvs.len()), (3, 0));
}

fn every_node_serves_every_consistency(servers: &mut Servers) {
    for consistency in [Consistency::Linearizable, Consistency::Lease, Consistency::Stale] {
        assert_eq!(servers.range(all_with(|it| it.consistency = consistency)).unwrap().1.count, 3);
    }
    // A stale read needs no other node.
    servers.cluster.stop(2);
    servers.cluster.stop(3);
    let stale = Rpc::Range(all_with(|it| it.consistency = Consistency::Stale));
    servers.ask_at(1, &stale).unwrap();
    servers.cluster.restart(2);
    servers.cluster.restart(3);
    servers.wait_for_recovery();
}

fn a_key_counts_its_versions_since_it_was_created(servers: &mut Servers) {
    let numbers = || servers.get("key").map(|it| (it.create_revision, it.mod_revision, it.version));
    let created = servers.put("key", "1");
    let changed = servers.put("key", "2");
    assert_eq!(numbers(), Some((created, changed, 2)));
    servers.delete("key");
    let again = servers.put("key", "3");
    assert_eq!(numbers(), Some((again, again, 1)));
}

fn revisions_can_be_read_from_the_compacted_to_the_current_one(servers: &mut Servers) {
    let [old, compacted, current] = ["1", "2", "3"].map(|value| servers.put("a1", value));
    let read = |revision| servers.range(all_with(|it| it.revision = Some(revision)));
    servers.compact(compacted);
    let (header, reply) = read(compacted).unwrap();
    assert_eq!((header, &*reply.kvs[0].value), (current, &b"2"[..]));
    assert_eq!(read(old), Err(RpcError::Compacted { asked: old, compacted }));
    let future = RpcError::FutureRevision { asked: current.next(), current };
    assert_eq!(read(current.next()), Err(future.clone()));
    assert_eq!(servers.try_compact(current.next()), Err(future));
    for asked in [old, compacted] {
        assert_eq!(servers.try_compact(asked), Err(RpcError::Compacted { asked, compacted }));
    }
}

fn a_put_keeps_only_what_it_is_told_to_keep(servers: &mut Servers) {
    let lease = servers.grant(HOUR_MILLIS);
    let plain = Put::new(b"kept", b"plain");
    let keep_value = Put { value: None, ..plain };
    let keep_lease = Put { lease: LeaseChange::Keep, ..plain };
    for put in [keep_value, keep_lease] {
        assert_eq!(servers.put_with(put), Err(RpcError::KeyNotFound));
    }
    for (put, value, kept) in
        [(plain, "plain", None), (keep_value, "leased", None), (keep_lease, "plain", Some(lease))]
    {
        servers.put_with(leased(b"kept", lease)).unwrap();
        servers.put_with(put).unwrap();
        let pair = servers.get("kept").unwrap();
        assert_eq!((&*pair.value, pair.lease), (value.as_bytes(), kept));
    }
}

fn a_put_returns_the_previous_pair_or_changes_nothing(servers: &mut Servers) {
    let revision = servers.put("key", "old");
    let prev = servers.get("key");
    let lease = LeaseId::new(404);
    assert_eq!(servers.put_with(leased(b"key", lease)), Err(RpcError::LeaseNotFound { lease }));
    let answer = servers.put_with(Put { prev: true, ..Put::new(b"key", b"new") });
    assert_eq!(answer, Ok((revision.next(), RpcReply::Put(PutReply { prev }))));
}

fn sizes_are_limited_as_the_handshake_says(servers: &mut Servers) {
    let connection =
        Connection::open(&servers.cluster.client_address(1), &Deadline::after(TIMEOUT));
    let limits = connection.unwrap().welcome().limits;
    assert_eq!((limits.max_key_bytes, limits.max_request_bytes), (4096, 1536 << 10));
    let put = |key, value| servers.put_with(Put::new(&vec![b'z'; key], &vec![0; value]));
    put(4096, 0).unwrap();
    assert_eq!(put(0, 0), Err(RpcError::EmptyKey));
    assert_rejected(put(4097, 0), "limit of 4096");
    // With an identity, a value may fill its request. Without one, the released limit holds.
    let largest = limits.max_value_bytes as usize;
    put(1, largest + 1).unwrap();
    let plain = encoded(&Write::Command(Command::Put(Put::new(b"z", &vec![0; largest + 1]))));
    assert_rejected(servers.ask(&Rpc::Write(&plain)), &format!("limit of {largest}"));
}

fn the_leader_compacts_old_revisions_on_every_node(servers: &mut Servers) {
    let kv = servers.cluster.kv();
    let mut client = servers.cluster.client();
    let [_, in_force] = client.settings().unwrap().reply;
    assert_eq!(in_force.get(Setting::KeepTime), Some(0));
    let compacted = servers.put("key", "last");
    servers.cluster.set(Setting::KeepTime, 100);
    wait_for("a compaction", || (kv.oldest_revision() == Ok(compacted)).then_some(()));
    let asked = Revision::new(compacted.get() - 1);
    assert_eq!(
        servers.range(all_with(|it| it.revision = Some(asked))),
        Err(RpcError::Compacted { asked, compacted })
    );
}

fn filters_choose_pairs_by_their_revisions(servers: &mut Servers) {
    let [first, second, third] = ["filter/a", "filter/b", "filter/a"].map(|it| servers.put(it, ""));
    let chosen = |choose: &dyn Fn(&mut Filters)| {
        let mut query = Query::from(Range::prefix(b"filter/"));
        choose(&mut query.filters);
        let (_, reply) = servers.ask(&Rpc::Query(Box::new(query))).unwrap();
        let RpcReply::Range(range) = reply else { panic!("{reply:?}") };
        range.kvs.iter().map(|kv| kv.mod_revision).collect::<Vec<_>>()
    };
    assert_eq!(chosen(&|it| it.min_mod_revision = Some(third)), [third]);
    assert_eq!(chosen(&|it| it.max_mod_revision = Some(second)), [second]);
    assert_eq!(chosen(&|it| it.min_create_revision = Some(second)), [second]);
    assert_eq!(chosen(&|it| it.max_create_revision = Some(first)), [third]);
}
