//! Merges the users and roles of a standby's source with the standby's own.
//!
//! A standby may need users that its source lacks, for its backup or its console. So the merge
//! replaces only the names that the source has, or had at the last merge.

use std::collections::BTreeSet;

use kv_proto::auth::{AuthCommand, AuthError, ROOT};
use kv_proto::standby::SourceAuth;

use super::table::{Table, User, list, text};
use crate::codec::{Cursor, put_bytes, put_number};

/// The users and roles that the source had at the last merge.
#[derive(Debug, Default)]
pub(crate) struct MirroredNames {
    users: BTreeSet<String>,
    roles: BTreeSet<String>,
}

impl MirroredNames {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for names in [&self.users, &self.roles] {
            put_number(names.len() as u64, &mut out);
            for name in names {
                put_bytes(name.as_bytes(), &mut out);
            }
        }
        out
    }

    /// Only a log entry writes this table, so `bytes` are valid or empty.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let mut cursor = Cursor(bytes);
        let users = list(&mut cursor, text).unwrap_or_default();
        let roles = list(&mut cursor, text).unwrap_or_default();
        Self { users, roles }
    }
}

impl Table {
    /// Returns this table with the users and roles that `commands` create, and updates `names`.
    pub(crate) fn mirroring(
        &self,
        commands: &[AuthCommand],
        version: SourceAuth,
        names: &mut MirroredNames,
    ) -> Result<Self, AuthError> {
        let mut source = Self::default();
        for command in commands {
            command.validate()?;
            source.change(command)?;
        }

        let mut table = self.clone();
        table.remove_missing(names, &source);
        names.users = source.users.keys().cloned().collect();
        names.roles = source.roles.keys().cloned().collect();

        table.roles.extend(source.roles);
        for (name, user) in source.users {
            table.replace_user(&name, user)?;
        }
        if version.is_enabled {
            table.change(&AuthCommand::Enable)?;
        }

        if table != *self {
            table.changes += 1;
            table.revision = table.revision.saturating_add(1).max(version.revision);
        }
        Ok(table)
    }

    /// Removes what the source has deleted. Root stays, because the standby may depend on it.
    fn remove_missing(&mut self, known: &MirroredNames, source: &Self) {
        let keeps_user = |name: &String| {
            name == ROOT || !known.users.contains(name) || source.users.contains_key(name)
        };
        let keeps_role = |name: &String| {
            name == ROOT || !known.roles.contains(name) || source.roles.contains_key(name)
        };

        self.users.retain(|name, _| keeps_user(name));
        self.roles.retain(|name, _| keeps_role(name));
        for user in self.users.values_mut() {
            user.roles.retain(keeps_role);
        }
    }

    /// An existing user keeps its ID, so its certificates and watches stay valid.
    fn replace_user(&mut self, name: &str, mut source: User) -> Result<(), AuthError> {
        if !self.users.contains_key(name) {
            self.change(&AuthCommand::AddUser { name: name.into(), hash: None })?;
        }
        let user = self.user(name)?;

        // The operator must not lose the only way to administer the standby.
        if name == ROOT {
            source.roles.extend(user.roles.take(ROOT));
            source.hash = source.hash.or_else(|| user.hash.clone());
        }

        user.roles = source.roles;
        if user.hash != source.hash {
            user.hash = source.hash;
            user.generation = user.generation.wrapping_add(1);
        }
        Ok(())
    }
}
