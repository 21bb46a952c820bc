//! The one function that permits or denies an operation.
//!
//! It runs on the state that answers a read, and again on every replica when a write is applied.
//! The node that receives a write runs it too, so that most denied writes never enter the log.
//! Whatever this code does not know is denied.

use std::cell::RefCell;
use std::collections::BTreeSet;

use kv_proto::audit::AuditFilter;
use kv_proto::auth::{AuthCall, AuthCommand, AuthError, Privilege, ROOT};
use kv_proto::keyring::{KeyringCall, KeyringCommand};
use kv_proto::{
    ClusterCommand, Command, Delete, LeaseChange, LeaseCommand, LeaseId, LeaseQuery, LogCommand,
    Operation, Principal, Put, RpcError, Setting, SettingsChange, Span, Transaction, Write,
};

use super::ranges::Ranges;
use super::{Auth, PermittedKeys};
use crate::store::Store;

/// What a principal needs permission for.
#[derive(Clone, Copy, Debug)]
pub enum Need<'a> {
    AnyUser,
    Root,
    Privilege(Privilege),
    /// Read or watch the keys that a key and a range end select.
    Read(&'a [u8], &'a [u8]),
    Write(&'a Write<'a>),
    Command(&'a LogCommand<'a>),
    Lease(&'a LeaseQuery),
    /// Log in, or read users and roles.
    Auth(&'a AuthCall),
}

/// Every key. No key is below a single zero byte.
const ALL_KEYS: Span<'static> = Span::From(b"\0");

impl Auth {
    /// Decides as [`Store::authorize`] does, as if there were no leases. So an operation that
    /// passes here may still be denied there, but not the reverse.
    ///
    /// # Errors
    ///
    /// See [`Store::authorize`].
    #[inline]
    pub fn authorize(&self, principal: Principal, need: Need<'_>) -> Result<(), RpcError> {
        if self.is_enabled() {
            self.decide(principal, need, None)
        } else {
            self.decide_while_disabled(principal, need)
        }
    }

    /// Without authentication, anyone may do anything but obtain the keys of a secure cluster, or
    /// become root, who can. Both would outlast the time without authentication.
    #[inline]
    fn decide_while_disabled(&self, principal: Principal, need: Need<'_>) -> Result<(), RpcError> {
        let is_reserved = match need {
            Need::Auth(AuthCall::Keyring(call)) => {
                !matches!(call, KeyringCall::Status | KeyringCall::List)
            }
            Need::Command(LogCommand::Cluster(command)) => match command {
                ClusterCommand::Auth(command) => self.concerns_root(command),
                // A mirror sets root's password.
                ClusterCommand::Standby(_) => true,
                ClusterCommand::Members(_)
                | ClusterCommand::Settings(_)
                | ClusterCommand::Alarm(_)
                | ClusterCommand::Quota(_)
                | ClusterCommand::PrefixStates(_)
                | ClusterCommand::RaiseFeatureLevel(_)
                | ClusterCommand::BeginTimeline { .. }
                | ClusterCommand::NameTimeline { .. }
                | ClusterCommand::Tick { .. }
                | ClusterCommand::FreezeLeases
                | ClusterCommand::ThawLeases
                | ClusterCommand::Describe(..)
                | ClusterCommand::LimitMemory { .. } => false,
            },
            Need::Command(
                LogCommand::Write(_) | LogCommand::Identified(..) | LogCommand::Outcome(_),
            )
            | Need::Auth(
                AuthCall::Status
                | AuthCall::Login(_)
                | AuthCall::Hash(_)
                | AuthCall::User(_)
                | AuthCall::Users
                | AuthCall::Role(_)
                | AuthCall::Roles
                | AuthCall::Privileges(_)
                | AuthCall::PreparePassword { .. }
                | AuthCall::OwnedLeases { .. }
                | AuthCall::LeaseHolders
                | AuthCall::Audit(_),
            )
            | Need::AnyUser
            | Need::Root
            | Need::Privilege(_)
            | Need::Read(..)
            | Need::Write(_)
            | Need::Lease(_) => false,
        };
        if !is_reserved || !self.is_secure() {
            return Ok(());
        }

        // The error must not ask for a login: nobody can log in without authentication.
        self.decide(principal, need, None).map_err(|_| RpcError::NotPermitted)
    }

    fn concerns_root(&self, command: &AuthCommand) -> bool {
        match command {
            AuthCommand::SetPassword { name, .. } | AuthCommand::DeleteUser { name } => {
                name == ROOT || self.is_root(name)
            }
            AuthCommand::GrantRole { role, .. }
            | AuthCommand::RevokeRole { role, .. }
            | AuthCommand::DeleteRole { name: role } => role == ROOT,
            AuthCommand::AddUser { name, .. } => name == ROOT,
            AuthCommand::ProvideTokenKey(_)
            | AuthCommand::ResetRoot { .. }
            | AuthCommand::ChangePassword(_)
            | AuthCommand::Keyring(_) => true,
            AuthCommand::Enable
            | AuthCommand::Disable
            | AuthCommand::AddRole { .. }
            | AuthCommand::GrantPermission { .. }
            | AuthCommand::RevokePermission { .. }
            | AuthCommand::GrantPrivilege { .. }
            | AuthCommand::RevokePrivilege { .. } => false,
        }
    }

    #[inline(never)]
    fn decide(
        &self,
        principal: Principal,
        need: Need<'_>,
        store: Option<&Store>,
    ) -> Result<(), RpcError> {
        let (id, rights) = match principal {
            _ if is_open_to_all(need) => return Ok(()),
            Principal::Node => return Ok(()),
            Principal::Anonymous => return Err(AuthError::NoCredentials.into()),
            Principal::Invalid => return Err(AuthError::InvalidToken.into()),
            Principal::User { id, .. } | Principal::Proven { id, .. } => {
                (id, self.rights_of(principal).ok_or(AuthError::InvalidToken)?)
            }
        };

        let is_permitted = if rights.is_root {
            !is_for_nodes(need)
        } else {
            let check = PermissionCheck {
                auth: self,
                id,
                name: &rights.name,
                serial: principal.certificate().map(|it| it.serial),
                rights: self.permitted_keys(rights),
                store,
                writable_leases: RefCell::default(),
            };
            check.permits(need)
        };
        if is_permitted { Ok(()) } else { Err(RpcError::NotPermitted) }
    }
}

impl Store {
    /// Decides whether `principal` may do something now.
    ///
    /// # Errors
    ///
    /// [`RpcError::NotPermitted`], or [`RpcError::Auth`] if the principal is not a valid user.
    #[inline]
    pub fn authorize(&self, principal: Principal, need: Need<'_>) -> Result<(), RpcError> {
        if self.replicated.auth.is_enabled() {
            self.replicated.auth.decide(principal, need, Some(self))
        } else {
            self.replicated.auth.decide_while_disabled(principal, need)
        }
    }
}

fn is_open_to_all(need: Need<'_>) -> bool {
    matches!(
        need,
        Need::Auth(AuthCall::Status | AuthCall::Login(_))
            // These carry no principal: no request can contain them, only a leader proposes them.
            | Need::Command(LogCommand::Cluster(
                ClusterCommand::Tick { .. }
                    | ClusterCommand::FreezeLeases
                    | ClusterCommand::ThawLeases
                    | ClusterCommand::PrefixStates(_)
                    | ClusterCommand::RaiseFeatureLevel(_)
                    | ClusterCommand::BeginTimeline { .. }
                    | ClusterCommand::NameTimeline { .. }
            ))
    )
}

/// Returns whether even root is denied. For example, a user who could choose the token key would
/// stay root after losing that role.
fn is_for_nodes(need: Need<'_>) -> bool {
    let Need::Command(LogCommand::Cluster(ClusterCommand::Auth(command))) = need else {
        return false;
    };
    match command {
        AuthCommand::Keyring(change) => change.is_for_nodes(),
        AuthCommand::ProvideTokenKey(_) | AuthCommand::ResetRoot { .. } => true,
        AuthCommand::Enable
        | AuthCommand::Disable
        | AuthCommand::AddUser { .. }
        | AuthCommand::DeleteUser { .. }
        | AuthCommand::SetPassword { .. }
        | AuthCommand::GrantRole { .. }
        | AuthCommand::RevokeRole { .. }
        | AuthCommand::AddRole { .. }
        | AuthCommand::DeleteRole { .. }
        | AuthCommand::GrantPermission { .. }
        | AuthCommand::RevokePermission { .. }
        | AuthCommand::GrantPrivilege { .. }
        | AuthCommand::RevokePrivilege { .. }
        | AuthCommand::ChangePassword(_) => false,
    }
}

/// Decides for a user without the role `root`.
struct PermissionCheck<'a> {
    auth: &'a Auth,
    id: u32,
    name: &'a str,
    /// The serial number of the certificate with which the user has connected, unless it logged in.
    serial: Option<u64>,
    rights: &'a PermittedKeys,
    /// The store with the leases. Without it, every check of a lease passes.
    store: Option<&'a Store>,
    /// The leases that have passed. One request may name the same lease thousands of times.
    writable_leases: RefCell<BTreeSet<LeaseId>>,
}

