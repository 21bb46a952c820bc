//! The table of the entries of a data directory.
//!
//! The libraries define the names of their own files, and the table refers to those definitions.
//! An entry that is not in the table belongs to the operator, and is never moved or removed.

use kv_store::damaged::KEPT_PREFIX;
use raft_driver::lifecycle::{
    FORMER_MEMBERS, IDENTITY, JOINED, RECOVERED_FROM, REJOINING, SUPERSEDED, SUPERSEDED_BY,
};
use raft_net_tcp::{ADDRESSES_FILE, PEERS_FILE};
use raft_storage::{LOCK_FILE, META_FILE, RESERVE_FILE};

use self::Pattern::{Exact, Matching, Numbered};

pub const AUDIT: &str = "audit";
pub const CHANGE_TIMES: &str = "change-times";
pub const FLAGS: &str = "flags";
pub const FORCE_NEW_CLUSTER: &str = "force-new-cluster";
pub const INCOMPLETE: &str = "incomplete";
pub const LOCAL_ONLY: &str = "local-only";
pub const PEER_URLS: &str = "peer-urls";
pub const REJOINED: &str = "rejoined";
pub const RESET_AUTHORITY: &str = "reset-authority";
pub const RESET_ROOT_PASSWORD: &str = "reset-root-password";
pub const RESTORED_ALONE: &str = "restored-alone";
pub const REVISION_BUMP: &str = "revision-bump";
pub const REVISION_TIME: &str = "revision-time";

/// The directory of the keyring and the certificates of a secure node.
pub const TLS: &str = "tls";
/// The keyring, within [`TLS`].
pub const KEYRING: &str = "keyring";
/// The directory of root's credentials.
pub const CREDENTIALS: &str = "credentials";
/// The directory of the self-signed certificate for etcd's `--auto-tls`.
pub const FIXTURES: &str = "fixtures";

/// The directory of etcd's files, or of their placeholders.
pub const MEMBER: &str = "member";
/// The record of what the node has left in [`MEMBER`].
pub const ETCD_INDEX: &str = "etcd-index";

/// The stage of a restore.
pub const RESTORING: &str = "restoring";
/// The stage of a takeover.
pub const CONVERTING: &str = "converting";
/// The stage of a recovery until the new node is complete.
pub const RECOVERING_PARTIAL: &str = "recovering.partial";
/// The same stage while the old files move out.
pub const RECOVERING: &str = "recovering";
/// The same stage while the new files move in.
pub const RECOVERED: &str = "recovered";

/// The old files after a recovery.
pub const BEFORE_RECOVERY: &str = "before-recovery";
/// The files of a node whose [`MEMBER`] was removed or replaced.
pub(crate) const BEFORE_RESTORE: &str = "before-restore";
pub(crate) const BEFORE_RESTORE_PARTIAL: &str = "before-restore.partial";
/// A copy of the files of a suspended node.
pub(crate) const BEFORE_REJOIN: &str = "before-rejoin";
pub(crate) const BEFORE_REJOIN_PARTIAL: &str = "before-rejoin.partial";
/// etcd's files after a takeover. They stay within [`MEMBER`], which may be a mount point.
pub const BEFORE_TAKEOVER: &str = "before-takeover";

/// How the procedures treat an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The Raft log or the state. It moves aside with its node.
    Data,
    /// Another entry that moves aside with its node.
    Record,
    /// A record that a node without data may write. It does not prevent a restore.
    Note,
    /// An entry that stays, unless a procedure moves it by name.
    Stationary,
}

enum Pattern {
    /// This name, or its temporary file.
    Exact(&'static str),
    /// This name, a hyphen and a number.
    Numbered(&'static str),
    Matching(fn(&str) -> bool),
}

const TABLE: &[(Pattern, Role)] = &[
    // raft-storage
    (Exact(META_FILE), Role::Data),
    (Exact(RESERVE_FILE), Role::Data),
    (Matching(is_log_file), Role::Data),
    (Exact(LOCK_FILE), Role::Stationary),
    // kv-store
    (Matching(kv_store::is_state_file), Role::Data),
    (Matching(|name| name.starts_with(KEPT_PREFIX)), Role::Stationary),
    // raft-net-tcp
    (Exact(ADDRESSES_FILE), Role::Record),
    (Exact(PEERS_FILE), Role::Record),
    // raft-driver
    (Exact(IDENTITY), Role::Note),
    (Exact(JOINED), Role::Record),
    (Exact(REJOINING), Role::Record),
    (Exact(SUPERSEDED), Role::Record),
    (Exact(FORMER_MEMBERS), Role::Note),
    (Exact(RECOVERED_FROM), Role::Record),
    (Exact(SUPERSEDED_BY), Role::Record),
    // The server's records
    (Exact(AUDIT), Role::Record),
    (Exact(CHANGE_TIMES), Role::Record),
    (Exact(FLAGS), Role::Record),
    (Exact(FORCE_NEW_CLUSTER), Role::Note),
    (Exact(INCOMPLETE), Role::Record),
    (Exact(LOCAL_ONLY), Role::Note),
    (Exact(PEER_URLS), Role::Record),
    (Exact(REJOINED), Role::Record),
    (Exact(RESET_AUTHORITY), Role::Record),
    (Exact(RESET_ROOT_PASSWORD), Role::Record),
    (Exact(RESTORED_ALONE), Role::Record),
    (Exact(REVISION_BUMP), Role::Record),
    (Exact(REVISION_TIME), Role::Record),
    // Certificates
    (Exact(CREDENTIALS), Role::Stationary),
    (Exact(FIXTURES), Role::Stationary),
    (Exact(TLS), Role::Stationary),
    // etcd's layout
    (Exact(ETCD_INDEX), Role::Stationary),
    (Exact(MEMBER), Role::Stationary),
    // Stages
    (Exact(CONVERTING), Role::Record),
    (Exact(RECOVERED), Role::Record),
    (Exact(RECOVERING), Role::Record),
    (Exact(RESTORING), Role::Record),
    (Exact(BEFORE_REJOIN_PARTIAL), Role::Stationary),
    (Exact(BEFORE_RESTORE_PARTIAL), Role::Stationary),
    (Exact(RECOVERING_PARTIAL), Role::Stationary),
    // Nodes that were set aside
    (Numbered(BEFORE_RECOVERY), Role::Stationary),
    (Numbered(BEFORE_REJOIN), Role::Stationary),
    (Numbered(BEFORE_RESTORE), Role::Stationary),
];

/// Returns the role of an entry, or `None` if the server does not create it.
pub fn role(name: &str) -> Option<Role> {
    TABLE.iter().find(|(pattern, _)| pattern.matches(name)).map(|(_, role)| *role)
}

/// Returns true for an entry that moves aside with its node.
pub fn moves_with_node(name: &str) -> bool {
    role(name).is_some_and(|role| role != Role::Stationary)
}

/// Includes the damaged files that a repair has renamed.
fn is_log_file(name: &str) -> bool {
    raft_storage::is_file_of_log(name.split_once(".damaged-").map_or(name, |(stem, _)| stem))
}

impl Pattern {
    fn matches(&self, name: &str) -> bool {
        match self {
            Exact(exact) => name.strip_suffix(".tmp").unwrap_or(name) == *exact,
            Numbered(prefix) => name
                .rsplit_once('-')
                .is_some_and(|(stem, number)| stem == *prefix && number.parse::<u64>().is_ok()),
            Matching(is_match) => is_match(name),
        }
    }
}
