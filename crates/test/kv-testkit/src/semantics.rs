//! [`Servers`]: a fixture that checks what each call of the native protocol means.
//!
//! The requests bypass the client library, which would reject the invalid ones itself, and none is
//! retried. Each rule is a function, and the rules of a test share one cluster.

use std::cell::Cell;
use std::fmt::Debug;

use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{
    Command, Compact, Delete, KeyValue, LeaseChange, LeaseCommand, LeaseId, LeaseReply, Put, Range,
    RangeReply, Revision, Rpc, RpcError, RpcReply, Transaction, TransactionReply, Write, WriteId,
};

use crate::native::RawClient;
use crate::{Cluster, wait_for_ok};

pub const HOUR_MILLIS: u64 = 3_600_000;

/// A reply with the revision of its header.
pub type Response<T = RpcReply> = Result<(Revision, T), RpcError>;

#[derive(Debug)]
pub struct Servers {
    pub cluster: Cluster,
    /// The number of client IDs that have been used.
    clients: Cell<u64>,
}

/// Checks rules one after the other. The nodes must have equal states in the end.
pub fn check(cluster: Cluster, rules: &[fn(&mut Servers)]) {
    let mut servers = Servers { cluster, clients: Cell::new(0) };
    for rule in rules {
        rule(&mut servers);
    }
    servers.cluster.wait_until_equal();
}

impl Servers {
    pub fn ask_at(&self, node: usize, call: &Rpc<'_>) -> Response {
        let (header, reply) = RawClient::call(&self.cluster.client_address(node), call.clone())?;
        Ok((header.revision, reply))
    }

    /// Sends a request to node 1, and follows its redirect to the leader.
    pub fn ask(&self, call: &Rpc<'_>) -> Response {
        match self.ask_at(1, call) {
            Err(RpcError::NotLeader { .. }) => self.ask_at(self.cluster.leader(), call),
            response => response,
        }
    }

    /// Waits until every node serves linearizable reads again, after a rule has restarted some.
    pub fn wait_for_recovery(&self) {
        let read = Rpc::Range(Range::key("any"));
        for node in self.cluster.numbers() {
            wait_for_ok("a linearizable read", || self.ask_at(node, &read));
        }
    }

    /// Returns the identity of the first write of a new client.
    pub fn identity(&self) -> WriteId {
        self.identity_until(self.cluster.store_time() + MAX_VALID_MILLIS)
    }

    pub fn identity_until(&self, until_millis: u64) -> WriteId {
        self.clients.set(self.clients.get() + 1);
        WriteId::new(self.clients.get(), 1, 1, until_millis)
    }

    /// Sends a write, with a new identity if this kind of write can have one.
    pub fn write(&self, write: &Write<'_>) -> Response {
        if write.can_have_id() {
            return self.ask(&Rpc::WriteOnce(self.identity(), &encoded(write)));
        }
        self.ask(&Rpc::Write(&encoded(write)))
    }

    pub fn put_with(&self, put: Put<'_>) -> Response {
        self.write(&Write::Command(Command::Put(put)))
    }

    pub fn put(&self, key: &str, value: &str) -> Revision {
        self.put_with(Put::new(key.as_bytes(), value.as_bytes())).unwrap().0
    }

    pub fn delete(&self, key: &str) -> Revision {
        self.write(&Write::Command(Command::Delete(Delete::key(key.as_bytes())))).unwrap().0
    }

    pub fn try_compact(&self, revision: Revision) -> Response {
        self.write(&Write::Command(Command::Compact(Compact::Revision(revision))))
    }

    pub fn compact(&self, revision: Revision) {
        self.try_compact(revision).unwrap();
    }

    pub fn transaction(&self, transaction: Transaction<'_>) -> Response<TransactionReply> {
        match self.write(&Write::Transaction(transaction))? {
            (revision, RpcReply::Transaction(reply)) => Ok((revision, reply)),
            other => panic!("{other:?}"),
        }
    }

    pub fn grant(&self, ttl_millis: u64) -> LeaseId {
        match self.write(&Write::Lease(LeaseCommand::Grant { id: None, ttl_millis })) {
            Ok((_, RpcReply::Lease(LeaseReply::Granted { id, .. }))) => id,
            other => panic!("{other:?}"),
        }
    }

    /// Reads at every node, and returns their common response.
    pub fn range(&self, range: Range) -> Response<RangeReply> {
        let call = Rpc::Range(range);
        let first = self.ask_at(1, &call);
        for node in self.cluster.numbers().skip(1) {
            assert_eq!(self.ask_at(node, &call), first, "node {node}");
        }

        match first? {
            (revision, RpcReply::Range(reply)) => Ok((revision, reply)),
            other => panic!("{other:?}"),
        }
    }

    pub fn get(&self, key: &str) -> Option<KeyValue> {
        self.range(Range::key(key)).unwrap().1.kvs.pop()
    }

    /// Returns the current revision, once every node has applied it.
    pub fn revision(&self) -> Revision {
        self.range(Range::key("any")).unwrap().0
    }
}

pub fn encoded(write: &Write<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    write.encode(&mut bytes).unwrap();
    bytes
}

pub fn leased(key: &[u8], lease: LeaseId) -> Put<'_> {
    Put { lease: LeaseChange::Attach(lease), ..Put::new(key, b"leased") }
}

#[track_caller]
pub fn assert_rejected(response: Response<impl Debug>, words: &str) {
    let message = response.unwrap_err().to_string();
    assert!(message.contains(words), "{message}");
}
