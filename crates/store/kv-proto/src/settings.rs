//! Cluster-wide settings. The cluster stores them, and each node applies them immediately.
//!
//! Settings are numbered, so that a node preserves those of newer releases. Values are
//! [checked](Setting::check) only when a change is proposed, so any stored value still loads.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::RpcError;
use crate::limits::{DEFAULT_REQUEST_BYTES, HIGHEST_REQUEST_BYTES, HIGHEST_TXN_OPS};
use crate::table;

/// A setting. Its number is part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[repr(u8)]
pub enum Setting {
    /// The number of past revisions that remain readable.
    KeepRevisions = 0,
    /// How long a superseded revision can be read; 0 for no time limit.
    KeepTime = 1,
    /// The number of log entries retained for lagging nodes. Unless it is set, more are retained
    /// while the log is smaller than the state.
    LogKeepEntries = 2,
    /// The maximum size of the log retained for lagging nodes.
    LogKeepSize = 3,
    /// The rate limit for sending a snapshot, in bytes per second on top of the rate at which the
    /// log grows; 0 for no limit. Unless it is set, a snapshot is faster while commits and
    /// heartbeats stay quick.
    SnapshotRate = 4,
    /// The maximum size of superseded versions, in bytes. Beyond it, the oldest are compacted, and
    /// earlier if the disk or the quota is nearly full.
    KeepSize = 5,
    /// The maximum number of comparisons in a transaction, and of operations in each branch.
    MaxTxnOps = 6,
    /// The maximum number of leases in the cluster.
    MaxLeases = 7,
    /// The maximum number of watches per node.
    MaxWatches = 8,
    /// The maximum number of watches per connection, or of streams per HTTP/2 connection.
    MaxStreams = 9,
    /// The memory of a node's requests in flight, on all protocols. Beyond it, large requests wait.
    MaxRequestMemory = 10,
    /// The memory of a node's large responses, on all protocols. Beyond it, large reads wait. It
    /// applies separately to the streams of etcd's API, and to events that wait for their revision.
    MaxAnswerMemory = 11,
    /// How long a token is valid after it was issued, or last used on the same node.
    AuthTokenTtl = 12,
    /// The maximum size of each node's audit log, in bytes; 0 records nothing.
    AuditSize = 13,
    /// The size of all readable versions, in bytes, above which the `NOSPACE` alarm is raised.
    Quota = 14,
    /// The maximum memory for the index of the history, in bytes. Beyond it, the oldest revisions
    /// are compacted. The default depends on the memory of the leader.
    KeepMemory = 15,
    /// The memory of each node for cached values and events, in bytes. The default depends on the
    /// memory of that node.
    CacheSize = 16,
    /// How far a continuous backup may lag before it is reported as stale; 0 if there is none.
    /// Until then, the nodes retain the log entries that it lacks. `kv-backup run` sets 10 minutes.
    BackupMaxAge = 17,
    /// The maximum size of a request. Larger values that are already stored stay readable.
    MaxRequestBytes = 18,
}

/// The unit of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unit {
    /// A number of items.
    Count,
    /// Milliseconds.
    Millis,
    /// Bytes.
    Bytes,
}

impl Setting {
    /// All settings, in the order of their numbers.
    pub const ALL: &[Self] = &[
        Self::KeepRevisions,
        Self::KeepTime,
        Self::LogKeepEntries,
        Self::LogKeepSize,
        Self::SnapshotRate,
        Self::KeepSize,
        Self::MaxTxnOps,
        Self::MaxLeases,
        Self::MaxWatches,
        Self::MaxStreams,
        Self::MaxRequestMemory,
        Self::MaxAnswerMemory,
        Self::AuthTokenTtl,
        Self::AuditSize,
        Self::Quota,
        Self::KeepMemory,
        Self::CacheSize,
        Self::BackupMaxAge,
        Self::MaxRequestBytes,
    ];

