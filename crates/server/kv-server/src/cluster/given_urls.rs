//! [`GivenUrls`]: whether `--initial-advertise-peer-urls` has changed since the cluster learned it.
//!
//! etcd reads that flag only at the first start, so it keeps its old value after a `member update`.
//! It must not undo the update. A new value, though, moves the node.

use std::path::Path;

use addresses::Address;
use durable_fs::AtomicWrite;
use kv_data_dir::{names, optional};
use log::warn;

/// The flag of a node that runs as etcd, at a time when the cluster had learned it. Its file has
/// one line for each field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GivenUrls {
    pub(crate) urls: String,
    /// Where the cluster's record had the node.
    pub(crate) address: Address,
}

impl GivenUrls {
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        let text = optional::read_text(&dir.join(names::PEER_URLS))?;
        let (urls, address) = text.trim_end().split_once('\n')?;
        Some(Self { urls: urls.to_owned(), address: address.parse().ok()? })
    }

    pub(crate) fn write(&self, dir: &Path) {
        let text = format!("{}\n{}\n", self.urls, self.address);
        if let Err(why) = AtomicWrite::new(dir.join(names::PEER_URLS), 0o600).write(text) {
            warn!("{why}; a restart may undo a member update");
        }
    }
}
