//! [`Caller`]: who is at the other end of a connection, and what that caller may request.
//!
//! Clients connect to the client port. Other nodes speak the same protocol on the Raft port, after
//! a handshake in which the network has identified them.

use kv_proto::{AdminCall, AnyCall, Call, ClusterCommand, Error, LogCommand, MemberCommand};
use raft_core::NodeId;

/// The caller of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// Anyone who reaches the client port.
    Client,
    /// Another member of the cluster.
    Member(NodeId),
    /// A node that wants to become a member.
    Joining,
}

impl Caller {
    /// Checks that this caller may make a call.
    pub(super) fn admit(self, call: &AnyCall<'_>) -> Result<(), Error> {
        let reason = match (self, call) {
            // A watch would go on after the member is removed.
            (Self::Member(_), AnyCall::Watch(_)) => "watches are served on the client port only",
            (Self::Client | Self::Member(_), _)
            | (
                Self::Joining,
                AnyCall::Call(Call::Status) | AnyCall::Admin(AdminCall::Membership),
            ) => return Ok(()),
            (Self::Joining, AnyCall::Call(Call::Write(bytes))) if is_addition(bytes) => {
                return Ok(());
            }
            (Self::Joining, _) => {
                "a joining node may only request the status, the members, and its addition"
            }
        };
        Err(Error::InvalidOptions { reason: reason.to_owned() })
    }
}

fn is_addition(bytes: &[u8]) -> bool {
    matches!(
        LogCommand::decode(bytes),
        Ok(LogCommand::Cluster(ClusterCommand::Members(MemberCommand::Add { .. })))
    )
}
