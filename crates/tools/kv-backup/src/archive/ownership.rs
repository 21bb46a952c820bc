//! Gives the files that root creates in a directory archive to the archive's owner.
//!
//! Files are private. So one file of `sudo kv-backup prune` would otherwise stop the service.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{Mode, OFlags, openat};
use rustix::process::geteuid;

const ROOT: u32 = 0;

/// Gives the file `name` below `top`, and the directories between the two, the owner of `model`.
pub(super) fn hand_over(top: &Path, name: &str, model: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(model)?;
    if owner.uid() == ROOT {
        return Ok(());
    }

    // The owner controls these directories, and must not gain other files through links.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::open(top)?;
    for component in name.split('/') {
        file = openat(&file, component, flags, Mode::empty())?.into();

        let found = file.metadata()?;
        if found.uid() == ROOT && (found.is_dir() || found.nlink() == 1) {
            fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
            file.sync_all()?;
        }
    }
    Ok(())
}
