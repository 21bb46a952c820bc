//! [`Table`]: the replicated users and roles, their commands and their format.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::auth::{
    AuthCommand, AuthError, PasswordChange, Permission, Privilege, ROOT, Right, Secret,
};

use crate::codec::{Cursor, put_bytes, put_number};

/// No password has this hash. A user without any hash could not be given a new password.
const LOCKED_HASH: &str = "locked";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) is_enabled: bool,
    pub(crate) revision: u64,
    pub(crate) changes: u64,
    last_user_id: u32,
    pub(super) users: BTreeMap<String, User>,
    /// The permissions of each role, in the order of their keys and ends.
    pub(super) roles: BTreeMap<String, Vec<Permission>>,
    /// Each role with one of its privileges.
    pub(super) privileges: BTreeSet<(String, Privilege)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) id: u32,
    /// Rises with each new password.
    pub(super) generation: u32,
    pub(super) hash: Option<Secret>,
    pub(super) roles: BTreeSet<String>,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            is_enabled: false,
            revision: 1,
            changes: 0,
            last_user_id: 0,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            privileges: BTreeSet::new(),
        }
    }
}

impl Table {
    /// Returns the table after a command. The token key is not part of it.
    pub(crate) fn after(&self, command: &AuthCommand) -> Result<Self, AuthError> {
        command.validate()?;

        let mut table = self.clone();
        table.change(command)?;
        if table != *self {
            table.changes += 1;
            table.revision += u64::from(*command != AuthCommand::Enable);
        }
        Ok(table)
    }

    pub(super) fn change(&mut self, command: &AuthCommand) -> Result<(), AuthError> {
        use AuthCommand as C;

        match command {
            C::Enable => {
                if !self.users.get(ROOT).ok_or(AuthError::NoRootUser)?.roles.contains(ROOT) {
                    return Err(AuthError::RootWithoutRole);
                }
                self.is_enabled = true;
            }
            C::Disable => self.is_enabled = false,
            C::DeleteUser { name } | C::DeleteRole { name } if self.is_enabled && name == ROOT => {
                return Err(AuthError::RootRequired);
            }
            C::RevokeRole { user, role } if self.is_enabled && user == ROOT && role == ROOT => {
                return Err(AuthError::RootRequired);
            }
            C::AddUser { name, .. } if self.users.contains_key(name) => {
                return Err(AuthError::UserExists);
            }
            C::AddUser { name, hash } => {
                self.last_user_id = self.last_user_id.checked_add(1).ok_or(AuthError::TooMany)?;
                let user = User {
                    id: self.last_user_id,
                    generation: 0,
                    hash: hash.clone(),
                    roles: BTreeSet::new(),
                };
                self.users.insert(name.clone(), user);
            }
            C::DeleteUser { name } => _ = self.users.remove(name).ok_or(AuthError::UserNotFound)?,
            C::SetPassword { name, hash } => {
                let user = self.user(name)?;
                if user.hash.is_some() {
                    user.set_hash(hash);
                }
            }
            C::ResetRoot { hash } => self.user(ROOT)?.set_hash(hash),
            C::GrantRole { user, role } => {
                self.user(user)?.roles.insert(role.clone());
                // The role root works without being added.
                if role != ROOT {
                    self.role(role)?;
                }
            }
            C::RevokeRole { user, role } => {
                self.user(user)?.roles.take(role).ok_or(AuthError::RoleNotGranted)?;
            }
            C::AddRole { name } if self.roles.contains_key(name) => {
                return Err(AuthError::RoleExists);
            }
            C::AddRole { name } => _ = self.roles.insert(name.clone(), Vec::new()),
            C::DeleteRole { name } => {
                self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
                self.privileges.retain(|(role, _)| role != name);
                for user in self.users.values_mut() {
                    user.roles.remove(name);
                }
            }
            C::GrantPermission { role, permission } => {
                let granted = self.role(role)?;
                match find(granted, &permission.key, &permission.range_end) {
                    Ok(place) => granted[place].right = permission.right,
                    Err(place) => granted.insert(place, permission.clone()),
                }
            }
            C::RevokePermission { role, key, range_end } => {
                let granted = self.role(role)?;
                let place = find(granted, key, range_end);
                granted.remove(place.map_err(|_| AuthError::PermissionNotGranted)?);
            }
            C::GrantPrivilege { role, privilege } => {
                self.role(role)?;
                self.privileges.insert((role.clone(), *privilege));
            }
            C::RevokePrivilege { role, privilege } => {
                self.role(role)?;
                let granted = self.privileges.take(&(role.clone(), *privilege));
                granted.ok_or(AuthError::PrivilegeNotGranted)?;
            }
            C::ChangePassword(PasswordChange { name, generation, hash, .. }) => {
                let user = self.user(name)?;
                // Root may have set another password meanwhile, to lock a thief out.
                if user.generation != *generation {
                    return Err(AuthError::LoginFailed);
                }
                user.set_hash(hash);
            }
            C::ProvideTokenKey(_) | C::Keyring(_) => {}
        }
        Ok(())
    }

