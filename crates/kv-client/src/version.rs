//! Calls that a server of an earlier release does not know. It would call them malformed, or close
//! the connection, so the client refuses them in its place.

use kv_proto::{AdminCall, AnyCall, Call, ClusterCommand, Error, LogCommand, Write};

/// First protocol version with more than puts, deletes, compactions and ranges.
const ANY_CALL_SINCE_VERSION: u16 = 5;

/// First protocol version with [`AdminCall::Health`].
pub(crate) const HEALTH_SINCE_VERSION: u16 = 6;

/// Fails with the name of the feature if a server of this protocol version does not know the call.
pub(crate) fn expect_version(call: &AnyCall<'_>, version: u16) -> Result<(), Error> {
    if version >= ANY_CALL_SINCE_VERSION {
        return Ok(());
    }
    let features = match call {
        AnyCall::Call(Call::Write(bytes)) => match Write::decode(bytes) {
            Ok(Write::Command(_)) => return Ok(()),
            Ok(Write::Lease(_)) => "leases",
            Ok(Write::Import(_)) => "imports",
            Ok(_) => "transactions",
            Err(_) => match LogCommand::decode(bytes) {
                Ok(LogCommand::Cluster(ClusterCommand::Members(_))) => "changes of the members",
                _ => "settings of the cluster",
            },
        },
        AnyCall::Call(_) => return Ok(()),
        AnyCall::Write(..) | AnyCall::Outcome(_) | AnyCall::Time => "identities of writes",
        AnyCall::Lease(_) => "leases",
        AnyCall::Watch(_) => "watches",
        AnyCall::Trace(_) => "traces",
        AnyCall::Admin(AdminCall::Settings) => "settings of the cluster",
        AnyCall::Admin(AdminCall::TransferLeadership { .. }) => "transfers of leadership",
        _ => "such requests",
    };
    Err(Error::level_missing(&format!("{features} are not possible")))
}
