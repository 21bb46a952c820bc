//! The removal of old revisions, across a crash of all nodes.

use kv_client::{Client, Error};
use kv_proto::{Compact, Range, Revision, RpcError};
use kv_testkit::Cluster;

fn read_at(client: &mut Client, key: &[u8], revision: u64) -> Result<Option<Vec<u8>>, Error> {
    let mut range = Range::key(key);
    range.options.revision = Some(Revision::new(revision));
    let response = client.range(&range)?;
    Ok(response.reply.kvs.first().map(|kv| kv.value.to_vec()))
}

fn is_compacted(outcome: &Result<Option<Vec<u8>>, Error>) -> bool {
    matches!(outcome, Err(Error::Server(RpcError::Compacted { .. })))
}

#[test]
fn a_compaction_by_command_reaches_every_node_and_leaves_their_states_equal() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    for number in 0..100_u8 {
        client.put(b"key", &[number]).unwrap();
    }

    let response = client.compact(Compact::Revision(Revision::new(51))).unwrap();
    assert_eq!((response.header.revision.get(), response.reply.compacted.get()), (101, 51));

    let check = |cluster: &Cluster| {
        for id in 1..=3 {
            let mut node = cluster.client_of(id);
            assert_eq!(read_at(&mut node, b"key", 51).unwrap(), Some(vec![49]));
            assert!(is_compacted(&read_at(&mut node, b"key", 50)));
        }
    };
    check(&cluster);

    let again = client.compact(Compact::Revision(Revision::new(51))).unwrap_err();
    assert!(again.to_string().contains("revision 51 was compacted"), "{again}");
    let early = client.compact(Compact::Revision(Revision::new(999))).unwrap_err();
    assert!(early.to_string().contains("does not exist yet"), "{early}");

    cluster.wait_until_equal();
    cluster.kill_all();
    cluster.start_all();
    check(&cluster);
}
