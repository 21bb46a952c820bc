//! [`ChangedFlags`]: flags for settings of the cluster that have other values than at the last
//! start.
//!
//! Such a flag is a wish of the operator, so the node proposes its value to the cluster. A flag
//! that is what it was must not overrule what was set since. To tell them apart, the file `flags`
//! in the data directory has the values of the last start, one per line: `snapshot-rate 1024`.
//!
//! A new default is no wish of the operator. So a missing flag is
//! [recorded](crate::old_data::flags) as its default of earlier releases. An explicit
//! `--snapshot-rate` of that number is a fixed limit, so a further line says whether it was given.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use durable_fs::AtomicWrite;
use kv_data_dir::{names, optional};
use kv_proto::{ClusterSettings, Setting, SettingsChange};
use log::warn;

use crate::config::SettingFlags;
use crate::old_data::flags::{is_former_keep_time, with_former_defaults};

/// Stands for a flag without a value.
const UNSET: &str = "-";

/// Follows the value of `keep-time`.
const MILLIS: &str = "ms";

/// Begins the line that says whether `--snapshot-rate` was given.
const IS_RATE_GIVEN: &str = "snapshot-rate-given";

/// Changed flags, until the cluster has taken them over.
#[derive(Clone, Debug)]
pub(crate) struct ChangedFlags {
    pub(crate) change: SettingsChange,
    /// Their names, for the log.
    pub(crate) names: String,
    file: PathBuf,
    text: String,
}

impl ChangedFlags {
    /// Compares the flags with those of the last start. Without one, they are only recorded: a new
    /// node must not change its cluster.
    pub(crate) fn find(data_dir: &Path, flags: &SettingFlags) -> Option<Self> {
        let SettingFlags { values: flags, is_keep_time_implied } = flags;

        // `--cache-size` describes one machine, which must not resize the caches of the others.
        let is_for_cluster =
            |it: &&Setting| it.default_value().is_none() && **it != Setting::CacheSize;
        let with_flags = Setting::ALL.iter().filter(is_for_cluster);
        let recorded = with_former_defaults(flags, *is_keep_time_implied);
        let values: Vec<_> = with_flags.map(|it| (*it, recorded.get(*it))).collect();

        let file = data_dir.join(names::FLAGS);
        let last_text = optional::read_text(&file).unwrap_or_default();
        let last = read(&last_text, &recorded);

        let is_rate_given = flags.get(Setting::SnapshotRate).is_some();
        let opposite_line = format!("{IS_RATE_GIVEN} {}", !is_rate_given);
        let is_rate_added_or_removed = last_text.lines().any(|line| line == opposite_line);
        let text = format!("{}{IS_RATE_GIVEN} {is_rate_given}\n", to_text(&values));

        let mut changed = Vec::new();
        for (setting, value) in values {
            let is_changed = last.get(&setting).is_some_and(|last| *last != value)
                || (setting == Setting::SnapshotRate && is_rate_added_or_removed);
            if is_changed && let Some(value) = value {
                // The leader would reject an invalid value, and the other changed flags with it.
                match setting.check(value) {
                    Ok(()) => changed.push(setting),
                    Err(why) => warn!("--{setting} is not applied to the cluster: {why}"),
                }
            }
        }

        let names: Vec<&str> = changed.iter().map(|setting| setting.name()).collect();
        let change = changed.iter().map(|setting| (*setting, flags.get(*setting))).collect();
        let found = Self { change, names: names.join(", "), file, text };
        if changed.is_empty() {
            found.record();
            return None;
        }
        Some(found)
    }

    /// Records the flags, so that the next start does not find them changed.
    pub(crate) fn record(&self) {
        if fs::read_to_string(&self.file).is_ok_and(|text| text == self.text) {
            return;
        }
        if let Err(error) = AtomicWrite::new(&self.file, 0o600).write(&self.text) {
            warn!(
                "{error}; flags changed before the next start will not update the cluster settings"
            );
        }
    }
}

fn to_text(values: &[(Setting, Option<u64>)]) -> String {
    let mut text = String::new();
    for (setting, value) in values {
        let unit = if *setting == Setting::KeepTime { MILLIS } else { "" };
        let value = value.map_or_else(|| UNSET.to_owned(), |value| format!("{value}{unit}"));
        // Writing to memory does not fail.
        let _ = writeln!(text, "{setting} {value}");
    }
    text
}