    /// See [`Snapshot::lock_users`](crate::snapshot::Snapshot::lock_users).
    pub(crate) fn lock(&mut self) -> Result<(), AuthError> {
        if !self.users.contains_key(ROOT) {
            self.change(&AuthCommand::AddUser { name: ROOT.into(), hash: None })?;
        }
        self.change(&AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() })?;

        for user in self.users.values_mut() {
            user.set_hash(&LOCKED_HASH.into());
        }
        self.changes += 1;
        self.change(&AuthCommand::Enable)
    }

    pub(super) fn privileges_of(&self, role: &str) -> impl Iterator<Item = Privilege> {
        let is_granted = |it: &Privilege| self.privileges.contains(&(role.to_owned(), *it));
        Privilege::ALL.into_iter().filter(is_granted)
    }

    pub(super) fn user(&mut self, name: &str) -> Result<&mut User, AuthError> {
        self.users.get_mut(name).ok_or(AuthError::UserNotFound)
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<Permission>, AuthError> {
        self.roles.get_mut(name).ok_or(AuthError::RoleNotFound)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let out = &mut vec![u8::from(self.is_enabled)];
        for number in [self.revision, self.changes, self.last_user_id.into()] {
            put_number(number, out);
        }

        put_number(self.users.len() as u64, out);
        for (name, User { id, generation, hash, roles }) in &self.users {
            put_bytes(name.as_bytes(), out);
            put_number((*id).into(), out);
            put_number((*generation).into(), out);
            put_bytes(hash.as_ref().map_or("", Secret::expose).as_bytes(), out);
            put_number(roles.len() as u64, out);
            for role in roles {
                put_bytes(role.as_bytes(), out);
            }
        }

        put_number(self.roles.len() as u64, out);
        for (name, permissions) in &self.roles {
            put_bytes(name.as_bytes(), out);
            put_number(permissions.len() as u64, out);
            for Permission { right, key, range_end, .. } in permissions {
                out.push(*right as u8);
                put_bytes(key, out);
                put_bytes(range_end, out);
            }
        }

        // Without privileges, the table has the format and the digest of feature level 9.
        for (role, privilege) in &self.privileges {
            put_bytes(role.as_bytes(), out);
            out.push(*privilege as u8);
        }
        std::mem::take(out)
    }

    /// Decodes the table. A cluster that never had a user or a role has no bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }

        let cursor = &mut Cursor(bytes);
        let user = |cursor: &mut Cursor<'_>| {
            let name = text(cursor)?;
            let id = cursor.number_u32()?;
            let generation = cursor.number_u32()?;
            let hash = Some(text(cursor)?).filter(|hash| !hash.is_empty()).map(Secret::from);
            Some((name, User { id, generation, hash, roles: list(cursor, text)? }))
        };
        let permission = |cursor: &mut Cursor<'_>| {
            let rights = [Right::Read, Right::Write, Right::ReadWrite];
            let right = *rights.get(usize::from(cursor.byte()?))?;
            Some(Permission::new(right, cursor.bytes()?, cursor.bytes()?))
        };

        let mut table = Self {
            is_enabled: cursor.byte()? != 0,
            revision: cursor.number()?,
            changes: cursor.number()?,
            last_user_id: cursor.number_u32()?,
            users: list(cursor, user)?,
            roles: list(cursor, |cursor| Some((text(cursor)?, list(cursor, permission)?)))?,
            privileges: BTreeSet::new(),
        };

        while !cursor.is_empty() {
            let role = text(cursor)?;
            table.privileges.insert((role, *Privilege::ALL.get(usize::from(cursor.byte()?))?));
        }
        Some(table)
    }
}

impl User {
    fn set_hash(&mut self, hash: &Secret) {
        self.hash = Some(hash.clone());
        self.generation = self.generation.wrapping_add(1);
    }
}

fn find(granted: &[Permission], key: &[u8], range_end: &[u8]) -> Result<usize, usize> {
    granted.binary_search_by_key(&(key, range_end), |it| (&it.key, &it.range_end))
}

pub(super) fn text(cursor: &mut Cursor<'_>) -> Option<String> {
    String::from_utf8(cursor.bytes()?.to_vec()).ok()
}

/// Reads a count, and that many items.
pub(super) fn list<T, C: FromIterator<T>>(
    cursor: &mut Cursor<'_>,
    item: impl Fn(&mut Cursor<'_>) -> Option<T>,
) -> Option<C> {
    (0..cursor.number()?).map(|_| item(cursor)).collect()
}
