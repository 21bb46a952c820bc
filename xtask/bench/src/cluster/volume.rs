//! A file system on a block device of its own, whose writes can be counted.
//!
//! The counters of a process omit the file system's journal, and those of a shared disk include
//! other processes. The counters of a loop device have neither fault.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{major, minor, syncfs};
use xtask::failure::{Context, Failure};
use xtask::workspace::succeed;

/// The size of the image, which is a sparse file.
const IMAGE_BYTES: u64 = 4 << 30;

/// The unit of the kernel's block statistics, whatever the sector size of the device.
const SECTOR_BYTES: u64 = 512;

/// A mounted ext4. Dropping the volume unmounts it.
pub(super) struct Volume {
    mount_point: PathBuf,
}

/// What a block device has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) bytes: u64,
    pub(super) flushes: u64,
}

impl Volume {
    /// Creates the directory `mount_point`, and mounts a new image that lies next to it.
    pub(super) fn mount(mount_point: &Path) -> Result<Self, Failure> {
        let image = mount_point.with_extension("image");
        File::create_new(&image)
            .and_then(|file| file.set_len(IMAGE_BYTES))
            .context(|| format!("cannot create {}", image.display()))?;

        // With lazy initialisation, the kernel would write inode tables during the measurement.
        let mut format = Command::new("mkfs.ext4");
        format.args(["-q", "-b", "4096", "-E", "lazy_itable_init=0,lazy_journal_init=0"]);
        succeed(format.arg(&image))?;

        fs::create_dir(mount_point)
            .context(|| format!("cannot create {}", mount_point.display()))?;
        succeed(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(mount_point))
            .context(|| "cannot mount a loop device, which needs root".into())?;
        Ok(Self { mount_point: mount_point.to_owned() })
    }

    pub(super) fn sync_and_count(&self) -> Result<Writes, Failure> {
        sync_and_count(&self.mount_point)
    }
}

/// Syncs a file system, so that delayed writes count, and returns its device's counters.
pub(super) fn sync_and_count(directory: &Path) -> Result<Writes, Failure> {
    let failed = || format!("cannot count the writes to {}", directory.display());
    let root = File::open(directory).context(failed)?;
    syncfs(&root).context(failed)?;

    let device = root.metadata().context(failed)?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let stat = fs::read_to_string(&path).context(failed)?;
    Writes::parse(&stat)
        .ok_or_else(|| Failure::new(format!("{path} counts no flushes: use a newer kernel")))
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The unmount is lazy, because a member may still have files open.
        let _ = Command::new("umount").arg("--lazy").arg(&self.mount_point).status();
    }
}

impl Writes {
    /// Parses the `stat` file of a block device.
    fn parse(stat: &str) -> Option<Self> {
        let fields: Vec<&str> = stat.split_whitespace().collect();
        let written_sectors: u64 = fields.get(6)?.parse().ok()?;
        let flushes = fields.get(15)?.parse().ok()?;
        Some(Self { bytes: written_sectors * SECTOR_BYTES, flushes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_sectors_and_flushes_are_read_from_the_statistics() {
        let stat = "  1 2 3 4   5 6 7 8   9 10 11   12 13 14 15   16 17\n";

        assert_eq!(Writes::parse(stat), Some(Writes { bytes: 3584, flushes: 16 }));
        assert_eq!(Writes::parse("1 2 3 4 5 6 7 8 9 10 11"), None);
    }
}
