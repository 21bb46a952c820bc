//! Calls of operators, which concern the cluster and not its keys.

use kv_proto::admin::{Membership, Trace};
use kv_proto::{
    AdminCall, AdminReply, AnyCall, AnyReply, Call, ClusterCommand, ClusterSettings, Command, Put,
    Reply, SettingsChange,
};

use crate::client::{Answer, Client};
use crate::error::Error;

impl Client {
    /// Changes settings that all nodes of the cluster follow.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn change_settings(&mut self, change: SettingsChange) -> Result<Answer<()>, Error> {
        let mut bytes = Vec::new();
        ClusterCommand::Settings(change).encode(&mut bytes).map_err(Error::Server)?;
        self.call(&AnyCall::Call(Call::Write(&bytes)), |reply| {
            matches!(reply, AnyReply::Reply(Reply::Compact(_))).then_some(())
        })
    }

    /// Returns the settings that the cluster stores, and those that the answering node follows: its
    /// own flags where the cluster stores none.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn settings(&mut self) -> Result<Answer<[ClusterSettings; 2]>, Error> {
        self.call(&AnyCall::Admin(AdminCall::Settings), |reply| match reply {
            AnyReply::Admin(reply) => match *reply {
                AdminReply::Settings { set, in_force } => Some([set, in_force]),
                _ => None,
            },
            _ => None,
        })
    }

    /// Returns the roles of the members, as the answering node knows them. Needs no majority.
    ///
    /// # Errors
    ///
    /// [`Error`].
    pub fn membership(&mut self) -> Result<Answer<Membership>, Error> {
        self.call(&AnyCall::Admin(AdminCall::Membership), |reply| match reply {
            AnyReply::Admin(reply) => match *reply {
                AdminReply::Membership(membership) => Some(membership),
                _ => None,
            },
            _ => None,
        })
    }

    /// Stores `value` at `key`, and returns how the write went through the cluster.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    pub fn trace_put(&mut self, key: &[u8], value: &[u8]) -> Result<Answer<Trace>, Error> {
        let mut bytes = Vec::new();
        Command::Put(Put::new(key, value)).encode(&mut bytes).map_err(Error::Server)?;
        self.call(&AnyCall::Trace(&bytes), |reply| match reply {
            AnyReply::Admin(reply) => match *reply {
                AdminReply::Traced(trace) => Some(trace),
                _ => None,
            },
            _ => None,
        })
    }

    /// Lets another node lead: the one with this id, or else the voter that has most of the log.
    ///
    /// # Errors
    ///
    /// [`Error`], for example if that node is down. Then the leader goes on.
    pub fn transfer_leadership(&mut self, to: Option<u64>) -> Result<Answer<()>, Error> {
        self.call(&AnyCall::Admin(AdminCall::TransferLeadership { to }), |reply| {
            matches!(reply, AnyReply::Admin(_)).then_some(())
        })
    }
}
