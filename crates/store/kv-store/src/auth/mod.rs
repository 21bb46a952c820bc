//! [`Auth`]: the users and roles of a cluster, and what each of them may do.
//!
//! `table` is the replicated part, with the commands that change it. `decide` has the one function
//! that permits or denies an operation, on the merged key ranges of `ranges`. `certificates` knows
//! which certificates are revoked.
//!
//! The *keyring* holds the certificate authorities of a secure cluster, with their private keys.

mod certificates;
mod decide;
mod mirrored;
mod ranges;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use kv_proto::auth::{
    AuthCommand, AuthError, CertifiedUser, Permission, Privilege, ROOT, Right, Secret,
};
use kv_proto::keyring::{Authority, Keyring};
use kv_proto::{Principal, Proof, RpcError};

pub(crate) use self::certificates::Certificates;
pub use self::decide::Need;
pub(crate) use self::mirrored::MirroredNames;
pub(crate) use self::ranges::Ranges;
pub(crate) use self::table::Table;

/// The stand-in for a token key is this text and the id of the key. Real keys have no space.
pub(crate) const STAND_IN_PREFIX: &str = "redacted ";

/// Returns the number by which log entries name the key that has signed a token.
pub(crate) fn token_key_id(key: &Secret) -> u32 {
    let of_stand_in = key.expose().strip_prefix(STAND_IN_PREFIX).and_then(|id| id.parse().ok());
    of_stand_in.unwrap_or_else(|| crc32c::crc32c(key.expose().as_bytes()))
}

/// The users and roles at one moment. A change creates a new one, so threads share it freely.
#[derive(Debug, Default)]
pub struct Auth {
    table: Table,
    /// Signs tokens. It is in neither the digest nor a backup.
    token_key: Option<Secret>,
    /// Signs certificates. Like the token key, it is in neither the digest nor a backup.
    keyring: Keyring,
    /// Derived from the table, by user ID.
    rights: BTreeMap<u32, Rights>,
    /// The number of users who are [tenants](Rights::is_tenant).
    tenants: usize,
    certificates: Certificates,
    /// Derived from the keys and the certificates, because every request is checked against them.
    token_key_id: Option<u32>,
    authorities: Vec<u32>,
    revoked: BTreeSet<u64>,
}

/// Everything that the roles of one user allow.
#[derive(Debug)]
struct Rights {
    name: String,
    generation: u32,
    is_root: bool,
    /// It is not root, and has a permission for some keys. So it may need leases and watches.
    is_tenant: bool,
    /// Merged on first use, and shared by all users with the same roles. Otherwise, each change
    /// would take time and memory for the product of users and permissions.
    keys: Arc<OnceLock<PermittedKeys>>,
}

#[derive(Debug)]
struct PermittedKeys {
    read: Ranges,
    write: Ranges,
}

impl Auth {
    pub(crate) fn new(
        table: Table,
        token_key: Option<Secret>,
        keyring: Keyring,
        certificates: Certificates,
    ) -> Self {
        let mut keys_by_roles = BTreeMap::new();
        let rights = table.users.iter().map(|(name, user)| {
            let is_root = user.roles.contains(ROOT);
            let mut permissions = user.roles.iter().filter_map(|it| table.roles.get(it)).flatten();
            let rights = Rights {
                name: name.clone(),
                generation: user.generation,
                is_root,
                is_tenant: !is_root && permissions.next().is_some(),
                keys: Arc::clone(keys_by_roles.entry(&user.roles).or_default()),
            };
            (user.id, rights)
        });
        let rights: BTreeMap<_, _> = rights.collect();

        let token_key_id = token_key.as_ref().map(token_key_id);
        let revoked = keyring.authorities.iter().flat_map(|it| &it.revoked);
        Self {
            tenants: rights.values().filter(|it| it.is_tenant).count(),
            rights,
            token_key_id,
            authorities: keyring.authorities.iter().filter_map(Authority::number).collect(),
            revoked: revoked.chain(&certificates.revoked).copied().collect(),
            table,
            token_key,
            keyring,
            certificates,
        }
    }

    /// Returns true if a permission of any role begins under this prefix.
    pub(crate) fn has_permission_under(&self, prefix: &[u8]) -> bool {
        self.table.roles.values().flatten().any(|permission| permission.key.starts_with(prefix))
    }

