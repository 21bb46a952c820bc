//! Copies the users and roles of an etcd, with their passwords.

use etcd_file::{Auth, Unsupported};
use kv_client::Client;
use kv_client::kv_proto::RpcError;
use kv_client::kv_proto::auth::{AuthCommand, AuthError, ROOT, Secret};

use crate::escape;
use crate::failure::Failure;

/// The changes that create the users and roles of another store.
pub(super) struct Users {
    changes: Vec<AuthCommand>,
    /// Whether the source has authentication enabled.
    is_enabled: bool,
    /// The names and password hashes of the users that the cluster had already.
    existing: Vec<(String, Secret)>,
}

impl Users {
    /// Fails, before anything is written, if a user or a role cannot be imported.
    pub(super) fn plan(auth: &Auth) -> Result<Self, Failure> {
        let changes = auth.commands().map_err(|Unsupported { kind, name, why }| {
            Failure::Usage(format!(
                "the {kind} {} cannot be imported: {why}; change it in etcd first",
                escape::abridged(name.as_bytes())
            ))
        })?;
        Ok(Self { changes, is_enabled: auth.is_enabled, existing: Vec::new() })
    }

    /// Fails if the cluster cannot have users, or if one of its roles would give them more rights.
    pub(super) fn check(&self, client: &mut Client) -> Result<(), Failure> {
        if self.changes.is_empty() {
            return Ok(());
        }

        for role in client.roles()?.into_iter().filter(|role| role != ROOT) {
            // Only a role that exists in both stores can affect the imported users.
            if !self.changes.contains(&AuthCommand::AddRole { name: role.clone() }) {
                continue;
            }

            let grant =
                |permission| AuthCommand::GrantPermission { role: role.clone(), permission };
            let mut grants = client.permissions_of(&role)?.into_iter().map(grant);
            if grants.any(|grant| !self.changes.contains(&grant)) {
                return Err(Failure::Usage(format!(
                    "the role {} exists already, with permissions that it lacks in etcd: delete \
                     it first",
                    escape::abridged(role.as_bytes())
                )));
            }
        }
        Ok(())
    }

    /// Creates the users and roles. Those of an interrupted import may exist already.
    pub(super) fn create(&mut self, client: &mut Client) -> Result<(), Failure> {
        for change in &self.changes {
            let Err(error) = client.change_auth(change.clone()) else { continue };
            match (error.rpc_error(), change) {
                (Some(RpcError::Auth(AuthError::RoleExists)), _) => {}
                // A new password may end the login of this very command, so it comes last.
                (
                    Some(RpcError::Auth(AuthError::UserExists)),
                    AuthCommand::AddUser { name, hash },
                ) => self.existing.extend(hash.clone().map(|hash| (name.clone(), hash))),
                _ => return Err(Failure::Write(error)),
            }
        }
        Ok(())
    }

    /// Puts the source's logins in force, if it had authentication enabled. This must be the last
    /// write, because this client may have none of them.
    pub(super) fn enable(mut self, client: &mut Client) -> Result<(), Failure> {
        if !self.is_enabled {
            return Ok(());
        }

        let Err(error) = self.replace_logins(client) else {
            eprintln!("Authentication is enabled, with etcd's users and passwords.");
            return Ok(());
        };

        let rest = "all keys and users were imported, but the cluster may be open to everyone: run \
                    'kv-cli auth enable', and set the passwords of the users that it had before";
        Err(Failure::Client(error).with_advice(rest))
    }

    fn replace_logins(&mut self, client: &mut Client) -> Result<(), kv_client::Error> {
        let status = client.auth_status()?;
        self.existing.sort_by_key(|(name, _)| status.user.as_ref() == Some(name));

        for (name, hash) in self.existing.drain(..) {
            client.change_auth(AuthCommand::SetPassword { name, hash })?;
        }

        if !status.is_enabled {
            client.change_auth(AuthCommand::Enable)?;
        }
        Ok(())
    }
}
