//! [`StateMachine`]: the store of a node and the answers from it, without a thread.
//!
//! The apply thread has one, and so does a simulator. It handles calls in order, and this order
//! makes reads linearizable.

use std::collections::BTreeMap;

use kv_proto::admin::ReportTopic;
use kv_proto::write_id::WRITE_ID_LEVEL;
use kv_proto::{
    AdminCall, Difference, DigestsReply, Header, LeaseQuery, LogCommand, Principal, Query,
    Revision, RpcError, RpcReply, StatusReply, Transaction, Write,
};
use kv_store::{AHEAD, Need, PendingRange, Position, Store, StoreError};
use raft_core::{Entries, Entry, Index, NodeId, Payload};
use raft_node::ClusterVersion;

use crate::admission::{range_reply_bytes, reply_bytes};
use crate::audit::{AuditLog, EntryRecorder};
use crate::clients::Reply;
use crate::maintenance::DigestHistory;
use crate::replica::{self, Denied, RequestId};
use crate::snapshots::write_members;

/// A store with the identity of its node and earlier digests of its state.
#[derive(Debug)]
pub struct StateMachine {
    store: Store,
    /// The header of every answer, without its revision and term.
    identity: Header,
    digest_history: DigestHistory,
    audit: Option<EntryRecorder>,
}

impl StateMachine {
    /// Creates the state machine of the node that `identity` names.
    pub fn new(store: Store, identity: Header) -> Self {
        Self { store, identity, digest_history: DigestHistory::default(), audit: None }
    }

