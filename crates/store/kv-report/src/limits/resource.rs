//! [`Resource`]: the kinds of rows, each with its name, its notice period and its remedy.

use kv_proto::certificates::{RENEWAL_WARNING_SECONDS, ROTATION_WARNING_SECONDS};
use serde::{Deserialize, Serialize};

const DAY_SECONDS: u64 = 86_400;

/// Something that can run out or expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    /// The memory for keys, leases and history.
    Memory,
    Quota,
    /// The limited prefix that is closest to its size limit. Metrics must not name it.
    PrefixSize,
    /// The same for the limit of keys.
    PrefixKeys,
    /// The children of the quota that applies to the most.
    PrefixChildren,
    Disk,
    Descriptors,
    Connections,
    Watches,
    Leases,
    /// A port's own certificate.
    Certificate,
    /// An operator's CA that a port relies on.
    Ca,
    RevocationList,
    /// The CA of a cluster that issues its own certificates.
    ClusterCa,
    /// The first to expire of the issued certificates that have no successor.
    UserCertificate,
}

impl Resource {
    /// Returns the value of the metrics' label `resource`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Quota => "quota",
            Self::PrefixSize => "prefix_size",
            Self::PrefixKeys => "prefix_keys",
            Self::PrefixChildren => "prefix_children",
            Self::Disk => "disk",
            Self::Descriptors => "descriptors",
            Self::Connections => "connections",
            Self::Watches => "watches",
            Self::Leases => "leases",
            Self::Certificate => "certificate",
            Self::Ca => "ca",
            Self::RevocationList => "revocation_list",
            Self::ClusterCa => "cluster_ca",
            Self::UserCertificate => "user_certificate",
        }
    }

    /// Returns true if all nodes report the same row, apart from their lag.
    pub fn is_cluster_wide(self) -> bool {
        matches!(
            self,
            Self::Memory
                | Self::Quota
                | Self::PrefixSize
                | Self::PrefixKeys
                | Self::PrefixChildren
                | Self::Leases
                | Self::ClusterCa
                | Self::UserCertificate
        )
    }

    /// Returns what an operator should do. It is a metric's label too, so it has no double quotes.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::Memory => "delete keys and compact, or give the smallest voter more memory",
            Self::Quota => "delete keys and compact, or run 'kv-cli config set quota SIZE'",
            Self::PrefixSize | Self::PrefixKeys => {
                "find the prefix with 'kv-cli quota list', and delete keys under it or raise its \
                 limit with 'kv-cli quota set'"
            }
            Self::PrefixChildren => {
                "find the quota with 'kv-cli quota list', and delete the children that should not \
                 exist, or give new ones their own quotas"
            }
            Self::Disk => "delete keys and compact, free some disk space, or enlarge the disk",
            Self::Descriptors => "raise the node's open file limit, and restart it",
            Self::Connections => {
                "look for a client that leaks connections, spread the clients over more nodes, \
                 add memory, or raise the node's open file limit and --max-connections"
            }
            Self::Watches => {
                "look for a client that leaks watches, or run 'kv-cli config set max-watches N'"
            }
            Self::Leases => {
                "look for a client that leaks leases, or run 'kv-cli config set max-leases N'"
            }
            Self::Certificate => "replace its files; the node reloads them without a restart",
            Self::Ca => "renew the CA, and replace its file on every node and client",
            Self::RevocationList => {
                "fetch a current list from the CA; the node reloads it without a restart"
            }
            Self::ClusterCa => "run 'kv-cli cert rotate', and give every client new credentials",
            Self::UserCertificate => {
                "find it with 'kv-cli cert list', and renew it with 'kv-cli cert client', or \
                 revoke it"
            }
        }
    }

    /// Returns how long before its date an expiry is near, at most.
    pub(crate) fn notice_seconds(self) -> u64 {
        match self {
            // Automatic renewal usually comes earlier.
            Self::Certificate => 7 * DAY_SECONDS,
            Self::Ca => 30 * DAY_SECONDS,
            Self::ClusterCa => ROTATION_WARNING_SECONDS,
            Self::UserCertificate => RENEWAL_WARNING_SECONDS,
            // A revocation list may be valid for only a day, and still applies after its date.
            _ => 0,
        }
    }
}
