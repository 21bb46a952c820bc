//! Users, roles and permissions, with etcd's semantics.
//!
//! An [`AuthCommand`] changes them through the log, and an [`AuthCall`] reads them or logs in.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::audit::{AuditPage, AuditQuery};
use crate::caller::Principal;
use crate::certificates::CertificateId;
use crate::ids::LeaseId;
use crate::keyring::{KeyringCall, KeyringCommand, KeyringReply};
use crate::span::{TO_THE_END, prefix_end};

/// The name of the user that must exist while authentication is enabled, and of the role that may
/// do everything.
pub const ROOT: &str = "root";

/// The maximum length of a password. bcrypt would ignore the rest.
pub const MAX_PASSWORD_BYTES: usize = 72;

/// The maximum length of the name of a user or a role.
pub const MAX_NAME_BYTES: usize = 512;

/// A password, a password hash or a token. Its debug output hides it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(String);

impl Secret {
    /// Returns the text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl<T: Into<String>> From<T> for Secret {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// What a permission allows. No variants will be added, and their order is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Right {
    /// Get, compare and watch.
    Read,
    /// Put and delete.
    Write,
    /// Both.
    ReadWrite,
}

/// A right to some keys. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Permission {
    /// What it allows.
    pub right: Right,
    /// The first key. [`Span::parse`](crate::Span::parse) explains how it combines with the end.
    pub key: Vec<u8>,
    /// The end of the range, exclusive. Empty for a single key.
    pub range_end: Vec<u8>,
}

impl Permission {
    /// Creates a permission for the keys that `key` and `range_end` select together.
    pub fn new(right: Right, key: impl Into<Vec<u8>>, range_end: impl Into<Vec<u8>>) -> Self {
        Self { right, key: key.into(), range_end: range_end.into() }
    }

    /// Creates a permission for every key that begins with `prefix`.
    pub fn prefix(right: Right, prefix: &[u8]) -> Self {
        Self::new(right, if prefix.is_empty() { b"\0" } else { prefix }, prefix_end(prefix))
    }
}

/// An operation that otherwise needs the role `root`. The order of the variants is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Privilege {
    /// Take backups, and archive the Raft log. Both have all keys, and the hashes of passwords.
    Backup,
    /// Read the audit log, which names keys, users and addresses.
    Audit,
}

impl Privilege {
    /// All privileges, in the order of their format.
    pub const ALL: [Self; 2] = [Self::Backup, Self::Audit];

    /// Returns the name under which tools show and accept it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Audit => "audit",
        }
    }
}

/// A change of users or roles. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum AuthCommand {
    /// Enables authentication. The user `root` must exist and have the role `root`.
    Enable,
    /// Disables authentication, and invalidates all tokens.
    Disable,
    /// Adds a user with a [bcrypt hash](AuthCall::Hash). Without one, it needs a certificate.
    AddUser { name: String, hash: Option<Secret> },
    /// Deletes a user.
    DeleteUser { name: String },
    /// Changes a password, and invalidates the user's tokens. A user without one cannot get one.
    SetPassword { name: String, hash: Secret },
    /// Gives a role to a user.
    GrantRole { user: String, role: String },
    /// Takes a role from a user.
    RevokeRole { user: String, role: String },
    /// Adds a role without permissions.
    AddRole { name: String },
    /// Deletes a role, and takes it from its users.
    DeleteRole { name: String },
    /// Adds a permission to a role, or replaces the one for the same keys.
    GrantPermission { role: String, permission: Permission },
    /// Removes the permission for exactly these keys from a role.
    RevokePermission { role: String, key: Vec<u8>, range_end: Vec<u8> },
    /// Sets the key that signs tokens, if there is none. Only a node may issue this.
    ProvideTokenKey(Secret),
    /// Sets the password of `root`, even if it had none. Only a node may issue this.
    ResetRoot { hash: Secret },
    /// Changes the certificate authorities or the join tokens.
    Keyring(KeyringCommand),
    /// Gives a privilege to a role.
    GrantPrivilege { role: String, privilege: Privilege },
    /// Takes a privilege from a role.
    RevokePrivilege { role: String, privilege: Privilege },
    /// Changes the sender's own password. [`AuthCall::PreparePassword`] returns this command.
    ChangePassword(PasswordChange),
}

