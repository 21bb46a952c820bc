//! Users, roles and logins. To act as a user, set [`Config::credentials`](crate::Config).

use kv_proto::auth::{AuthCall, AuthCommand, AuthError, AuthReply, Permission, Secret};
use kv_proto::{AdminReply, ClusterCommand, Rpc, RpcError, RpcReply};

use crate::answer::Answer;
use crate::client::Client;
use crate::error::Error;

/// The state of authentication in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuthStatus {
    /// Whether requests need credentials.
    pub is_enabled: bool,
    /// Starts at 1, and rises with every change of users and roles.
    pub revision: u64,
    /// The user that this client acts as, if authentication is enabled.
    pub user: Option<String>,
}

/// Except where noted, these calls need the role `root`. Each returns an [`Error`] if its request
/// fails.
#[expect(clippy::missing_errors_doc, reason = "stated once for all")]
impl Client {
    /// Returns whether authentication is enabled. Anyone may ask.
    pub fn auth_status(&mut self) -> Result<AuthStatus, Error> {
        self.ask(AuthCall::Status, |reply| match auth(reply)? {
            AuthReply::Status { is_enabled, revision, user } => {
                Some(AuthStatus { is_enabled, revision, user })
            }
            _ => None,
        })
    }

    /// Returns a token that can replace this client's password, also in etcd's API. Any user may.
    pub fn token(&mut self) -> Result<Secret, Error> {
        // Whether a saved token may be sent depends on the cluster that responds.
        if self.connector().config.token_timeline.is_some() && self.timeline().is_none() {
            self.auth_status()?;
        }

        let login = self.config().login().ok_or(RpcError::Auth(AuthError::NoCredentials))?;
        let response = self.call(&login, |reply| match auth(reply)? {
            AuthReply::LoggedIn { token, .. } => Some(token),
            _ => None,
        });
        response.map(|response| response.reply)
    }

    /// Adds a user. Without a password, it can log in only with a client certificate.
    pub fn add_user(&mut self, name: &str, password: Option<Secret>) -> Result<Answer<()>, Error> {
        let hash = password.map(|password| self.hash_password(password)).transpose()?;
        self.change_auth(AuthCommand::AddUser { name: name.into(), hash })
    }

    /// Changes a user's password, which ends its logins.
    pub fn set_password(&mut self, name: &str, password: Secret) -> Result<Answer<()>, Error> {
        let hash = self.hash_password(password)?;
        self.change_auth(AuthCommand::SetPassword { name: name.into(), hash })
    }

    /// Makes any change of users or roles, or enables or disables authentication.
    pub fn change_auth(&mut self, change: AuthCommand) -> Result<Answer<()>, Error> {
        self.change_cluster(&ClusterCommand::Auth(change))
    }

    /// Returns the names of all users.
    pub fn users(&mut self) -> Result<Vec<String>, Error> {
        self.ask(AuthCall::Users, names)
    }

    /// Returns the names of all roles.
    pub fn roles(&mut self) -> Result<Vec<String>, Error> {
        self.ask(AuthCall::Roles, names)
    }

    /// Returns the roles of a user. That user may ask too.
    pub fn roles_of(&mut self, user: &str) -> Result<Vec<String>, Error> {
        self.ask(AuthCall::User(user.into()), names)
    }

    /// Returns the permissions of a role. Its users may ask too.
    pub fn permissions_of(&mut self, role: &str) -> Result<Vec<Permission>, Error> {
        self.ask(AuthCall::Role(role.into()), |reply| match auth(reply)? {
            AuthReply::Permissions(permissions) => Some(permissions),
            _ => None,
        })
    }

    /// Has the server hash a password, so that the command in the log contains only the hash.
    pub fn hash_password(&mut self, password: Secret) -> Result<Secret, Error> {
        self.ask(AuthCall::Hash(password), |reply| match auth(reply)? {
            AuthReply::Hash(hash) => Some(hash),
            _ => None,
        })
    }

    fn ask<T>(&mut self, call: AuthCall, unpack: fn(RpcReply) -> Option<T>) -> Result<T, Error> {
        self.call(&Rpc::Auth(Box::new(call)), unpack).map(|response| response.reply)
    }
}

/// Extracts the reply to an [`AuthCall`]. Returns `None` for any other kind of reply.
pub(crate) fn auth(reply: RpcReply) -> Option<AuthReply> {
    let RpcReply::Admin(reply) = reply else { return None };
    if let AdminReply::Auth(reply) = *reply { Some(reply) } else { None }
}

fn names(reply: RpcReply) -> Option<Vec<String>> {
    if let AuthReply::Names(names) = auth(reply)? { Some(names) } else { None }
}
