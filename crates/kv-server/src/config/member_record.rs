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
use std::os::unix::fs::MetadataExt;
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

        let data_dir = absolute(data_dir);
        let places = Places {
            key_dir: peer_key.and_then(|key| Some(absolute(key).parent()?.to_owned())),
            state_home,
            home: env::home_dir(),
            volume: mount_point(&data_dir).unwrap_or(&data_dir).to_owned(),
            data_dir,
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
    /// The directory that is lost together with the data.
    volume: PathBuf,
}

impl Places {
    fn choose(self) -> Vec<PathBuf> {
        let outlives_data = |dir: &PathBuf| !dir.starts_with(&self.volume);
        let mut dirs: Vec<_> = self.key_dir.into_iter().filter(outlives_data).collect();

        // An operator who names the place knows the volumes, and wants no file elsewhere.
        if let Some(given) = self.state_home {
            dirs.extend(Some(given.join("quorate")).filter(|it| !it.starts_with(&self.data_dir)));
        } else {
            let in_home = self.home.map(|home| home.join(".local/state/quorate"));
            dirs.extend(in_home.filter(outlives_data));
            dirs.push("/var/tmp".into());
        }
        dirs
    }
}

fn absolute(path: &Path) -> PathBuf {
    path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns where the volume with `dir` is mounted, unless that is the root of the file system.
fn mount_point(dir: &Path) -> Option<&Path> {
    let device = |path: &Path| fs::metadata(path).ok().map(|it| it.dev());
    let is_mounted = |path: &&Path| {
        let devices = device(path).zip(path.parent().and_then(device));
        devices.is_some_and(|(own, above)| own != above)
    };
    dir.ancestors().find(is_mounted)
}

fn create(path: &Path) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;

    // Other users can write to `/var/tmp`, so this must not follow a link.
    let mut file = File::create_new(path)?;
    file.write_all(TEXT.as_bytes())?;
    file.sync_all()?;
    Ok(durable_fs::sync_directory(dir)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_place_is_lost_together_with_the_data() {
        let data_dir = "/etcd/default";
        for (key_dir, state_home, home, volume, expected) in [
            (Some("/pki"), None, "/root", "/etcd", "/pki /root/.local/state/quorate /var/tmp"),
            (Some("/etcd/pki"), None, "/etcd", "/etcd", "/var/tmp"),
            (None, None, "/etcd", data_dir, "/etcd/.local/state/quorate /var/tmp"),
            (None, Some("/etcd/state"), "/root", "/etcd", "/etcd/state/quorate"),
            (None, Some(data_dir), "/root", "/etcd", ""),
        ] {
            let places = Places {
                key_dir: key_dir.map(Into::into),
                state_home: state_home.map(Into::into),
                home: Some(home.into()),
                data_dir: data_dir.into(),
                volume: volume.into(),
            };

            let expected: Vec<_> = expected.split_whitespace().map(PathBuf::from).collect();
            assert_eq!(places.choose(), expected);
        }
    }

    #[test]
    fn the_mount_point_is_the_nearest_one_above_a_directory_that_need_not_exist() {
        assert_eq!(mount_point(Path::new("/dev/missing/data")), Some(Path::new("/dev")));
        assert_eq!(mount_point(Path::new("/missing/data")), None);
    }
}