/// A new password for a user who has given its current one. The order of the fields is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordChange {
    /// The name of the user.
    pub name: String,
    /// The generation of the password that was given. A later password is not replaced.
    pub generation: u32,
    /// The bcrypt hash of the new password.
    pub hash: Secret,
    /// Shows that a node has checked the current password, for exactly this change.
    pub signature: Vec<u8>,
}

impl AuthCommand {
    /// Checks everything that does not depend on the existing users and roles.
    ///
    /// # Errors
    ///
    /// If a new name, a hash or a key range is invalid.
    pub fn validate(&self) -> Result<(), AuthError> {
        match self {
            Self::AddUser { name, .. } if name.is_empty() => Err(AuthError::EmptyUserName),
            Self::AddRole { name } if name.is_empty() => Err(AuthError::EmptyRoleName),
            Self::AddUser { name, .. } | Self::AddRole { name } if name.len() > MAX_NAME_BYTES => {
                Err(AuthError::NameTooLong)
            }
            Self::AddUser { hash: Some(hash), .. }
            | Self::SetPassword { hash, .. }
            | Self::ChangePassword(PasswordChange { hash, .. })
            | Self::ResetRoot { hash } => check_hash(hash.expose()),
            Self::GrantPermission { permission: Permission { key, range_end, .. }, .. } => {
                let has_keys = matches!(&**range_end, b"" | TO_THE_END) || key < range_end;
                if has_keys && !key.is_empty() { Ok(()) } else { Err(AuthError::EmptyRange) }
            }
            _ => Ok(()),
        }
    }
}

/// Accepts `$2a$10$` and 53 characters. Above cost 14, one login would take several seconds.
fn check_hash(hash: &str) -> Result<(), AuthError> {
    let parts: Vec<_> = hash.split('$').collect();
    let ["", "2a" | "2b" | "2y", cost, salt_and_hash] = *parts else {
        return Err(AuthError::InvalidHash);
    };

    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/');
    let is_well_formed = salt_and_hash.len() == 53 && salt_and_hash.bytes().all(is_base64);
    let has_allowed_cost = (4..=14).any(|allowed| format!("{allowed:02}") == cost);
    if is_well_formed && has_allowed_cost { Ok(()) } else { Err(AuthError::InvalidHash) }
}

/// A request about users that changes nothing. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthCall {
    /// Asks whether authentication is enabled.
    Status,
    /// Logs in. Later requests on the same native connection run as that user.
    Login(Credentials),
    /// Hashes a password for an [`AuthCommand`], so that it never enters the log.
    Hash(Secret),
    /// Lists the users.
    Users,
    /// Lists the roles of a user.
    User(String),
    /// Lists the roles.
    Roles,
    /// Lists the permissions of a role.
    Role(String),
    /// Searches the audit log of the node.
    Audit(AuditQuery),
    /// Asks about the certificate authorities, or has them sign.
    Keyring(KeyringCall),
    /// Lists the privileges of a role.
    Privileges(String),
    /// Checks the sender's password, and returns the change that replaces it.
    PreparePassword {
        /// The current password.
        current: Secret,
        /// The new one.
        new: Secret,
    },
    /// Lists leases by their owners, in pages. Without the role `root`, only the sender's own.
    OwnedLeases {
        /// [`next`](AuthReply::OwnedLeases) of the previous page.
        after: Option<LeaseId>,
    },
    /// Lists the users who hold the most leases. Without the role `root`, only the sender.
    LeaseHolders,
}

/// A user and the number of its leases. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseHolder {
    /// The name, or `None` if the user was deleted.
    pub user: Option<String>,
    /// The number of its leases.
    pub leases: u64,
    /// The number that it could have now, if the others took no more.
    pub limit: u64,
}

/// What a client logs in with. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credentials {
    /// A user name and a password.
    Password {
        /// The name.
        user: String,
        /// The password.
        password: Secret,
    },
    /// The token from an earlier login.
    Token(Secret),
}

impl Credentials {
    /// Creates credentials from a user name and a password.
    pub fn password(user: impl Into<String>, password: impl Into<Secret>) -> Self {
        Self::Password { user: user.into(), password: password.into() }
    }
}

/// The user that a verified client certificate names.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertifiedUser {
    /// The Common Name.
    pub name: String,
    /// The number that the user must have, if the cluster has issued the certificate itself.
    pub id: Option<u32>,
    /// Which certificate it is, if the cluster has issued it.
    pub certificate: Option<CertificateId>,
}

