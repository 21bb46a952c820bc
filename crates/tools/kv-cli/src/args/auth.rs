//! The commands for users and roles.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use kv_client::kv_proto::auth::Privilege;
use units::whole;

use crate::args::selection::Selection;
use crate::args::since::Since;

/// Arguments of `audit`.
#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Show only the records of this key
    pub(crate) key: Option<OsString>,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Show only the records of this user
    #[arg(long, value_name = "NAME")]
    pub(crate) by: Option<String>,
    /// Show only the records since TIME, such as 7d (ago), 14:05 or 'yesterday 14:05'
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    pub(crate) since: Option<Since>,
    /// Show only the newest N records [default: all]
    #[arg(long, value_name = "N", value_parser = whole(1..=u32::MAX))]
    pub(crate) limit: Option<u32>,
}

/// Subcommands of `auth`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuthAction {
    /// Require every client to log in. Add the user root first
    Enable,
    /// Give every client full access again. Users and roles are kept
    Disable,
    /// Show whether authentication is enabled, and who you are
    Status,
}

/// Subcommands of `user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserAction {
    /// Add a user. The password is read from a prompt or from standard input
    Add {
        /// The name of the user
        name: String,
        /// Give the user this role; may be repeated
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<String>,
        /// Let the user log in only with a client certificate
        #[arg(long, conflicts_with = "new_password_file")]
        no_password: bool,
        /// Accept a colon in the name of a user with a password. It is part of the name
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Delete a user
    #[command(aliases = ["del", "rm"])]
    Delete {
        /// The name of the user
        name: String,
    },
    /// List all users and their roles
    #[command(alias = "ls")]
    List,
    /// List the roles of a user
    Get {
        /// The name of the user
        name: String,
    },
    /// Change a user's password, which ends its logins. Without NAME, change your own
    Passwd {
        /// The name of the user, for root. It needs no current password
        name: Option<String>,
        #[command(flatten)]
        password: NewPassword,
        /// Read your current password from the first line of this file
        #[arg(long, value_name = "FILE", conflicts_with = "name")]
        current_password_file: Option<PathBuf>,
    },
    /// Give a role to a user
    #[command(alias = "grant-role")]
    Grant {
        /// The name of the user
        name: String,
        /// The role; 'root' may do everything
        role: String,
    },
    /// Take a role from a user
    #[command(alias = "revoke-role")]
    Revoke {
        /// The name of the user
        name: String,
        /// The role
        role: String,
    },
}

/// Where a new password comes from.
#[derive(Debug, Args)]
pub(crate) struct NewPassword {
    /// Read the new password from the first line of this file
    #[arg(long, value_name = "FILE")]
    pub(crate) new_password_file: Option<PathBuf>,
}

/// Subcommands of `role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleAction {
    /// Add a role without permissions
    Add {
        /// The name of the role
        name: String,
    },
    /// Delete a role, and take it from its users
    #[command(aliases = ["del", "rm"])]
    Delete {
        /// The name of the role
        name: String,
    },
    /// List all roles
    #[command(alias = "ls")]
    List,
    /// List the permissions and privileges of a role
    Get {
        /// The name of the role
        name: String,
    },
    /// Give a role access to a key or a range of keys
    #[command(alias = "grant-permission")]
    Grant {
        /// The name of the role
        name: String,
        /// The kind of access
        #[arg(value_enum)]
        access: Access,
        #[command(flatten)]
        keys: PermittedKeys,
    },
    /// Remove a permission. Name its keys exactly as they were granted
    #[command(alias = "revoke-permission")]
    Revoke {
        /// The name of the role
        name: String,
        #[command(flatten)]
        keys: PermittedKeys,
    },
    /// Let a role take backups, or read the audit log
    GrantPrivilege {
        /// The name of the role
        name: String,
        /// The privilege
        #[arg(value_enum)]
        privilege: PrivilegeName,
    },
    /// Take a privilege from a role
    RevokePrivilege {
        /// The name of the role
        name: String,
        /// The privilege
        #[arg(value_enum)]
        privilege: PrivilegeName,
    },
}

/// What a privilege allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PrivilegeName {
    /// Save snapshots and run kv-backup, which read all keys and the hashes of passwords
    Backup,
    /// Read the audit log
    Audit,
}

impl From<PrivilegeName> for Privilege {
    fn from(name: PrivilegeName) -> Self {
        match name {
            PrivilegeName::Backup => Self::Backup,
            PrivilegeName::Audit => Self::Audit,
        }
    }
}

/// The keys of a permission.
#[derive(Debug, Args)]
pub(crate) struct PermittedKeys {
    /// The key
    #[arg(required_unless_present = "all")]
    pub(crate) key: Option<OsString>,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Select every key in the store (omit KEY)
    #[arg(long, conflicts_with_all = ["key", "prefix", "to", "from_key"])]
    all: bool,
}

/// What a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Access {
    Read,
    Write,
    Readwrite,
}
