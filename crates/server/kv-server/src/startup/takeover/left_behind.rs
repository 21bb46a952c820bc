//! What a takeover does not convert, and would be lost when the operator deletes etcd's files.

use std::fs;
use std::path::Path;

use etcd_file::{ReadError, v2_keys};

use super::marker::MARKER;
use crate::config::Settings;
use crate::new_cluster::etcd::{SNAP, WAL};

/// How many keys or files a warning names.
const MAX_NAMES: usize = 5;

/// Fails if applications may still use keys of API v2. Those of an etcd that did not serve them
/// were out of reach already. This only reads, so etcd may be running.
pub(in crate::startup) fn check_api_v2(settings: &Settings) -> Result<(), String> {
    if !settings.etcd.had_api_v2 {
        return Ok(());
    }

    // A takeover has its own error for a log that cannot be read.
    let dir = &settings.data_dir;
    let wal_dir = settings.etcd_wal_dir.clone().unwrap_or_else(|| dir.join(WAL));
    let keys = Vec::from_iter(v2_keys(&dir.join(SNAP), &wal_dir).unwrap_or_default());
    if keys.is_empty() {
        return Ok(());
    }

    Err(format!(
        "etcd serves keys of its API v2, which a takeover would leave behind: {}. Move their \
         applications to API v3, and then remove ETCD_ENABLE_V2, or enable-v2 from the \
         configuration file",
        list(&keys)
    ))
}

/// Returns a sentence for each kind of such data. This only reads, so etcd may be running.
pub(super) fn warnings(dir: &Path, wal_dir: &Path) -> Vec<String> {
    let snap_dir = dir.join(SNAP);
    let mut warnings = Vec::new();

    match v2_keys(&snap_dir, wal_dir) {
        Ok(keys) if keys.is_empty() => {}
        Ok(keys) => warnings.push(format!(
            "keys of etcd's API v2 are not taken over, and no snapshot has them: {}. If you need \
             them, export them from an etcd with --enable-v2",
            list(&Vec::from_iter(keys))
        )),
        Err(why) => {
            let why = match why {
                ReadError::Io(why) => why.to_string(),
                other => other.to_string(),
            };
            warnings.push(format!(
                "cannot tell whether etcd has keys of its API v2, which are not taken over: {why}"
            ));
        }
    }

    for parent in [&snap_dir, wal_dir] {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        let mut foreign: Vec<_> = entries
            .filter(|entry| entry.path() != dir.join(MARKER))
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .filter(|name| !is_expected(name))
            .collect();
        foreign.sort();

        if !foreign.is_empty() {
            warnings.push(format!(
                "files in {} that are not etcd's are not taken over: {}. Save them before you \
                 delete etcd's files",
                parent.display(),
                list(&foreign)
            ));
        }
    }
    warnings
}

fn is_expected(name: &str) -> bool {
    // etcd renames the files that it has found damaged.
    let name = name.strip_suffix(".broken").unwrap_or(name);
    let is_counter = |text: &str| text.len() == 16 && u64::from_str_radix(text, 16).is_ok();

    match name.split_once('.') {
        // The extension alone proves nothing, because backups often have one of these.
        Some((stem, "wal" | "snap" | "snap.db")) => stem.split('-').all(is_counter),
        // An interrupted defragmentation leaves `db.tmp.NUMBER`.
        Some(("db", extension)) => extension.starts_with("tmp"),
        _ => matches!(name, "db" | "0.tmp" | "1.tmp" | "lost+found"),
    }
}

fn list(names: &[String]) -> String {
    let shown: Vec<_> = names.iter().take(MAX_NAMES).map(|name| format!("{name:?}")).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
