//! Takes over the users and roles of an etcd, with their passwords.

use std::collections::BTreeMap;

use etcd_file::{Auth, Role, User};
use kv_client::Client;
use kv_client::kv_proto::RpcError;
use kv_client::kv_proto::auth::{AuthCommand, AuthError, Permission, ROOT, Right, Secret};

use crate::escape;
use crate::failure::Failure;
use crate::output;

/// The changes that create the users and roles of another store.
pub(super) struct Users {
    changes: Vec<AuthCommand>,
    is_enabled: bool,
}

impl Users {
    /// Fails, before anything is written, if a user or a role cannot be imported.
    pub(super) fn plan(auth: &Auth) -> Result<Self, Failure> {
        let mut changes = Vec::new();
        let mut add = |kind: &str, name: &str, change: AuthCommand| match change.validate() {
            Ok(()) => {
                changes.push(change);
                Ok(())
            }
            // Old releases of etcd accepted these. They allow nothing.
            Err(AuthError::EmptyRange) => Ok(()),
            Err(why) => Err(Failure::Usage(format!(
                "the {kind} {} cannot be imported: {why}; change it in etcd first",
                escape::abridged(name.as_bytes())
            ))),
        };
        for role in &auth.roles {
            let name = &role.name;
            add("role", name, AuthCommand::AddRole { name: name.clone() })?;
            for permission in permissions(role) {
                add("role", name, AuthCommand::GrantPermission { role: name.clone(), permission })?;
            }
        }
        for User { name, hash, roles } in &auth.users {
            let hash = hash.as_ref().map(Secret::from);
            add("user", name, AuthCommand::AddUser { name: name.clone(), hash })?;
            let exists =
                |role: &&String| *role == ROOT || auth.roles.iter().any(|it| it.name == **role);
            for role in roles.iter().filter(exists).cloned() {
                add("user", name, AuthCommand::GrantRole { user: name.clone(), role })?;
            }
        }
        Ok(Self { changes, is_enabled: auth.is_enabled })
    }

    /// Fails if the cluster cannot have users, or if one of its roles would give them more rights.
    pub(super) fn check(&self, client: &mut Client) -> Result<(), Failure> {
        if self.changes.is_empty() {
            return Ok(());
        }
        for role in client.roles()?.into_iter().filter(|role| role != ROOT) {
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
    pub(super) fn create(&self, client: &mut Client) -> Result<(), Failure> {
        for change in &self.changes {
            let Err(error) = client.change_auth(change.clone()) else { continue };
            match (error.rpc_error(), change) {
                (Some(RpcError::Auth(AuthError::RoleExists)), _) => {}
                // Replacing root's password would end the login of this very command.
                (
                    Some(RpcError::Auth(AuthError::UserExists)),
                    AuthCommand::AddUser { name, .. },
                ) => {
                    let name = escape::abridged(name.as_bytes());
                    output::warn(&format!(
                        "the user {name} exists already, and keeps its password"
                    ));
                }
                _ => return Err(Failure::Write(error)),
            }
        }
        Ok(())
    }

    /// Enables authentication if the other store had. This comes last: the client has no password.
    pub(super) fn enable(&self, client: &mut Client) -> Result<(), Failure> {
        if !self.is_enabled {
            return Ok(());
        }
        let Err(error) = client.change_auth(AuthCommand::Enable) else {
            eprintln!("Authentication is enabled, with etcd's users and passwords.");
            return Ok(());
        };
        let rest = "all keys and users were imported, but the cluster may be open to everyone: run \
                    'kv-cli auth enable'";
        Err(Failure::Partial(Box::new(Failure::Client(error)), rest.into()))
    }
}

/// Returns one permission for each range. etcd may list a range twice, and then allows both rights.
fn permissions(role: &Role) -> impl Iterator<Item = Permission> {
    let mut rights = BTreeMap::new();
    for permission in &role.permissions {
        let right = match permission.kind {
            0 => Right::Read,
            1 => Right::Write,
            2 => Right::ReadWrite,
            _ => continue,
        };
        // An old etcdctl wrote the empty prefix so.
        let is_from_start = permission.key.is_empty() && !permission.range_end.is_empty();
        let key = if is_from_start { b"\0" } else { &*permission.key };
        let known = rights.entry((key, &*permission.range_end)).or_insert(right);
        if *known != right {
            *known = Right::ReadWrite;
        }
    }
    rights.into_iter().map(|((key, range_end), right)| Permission::new(right, key, range_end))
}
