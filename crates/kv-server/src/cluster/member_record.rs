//! [`MemberRecord`]: the evidence that a node with etcd's flags has been a member.
//!
//! Installers leave `--initial-cluster-state=new` in place for the life of a cluster, and have no
//! step for a permission. So the flag permits a bootstrap only until the node has run. The evidence
//! must outlive the volume, so it is a file outside the data directory. Only its existence counts.
//!
//! The preferred place is beside the peer key, because an installer that resets a machine removes
//! its certificates too. A node that can write nowhere has no record, and behaves like etcd.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use addresses::Address;
use durable_fs::AtomicWrite;
use kv_node::members::cluster_id_of;
use log::info;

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
        let beside_key = peer_key.and_then(Path::parent).map(Path::to_owned);
        let dirs = beside_key.into_iter().chain(state_dir());

        // The home of etcd's user is often the data directory itself.
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let paths = dirs.map(|dir| absolute(&dir.join(file_name)));
        Self { paths: paths.filter(|path| !path.starts_with(absolute(data_dir))).collect() }
    }

    /// Returns the file, if there is one.
    pub(crate) fn find(&self) -> Option<&Path> {
        self.paths.iter().map(PathBuf::as_path).find(|path| path.exists())
    }

    /// Creates the file unless it exists. A failure must not stop a member that has its data.
    pub(crate) fn write(&self) {
        if self.find().is_none() && !self.paths.iter().any(|path| create(path).is_ok()) {
            info!(
                "this node cannot record its membership outside its data directory, so initial \
                 members that all lose their volumes would create an empty cluster: set \
                 XDG_STATE_HOME to a writable directory on another volume"
            );
        }
    }
}

fn create(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    AtomicWrite::new(path, 0o644).write(TEXT)?;
    Ok(())
}

/// Returns Quorate's directory for state, as the XDG Base Directory Specification defines it.
fn state_dir() -> Option<PathBuf> {
    let given = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    let base = given.or_else(|| Some(env::home_dir()?.join(".local/state")))?;
    Some(base.join("quorate"))
}