    /// Returns the name, which is also that of the corresponding server flag, if any.
    pub fn name(self) -> &'static str {
        match self {
            Self::KeepRevisions => "keep-revisions",
            Self::KeepTime => "keep-time",
            Self::LogKeepEntries => "log-keep-entries",
            Self::LogKeepSize => "log-keep-size",
            Self::SnapshotRate => "snapshot-rate",
            Self::KeepSize => "keep-size",
            Self::MaxTxnOps => "max-txn-ops",
            Self::MaxLeases => "max-leases",
            Self::MaxWatches => "max-watches",
            Self::MaxStreams => "max-streams",
            Self::MaxRequestMemory => "max-request-memory",
            Self::MaxAnswerMemory => "max-answer-memory",
            Self::AuthTokenTtl => "auth-token-ttl",
            Self::AuditSize => "audit-size",
            Self::Quota => "quota",
            Self::KeepMemory => "keep-memory",
            Self::CacheSize => "cache-size",
            Self::BackupMaxAge => "backup-max-age",
            Self::MaxRequestBytes => "max-request-bytes",
        }
    }

    /// Returns the unit of the value.
    pub fn unit(self) -> Unit {
        match self {
            Self::KeepRevisions
            | Self::LogKeepEntries
            | Self::MaxTxnOps
            | Self::MaxLeases
            | Self::MaxWatches
            | Self::MaxStreams => Unit::Count,
            Self::KeepTime | Self::AuthTokenTtl | Self::BackupMaxAge => Unit::Millis,
            Self::LogKeepSize
            | Self::SnapshotRate
            | Self::KeepSize
            | Self::MaxRequestBytes
            | Self::MaxRequestMemory
            | Self::MaxAnswerMemory
            | Self::AuditSize
            | Self::Quota
            | Self::KeepMemory
            | Self::CacheSize => Unit::Bytes,
        }
    }

    /// Returns the default value, or `None` if it comes from each server's flag or machine.
    pub fn default_value(self) -> Option<u64> {
        match self {
            Self::KeepRevisions
            | Self::KeepTime
            | Self::LogKeepEntries
            | Self::LogKeepSize
            | Self::SnapshotRate
            | Self::Quota
            | Self::KeepMemory
            | Self::CacheSize => None,
            // Replicas check these two when they apply a command. So other defaults would need a
            // new feature level.
            Self::MaxTxnOps => Some(128),
            Self::MaxLeases => Some(2_000_000),
            // A watch takes about half a kibibyte.
            Self::MaxWatches => Some(1 << 18),
            Self::MaxStreams => Some(1 << 16),
            Self::AuthTokenTtl => Some(3_600_000),
            Self::BackupMaxAge => Some(0),
            Self::MaxRequestBytes => Some(DEFAULT_REQUEST_BYTES.into()),
            Self::MaxRequestMemory | Self::AuditSize => Some(256 << 20),
            Self::KeepSize | Self::MaxAnswerMemory => Some(1 << 30),
        }
    }

    /// Checks that a cluster can honour `value`, and keep doing ordinary work with it.
    ///
    /// # Errors
    ///
    /// A message with the allowed values and the reason.
    pub fn check(self, value: u64) -> Result<(), String> {
        const NO_LIMIT: &str = "for no limit, use 'unlimited'";

        let why = match self {
            Self::MaxTxnOps if !(2..=HIGHEST_TXN_OPS.into()).contains(&value) => {
                format!("from 2, which etcd's locks need, to {HIGHEST_TXN_OPS}")
            }
            Self::MaxRequestBytes
                if !(DEFAULT_REQUEST_BYTES.into()..=HIGHEST_REQUEST_BYTES.into())
                    .contains(&value) =>
            {
                "from 1536KiB to 10MiB".to_owned()
            }
            Self::KeepRevisions | Self::MaxLeases | Self::MaxWatches | Self::Quota
                if value == 0 =>
            {
                format!("at least 1; {NO_LIMIT}")
            }
            Self::MaxStreams if value < 2 => {
                format!("at least 2, or a watch would block its connection; {NO_LIMIT}")
            }
            Self::MaxRequestMemory | Self::MaxAnswerMemory if value < 4 << 20 => {
                format!("at least 4MiB; {NO_LIMIT}")
            }
            Self::AuthTokenTtl if value < 1000 => {
                format!("at least 1s, or nobody could use a token; {NO_LIMIT}")
            }
            Self::AuditSize if (1..1 << 20).contains(&value) => {
                "at least 1MiB, or 0 to record nothing".to_owned()
            }
            Self::BackupMaxAge if (1..5000).contains(&value) => {
                "at least 5s, or 0 if the cluster has no continuous backup".to_owned()
            }
            Self::KeepSize if value < 16 << 10 => {
                format!("at least 16KiB, or watches could not resume; {NO_LIMIT}")
            }
            Self::KeepMemory if value < 1 << 20 => {
                format!("at least 1MiB, or watches could not resume; {NO_LIMIT}")
            }
            Self::CacheSize if value > 1 << 40 => {
                "at most 1TiB: a cache without a limit would take all memory".to_owned()
            }
            Self::SnapshotRate if (1..16 << 10).contains(&value) => {
                format!("at least 16KiB, or a lagging node would never catch up; {NO_LIMIT}")
            }
            _ => return Ok(()),
        };

        Err(format!("{self} must be {why}"))
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Setting {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let normalized = name.to_ascii_lowercase().replace('_', "-");
        if let Some(setting) = Self::ALL.iter().find(|setting| setting.name() == normalized) {
            return Ok(*setting);
        }

        let names: Vec<_> = Self::ALL.iter().map(|setting| setting.name()).collect();
        Err(format!("the settings are {}", names.join(", ")))
    }
}

/// Values of settings, by their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings(BTreeMap<u8, u64>);

impl ClusterSettings {
    /// Returns the value of a setting, if it has one.
    pub fn get(&self, setting: Setting) -> Option<u64> {
        self.0.get(&(setting as u8)).copied()
    }

