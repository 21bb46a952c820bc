//! [`GivenUrls`]: whether `--initial-advertise-peer-urls` has changed since the cluster learned it.
//!
//! etcd reads that flag only at the first start, so it keeps its old value after a `member update`.
//! It must not undo the update. A new value, though, moves the node.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use addresses::Address;
use log::warn;

/// The file with two lines, one for each field.
const FILE: &str = "peer-urls";

/// The flag of a node that runs as etcd, at a time when the cluster had learned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GivenUrls {
    pub(crate) urls: String,
    /// Where the cluster's record had the node.
    pub(crate) address: Address,
}

impl GivenUrls {
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(dir.join(FILE)).ok()?;
        let (urls, address) = text.trim_end().split_once('\n')?;
        Some(Self { urls: urls.to_owned(), address: address.parse().ok()? })
    }

    pub(crate) fn write(&self, dir: &Path) {
        let partial = dir.join(FILE).with_extension("tmp");
        let written =
            (File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial))
                .and_then(|mut file| {
                    writeln!(file, "{}\n{}", self.urls, self.address)?;
                    file.sync_all()
                })
                .and_then(|()| durable_fs::rename(&partial, dir.join(FILE)));
        if let Err(why) = written {
            warn!(
                "cannot write {}, so a restart may undo a member update: {why}",
                partial.display()
            );
        }
    }
}
