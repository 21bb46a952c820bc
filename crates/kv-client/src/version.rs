//! Operations that an older server does not know. It would call them malformed, or close the
//! connection, so the client rejects them in its place.

use kv_proto::auth::AuthCall;
use kv_proto::hello::{QUOTAS_SINCE_VERSION, STANDBY_SINCE_VERSION};
use kv_proto::keyring::KeyringCall;
use kv_proto::levels::{PROOF_LEVEL, QUOTA_LEVEL, STANDBY_LEVEL};
use kv_proto::log_feed::PROBLEM_SINCE_VERSION;
use kv_proto::{AdminCall, ClusterCommand, Feature, LeaseQuery, LogCommand, Rpc, RpcError, Write};

/// The first protocol version with more than puts, deletes, compactions and ranges.
const FULL_API_SINCE_VERSION: u16 = 5;

/// The first protocol version with [`AdminCall::Health`].
pub(crate) const HEALTH_SINCE_VERSION: u16 = 6;

/// The first protocol version with [`LeaseQuery::Expiries`].
const EXPIRIES_SINCE_VERSION: u16 = 6;

/// The first protocol version with users and roles.
pub(crate) const USERS_SINCE_VERSION: u16 = 6;

/// The first protocol version with the list of issued certificates, and reads of the log.
const CERTIFICATES_SINCE_VERSION: u16 = 7;

/// The first protocol version with [`AdminCall::StandbyNode`].
pub(crate) const NOTES_SINCE_VERSION: u16 = 10;

/// Fails with the missing feature if a server of this protocol version does not know the call.
pub(crate) fn expect_version(call: &Rpc<'_>, version: u16) -> Result<(), RpcError> {
    let missing = match call {
        Rpc::Lease(LeaseQuery::Expiries { .. }) if version < EXPIRIES_SINCE_VERSION => {
            Feature::Other
        }
        Rpc::Log(_) if version < CERTIFICATES_SINCE_VERSION => Feature::Other,
        Rpc::Log(call) if version < PROBLEM_SINCE_VERSION && call.problem.is_some() => {
            Feature::Other
        }
        Rpc::Auth(_) if version < USERS_SINCE_VERSION => Feature::Users,
        Rpc::Write(bytes) if version < USERS_SINCE_VERSION && is_auth_command(bytes) => {
            Feature::Users
        }
        _ if version < CERTIFICATES_SINCE_VERSION && concerns_issued_certificates(call) => {
            Feature::Other
        }
        _ if version < STANDBY_SINCE_VERSION && concerns_standby(call) => Feature::Other,
        Rpc::Admin(AdminCall::StandbyNode(_)) if version < NOTES_SINCE_VERSION => Feature::Other,
        _ if version < QUOTAS_SINCE_VERSION && concerns_quotas(call) => Feature::Other,
        _ if version >= FULL_API_SINCE_VERSION => return Ok(()),

        // The remaining cases are for a server without the full API.
        Rpc::Range(_) | Rpc::Status | Rpc::Backup(_) | Rpc::Digests => return Ok(()),
        Rpc::Write(bytes) => match (Write::decode(bytes), LogCommand::decode(bytes)) {
            (Ok(Write::Command(_)), _) => return Ok(()),
            (Ok(Write::Lease(_)), _) => Feature::Leases,
            (Ok(Write::Import(_)), _) => Feature::Imports,
            (Ok(_), _) => Feature::Transactions,
            (_, Ok(LogCommand::Cluster(ClusterCommand::Members(_)))) => Feature::MemberChanges,
            _ => Feature::Settings,
        },
        Rpc::WriteOnce(..) | Rpc::Outcome(_) | Rpc::Time => Feature::WriteIds,
        Rpc::Lease(_) => Feature::Leases,
        Rpc::Watch(_) => Feature::Watches,
        Rpc::Admin(AdminCall::Settings) => Feature::Settings,
        _ => Feature::Other,
    };

    Err(RpcError::LevelMissing(missing))
}

fn concerns_issued_certificates(call: &Rpc<'_>) -> bool {
    match call {
        Rpc::Auth(call) => {
            matches!(**call, AuthCall::Keyring(KeyringCall::IssueToRecord(_) | KeyringCall::List))
        }
        Rpc::Write(bytes) => {
            LogCommand::feature_level(bytes) >= PROOF_LEVEL && is_auth_command(bytes)
        }
        _ => false,
    }
}

fn concerns_standby(call: &Rpc<'_>) -> bool {
    match call {
        Rpc::Write(bytes) => LogCommand::feature_level(bytes) >= STANDBY_LEVEL,
        _ => matches!(call, Rpc::Admin(AdminCall::Standby)),
    }
}

fn concerns_quotas(call: &Rpc<'_>) -> bool {
    match call {
        Rpc::Write(bytes) => LogCommand::feature_level(bytes) >= QUOTA_LEVEL,
        _ => matches!(call, Rpc::Admin(AdminCall::Quotas)),
    }
}

fn is_auth_command(bytes: &[u8]) -> bool {
    matches!(LogCommand::decode(bytes), Ok(LogCommand::Cluster(ClusterCommand::Auth(_))))
}