impl CertifiedUser {
    /// Creates a user without a certificate ID.
    pub fn new(name: impl Into<String>, id: Option<u32>) -> Self {
        Self { name: name.into(), id, certificate: None }
    }
}

/// The reply to an [`AuthCall`]. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AuthReply {
    /// The state of authentication.
    Status {
        /// Whether it is enabled.
        is_enabled: bool,
        /// Starts at 1, and rises with every change except enabling.
        revision: u64,
        /// The name of the calling user, if authentication is enabled and there is one.
        user: Option<String>,
    },
    /// The login succeeded.
    LoggedIn {
        /// The user.
        principal: Principal,
        /// Stands for the user on every node, until it expires.
        token: Secret,
    },
    /// The hash of a password.
    Hash(Secret),
    /// Names of users or roles, in order.
    Names(Vec<String>),
    /// The permissions of a role, in key order.
    Permissions(Vec<Permission>),
    /// A part of the audit log.
    Audit(AuditPage),
    /// The reply of the certificate authorities.
    Keyring(KeyringReply),
    /// The privileges of a role.
    Privileges(Vec<Privilege>),
    /// What [`AuthCommand::ChangePassword`] takes.
    Password(PasswordChange),
    /// A page of leases. Those that were granted without authentication have no owner.
    OwnedLeases {
        /// Each owner with its leases. A deleted user has no name.
        owners: Vec<(Option<String>, Vec<LeaseId>)>,
        /// Where the next page begins, if there is one.
        next: Option<LeaseId>,
    },
    /// The users who hold the most leases, in descending order.
    LeaseHolders(Vec<LeaseHolder>),
}

/// Defines [`AuthError`] with its messages, and the list of all its values.
macro_rules! errors {
    ($($variant:ident => $message:literal,)*) => {
        /// Why a login or a change of users was rejected. The order is the wire format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
        pub enum AuthError {
            $(#[doc = $message] #[error($message)] $variant,)*
        }

        impl AuthError {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),*];
        }
    };
}

errors! {
    NoCredentials => "authentication is required: log in as a user",
    InvalidToken => "the login or the certificate has expired or was revoked: log in again",
    LoginFailed => "authentication failed: wrong user name or password",
    NotEnabled => "authentication is not enabled",
    NoRootUser => "the user root does not exist: add it before you enable authentication",
    RootWithoutRole => "the user root lacks the role root: grant it first",
    RootRequired => "the user root and its role must stay with authentication or --secure",
    UserExists => "a user with this name already exists",
    UserNotFound => "no user has this name",
    RoleExists => "a role with this name already exists",
    RoleNotFound => "no role has this name",
    RoleNotGranted => "the user does not have this role",
    PermissionNotGranted => "the role has no permission for exactly these keys",
    EmptyUserName => "the user name is empty",
    EmptyRoleName => "the role name is empty",
    NameTooLong => "the name is longer than 512 bytes",
    EmptyRange => "the permission covers no keys: its key is empty, or not below its end",
    PasswordTooLong => "the password is longer than 72 bytes",
    InvalidHash => "the password hash is not a bcrypt hash with a cost from 4 to 14",
    TooMany => "users and roles would take more than 512 KiB: delete some, or use prefixes",
    NoAuthority => "this cluster does not issue certificates: that needs 'kv-server --secure'",
    InvalidJoinToken => "the join token is unknown, has expired or was used: create a new one",
    Unconfirmed => "some members have not confirmed the last step: see 'kv-cli cert status'",
    TooManyRevoked => "the authority has revoked 4096 certificates: rotate it",
    PrivilegeNotGranted => "the role does not have this privilege",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bcrypt_hashes_of_a_bearable_cost_are_accepted() {
        let rest = "KE7/iXwB0m5TMcLf1EQtU.wA6UsmX.Eu7zdZTl3SM7vyCnwxqOAUq";
        for front in ["$2a$04$", "$2b$10$", "$2y$14$"] {
            assert_eq!(check_hash(&format!("{front}{rest}")), Ok(()));
        }
        for front in ["$2a$03$", "$2a$15$", "$2a$4$", "$2a$+4$", "$1$10$", "", "$2a$10$x"] {
            assert_eq!(check_hash(&format!("{front}{rest}")), Err(AuthError::InvalidHash));
        }
    }

    #[test]
    fn debug_output_hides_secrets() {
        let call = AuthCall::Login(Credentials::password("ann", "hunter2"));
        assert!(!format!("{call:?}").contains("hunter2"));
    }
}
