//! [`Failure`]: why a call has failed, as an HTTP status and a message.

use kv_proto::auth::AuthError;
use kv_proto::{Outcome, Revision, RpcError};
use serde_json::{Value, json};

pub(crate) type Result<T = Value> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub(crate) enum Failure {
    /// This node has no such call.
    Unknown,
    Invalid(String),
    /// The key has changed since the page has read it.
    Conflict,
    /// The history before this revision has been compacted.
    Compacted(Revision),
    Rpc(RpcError),
    /// The error of a write, which may nevertheless have taken effect.
    Write(RpcError),
}

impl Failure {
    pub(crate) fn unexpected() -> Self {
        Self::Rpc(RpcError::Internal { reason: "a response of an unexpected kind".into() })
    }

    pub(crate) fn into_response(self) -> (u16, String) {
        let (status, message) = self.describe();
        (status, json!({ "error": message }).to_string())
    }

    pub(crate) fn describe(self) -> (u16, String) {
        match self {
            Self::Compacted(oldest) => {
                (400, format!("the history before revision {oldest} has been compacted"))
            }
            Self::Unknown => (404, "this node has no such call".to_owned()),
            Self::Invalid(why) => (400, why),
            Self::Conflict => (409, "somebody else has changed the key".to_owned()),
            Self::Write(error) if error.outcome() == Outcome::Unknown => {
                (503, format!("it is unknown whether the change was applied: {error}"))
            }
            Self::Rpc(error) | Self::Write(error) => {
                let status = match error {
                    RpcError::Auth(AuthError::LoginFailed) => 401,
                    RpcError::NotPermitted => 403,
                    _ if error.needs_login() => 401,
                    _ if error.is_temporary() => 503,
                    _ => 400,
                };
                (status, error.to_string())
            }
        }
    }
}

impl From<RpcError> for Failure {
    fn from(error: RpcError) -> Self {
        Self::Rpc(error)
    }
}
