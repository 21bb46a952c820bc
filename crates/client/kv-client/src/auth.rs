//! Users, roles and logins. To act as a user, set [`Config::credentials`](crate::Config).

use std::collections::BTreeMap;

use kv_proto::auth::{
    AuthCall, AuthCommand, AuthError, AuthReply, LeaseHolder, Permission, Privilege, Secret,
};
use kv_proto::{AdminReply, ClusterCommand, LeaseId, Rpc, RpcError, RpcReply};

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

    /// Changes the password of this client's own user, which ends its logins. Any user may.
    pub fn change_password(&mut self, current: Secret, new: Secret) -> Result<Answer<()>, Error> {
        let prepare = AuthCall::PreparePassword { current, new };
        let change = self.ask(prepare, |reply| match auth(reply)? {
            AuthReply::Password(change) => Some(change),
            _ => None,
        })?;
        self.change_auth(AuthCommand::ChangePassword(change))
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

    /// Returns the privileges of a role. Its users may ask too.
    pub fn privileges_of(&mut self, role: &str) -> Result<Vec<Privilege>, Error> {
        self.ask(AuthCall::Privileges(role.into()), |reply| match auth(reply)? {
            AuthReply::Privileges(privileges) => Some(privileges),
            _ => None,
        })
    }

    /// Returns the leases that an existing user has granted, each with the name of that user. Any
    /// other user than root gets its own.
    pub fn lease_owners(&mut self) -> Result<BTreeMap<LeaseId, String>, Error> {
        let mut all = BTreeMap::new();
        let mut after = None;
        loop {
            let (owners, next) =
                self.ask(AuthCall::OwnedLeases { after }, |reply| match auth(reply)? {
                    AuthReply::OwnedLeases { owners, next } => Some((owners, next)),
                    _ => None,
                })?;

            for (owner, leases) in owners {
                all.extend(leases.into_iter().filter_map(|id| Some((id, owner.clone()?))));
            }
            if next.is_none() {
                return Ok(all);
            }
            after = next;
        }
    }

    /// Returns the users who hold the most leases. Any other user than root gets only itself.
    pub fn lease_holders(&mut self) -> Result<Vec<LeaseHolder>, Error> {
        self.ask(AuthCall::LeaseHolders, |reply| match auth(reply)? {
            AuthReply::LeaseHolders(holders) => Some(holders),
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
