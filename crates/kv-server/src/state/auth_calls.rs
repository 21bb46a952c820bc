//! [`AuthCalls`]: answers logins and questions about users on the apply thread.

use std::sync::Arc;

use kv_proto::audit::AuditQuery;
use kv_proto::auth::{AuthCall, AuthError, AuthReply, Credentials};
use kv_proto::{Principal, RpcError};
use kv_store::Auth;

use crate::auth::{Task, Tokens};
use crate::secure::calls;

/// What a request about users is answered from.
pub(super) struct AuthCalls<'a> {
    pub(super) auth: &'a Arc<Auth>,
    pub(super) tokens: &'a Tokens,
    pub(super) token_ttl_millis: u64,
    pub(super) principal: Principal,
}

/// What becomes of a request.
pub(super) enum Step {
    Done(AuthReply),
    /// The password thread continues.
    Slow(Task),
    /// The audit thread continues.
    Search(AuditQuery),
}

impl AuthCalls<'_> {
    /// Answers a call that has been authorised.
    pub(super) fn answer(&self, call: AuthCall) -> Result<Step, RpcError> {
        let auth = self.auth;
        Ok(Step::Done(match call {
            AuthCall::Status => AuthReply::Status {
                is_enabled: auth.is_enabled(),
                revision: auth.revision(),
                user: auth.name_of(self.principal).filter(|_| auth.is_enabled()).map(str::to_owned),
            },
            AuthCall::Login(credentials) => return self.log_in(credentials),
            AuthCall::Hash(password) => return Ok(Step::Slow(Task::Hash(password))),
            AuthCall::Audit(query) => return Ok(Step::Search(query)),
            AuthCall::Users => AuthReply::Names(auth.users()),
            AuthCall::User(name) => AuthReply::Names(auth.roles_of(&name)?),
            AuthCall::Roles => AuthReply::Names(auth.roles()),
            AuthCall::Role(name) => AuthReply::Permissions(auth.permissions_of(&name)?),
            AuthCall::Keyring(call) => AuthReply::Keyring(calls::respond(auth, call)?),
        }))
    }

    fn log_in(&self, credentials: Credentials) -> Result<Step, RpcError> {
        if !self.auth.is_enabled() {
            return Err(AuthError::NotEnabled.into());
        }
        // The leader is about to provide the key. Every client retries this error.
        self.auth.token_key().ok_or(RpcError::NoLeader)?;
        match credentials {
            Credentials::Password { user, password } => {
                Ok(Step::Slow(Task::Login { auth: Arc::clone(self.auth), user, password }))
            }
            Credentials::Token(token) => {
                let (text, ttl) = (token.expose().as_bytes(), self.token_ttl_millis);
                let principal = self.tokens.identify(self.auth, text, Tokens::now(), ttl);
                let principal = principal.filter(|it| self.auth.name_of(*it).is_some());
                let principal = principal.ok_or(AuthError::InvalidToken)?;
                let token = Tokens::renew(self.auth, &token, Tokens::now(), ttl).unwrap_or(token);
                Ok(Step::Done(AuthReply::LoggedIn { principal, token }))
            }
        }
    }
}
