//! Turns etcd's users and roles into the commands that create them in Quorate.

use std::collections::BTreeMap;

use kv_proto::auth::{AuthCommand, AuthError, Permission, ROOT, Right, Secret};

use crate::auth::{Auth, Role, User};

/// A user or a role that Quorate would reject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported {
    /// "user" or "role".
    pub kind: &'static str,
    pub name: String,
    pub why: AuthError,
}

impl Auth {
    /// Returns the commands that create the users and roles. None of them enables authentication.
    ///
    /// # Errors
    ///
    /// The first user or role that is beyond a limit.
    pub fn commands(&self) -> Result<Vec<AuthCommand>, Unsupported> {
        let mut commands = Vec::new();
        let mut add = |kind, name: &str, command: AuthCommand| match command.validate() {
            Ok(()) => {
                commands.push(command);
                Ok(())
            }
            // Old releases of etcd accepted permissions for empty ranges, which allow nothing.
            Err(AuthError::EmptyRange) => Ok(()),
            Err(why) => Err(Unsupported { kind, name: name.to_owned(), why }),
        };

        for role in &self.roles {
            let name = &role.name;
            add("role", name, AuthCommand::AddRole { name: name.clone() })?;
            for permission in permissions(role) {
                add("role", name, AuthCommand::GrantPermission { role: name.clone(), permission })?;
            }
        }

        for User { name, hash, roles } in &self.users {
            let hash = hash.as_ref().map(Secret::from);
            add("user", name, AuthCommand::AddUser { name: name.clone(), hash })?;

            let exists =
                |role: &&String| *role == ROOT || self.roles.iter().any(|it| it.name == **role);
            for role in roles.iter().filter(exists).cloned() {
                add("user", name, AuthCommand::GrantRole { user: name.clone(), role })?;
            }
        }

        Ok(commands)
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

        // An old etcdctl wrote the empty prefix with an empty first key.
        let is_from_start = permission.key.is_empty() && !permission.range_end.is_empty();
        let key = if is_from_start { b"\0" } else { &*permission.key };

        let known = rights.entry((key, &*permission.range_end)).or_insert(right);
        if *known != right {
            *known = Right::ReadWrite;
        }
    }

    rights.into_iter().map(|((key, range_end), right)| Permission::new(right, key, range_end))
}