    pub(crate) fn table(&self) -> &Table {
        &self.table
    }

    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.table.is_enabled
    }

    /// Returns the revision that etcd's API shows. Enabling does not raise it.
    pub fn revision(&self) -> u64 {
        self.table.revision
    }

    /// Returns a number that rises with every change. It is 0 if the cluster never had a user or a
    /// role, and so may have members that do not know them.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.table.changes
    }

    /// Returns the key that signs tokens. After enabling or a restore, the leader provides one.
    pub fn token_key(&self) -> Option<&Secret> {
        self.token_key.as_ref()
    }

    /// Returns the proof of a token that the current key has signed, and that lasts until then.
    pub fn token_proof(&self, ends_at: u64) -> Option<Proof> {
        self.token_key_id.map(|key_id| Proof::Token { key_id, ends_at })
    }

    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Returns the user that a certificate stands for, if it exists. A revoked certificate stands
    /// for its user too, but has no rights.
    pub fn certified(&self, certified: &CertifiedUser) -> Option<Principal> {
        let (user, _) = self.user(&certified.name)?;
        let user = user.with_proof(certified.certificate.map(Proof::Certificate));
        certified.id.is_none_or(|id| user.user_id() == Some(id)).then_some(user)
    }

    pub(crate) fn is_secure(&self) -> bool {
        !self.keyring.authorities.is_empty()
    }

    pub(crate) fn is_root(&self, name: &str) -> bool {
        self.table.users.get(name).is_some_and(|user| user.roles.contains(ROOT))
    }

    /// Returns the name of the user with this ID, if it still exists.
    pub fn name_by_id(&self, id: u32) -> Option<&str> {
        self.rights.get(&id).map(|rights| &*rights.name)
    }

    /// Returns how many leases or watches a user may have, if it has `own`, and `free` are left.
    ///
    /// It leaves a quarter of what the others do not have. Root and a cluster's only tenant may
    /// take all.
    pub fn share(&self, user_id: u32, own: u64, free: u64) -> u64 {
        let available = own.saturating_add(free);
        let leaves_some = self.rights.get(&user_id).is_some_and(|user| {
            self.is_enabled() && !user.is_root && self.tenants > usize::from(user.is_tenant)
        });
        if leaves_some { available - available / 4 } else { available }
    }

    /// Rejects a command that would succeed without the effect that its sender expects, or leave a
    /// secure cluster without the root that it always needs.
    pub fn check_effect(&self, command: &AuthCommand) -> Result<(), RpcError> {
        let removes_root = match command {
            AuthCommand::DeleteUser { name } => name == ROOT && self.is_root(name),
            AuthCommand::DeleteRole { name } => name == ROOT,
            AuthCommand::RevokeRole { user, role } => user == ROOT && role == ROOT,
            _ => false,
        };

        match command {
            _ if removes_root && self.is_secure() => Err(AuthError::RootRequired.into()),
            AuthCommand::SetPassword { name, .. } if matches!(self.user(name), Some((_, None))) => {
                Err(RpcError::invalid(
                    "this user was added without a password, and cannot get one: delete it and \
                     add it again or, for root, run 'kv-server reset-root-password'",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Returns a user, and the hash of its password if it has one.
    pub fn user(&self, name: &str) -> Option<(Principal, Option<&Secret>)> {
        let user = self.table.users.get(name)?;
        Some((Principal::User { id: user.id, generation: user.generation }, user.hash.as_ref()))
    }

    /// Returns the name of a user whose login is still valid.
    pub fn name_of(&self, principal: Principal) -> Option<&str> {
        self.rights_of(principal).map(|rights| &*rights.name)
    }

    /// Returns the keys that the permissions of a user let it read.
    pub(crate) fn readable(&self, principal: Principal) -> Option<&Ranges> {
        self.rights_of(principal).map(|rights| &self.permitted_keys(rights).read)
    }

    fn permitted_keys<'a>(&self, rights: &'a Rights) -> &'a PermittedKeys {
        rights.keys.get_or_init(|| {
            let roles = self.table.users.get(&rights.name).into_iter().flat_map(|it| &it.roles);
            let permissions = roles.filter_map(|role| self.table.roles.get(role)).flatten();
            let except = |right| permissions.clone().filter(|it| it.right != right).collect();
            PermittedKeys { read: except(Right::Write), write: except(Right::Read) }
        })
    }

    /// Returns the rights of a user, unless its credentials are no longer valid.
    fn rights_of(&self, principal: Principal) -> Option<&Rights> {
        let (Principal::User { id, generation } | Principal::Proven { id, generation, .. }) =
            principal
        else {
            return None;
        };

        let is_valid = |rights: &&Rights| match principal.proof() {
            // A certificate stays valid when the password changes.
            Some(Proof::Certificate(it)) => self.has_authority(it) && !self.is_revoked(id, it),
            Some(Proof::Token { key_id, .. }) if Some(key_id) != self.token_key_id => false,
            _ => rights.generation == generation,
        };
        self.rights.get(&id).filter(is_valid)
    }

    /// Returns the names of all users, in order.
    pub fn users(&self) -> Vec<String> {
        self.table.users.keys().cloned().collect()
    }

    /// Returns the names of all roles, in order.
    pub fn roles(&self) -> Vec<String> {
        self.table.roles.keys().cloned().collect()
    }

    /// Returns the roles of a user, in order.
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, AuthError> {
        let user = self.table.users.get(user).ok_or(AuthError::UserNotFound)?;
        Ok(user.roles.iter().cloned().collect())
    }

    /// Returns the privileges of a role. The role `root` has all.
    pub fn privileges_of(&self, role: &str) -> Result<Vec<Privilege>, AuthError> {
        self.table.roles.get(role).ok_or(AuthError::RoleNotFound)?;
        let granted = || self.table.privileges_of(role).collect();
        Ok(if role == ROOT { Privilege::ALL.into() } else { granted() })
    }

    /// Returns the permissions of a role, in key order.
    pub fn permissions_of(&self, role: &str) -> Result<Vec<Permission>, AuthError> {
        let granted = self.table.roles.get(role).ok_or(AuthError::RoleNotFound)?;
        let everything = || vec![Permission::new(Right::ReadWrite, *b"", *b"\0")];
        Ok(if role == ROOT { everything() } else { granted.clone() })
    }
}

/// The latest [`Auth`], for other threads. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedAuth(Arc<RwLock<Arc<Auth>>>);

impl SharedAuth {
    pub fn get(&self) -> Arc<Auth> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn set(&self, auth: Arc<Auth>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = auth;
    }
}