impl PermissionCheck<'_> {
    fn permits(&self, need: Need<'_>) -> bool {
        let name = self.name;
        let read = &self.rights.read;
        match need {
            Need::AnyUser
            | Need::Command(LogCommand::Outcome(_))
            | Need::Lease(LeaseQuery::TimeToLive { keys: false, .. })
            | Need::Auth(
                AuthCall::Status
                | AuthCall::Login(_)
                | AuthCall::PreparePassword { .. }
                | AuthCall::OwnedLeases { .. }
                | AuthCall::LeaseHolders,
            ) => true,
            Need::Privilege(privilege) => self.has(privilege),
            Need::Command(LogCommand::Cluster(ClusterCommand::Settings(change))) => {
                self.has(Privilege::Backup) && self.only_announces_backup(change)
            }
            Need::Auth(AuthCall::Keyring(KeyringCall::Renew)) => self.serial.is_some(),
            Need::Command(LogCommand::Cluster(ClusterCommand::Auth(AuthCommand::Keyring(
                KeyringCommand::Extend { serial, .. },
            )))) => self.serial == Some(*serial),
            // Admission has verified the signature, with a key that a replayed log does not have.
            Need::Command(LogCommand::Cluster(ClusterCommand::Auth(
                AuthCommand::ChangePassword(change),
            ))) => change.name == name,
            Need::Read(key, range_end) => covers(read, key, range_end),
            Need::Write(write)
            | Need::Command(LogCommand::Write(write) | LogCommand::Identified(_, write)) => {
                self.write(write)
            }
            Need::Lease(LeaseQuery::TimeToLive { id, .. }) => self.covers_keys_of(read, *id),
            Need::Lease(LeaseQuery::List { .. } | LeaseQuery::Expiries { .. }) => {
                let mut leases = self.store.into_iter().flat_map(|it| it.leased_keys.leases());
                read.cover(ALL_KEYS) || leases.all(|lease| self.covers_keys_of(read, lease))
            }
            Need::Auth(AuthCall::User(user)) => user == name,
            Need::Auth(AuthCall::Role(role) | AuthCall::Privileges(role)) => {
                self.roles().any(|own| own == role)
            }
            Need::Auth(AuthCall::Audit(query)) => match &query.filter {
                AuditFilter::Writers { key, .. } => covers(read, key, b""),
                AuditFilter::Records { .. } | AuditFilter::Revisions(_) => {
                    self.has(Privilege::Audit)
                }
            },
            Need::Root
            | Need::Command(_)
            | Need::Lease(_)
            | Need::Auth(
                AuthCall::Hash(_) | AuthCall::Users | AuthCall::Roles | AuthCall::Keyring(_),
            ) => false,
        }
    }

    fn roles(&self) -> impl Iterator<Item = &String> {
        self.auth.table.users.get(self.name).into_iter().flat_map(|user| &user.roles)
    }

    fn has(&self, privilege: Privilege) -> bool {
        self.roles().flat_map(|role| self.auth.table.privileges_of(role)).any(|it| it == privilege)
    }

    /// An archiver may make the cluster keep its log, but not overrule root's `backup-max-age`.
    fn only_announces_backup(&self, change: &SettingsChange) -> bool {
        let set = self.store.and_then(|store| store.settings().get(Setting::BackupMaxAge));
        set.is_none() && *change == SettingsChange::expecting_backup()
    }

    fn write(&self, write: &Write<'_>) -> bool {
        match write {
            Write::Command(Command::Put(put)) => self.put(put),
            Write::Command(Command::Delete(delete)) => self.delete(delete),
            Write::Transaction(transaction) => self.transaction(transaction),
            Write::Lease(LeaseCommand::Grant { .. }) => true,
            Write::Lease(LeaseCommand::Renew { ids }) => ids.iter().all(|id| self.controls(*id)),
            Write::Lease(LeaseCommand::Revoke { id }) => self.controls(*id),
            Write::Command(Command::Compact(_)) | Write::Import(_) => false,
        }
    }

    fn put(&self, put: &Put<'_>) -> bool {
        let may_attach = match put.lease {
            // Its granter could no longer renew a lease that has a stranger's key.
            LeaseChange::Attach(lease) => self.is_granter(lease) && self.may_write_keys_of(lease),
            LeaseChange::Detach | LeaseChange::Keep => true,
        };
        may_attach && self.change(put.key, b"", put.prev)
    }

    fn delete(&self, delete: &Delete<'_>) -> bool {
        self.change(delete.key, delete.range_end, delete.prev)
    }

    fn change(&self, key: &[u8], range_end: &[u8], returns_previous: bool) -> bool {
        covers(&self.rights.write, key, range_end)
            && (!returns_previous || covers(&self.rights.read, key, range_end))
    }

    /// Both branches count, so that a denial does not reveal the result of a comparison.
    fn transaction(&self, transaction: &Transaction<'_>) -> bool {
        let read = &self.rights.read;
        let mut operations = transaction.then.iter().chain(&transaction.otherwise);
        transaction.compare.iter().all(|compare| covers(read, compare.key, compare.range_end))
            && operations.all(|operation| match operation {
                Operation::Put(put) => self.put(put),
                Operation::Delete(delete) => self.delete(delete),
                Operation::Range(query) => covers(read, &query.range.key, &query.range.range_end),
                Operation::Transaction(nested) => self.transaction(nested),
                _ => false,
            })
    }

    /// Returns whether the user may renew and revoke a lease.
    fn controls(&self, lease: LeaseId) -> bool {
        let has_keys = self.store.is_some_and(|it| it.keys_of_lease(lease, b"").next().is_some());
        if has_keys { self.may_write_keys_of(lease) } else { self.is_granter(lease) }
    }

    /// Returns true if the lease belongs to this user. A lease that was granted without
    /// authentication belongs to everyone.
    fn is_granter(&self, lease: LeaseId) -> bool {
        self.store
            .and_then(|store| store.replicated.timed.granters.get(&lease))
            .is_none_or(|id| *id == self.id)
    }

    fn may_write_keys_of(&self, lease: LeaseId) -> bool {
        let mut writable = self.writable_leases.borrow_mut();
        let may_write = writable.contains(&lease) || self.covers_keys_of(&self.rights.write, lease);
        if may_write {
            writable.insert(lease);
        }
        may_write
    }

    fn covers_keys_of(&self, ranges: &Ranges, lease: LeaseId) -> bool {
        let Some(store) = self.store else { return true };
        let Some((first, last)) = store.leased_keys.ends(lease) else { return true };

        // Most leases lie within one permission, however many keys they have.
        ranges.cover(Span::Between(first, last)) && ranges.cover(Span::One(last))
            || ranges.cover_all(|start| store.first_key_of_lease(lease, start))
    }
}

fn covers(ranges: &Ranges, key: &[u8], range_end: &[u8]) -> bool {
    Span::parse(key, range_end).is_ok_and(|span| ranges.cover(span))
}
