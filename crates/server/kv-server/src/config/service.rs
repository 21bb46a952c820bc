//! [`Service`]: gives the packaged service's configuration file one meaning, in the unit and in a
//! shell.
//!
//! The unit supplies a default data directory and a working directory, which a command such as
//! `restore --config /etc/kv-server.toml` lacks. A `data-dir` in the packaged file would not help,
//! because operators replace that file, and an upgrade keeps their version.

use std::fs;
use std::path::{Path, PathBuf};

/// The unit's working directory, and its default data directory.
pub(super) const STATE_DIR: &str = "/var/lib/kv-server";

const CONFIG_FILE: &str = "etc/kv-server.toml";

/// Where the Debian package and the tarball install the unit.
const UNIT_FILES: [&str; 2] =
    ["usr/lib/systemd/system/kv-server.service", "usr/local/lib/systemd/system/kv-server.service"];

/// Exists if systemd has booted the machine. A container image may have the unit without using it.
const SYSTEMD_DIR: &str = "run/systemd/system";

/// The packaged systemd service, which may not be installed.
pub(super) struct Service {
    root: PathBuf,
}

impl Service {
    pub(super) fn of_this_machine() -> Self {
        Self { root: "/".into() }
    }

    /// Returns true if the service is installed, and `file` is its configuration file.
    pub(super) fn reads(&self, file: &Path) -> bool {
        let exists = |path: &str| self.root.join(path).exists();
        let is_installed = exists(SYSTEMD_DIR) && UNIT_FILES.into_iter().any(exists);

        let Ok(own_file) = fs::canonicalize(self.root.join(CONFIG_FILE)) else { return false };
        is_installed && fs::canonicalize(file).is_ok_and(|file| file == own_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_belongs_to_the_service_only_where_systemd_can_run_the_unit() {
        for (installed, file, expected) in [
            (vec![SYSTEMD_DIR, UNIT_FILES[0]], CONFIG_FILE, true),
            (vec![SYSTEMD_DIR, UNIT_FILES[1]], "etc/../etc/kv-server.toml", true),
            (vec![SYSTEMD_DIR, UNIT_FILES[0]], "kv-server.toml", false),
            (vec![SYSTEMD_DIR], CONFIG_FILE, false),
            (vec![UNIT_FILES[0]], CONFIG_FILE, false),
        ] {
            let root = tempfile::tempdir().unwrap();
            for path in installed.iter().chain(&[CONFIG_FILE, file]) {
                fs::create_dir_all(root.path().join(path)).unwrap();
            }

            let service = Service { root: root.path().into() };
            assert_eq!(service.reads(&root.path().join(file)), expected, "{file}, {installed:?}");
        }
    }
}