    /// Returns the value of a limit: the one that is set, or its default.
    pub fn limit(&self, setting: Setting) -> u64 {
        self.get(setting).or(setting.default_value()).unwrap_or(u64::MAX)
    }

    /// Returns these values, falling back to `others` for unset settings.
    #[must_use]
    pub fn or(&self, others: &Self) -> Self {
        let mut all = others.0.clone();
        all.extend(&self.0);
        Self(all)
    }

    /// Applies a change.
    pub fn apply(&mut self, change: &SettingsChange) {
        for (setting, value) in &change.0 {
            match value {
                Some(value) => _ = self.0.insert(*setting, *value),
                None => _ = self.0.remove(setting),
            }
        }
    }

    /// Encodes the values. An empty set encodes to no bytes.
    ///
    /// # Errors
    ///
    /// Returns codec errors, which cannot occur with at most 256 settings.
    pub fn encode(&self) -> Result<Vec<u8>, RpcError> {
        table::encode(self)
    }

    /// Decodes the values. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        table::decode(bytes)
    }
}

impl FromIterator<(Setting, u64)> for ClusterSettings {
    fn from_iter<T: IntoIterator<Item = (Setting, u64)>>(values: T) -> Self {
        Self(values.into_iter().map(|(setting, value)| (setting as u8, value)).collect())
    }
}

/// New values of settings. A setting without a value reverts to each node's flag or the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChange(BTreeMap<u8, Option<u64>>);

impl SettingsChange {
    /// The `backup-max-age` that an archiver sets if the cluster has none, in milliseconds.
    pub const BACKUP_MAX_AGE_MILLIS: u64 = 600_000;

    /// Returns the change with which an archiver tells its cluster to expect a backup.
    pub fn expecting_backup() -> Self {
        [(Setting::BackupMaxAge, Some(Self::BACKUP_MAX_AGE_MILLIS))].into_iter().collect()
    }

    /// [Checks](Setting::check) the new value of every setting that this release knows.
    ///
    /// # Errors
    ///
    /// The message for the first invalid value.
    pub fn check(&self) -> Result<(), String> {
        for (setting, value) in self.values() {
            if let Some(value) = value {
                setting.check(value)?;
            }
        }
        Ok(())
    }

    /// Returns the changed settings that this release knows, with their new values.
    pub fn values(&self) -> impl Iterator<Item = (Setting, Option<u64>)> {
        Setting::ALL.iter().filter_map(|&setting| {
            let value = self.0.get(&(setting as u8))?;
            Some((setting, *value))
        })
    }
}

impl FromIterator<(Setting, Option<u64>)> for SettingsChange {
    fn from_iter<T: IntoIterator<Item = (Setting, Option<u64>)>>(values: T) -> Self {
        Self(values.into_iter().map(|(setting, value)| (setting as u8, value)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_come_back_those_of_later_releases_too() {
        let mut settings = ClusterSettings::default();
        assert_eq!(settings.encode().unwrap(), b"");
        settings.apply(&SettingsChange(BTreeMap::from([(1, Some(60_000)), (200, Some(7))])));
        assert_eq!(settings.get(Setting::KeepTime), Some(60_000));
        let bytes = settings.encode().unwrap();
        assert_eq!(ClusterSettings::decode(&bytes), Some(settings));
        for cut in 1..bytes.len() {
            assert_eq!(ClusterSettings::decode(&bytes[..cut]), None);
        }
    }

    #[test]
    fn a_value_that_cannot_be_proposed_still_loads() {
        let change: SettingsChange = [(Setting::MaxLeases, Some(0))].into_iter().collect();
        assert!(change.check().is_err());
        let mut settings = ClusterSettings::default();
        settings.apply(&change);
        let loaded = ClusterSettings::decode(&settings.encode().unwrap()).unwrap();
        assert_eq!(loaded.get(Setting::MaxLeases), Some(0));
    }

    #[test]
    fn a_setting_without_a_value_has_that_of_the_flags() {
        let flags: ClusterSettings =
            [(Setting::KeepTime, 1), (Setting::KeepRevisions, 2)].into_iter().collect();
        let mut set: ClusterSettings = [(Setting::KeepTime, 3)].into_iter().collect();
        let in_force = |set: &ClusterSettings| {
            let all = set.or(&flags);
            (all.get(Setting::KeepTime), all.get(Setting::KeepRevisions))
        };
        assert_eq!(in_force(&set), (Some(3), Some(2)));
        set.apply(&[(Setting::KeepTime, None)].into_iter().collect());
        assert_eq!(in_force(&set), (Some(1), Some(2)));
    }

    #[test]
    fn settings_have_the_names_of_flags_in_any_spelling() {
        for (number, &setting) in Setting::ALL.iter().enumerate() {
            assert_eq!(setting as usize, number);
            assert_eq!(setting.name().parse(), Ok(setting));
        }
        assert_eq!("KEEP_TIME".parse(), Ok(Setting::KeepTime));
        assert!("keep".parse::<Setting>().is_err_and(|why| why.contains("keep-time")));
    }
}
