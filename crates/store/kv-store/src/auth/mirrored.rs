//! Merges the users and roles of a standby's source with the standby's own.
//!
//! A standby may need users that its source lacks, for its backup or its console. So the merge
//! replaces only the names that the source has, or had at the last merge.
//!
//! Anyone can change the users of a source without authentication. Such a source has no say over
//! who is root, or has a privilege, in a standby that has authentication or a CA.

use std::collections::BTreeSet;

use kv_proto::auth::{AuthCommand, AuthError, ROOT};
use kv_proto::standby::SourceAuth;

use super::Auth;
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

impl Auth {
    /// Returns the table with the users and roles that `commands` create, and updates `names`.
    pub(crate) fn mirroring(
        &self,
        commands: &[AuthCommand],
        version: SourceAuth,
        names: &mut MirroredNames,
    ) -> Result<Table, AuthError> {
        let mut source = Table::default();
        for command in commands {
            command.validate()?;
            source.change(command)?;
        }

        if !version.is_enabled && (self.is_enabled() || self.is_secure()) {
            self.keep_administrators(&mut source, names);
        }

        let mut table = self.table().clone();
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

        if table != *self.table() {
            table.changes += 1;
            table.revision = table.revision.saturating_add(1).max(version.revision);
        }
        Ok(table)
    }

    /// Edits `source`, so that the merge neither adds, changes nor removes a user who is root or
    /// has a privilege.
    fn keep_administrators(&self, source: &mut Table, known: &MirroredNames) {
        let table = self.table();
        let administers =
            |role: &String| role == ROOT || table.privileges_of(role).next().is_some();
        let is_administrator = |name: &String| {
            table.users.get(name).is_some_and(|it| it.roles.iter().any(administers))
        };

        source.users.retain(|name, _| !is_administrator(name));
        for user in source.users.values_mut() {
            user.roles.retain(|role| !administers(role));
        }

        for (name, user) in &table.users {
            if known.users.contains(name) && is_administrator(name) {
                source.users.insert(name.clone(), user.clone());
            }
        }
    }
}

impl Table {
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
        self.privileges.retain(|(role, _)| keeps_role(role));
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
