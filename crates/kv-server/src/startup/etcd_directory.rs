//! Keeps a node from starting on the data directory of an etcd.
//!
//! The node would ignore etcd's files and serve an empty store, which a client such as Kubernetes
//! takes for a new cluster.

use std::path::Path;

use log::warn;
use raft_storage::META_FILE;

/// Fails if `dir` belongs to an etcd, and explains how to migrate its data.
pub(super) fn reject(dir: &Path) -> Result<(), String> {
    // Like etcd itself, go by the directory: its contents may be readable only by etcd's user.
    let database = if dir.join("member").is_dir() {
        dir.join("member/snap/db")
    } else if dir.join("snap/db").exists() {
        dir.join("snap/db")
    } else {
        return Ok(());
    };
    let (shown, database) = (dir.display(), database.display());
    // Earlier releases did start here, and may have stored data since.
    if dir.join(META_FILE).exists() {
        warn!("{shown} also contains etcd's data, which this node does not serve: {database}");
        return Ok(());
    }
    Err(format!(
        "{shown} is an etcd data directory, and this node cannot serve its keys. Nothing was \
         changed. Start the cluster with another --data-dir, then migrate with 'kv-cli import \
         --from-etcd HOST:PORT' or, once etcd has shut down cleanly, with: kv-cli import \
         --from-snapshot {database}"
    ))
}
