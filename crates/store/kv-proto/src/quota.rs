//! Quotas by prefix. Since feature level 9.
//!
//! An operator sets [rules](QuotaRule). Every node counts the usage of the prefixes that they
//! limit, and the leader replicates the [state](PrefixState) of each prefix that reaches a limit.
//! Only that state decides the result of an entry in the log.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::RpcError;

/// The maximum number of rules.
pub const MAX_RULES: usize = 1000;

/// The maximum length of a limited prefix, in bytes.
pub const MAX_PREFIX_BYTES: usize = 256;

/// The number of children at which a rule for each child rejects further ones.
pub const MAX_CHILDREN: u64 = 10_000;

/// Limits the keys under a prefix. A key counts only for the rule with the longest prefix. The
/// order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuotaRule {
    /// The prefix. It may be empty.
    pub prefix: Vec<u8>,
    /// Whether the limits apply to each child of the prefix. A child ends with the next `/`. The
    /// keys that are in no child count together, like one more child.
    pub is_per_child: bool,
    /// The limit of the current keys and values, with their metadata.
    pub max_bytes: Option<u64>,
    /// The limit of the number of keys.
    pub max_keys: Option<u64>,
}

impl QuotaRule {
    /// Creates a rule for a prefix as a whole.
    pub fn new(prefix: impl Into<Vec<u8>>, max_bytes: Option<u64>, max_keys: Option<u64>) -> Self {
        Self { prefix: prefix.into(), is_per_child: false, max_bytes, max_keys }
    }

    /// Applies the limits to each child of the prefix.
    #[must_use]
    pub fn per_child(self) -> Self {
        Self { is_per_child: true, ..self }
    }

    /// Checks everything that does not depend on other rules.
    ///
    /// # Errors
    ///
    /// Fails if the prefix is too long, if the rule has no limit, or if a limit is 0.
    pub fn validate(&self) -> Result<(), RpcError> {
        let length = self.prefix.len();
        if length > MAX_PREFIX_BYTES {
            return Err(RpcError::invalid(format!(
                "a prefix of {length} bytes is above the limit of {MAX_PREFIX_BYTES} for a quota: \
                 use a shorter one"
            )));
        }

        match (self.max_bytes, self.max_keys) {
            (None, None) => Err(RpcError::invalid("a quota needs a limit of its size or its keys")),
            (Some(0), _) | (_, Some(0)) => Err(RpcError::invalid(
                "a quota cannot be 0: to forbid writes, revoke the permission instead",
            )),
            _ => Ok(()),
        }
    }
}

/// A change of the rules. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaCommand {
    /// Adds a rule, or replaces the one with the same prefix.
    Set(QuotaRule),
    /// Removes the rule with this prefix, if there is one.
    Remove(Vec<u8>),
}

/// How far a prefix is beyond its size limit. It closes in steps, because Kubernetes deletes an
/// object by first updating it. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fullness {
    /// Below the limit.
    #[default]
    Open,
    /// At the limit: new keys are rejected.
    Full,
    /// A quarter beyond that: the growth of each value is limited.
    Overfull,
    /// A half beyond that: small steps of a value are limited too.
    Sealed,
}

/// What a limited prefix rejects: by default, nothing. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixState {
    /// The state of its size.
    pub fullness: Fullness,
    /// It has reached its limit of keys, so new keys are rejected.
    pub has_max_keys: bool,
    /// It is the prefix of a rule with [`MAX_CHILDREN`] children, so new children are rejected.
    pub has_max_children: bool,
}

impl PrefixState {
    /// Creates a state.
    pub const fn new(fullness: Fullness, has_max_keys: bool, has_max_children: bool) -> Self {
        Self { fullness, has_max_keys, has_max_children }
    }

    /// Returns true if the prefix rejects nothing.
    pub fn is_open(self) -> bool {
        self == Self::default()
    }
}

/// The usage of a limited prefix. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixUsage {
    /// The prefix of the rule, or one of its children.
    pub prefix: Vec<u8>,
    /// The rule that limits it.
    pub rule: QuotaRule,
    /// The size of its current keys and values, with their metadata.
    pub bytes: u64,
    /// The number of its keys.
    pub keys: u64,
    /// The number of its children that are limited on their own.
    pub children: u64,
    /// What it rejects.
    pub state: PrefixState,
}

/// The quotas of a cluster, as far as the caller may see them. The order of the fields is the wire
/// format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuotaReport {
    /// The prefix of every rule and the fullest children, in key order.
    pub prefixes: Vec<PrefixUsage>,
    /// The number of children that were left out for want of space.
    pub omitted: u64,
    /// The node is still counting after a start or a new rule, so the usage may be too low.
    pub is_counting: bool,
}

/// What a quota limits. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the names describe them")]
pub enum QuotaUnit {
    Bytes,
    Keys,
    Children,
}

/// The quota that has rejected a write. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullPrefix {
    /// The prefix, escaped.
    pub prefix: String,
    /// Its limit.
    pub limit: u64,
    /// The unit of that limit.
    pub unit: QuotaUnit,
}

impl QuotaUnit {
    /// Returns the error for a write to a prefix that has reached this limit.
    pub fn reached(self, prefix: &[u8], limit: u64) -> RpcError {
        let prefix = prefix.escape_ascii().to_string();
        RpcError::QuotaExceeded(Box::new(FullPrefix { prefix, limit, unit: self }))
    }
}

impl fmt::Display for FullPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RAISE: &str = "raise the limit with 'kv-cli quota set'";
        let Self { prefix, limit, unit } = self;
        let (unit, remedy) = match unit {
            QuotaUnit::Bytes => ("bytes", RAISE),
            QuotaUnit::Keys => ("keys", RAISE),
            QuotaUnit::Children => ("children", "give the new child its own quota"),
        };

        write!(
            f,
            "the prefix \"{prefix}\" has reached its quota of {limit} {unit}: delete keys under \
             it, or {remedy}"
        )
    }
}

/// What the metrics say about quotas. They are open to everyone, so this names no prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaSummary {
    /// The number of quotas that are set.
    pub rules: u64,
    /// The number of prefixes that reject something.
    pub full_prefixes: u64,
    /// The sum of the size limits of all prefixes.
    pub allotted_bytes: u64,
    /// The same for the limits of keys.
    pub allotted_keys: u64,
    /// The size and the limit of the prefix that is closest to its size limit.
    pub fullest_bytes: Option<(u64, u64)>,
    /// The same for the number of keys.
    pub fullest_keys: Option<(u64, u64)>,
    /// The highest number of children of any rule for each child.
    pub most_children: Option<u64>,
}
