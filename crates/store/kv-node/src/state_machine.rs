//! [`StateMachine`]: the store of a node, with what must follow each of its entries.

use kv_proto::admin::ReportTopic;
use kv_proto::auth::Privilege;
use kv_proto::standby::Notes;
use kv_proto::{
    AdminCall, Difference, DigestsReply, Header, LeaseCommand, Limits, LogCommand, Principal,
    Query, Revision, RpcError, RpcReply, Write,
};
use kv_report::OperationCounts;
use kv_store::{AHEAD, Need, Position, Store, StoreError};
use raft_core::{Entries, Entry, Index, Payload};

use crate::audit::{AuditLog, EntryRecorder};
use crate::maintenance::DigestHistory;
use crate::replica::{self, Denied, RequestId};
use crate::reply::Reply;
use crate::snapshots::write_members;

/// A store with the identity of its node and earlier digests of its state.
#[derive(Debug)]
pub(crate) struct StateMachine {
    store: Store,
    /// The header of every response, without its revision and term.
    identity: Header,
    digest_history: DigestHistory,
    pub(crate) operations: OperationCounts,
    audit: EntryRecorder,
}

impl StateMachine {
    pub(crate) fn new(store: Store, identity: Header, audit: AuditLog) -> Self {
        let audit = EntryRecorder::new(audit);
        Self {
            digest_history: DigestHistory::new(store.digest()),
            store,
            identity,
            operations: OperationCounts::default(),
            audit,
        }
    }

    /// Must be called before the first entry, and after the store was replaced.
    pub(crate) fn resume_audit(&mut self) {
        self.audit.resume(&self.store);
    }

    pub(crate) fn node_id(&self) -> u64 {
        self.identity.node_id
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the store, for changes that are not in the log.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// Closes the store, and continues with the one that `open` returns. After an error it has an
    /// empty one.
    pub(crate) fn replace<E>(&mut self, open: impl FnOnce() -> Result<Store, E>) -> Result<(), E> {
        let pins = self.store.pins().clone();

        // Dropping the old store waits for its writer, which must not touch the new manifest.
        self.store = Store::new(Limits::default());
        self.store = open()?;

        self.store.adopt_pins(pins);
        self.digest_history = DigestHistory::new(self.store.digest());
        Ok(())
    }

    /// Applies these entries. Calls `respond` immediately after each entry of one of the `waiters`,
    /// which are in the order of the indexes.
    pub(crate) fn apply(
        &mut self,
        entries: &Entries,
        waiters: &[(Index, RequestId)],
        mut respond: impl FnMut(Reply, &Self),
    ) -> Result<(), StoreError> {
        let mut waiters = waiters.iter().peekable();
        for entries in entries.chunks(AHEAD) {
            // The store looks up the keys of several commands together, so that it waits for memory
            // only a few times.
            self.store.look_ahead(entries.iter().filter_map(command));
            for entry in entries {
                let waiter = waiters.next_if(|(index, _)| *index == entry.at.index);
                let waiter = waiter.map(|(_, request_id)| *request_id);
                if let Some(reply) = self.apply_one(entry, waiter)? {
                    respond(reply, self);
                }

                let (_, digest) = self.store.digest();
                self.digest_history.note(digest);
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
            Payload::Noop => {
                self.store.skip(at)?;
                None
            }
            Payload::Config(cluster) => {
                self.store.set_members(at, &write_members(cluster))?;
                None
            }
        };

        let result = applied.as_ref().map(|applied| &applied.result);
        self.audit.applied(&self.store, command(entry).zip(result), waiter.is_some());

        let Some(applied) = applied else { return Ok(None) };
        if matches!(applied.result, Ok(RpcReply::Transaction(_))) {
            self.operations.transactions += 1;
        }
        Ok(waiter.map(|request_id| {
            let term = entry.at.term.get();
            let header = Header { revision: applied.revision, term, ..self.identity };
            Reply { request_id, result: applied.result.map(|reply| (header, reply)) }
        }))
    }

    /// Decides whether `principal` may execute a query on the current state.
    #[inline]
    pub(crate) fn authorize(
        &self,
        principal: Principal,
        query: &replica::Query,
    ) -> Result<(), RpcError> {
        use replica::Query as Q;
        if !self.store.auth().is_enabled() && !matches!(query, Q::Auth(_) | Q::Denied(_)) {
            return Ok(());
        }

        // Declared here, because `need` borrows them.
        let write;
        let command;
        let need = match query {
            // kv-client finds the oldest revision with this read. Revision 1 has no key to reveal.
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
            Q::Renewal(ids) => {
                write = Write::Lease(LeaseCommand::Renew { ids: ids.clone() });
                Need::Write(&write)
            }
            Q::Denied(Denied::Command(bytes)) | Q::Screen(bytes) | Q::Screened(bytes) => {
                command =
                    LogCommand::decode(bytes).map_err(|it| RpcError::malformed(it.to_string()))?;
                Need::Command(&command)
            }
            Q::Denied(Denied::Read(key, range_end)) => Need::Read(key, range_end),
            Q::Lease(query, _) => Need::Lease(query),
            Q::Auth(call) => Need::Auth(call),
            Q::Admin(AdminCall::StandbyNode(notes)) if *notes != Notes::default() => Need::Root,
            Q::Time
            | Q::Denied(Denied::AnyUser)
            | Q::Status(_)
            | Q::Health(_)
            | Q::Admin(
                AdminCall::Membership
                | AdminCall::Settings
                | AdminCall::Standby
                | AdminCall::StandbyNode(_)
                | AdminCall::Quotas
                | AdminCall::Health
                | AdminCall::RevisionAgo { .. }
                | AdminCall::RevisionAge { .. }
                | AdminCall::Report(
                    ReportTopic::Metrics
                    | ReportTopic::Node
                    | ReportTopic::Activity { .. }
                    | ReportTopic::Trends,
                )
                | AdminCall::Timeline,
            ) => Need::AnyUser,
            Q::Backup(_) | Q::Log(_) => Need::Privilege(Privilege::Backup),
            Q::Digests(_)
            | Q::Denied(Denied::Root)
            | Q::Admin(AdminCall::SyncTime { .. } | AdminCall::Report(_)) => Need::Root,
            // The first two report what has happened already. Metrics name no keys or users.
            Q::Trace(..)
            | Q::Admin(AdminCall::TransferLeadership { .. })
            | Q::Inspect(..)
            | Q::Redirect(_)
            | Q::CaughtUp
            | Q::Leaderless => return Ok(()),
        };
        self.store.authorize(principal, need)
    }

    /// Returns earlier digests of the state, with its known difference from other nodes.
    pub(crate) fn digests(&self, difference: Option<Difference>) -> DigestsReply {
        DigestsReply { difference, ..self.digest_history.reply(self.store.digest()) }
    }

    /// Returns the digest after the entry at `index`, if that is one of the latest.
    pub(crate) fn digest_at(&self, index: u64) -> Option<u64> {
        self.digest_history.at(index)
    }

    /// Returns the header of a response from the current state.
    pub(crate) fn header(&self, term: u64) -> Header {
        Header { revision: self.store.revision(), term, ..self.identity }
    }
}

pub(crate) fn command(entry: &Entry) -> Option<&[u8]> {
    match &entry.payload {
        Payload::Command(command) => Some(command),
        Payload::Noop | Payload::Config(_) => None,
    }
}
