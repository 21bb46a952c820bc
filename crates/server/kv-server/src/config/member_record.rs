//! [`MemberRecord`]: the evidence that a node with etcd's flags has been a member.
//!
//! Installers leave `--initial-cluster-state=new` in place for the life of a cluster, and have no
//! step for a permission. So the flag permits a bootstrap only until the node has run. The evidence
//! must outlive the volume, so it is a file outside the data directory. Only its existence counts.
//!
//! The preferred place is beside the peer key, because an installer that resets a machine removes
//! its certificates too. Then comes the user's state directory. Distributions put the home of
//! etcd's user on the data's volume, so `/var/tmp` is the last resort. A node that can write
//! nowhere has no record, and behaves like etcd.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{env, path};

use addresses::Address;
use kv_node::members::cluster_id_of;
use log::warn;

const TEXT: &str = "A Quorate node has been a member of a cluster here. This file keeps it from \
    creating an empty cluster if its data directory is lost.\n";

#[derive(Clone, Debug)]
pub(crate) struct MemberRecord {
    /// The places for the file, in order of preference.
    paths: Vec<PathBuf>,
}

impl MemberRecord {
    /// Returns the name of the file. Another token names another cluster, as in etcd.
    pub(crate) fn file_name(peer: &Address, cluster_token: &str) -> String {
        format!("quorate-member-{:016x}", cluster_id_of(&format!("{peer} {cluster_token}")))
    }

    pub(crate) fn new(file_name: &str, peer_key: Option<&Path>, data_dir: &Path) -> Self {
        let state_home = env::var_os("XDG_STATE_HOME").map(PathBuf::from);
        let state_home = state_home.filter(|it| it.is_absolute());

        let places = Places {
            key_dir: peer_key.and_then(|key| Some(absolute(key).parent()?.to_owned())),
            state_home,
            home: env::home_dir(),
            data_dir: absolute(data_dir),
        };
        Self { paths: places.choose().iter().map(|dir| dir.join(file_name)).collect() }
    }

    /// Returns the file, if there is one.
    pub(crate) fn find(&self) -> Option<&Path> {
        self.paths.iter().map(PathBuf::as_path).find(|path| path.exists())
    }

    /// Creates the file unless it exists. A failure must not stop a member that has its data.
    pub(crate) fn write(&self) {
        if self.find().is_none() && !self.paths.iter().any(|path| create(path).is_ok()) {
            warn!(
                "this node cannot record its membership outside its data directory, so initial \
                 members that all lose their volumes would create an empty cluster: set \
                 XDG_STATE_HOME to a writable directory on another volume"
            );
        }
    }
}

/// The directories that matter for the choice of a place. All paths are absolute.
struct Places {
    key_dir: Option<PathBuf>,
    state_home: Option<PathBuf>,
    home: Option<PathBuf>,
    data_dir: PathBuf,
}

impl Places {
    /// Only the paths count, because a start without the volume must look in the same places.
    fn choose(self) -> Vec<PathBuf> {
        let mut dirs = Vec::from_iter(self.key_dir);

        // An operator who names the place knows the volumes, and wants no file elsewhere.
        if let Some(given) = self.state_home {
            dirs.push(given.join("quorate"));
        } else {
            let home = self.home.filter(|home| !self.data_dir.starts_with(home));
            dirs.extend(home.map(|home| home.join(".local/state/quorate")));
            dirs.push("/var/tmp".into());
        }

        dirs.retain(|dir| !dir.starts_with(&self.data_dir));
        dirs
    }
}

fn absolute(path: &Path) -> PathBuf {
    path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn create(path: &Path) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;

    // Other users can write to `/var/tmp`, so this must not follow a link.
    let mut file = File::create_new(path)?;
    file.write_all(TEXT.as_bytes())?;
    file.sync_all()?;
    durable_fs::sync_directory(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_place_is_lost_together_with_the_data() {
        let data_dir = "/etcd/default";
        for (key_dir, state_home, home, expected) in [
            (Some("/etcd/pki"), None, "/root", "/etcd/pki /root/.local/state/quorate /var/tmp"),
            (Some("/etcd/default/pki"), None, "/etcd", "/var/tmp"),
            (None, None, data_dir, "/var/tmp"),
            (None, Some("/etcd/state"), "/root", "/etcd/state/quorate"),
            (None, Some(data_dir), "/root", ""),
        ] {
            let places = Places {
                key_dir: key_dir.map(Into::into),
                state_home: state_home.map(Into::into),
                home: Some(home.into()),
                data_dir: data_dir.into(),
            };

            let expected: Vec<_> = expected.split_whitespace().map(PathBuf::from).collect();
            assert_eq!(places.choose(), expected);
        }
    }
}