    /// Records the entries in `log` from now on.
    pub(crate) fn audit_to(&mut self, log: AuditLog) {
        self.audit = Some(EntryRecorder::new(log, &self.store));
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the store, for changes that are not in the log.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Lets `replace` exchange the store for that of a snapshot. Returns its result.
    ///
    /// # Errors
    ///
    /// Those of `replace`, which then decides what the store is.
    pub fn replace<T, E>(
        &mut self,
        replace: impl FnOnce(&mut Store) -> Result<T, E>,
    ) -> Result<T, E> {
        let pins = self.store.pins().clone();
        let replaced = replace(&mut self.store)?;
        self.store.adopt_pins(pins);
        self.digest_history = DigestHistory::default();
        self.audit.iter_mut().for_each(|audit| audit.resume(&self.store));
        Ok(replaced)
    }

    /// Returns the last applied index.
    pub fn applied(&self) -> Index {
        Index::new(self.store.applied_index())
    }

    /// Returns the index up to which the state is durable.
    pub fn stored(&self) -> Index {
        Index::new(self.store.durable().index)
    }

    /// Applies these entries, and adds the answers for `waiters`, which are in the order of the
    /// indexes.
    ///
    /// # Errors
    ///
    /// If the store fails. Then the process should end.
    pub fn apply(
        &mut self,
        entries: &Entries,
        waiters: &[(Index, RequestId)],
        answers: &mut Vec<Reply>,
    ) -> Result<(), StoreError> {
        let mut waiters = waiters.iter().peekable();
        for entries in entries.chunks(AHEAD) {
            // The store looks up the keys of several commands together, so that it waits for memory
            // only a few times.
            self.store.look_ahead(entries.iter().filter_map(command));
            for entry in entries {
                let waiter = waiters.next_if(|(index, _)| *index == entry.at.index);
                answers.extend(self.apply_one(entry, waiter.map(|(_, request_id)| *request_id))?);
                self.digest_history.note(self.store.digest());
            }
        }
        Ok(())
    }

    fn apply_one(
        &mut self,
        entry: &Entry,
        waiter: Option<RequestId>,
    ) -> Result<Option<Reply>, StoreError> {
        let at = Position { term: entry.at.term.get(), index: entry.at.index.get() };
        let applied = match &entry.payload {
            Payload::Command(command) => Some(self.store.apply(at, command)?),
            Payload::Noop => self.store.skip(at).map(|()| None)?,
            Payload::Config(cluster) => {
                self.store.set_members(at, &write_members(cluster)).map(|()| None)?
            }
        };
        if let Some(audit) = &mut self.audit {
            let result = applied.as_ref().map(|applied| &applied.result);
            audit.applied(&self.store, command(entry).zip(result), waiter.is_some());
        }
        let Some(applied) = applied else { return Ok(None) };
        Ok(waiter.map(|request_id| {
            let term = entry.at.term.get();
            let header = Header { revision: applied.revision, term, ..self.identity };
            Reply { request_id, result: applied.result.map(|reply| (header, reply)) }
        }))
    }

    /// Decides whether `principal` may have a query answered from the current state.
    ///
    /// # Errors
    ///
    /// The response, if it may not.
    #[inline]
    pub fn authorize(&self, principal: Principal, query: &replica::Query) -> Result<(), RpcError> {
        use replica::Query as Q;
        if !self.store.auth().is_enabled() {
            return Ok(());
        }
        let (write, command);
        let need = match query {
            // kv-client finds the oldest revision so. The first revision holds no key.
            Q::Range(Query { range, .. })
                if range.options.revision == Some(Revision::FRESH)
                    && (&*range.key, &*range.range_end) == (b"\0", b"") =>
            {
                Need::AnyUser
            }
            Q::Range(Query { range, .. }) => Need::Read(&range.key, &range.range_end),
            Q::Transaction(bytes) => {
                write = Write::decode(bytes)?;
                Need::Write(&write)
            }
            Q::Denied(Denied::Command(bytes)) => {
                command =
                    LogCommand::decode(bytes).map_err(|it| RpcError::malformed(it.to_string()))?;
                Need::Command(&command)
            }
            Q::Denied(Denied::Read(key, range_end)) => Need::Read(key, range_end),
            Q::Lease(query, _) => Need::Lease(query),
            Q::Auth(call) => Need::Auth(call),
            Q::Time
            | Q::Denied(Denied::AnyUser)
            | Q::Status(_)
            | Q::Health(_)
            | Q::Admin(
                AdminCall::Membership
                | AdminCall::Settings
                | AdminCall::Health
                | AdminCall::RevisionAgo { .. }
                | AdminCall::RevisionAge { .. }
                | AdminCall::Report(ReportTopic::Metrics)
                | AdminCall::Timeline,
            ) => Need::AnyUser,
            Q::Backup(_)
            | Q::Digests(_)
            | Q::Denied(Denied::Root)
            | Q::Admin(AdminCall::SyncTime { .. } | AdminCall::Report(_)) => Need::Root,
            // The first two report what has happened already. Metrics name no keys or users.
            Q::Trace(..)
            | Q::Admin(AdminCall::TransferLeadership { .. })
            | Q::Inspect(..)
            | Q::Redirect(_)
            | Q::CaughtUp => return Ok(()),
        };
        self.store.authorize(principal, need)
    }

    /// Starts a read on the current state in one step, or refuses it with the error in `may`. The
    /// result is fixed on return; another thread can read the values that are on disk.
    pub fn read(
        &self,
        request_id: RequestId,
        query: &Query,
        term: u64,
        may: Result<(), RpcError>,
    ) -> Read {
        let header = self.header(term);
        let find = if query.is_pinned { Store::find_pinned } else { Store::find_filtered };
        let found = may.and_then(|()| find(&self.store, &query.range, &query.filters));
        Read::of(request_id, header, found)
    }

    /// Answers a question about leases. `leader_time` is the time of the store's clock with what
    /// the leader has counted since the last tick.
    pub fn lease(
        &self,
        request_id: RequestId,
        query: &LeaseQuery,
        leader_time: u64,
        term: u64,
    ) -> Reply {
        let reply = RpcReply::Lease(self.store.find_lease(query, leader_time));
        Reply { request_id, result: Ok((self.header(term), reply)) }
    }

    /// Answers a transaction that changes nothing, or refuses it with the error in `may`.
    pub fn read_transaction(
        &self,
        request_id: RequestId,
        transaction: &[u8],
        term: u64,
        may: Result<(), RpcError>,
    ) -> Reply {
        let reply = may
            .and_then(|()| Ok(Transaction::decode(transaction)?))
            .and_then(|transaction| self.store.read_transaction(&transaction));
        let result = reply.map(|reply| (self.header(term), RpcReply::Transaction(reply)));
        Reply { request_id, result }
    }

    /// Answers with the time of the store's clock, if the cluster supports identities of writes.
    pub fn time(&self, request_id: RequestId, term: u64) -> Reply {
        let is_supported = self.store.cluster().feature_level >= WRITE_ID_LEVEL;
        let time = is_supported.then(|| self.store.clock().now);
        Reply { request_id, result: Ok((self.header(term), RpcReply::Time(time))) }
    }

    /// Completes the replica's part of a status.
    pub fn status(&self, request_id: RequestId, mut status: StatusReply) -> Reply {
        let (applied_index, state_digest) = self.store.digest();
        status.node.applied_index = applied_index;
        // Its steps are invertible, so two readings could reveal a value.
        let is_root = self.store.authorize(request_id.principal, Need::Root).is_ok();
        status.node.state_digest = if is_root { state_digest } else { 0 };
        let header = self.header(status.node.term);
        Reply { request_id, result: Ok((header, RpcReply::Status(status))) }
    }

    /// Answers with earlier digests of the state, and with its known difference from other nodes.
    pub fn digests(
        &self,
        request_id: RequestId,
        term: u64,
        difference: Option<Difference>,
    ) -> Reply {
        let digests = self.digest_history.reply(self.store.digest());
        let reply = RpcReply::Digests(DigestsReply { difference, ..digests });
        Reply { request_id, result: Ok((self.header(term), reply)) }
    }

    /// Returns the header of an answer from the current state.
    pub fn header(&self, term: u64) -> Header {
        Header { revision: self.store.revision(), term, ..self.identity }
    }
}

/// The outcome of starting a read.
#[derive(Debug)]
pub enum Read {
    /// The read has this response, which may be an error.
    Done(Reply),
    /// The result is fixed, but values may have to be read from disk.
    Pending(PendingRead),
}

impl Read {
    /// Returns the read that has found these pairs, or has failed.
    #[inline]
    pub(super) fn of(
        request_id: RequestId,
        header: Header,
        found: Result<PendingRange, RpcError>,
    ) -> Self {
        match found {
            Ok(pending) => Self::Pending(PendingRead { request_id, header, pending }),
            Err(error) => Self::Done(Reply { request_id, result: Err(error) }),
        }
    }

