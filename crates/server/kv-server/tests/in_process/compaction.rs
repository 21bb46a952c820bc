//! The removal of old revisions, by age, number and memory.

use kv_client::{Client, Error};
use kv_proto::{Delete, Operation, Put, Range, Revision, RpcError, Setting, Transaction};
use kv_testkit::http::metrics;
use kv_testkit::{Cluster, wait_until};

fn read_at(client: &mut Client, key: &[u8], revision: u64) -> Result<Option<Vec<u8>>, Error> {
    let mut range = Range::key(key);
    range.options.revision = Some(Revision::new(revision));
    let answer = client.range(&range)?;
    Ok(answer.reply.kvs.first().map(|kv| kv.value.to_vec()))
}

fn is_compacted(outcome: &Result<Option<Vec<u8>>, Error>) -> bool {
    matches!(outcome, Err(Error::Server(RpcError::Compacted { .. })))
}

#[test]
fn revisions_beyond_the_time_limit_are_removed_without_a_write() {
    let cluster = Cluster::in_process_with(1, &["--keep-time", "3s"]);
    let mut client = cluster.client();
    client.put(b"key", b"old").unwrap();
    client.put(b"key", b"new").unwrap();
    assert_eq!(read_at(&mut client, b"key", 2).unwrap(), Some(b"old".to_vec()));
    wait_until("the old value to be forgotten", || is_compacted(&read_at(&mut client, b"key", 2)));
    assert_eq!(read_at(&mut client, b"key", 3).unwrap(), Some(b"new".to_vec()));
}

#[test]
fn a_flag_sets_the_number_of_kept_revisions() {
    let cluster = Cluster::in_process_with(1, &["--keep-revisions", "5", "--keep-time", "0"]);
    let mut client = cluster.client();
    for number in 0..20_u8 {
        client.put(b"key", &[number]).unwrap();
    }
    wait_until("the leader to compact", || is_compacted(&read_at(&mut client, b"key", 15)));
    assert_eq!(read_at(&mut client, b"key", 16).unwrap(), Some(vec![14]));
}

#[test]
fn history_outlives_a_deletion_within_keep_memory_and_the_metrics_show_how_much_there_is() {
    let cluster = Cluster::in_process(1);
    let mut client = cluster.client();
    let first = client.put(b"key", b"value").unwrap().header.revision.get();
    let keys: Vec<_> = (0..512).map(|number| format!("long/{number:04000}")).collect();
    for keys in keys.chunks(128) {
        let puts = keys.iter().map(|key| Operation::Put(Put::new(key.as_bytes(), b"")));
        _ = client.transaction(&Transaction::new([], puts.collect::<Vec<_>>())).unwrap();
    }
    client.delete_with(Delete { key: b"long/", range_end: b"long0", prev: false }).unwrap();
    client.put(b"key", b"later").unwrap();
    let metric = |name| metrics(&cluster.client_address(1)).value(name);
    wait_until("the history to age", || metric("kv_store_history_seconds") > 0.5);
    assert!(metric("kv_store_history_memory_bytes") > 2e6);
    assert_eq!(read_at(&mut client, b"key", first).unwrap(), Some(b"value".to_vec()));

    cluster.set(Setting::KeepMemory, 1 << 20);
    wait_until("a compaction", || is_compacted(&read_at(&mut client, b"key", first)));
}
