//! The typed calls of a [`Client`].

use kv_proto::admin::{Membership, Trace};
use kv_proto::quota::{QuotaCommand, QuotaReport};
use kv_proto::standby::{StandbyCommand, StandbyStatus};
use kv_proto::{
    AdminCall, AdminReply, ClusterCommand, ClusterSettings, Command, Compact, CompactReply, Delete,
    DeleteReply, Import, KeyValue, LeaseCommand, LeaseQuery, LeaseReply, MemberCommand, Put,
    PutReply, Range, RangeReply, Rpc, RpcReply, SettingsChange, Transaction, Write,
};

use crate::answer::{Answer, TransactionAnswer};
use crate::background::block_on;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Reads the key-value pair at `key` with linearizable consistency.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. A missing key is not an error.
    pub fn get(&mut self, key: &[u8]) -> Result<Answer<Option<KeyValue>>, Error> {
        block_on(self.session.get(key))
    }

    /// Stores `value` at `key`.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. [`Error::outcome`] tells whether the write may have applied.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<Answer<PutReply>, Error> {
        self.put_with(Put::new(key, value))
    }

    /// Like [`put`](Self::put), with all options.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn put_with(&mut self, put: Put<'_>) -> Result<Answer<PutReply>, Error> {
        block_on(self.session.put(put))
    }

    /// Deletes `key`. A missing key is not an error.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn delete(&mut self, key: &[u8]) -> Result<Answer<DeleteReply>, Error> {
        self.delete_with(Delete::key(key))
    }

    /// Like [`delete`](Self::delete), with all options.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn delete_with(&mut self, delete: Delete<'_>) -> Result<Answer<DeleteReply>, Error> {
        block_on(self.session.delete(delete))
    }

    /// Atomically evaluates the comparisons and executes the corresponding operations.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # use kv_client::kv_proto::{Compare, Put, Transaction};
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = fake::Fake::real_store();
    /// # let address = server.address.as_str();
    /// # let mut client = kv_client::Client::new([address], Default::default())?;
    /// let lock = Put::new(b"lock", b"me");
    /// let create = Transaction::new([Compare::missing(b"lock")], [lock.into()]);
    /// let is_mine = client.transaction(&create)?.reply.succeeded;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put). A failed comparison is not an error.
    pub fn transaction(
        &mut self,
        transaction: &Transaction<'_>,
    ) -> Result<TransactionAnswer, Error> {
        block_on(self.session.transaction(transaction))
    }

    /// Discards old revisions. Repeating a successful compaction may fail.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn compact(&mut self, compact: Compact) -> Result<Answer<CompactReply>, Error> {
        block_on(self.session.compact(compact))
    }

    /// Requests a membership change. The cluster records it, and the leader executes it in steps.
    /// A removal succeeds only when it is final.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn change_members(&mut self, command: MemberCommand) -> Result<Answer<()>, Error> {
        self.change_cluster(&ClusterCommand::Members(command))
    }

    /// Grants, renews or revokes leases. Renewals are idempotent, so they are always retried.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn change_leases(&mut self, command: &LeaseCommand) -> Result<Answer<LeaseReply>, Error> {
        block_on(self.session.change_leases(command))
    }

    /// Queries leases.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. An unknown lease is not an error.
    pub fn query_leases(&mut self, query: LeaseQuery) -> Result<Answer<LeaseReply>, Error> {
        block_on(self.session.query_leases(query))
    }

    /// Imports data from another store.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn import(&mut self, import: &Import<'_>) -> Result<Answer<()>, Error> {
        block_on(self.session.write(&Write::Import(import.clone()), applied))
    }

    /// Reads a range in one request, which the server may truncate. [`Self::pages`] reads it all.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn range(&mut self, range: &Range) -> Result<Answer<RangeReply>, Error> {
        block_on(self.session.range(range))
    }

    /// Changes cluster-wide settings.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn change_settings(&mut self, change: SettingsChange) -> Result<Answer<()>, Error> {
        self.change_cluster(&ClusterCommand::Settings(change))
    }

    /// Raises or disarms an alarm of etcd's API. Requires the role `root`.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if the request fails.
    pub fn change_alarms(&mut self, command: kv_proto::AlarmCommand) -> Result<Answer<()>, Error> {
        self.change_cluster(&ClusterCommand::Alarm(command))
    }

    /// Returns the cluster's stored settings and the responding node's effective settings, in which
    /// its flags fill the gaps.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn settings(&mut self) -> Result<Answer<[ClusterSettings; 2]>, Error> {
        self.call(&Rpc::Admin(AdminCall::Settings), |reply| match admin(reply)? {
            AdminReply::Settings { set, in_force } => Some([set, in_force]),
            _ => None,
        })
    }

    /// Returns the current state of the cluster as a standby.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn standby(&mut self) -> Result<Answer<StandbyStatus>, Error> {
        self.call(&Rpc::Admin(AdminCall::Standby), |reply| match admin(reply)? {
            AdminReply::Standby(status) => Some(*status),
            _ => None,
        })
    }

    /// Executes a step of a mirror, a switch or a promotion.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put). After an unknown outcome, [`standby`](Self::standby) tells
    /// whether the step has been applied so far.
    pub fn change_standby(&mut self, command: StandbyCommand) -> Result<Answer<()>, Error> {
        self.change_cluster(&ClusterCommand::Standby(Box::new(command)))
    }

    /// Returns the quotas of the prefixes that the user may read, with their usage. The prefixes
    /// are those of the cluster, whatever the client's namespace is.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn quotas(&mut self) -> Result<Answer<QuotaReport>, Error> {
        self.call(&Rpc::Admin(AdminCall::Quotas), |reply| match admin(reply)? {
            AdminReply::Quotas(report) => Some(report),
            _ => None,
        })
    }

    /// Sets or removes the quota of a prefix. Requires the role `root`.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn change_quota(&mut self, command: QuotaCommand) -> Result<Answer<()>, Error> {
        self.change_cluster(&ClusterCommand::Quota(Box::new(command)))
    }

    /// Returns the members' roles, as known to the responding node. Does not need a quorum.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if a request fails.
    pub fn membership(&mut self) -> Result<Answer<Membership>, Error> {
        self.call(&Rpc::Admin(AdminCall::Membership), |reply| match admin(reply)? {
            AdminReply::Membership(membership) => Some(membership),
            _ => None,
        })
    }

    /// Stores `value` at `key` and returns a trace of the write through the cluster.
    ///
    /// # Errors
    ///
    /// Same as [`put`](Self::put).
    pub fn trace_put(&mut self, key: &[u8], value: &[u8]) -> Result<Answer<Trace>, Error> {
        let key = self.session.namespace.key(key);
        let mut bytes = Vec::new();
        Command::Put(Put::new(&key, value)).encode(&mut bytes).map_err(Error::Server)?;

        self.call(&Rpc::Trace(&bytes), |reply| match admin(reply)? {
            AdminReply::Traced(trace) => Some(trace),
            _ => None,
        })
    }

    /// Transfers leadership to node `to`, or by default to the most up-to-date voter.
    ///
    /// # Errors
    ///
    /// Fails if the target is down, for example. The current leader then remains in place.
    pub fn transfer_leadership(&mut self, to: Option<u64>) -> Result<Answer<()>, Error> {
        self.call(&Rpc::Admin(AdminCall::TransferLeadership { to }), |reply| admin(reply).map(drop))
    }

    pub(crate) fn change_cluster(&mut self, command: &ClusterCommand) -> Result<Answer<()>, Error> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).map_err(Error::Server)?;
        self.call(&Rpc::Write(&bytes), applied)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "the signature of every unpacker")]
fn applied(reply: RpcReply) -> Option<()> {
    matches!(reply, RpcReply::Applied | RpcReply::Compact(_)).then_some(())
}

fn admin(reply: RpcReply) -> Option<AdminReply> {
    if let RpcReply::Admin(reply) = reply { Some(*reply) } else { None }
}
