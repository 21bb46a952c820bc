//! Old revisions while the cluster is under load.

use std::sync::atomic::{AtomicBool, Ordering};

use kv_client::kv_proto::{
    Command, Compact, Compare, Operation, Put, Range, Revision, Rpc, RpcError, RpcResponse,
    Transaction,
};
use kv_client::{Client, Connection, ConnectionError, Deadline};
use kv_testkit::workload::StopOnDrop;
use kv_testkit::{Cluster, TIMEOUT, wait_for, wait_for_ok};

const KEYS: usize = 1_000;

/// The number of writes that each connection has in flight.
const IN_FLIGHT: usize = 250;

/// Together, the writers have as many writes in flight as the full load of the benchmarks.
const WRITERS: usize = 4;

fn key(number: usize) -> Vec<u8> {
    format!("list/{number:04}").into_bytes()
}

/// Puts all keys, some of them more than once, until the flag is set or the connection fails.
fn overwrite(address: &str, should_stop: &AtomicBool) -> Result<(), ConnectionError> {
    let deadline = Deadline::after(TIMEOUT);
    let mut connection = Connection::open(address, &deadline)?;
    let mut keys = (0..KEYS).map(key).cycle();

    while !should_stop.load(Ordering::Relaxed) {
        for key in keys.by_ref().take(IN_FLIGHT) {
            let mut bytes = Vec::new();
            let put = Command::Put(Put::new(&key, &[b'v'; 256]));
            put.encode(&mut bytes).expect("a short key");
            connection.queue(Rpc::Write(&bytes), &deadline)?;
        }
        connection.flush(&deadline)?;

        for _ in 0..IN_FLIGHT {
            if !matches!(connection.next_response(&deadline)?, RpcResponse::Done { .. }) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Puts all keys once, in a cluster whose log decides what is compacted.
fn put_all(client: &mut Client) -> Revision {
    let guard = Compare::untouched_since(b"list/", Revision::FRESH).up_to(b"list0");
    let first = Transaction::new([guard], [Put::new(b"other", b"").into()]);
    _ = client.transaction(&first).unwrap();

    let keys: Vec<_> = (0..KEYS).map(key).collect();
    let puts = keys.chunks(100).map(|keys| {
        let puts = keys.iter().map(|key| Operation::Put(Put::new(key, b"first")));
        let response = client.transaction(&Transaction::new([], puts.collect::<Vec<_>>()));
        response.expect("it is valid").header.revision
    });
    puts.last().expect("there are keys")
}

#[test]
fn a_list_in_pages_is_whole_under_full_load_a_failover_and_compactions_up_to_its_revision() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    let revision = put_all(&mut client);
    let addresses = cluster.endpoints();

    let should_stop = AtomicBool::new(false);
    let mut pairs = Vec::new();
    std::thread::scope(|scope| {
        for _ in 0..WRITERS {
            scope.spawn(|| {
                while !should_stop.load(Ordering::Relaxed) {
                    for address in &addresses {
                        // Only the leader accepts writes, and it changes.
                        let _ = overwrite(address, &should_stop);
                    }
                }
            });
        }
        // Also stops the writer if this panics.
        let _stop = StopOnDrop(&should_stop);

        let mut range = Range::prefix(b"list/");
        range.options.revision = Some(revision);
        range.options.limit = Some(100);
        let mut current = revision;
        for page in 0.. {
            // Every key is overwritten several times between two pages.
            current = wait_for("thousands of writes", || {
                let now = client.get(b"list/0000").unwrap().header.revision;
                (now.get() > current.get() + 4_000).then_some(now)
            });
            if page == 3 {
                cluster.kill(cluster.leader());
            }

            // The last pages are read at the compacted revision.
            let oldest = Revision::new(revision.get() - 7_u64.saturating_sub(page));
            wait_for_ok("a compaction", || match client.compact(Compact::Revision(oldest)) {
                Ok(_) | Err(kv_client::Error::Server(RpcError::Compacted { .. })) => Ok(()),
                Err(error) => Err(error),
            });

            let reply = client.range(&range).expect("the revision can be read").reply;
            assert_eq!(reply.count, (KEYS - pairs.len()) as u64);
            pairs.extend(reply.kvs);
            let Some(next) = reply.next_key else { break };
            range.key = next.to_vec();
        }
    });

    assert_eq!(pairs.len(), KEYS);
    for (number, pair) in (0..).zip(&pairs) {
        assert_eq!((pair.key.to_vec(), &*pair.value), (key(number), b"first".as_slice()));
    }
}
