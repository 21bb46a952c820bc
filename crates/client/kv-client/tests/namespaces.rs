//! Tests namespaces: no call leaves one, and no result shows its prefix.

use std::time::Duration;

use kv_client::kv_proto::{Import, Operator, Target};
use kv_client::{
    Compare, Delete, Error, Kv, OperationReply, Options, Put, Range, Revision, RpcError,
    Transaction, Wait, Watch,
};

use crate::fake::Fake;

const TTL: Duration = Duration::from_mins(1);

/// Returns a client, and its namespace `n/`. There are keys on both sides of that.
fn clients(server: &Fake) -> Result<(Kv, Kv), Error> {
    let kv = Kv::with_options([server.address.as_str()], Options { timeout: TTL })?;
    for key in ["a", "n", "n/", "n/a", "n/b", "n/c", "n0"] {
        kv.put(key, key)?;
    }
    Ok((kv.namespace("n").namespace("/"), kv))
}

fn keys(kv: &Kv, range: Range) -> Result<Vec<String>, Error> {
    kv.pairs(range).map(|pair| Ok(pair?.key.escape_ascii().to_string())).collect()
}

#[test]
fn reads_and_writes_stay_within_a_namespace() -> Result<(), Error> {
    let server = Fake::real_store();
    let (inner, outer) = clients(&server)?;

    assert_eq!(inner.get("a")?.map(|pair| pair.value), Some(b"n/a"[..].into()));
    let mut paged = Range::prefix(b"");
    paged.options.limit = Some(1);
    assert_eq!(keys(&inner, paged)?, ["a", "b", "c"]);
    assert_eq!(keys(&inner, Range::new(b"b".into(), b"\0".into()))?, ["b", "c"]);
    assert_eq!(keys(&inner, Range::new(b"a".into(), b"c".into()))?, ["a", "b"]);

    for empty in [inner.put("", "").err(), inner.get("").err(), inner.delete("").err()] {
        assert_eq!(empty.and_then(|error| error.rpc_error()), Some(RpcError::EmptyKey));
    }

    let put = inner.put_with(Put { prev: true, ..Put::new(b"a", b"new") })?;
    assert_eq!(put.reply.prev.map(|pair| pair.key), Some(b"a"[..].into()));
    inner.with(|client| client.put(b"d", b""))?;
    inner.with(|client| client.import(&Import::new([], Revision::FRESH))).expect_err("all keys");

    let deleted =
        inner.delete_with(Delete { key: b"\0", range_end: b"\0", prev: true })?.reply.prev;
    assert_eq!(deleted.iter().map(|pair| &*pair.key).collect::<Vec<_>>(), [b"a", b"b", b"c", b"d"]);
    assert_eq!(keys(&outer, Range::prefix(b""))?, ["a", "n", "n/", "n0"]);
    Ok(())
}

#[test]
fn every_step_of_a_transaction_is_in_the_namespace() -> Result<(), Error> {
    let server = Fake::real_store();
    let (inner, outer) = clients(&server)?;

    let nested = Transaction::new([Compare::missing(b"b")], []).or_else([
        Put::new(b"d", b"").into(),
        Delete::key(b"a").into(),
        Range::prefix(b"").into(),
    ]);
    let all_in_n = Compare::new(b"\0", Operator::Less, Target::Value(b"n0")).up_to(b"\0");
    let txn = inner.txn().if_value("a", "n/a").compare(all_in_n).then(nested);
    let reply = txn.otherwise().put("wrong", "").commit()?.reply;

    let [OperationReply::Transaction(nested)] = &*reply.replies else { panic!("{reply:?}") };
    let [_, _, OperationReply::Range(read)] = &*nested.replies else { panic!("{nested:?}") };
    assert_eq!(read.kvs.iter().map(|pair| &*pair.key).collect::<Vec<_>>(), [b"b", b"c", b"d"]);
    assert_eq!(keys(&outer, Range::prefix(b""))?, ["a", "n", "n/", "n/b", "n/c", "n/d", "n0"]);
    Ok(())
}

#[test]
fn watches_and_recipes_stay_within_a_namespace() -> Result<(), Error> {
    let server = Fake::real_store();
    let (inner, outer) = clients(&server)?;
    let events = inner.follow(Watch::prefix(b"").with_previous())?;

    outer.put("n0", "")?;
    outer.put("n/a", "")?;

    let events: Vec<_> = events.take(4).collect::<Result<_, _>>()?;
    assert_eq!(events.iter().map(|it| &*it.kv.key).collect::<Vec<_>>(), [b"a", b"b", b"c", b"a"]);
    assert_eq!(events[3].prev.as_ref().map(|pair| &*pair.key), Some(&b"a"[..]));

    let held = inner.lock("job", TTL)?;
    let _other = outer.lock("job", TTL)?;
    assert!(outer.lock_with("n/job", TTL, &Wait::at_most(Duration::ZERO))?.is_none());
    assert!(inner.txn().compare(held.compare()).commit()?.reply.succeeded);
    assert_eq!((inner.counter("x").add(1)?.0, outer.counter("n/x").add(1)?.0), (1, 2));

    inner.delete(held.key())?;
    assert!(held.wait_for_loss(TTL));
    Ok(())
}