/// Reads the values. A malformed line counts as missing, and so does a setting that the release
/// of the last start did not know.
fn read(text: &str, flags: &ClusterSettings) -> BTreeMap<Setting, Option<u64>> {
    let value = |line: &str| {
        let (name, value) = line.split_once(' ')?;
        let setting = name.parse().ok()?;
        match value {
            _ if is_former_keep_time(setting, value, flags) => None,
            UNSET => Some((setting, None)),
            _ => Some((setting, Some(value.trim_end_matches(MILLIS).parse().ok()?))),
        }
    };
    text.lines().filter_map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::old_data::flags::{KEEP_TIME_MILLIS, SNAPSHOT_RATE};

    fn explicit(values: ClusterSettings) -> SettingFlags {
        SettingFlags { values, is_keep_time_implied: false }
    }

    fn find(dir: &Path, keep_time: u64) -> Option<ChangedFlags> {
        let flags = [(Setting::KeepTime, keep_time), (Setting::SnapshotRate, 7)];
        ChangedFlags::find(dir, &explicit(flags.into_iter().collect()))
    }

    #[test]
    fn only_the_new_default_is_no_change_after_an_upgrade() {
        let dir = tempfile::tempdir().expect("a directory");
        let is_changed = |recorded: &str, keep_time| {
            fs::write(dir.path().join("flags"), format!("keep-time {recorded}\n")).expect("a file");
            find(dir.path(), keep_time).is_some()
        };
        assert!(!is_changed("300000", KEEP_TIME_MILLIS));
        assert!(!is_changed("300000", 300_000), "the flag was given, and still is");
        assert!(is_changed("300000", 60_000), "the flag was added");
        assert!(is_changed("60000", KEEP_TIME_MILLIS), "the flag was removed");
        assert!(is_changed("300000ms", KEEP_TIME_MILLIS), "it was removed after the upgrade");
    }

    #[test]
    fn a_missing_log_keep_entries_changes_the_cluster_only_if_the_flag_was_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("flags");

        fs::write(&file, "log-keep-entries 10000\n").expect("a file");
        assert!(find(dir.path(), 1).is_none(), "an upgrade");
        let recorded = fs::read_to_string(&file).expect("a file");
        assert!(recorded.contains("log-keep-entries 10000\n"), "for a rollback: {recorded}");

        fs::write(&file, "log-keep-entries 50\n").expect("a file");
        let changed = find(dir.path(), 1).expect("the flag was removed");
        assert_eq!(changed.change, [(Setting::LogKeepEntries, None)].into_iter().collect());
    }

    #[test]
    fn a_removed_snapshot_rate_unsets_the_setting_and_an_upgrade_changes_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("flags");
        let none = SettingFlags { values: ClusterSettings::default(), is_keep_time_implied: false };

        fs::write(&file, "snapshot-rate 33554432\n").expect("a file");
        assert!(ChangedFlags::find(dir.path(), &none).is_none(), "an upgrade");
        let recorded = fs::read_to_string(&file).expect("a file");
        assert!(recorded.contains("snapshot-rate 33554432\n"), "for a rollback: {recorded}");

        fs::write(&file, "snapshot-rate 1048576\n").expect("a file");
        let changed = ChangedFlags::find(dir.path(), &none).expect("the flag was removed");
        assert_eq!(changed.change, [(Setting::SnapshotRate, None)].into_iter().collect());
    }

    #[test]
    fn a_snapshot_rate_that_equals_the_earlier_default_can_be_added_and_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let change = |rate: Option<u64>| {
            let flags = rate.map(|rate| (Setting::SnapshotRate, rate)).into_iter().collect();
            let changed = ChangedFlags::find(dir.path(), &explicit(flags))?;
            changed.record();
            Some(changed.change)
        };

        assert!(change(None).is_none(), "the first start");
        for rate in [Some(SNAPSHOT_RATE), None] {
            assert_eq!(change(rate), Some([(Setting::SnapshotRate, rate)].into_iter().collect()));
            assert!(change(rate).is_none());
        }
    }

    #[test]
    fn adopting_or_dropping_the_production_switch_leaves_a_stored_keep_time_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        let values = [(Setting::KeepTime, 0), (Setting::SnapshotRate, 7)].into_iter().collect();
        let production = SettingFlags { values, is_keep_time_implied: true };

        assert!(find(dir.path(), KEEP_TIME_MILLIS).is_none(), "the first start");
        assert!(ChangedFlags::find(dir.path(), &production).is_none(), "adopted");
        assert!(find(dir.path(), KEEP_TIME_MILLIS).is_none(), "dropped");

        find(dir.path(), 1).expect("the flag was added").record();
        let changed = ChangedFlags::find(dir.path(), &production).expect("the flag was removed");
        assert_eq!(changed.change, [(Setting::KeepTime, Some(0))].into_iter().collect());
    }

    #[test]
    fn the_cache_size_of_one_node_is_not_proposed() {
        let dir = tempfile::tempdir().expect("a directory");
        for bytes in [1 << 20, 2 << 20] {
            let flags = [(Setting::CacheSize, bytes)].into_iter().collect();
            assert!(ChangedFlags::find(dir.path(), &explicit(flags)).is_none());
        }
    }

    #[test]
    fn a_flag_is_proposed_once_after_it_has_changed() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(find(dir.path(), 1).is_none(), "the first start");
        assert!(find(dir.path(), 1).is_none(), "nothing has changed");
        let changed = find(dir.path(), 2).expect("it has changed");
        assert_eq!(changed.names, "keep-time");
        assert_eq!(changed.change, [(Setting::KeepTime, Some(2))].into_iter().collect());
        assert!(find(dir.path(), 2).is_some(), "the cluster has not taken it over");
        changed.record();
        assert!(find(dir.path(), 2).is_none());
        // It had no value before.
        let flags = [(Setting::KeepRevisions, 5), (Setting::SnapshotRate, 7)].into_iter().collect();
        let changed = ChangedFlags::find(dir.path(), &explicit(flags)).expect("it has one now");
        assert_eq!(changed.names, "keep-revisions");
        let flags =
            [(Setting::KeepRevisions, 0), (Setting::KeepTime, 3), (Setting::SnapshotRate, 7)];
        let flags = flags.into_iter().collect();
        let changed =
            ChangedFlags::find(dir.path(), &explicit(flags)).expect("one of them is valid");
        assert_eq!(changed.names, "keep-time");
    }
}