    /// Returns the memory that the response takes, or will take.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Done(reply) => reply_bytes(&reply.result),
            Self::Pending(read) => read.size_bytes(),
        }
    }
}

/// A read whose result is fixed, and whose values may still be on disk. Entries that are applied
/// later do not change it.
#[derive(Debug)]
pub struct PendingRead {
    pub(super) request_id: RequestId,
    pub(super) header: Header,
    pending: PendingRange,
}

impl PendingRead {
    /// Returns true if [`answer`](Self::answer) need not read from disk.
    pub fn is_complete(&self) -> bool {
        self.pending.is_complete()
    }

    /// Returns the number of values that must be read from disk.
    pub(crate) fn missing(&self) -> usize {
        self.pending.missing()
    }

    /// Returns the number of pairs.
    pub(crate) fn pairs(&self) -> usize {
        self.pending.pairs()
    }

    /// Returns the key at which the next page begins.
    pub(crate) fn next_key(&self) -> Option<&[u8]> {
        self.pending.next_key()
    }

    /// Returns the size of the answer in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        range_reply_bytes(self.pending.pairs(), self.pending.size_bytes())
    }

    /// Reads the missing values, sorts the result if requested, and returns the answer. If `may` is
    /// an error, returns that instead.
    ///
    /// # Errors
    ///
    /// If the store fails. Then the process should end.
    pub fn answer(self, may: Result<(), RpcError>) -> Result<Reply, StoreError> {
        let Self { request_id, header, pending } = self;
        let result = match may {
            Ok(()) => Ok((header, RpcReply::Range(pending.complete()?))),
            Err(error) => Err(error),
        };
        Ok(Reply { request_id, result })
    }
}

/// Returns the feature level and timeline of the cluster, as the store has them.
pub fn version(store: &Store) -> ClusterVersion {
    let cluster = store.cluster();
    ClusterVersion { feature_level: cluster.feature_level, timeline: cluster.timeline.id() }
}

/// Returns the command in an entry, if it has one.
fn command(entry: &Entry) -> Option<&[u8]> {
    match &entry.payload {
        Payload::Command(command) => Some(command),
        Payload::Noop | Payload::Config(_) => None,
    }
}

/// Returns the names that the members have announced.
pub(crate) fn member_names(store: &Store) -> BTreeMap<NodeId, String> {
    let profiles = store.member_profiles().0.into_iter();
    profiles.map(|(id, profile)| (NodeId::new(id), profile.name)).collect()
}
