//! What each call means, through three real servers and the native protocol.
//!
//! The requests bypass the client library, which would refuse the invalid ones itself. Each rule is
//! a function, and the rules of a file share one cluster.

mod identities;
mod keys;
mod leases;
mod long;
mod transactions;
mod watches;

use std::cell::Cell;
use std::fmt::Debug;

use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{
    Command, Compact, Delete, Error, KeyValue, LeaseChange, LeaseCommand, LeaseId, LeaseReply, Put,
    Range, RangeReply, Revision, Rpc, RpcReply, Transaction, TransactionReply, Write, WriteId,
};

use crate::node::{Cluster, wait_for};
use crate::snapshots::wait_until_equal;
use crate::stranger::Stranger;

const HOUR_MILLIS: u64 = 3_600_000;

/// A reply with the revision of its header.
type Answer<T = RpcReply> = Result<(Revision, T), Error>;

struct Servers {
    cluster: Cluster,
    node: Cell<usize>,
    clients: Cell<u64>,
}

/// Checks rules one after the other on a new cluster, whose nodes must be equal in the end.
fn check(rules: &[fn(&mut Servers)]) {
    let mut servers =
        Servers { cluster: Cluster::start(3), node: Cell::new(1), clients: Cell::new(0) };
    servers.cluster.wait_for_features();
    for rule in rules {
        rule(&mut servers);
    }
    wait_until_equal(&servers.cluster, 3);
}

impl Servers {
    /// Returns the answer of one node, unless another attempt may get a better one.
    fn try_at(&self, id: usize, call: &Rpc<'_>) -> Option<Answer> {
        match Stranger::ask(&self.cluster.client_address(id), call.clone()) {
            Err(error) if error.is_temporary() || error.is_level_missing() => None,
            answer => Some(answer.map(|(header, reply)| (header.revision, reply))),
        }
    }

    fn ask(&self, call: &Rpc<'_>) -> Answer {
        wait_for("an answer", || {
            self.try_at(self.node.get(), call).or_else(|| {
                self.node.set(self.node.get() % 3 + 1);
                None
            })
        })
    }

    /// Returns the identity of the first write of a new client.
    fn identity(&self) -> WriteId {
        self.identity_until(self.cluster.store_time() + MAX_VALID_MILLIS)
    }

    fn identity_until(&self, until_millis: u64) -> WriteId {
        self.clients.set(self.clients.get() + 1);
        WriteId::new(self.clients.get(), 1, 1, until_millis)
    }

    fn write(&self, write: &Write<'_>) -> Answer {
        if write.can_have_id() {
            return self.ask(&Rpc::WriteOnce(self.identity(), &encoded(write)));
        }
        self.ask(&Rpc::Write(&encoded(write)))
    }

    fn put_with(&self, put: Put<'_>) -> Answer {
        self.write(&Write::Command(Command::Put(put)))
    }

    fn put(&self, key: &str, value: &str) -> Revision {
        self.put_with(Put::new(key.as_bytes(), value.as_bytes())).unwrap().0
    }

    fn delete(&self, key: &str) -> Revision {
        self.write(&Write::Command(Command::Delete(Delete::key(key.as_bytes())))).unwrap().0
    }

    fn try_compact(&self, revision: Revision) -> Answer {
        self.write(&Write::Command(Command::Compact(Compact::Revision(revision))))
    }

    fn compact(&self, revision: Revision) {
        // After a change of the leader, this is the answer to a second copy.
        if let Err(error) = self.try_compact(revision) {
            assert_eq!(error, Error::Compacted { asked: revision, compacted: revision });
        }
    }

    fn transaction(&self, transaction: Transaction<'_>) -> Answer<TransactionReply> {
        match self.write(&Write::Transaction(transaction))? {
            (revision, RpcReply::Transaction(reply)) => Ok((revision, reply)),
            other => panic!("{other:?}"),
        }
    }

    fn grant(&self, ttl_millis: u64) -> LeaseId {
        match self.write(&Write::Lease(LeaseCommand::Grant { id: None, ttl_millis })) {
            Ok((_, RpcReply::Lease(LeaseReply::Granted { id, .. }))) => id,
            other => panic!("{other:?}"),
        }
    }

    /// Reads at every node, and returns their common answer.
    fn range(&self, range: Range) -> Answer<RangeReply> {
        let call = Rpc::Range(range);
        let [first, others @ ..] =
            [1, 2, 3].map(|id| wait_for("a read", || self.try_at(id, &call)));
        assert!(others.iter().all(|other| *other == first), "{first:?}, but {others:?}");
        match first? {
            (revision, RpcReply::Range(reply)) => Ok((revision, reply)),
            other => panic!("{other:?}"),
        }
    }

    fn get(&self, key: &str) -> Option<KeyValue> {
        self.range(Range::key(key)).unwrap().1.kvs.pop()
    }

    /// Returns the current revision, which every node has applied then.
    fn revision(&self) -> Revision {
        self.range(Range::key("any")).unwrap().0
    }
}

fn encoded(write: &Write<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    write.encode(&mut bytes).unwrap();
    bytes
}

fn leased(key: &[u8], lease: LeaseId) -> Put<'_> {
    Put { lease: LeaseChange::Attach(lease), ..Put::new(key, b"leased") }
}

#[track_caller]
fn assert_refused(answer: Answer<impl Debug>, words: &str) {
    let said = answer.unwrap_err().to_string();
    assert!(said.contains(words), "{said}");
}
