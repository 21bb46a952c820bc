//! A node that runs as root uses the blocks that ext4 reserves for root.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_testkit::http::metrics;
use kv_testkit::{Cluster, Need, programs, require};
use raft_storage::{Disk, DiskFile, FileDisk};
use tempfile::NamedTempFile;

const MIB: u64 = 1 << 20;

/// A file system of 256 MiB that is full, except for the 40% that are reserved for root.
struct FullExt4(PathBuf);

impl FullExt4 {
    fn mount(path: &Path) -> Self {
        require(Need::Root);
        require(Need::Mounts);
        require(Need::Tool("mkfs.ext4"));

        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(256 * MIB).unwrap();
        succeed(Command::new("mkfs.ext4").args(["-q", "-m40", "-b4096"]).arg(image.path()));

        fs::create_dir_all(path).unwrap();
        let mount = Command::new("mount").arg("-oloop").arg(image.path()).arg(path).status();
        assert!(mount.unwrap().success(), "not run: this test needs a loop device");
        let disk = Self(path.to_owned());

        let space = rustix::fs::statvfs(path).unwrap();
        assert!(disk.allocate("ballast", space.f_bavail * space.f_frsize));
        disk
    }

    fn allocate(&self, name: &str, bytes: u64) -> bool {
        File::create(self.0.join(name)).unwrap().allocate(bytes).is_ok()
    }
}

impl Drop for FullExt4 {
    fn drop(&mut self) {
        // Lazily, because a node may still have files open.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

#[test]
fn the_free_space_is_what_the_kernel_lets_root_allocate() {
    let directory = tempfile::tempdir().unwrap();
    let disk = FullExt4::mount(directory.path());

    let free_bytes = FileDisk::existing(directory.path()).unwrap().free_bytes().unwrap();
    assert!(free_bytes > MIB, "{free_bytes}");
    assert!(disk.allocate("nearly-all", free_bytes - MIB), "{free_bytes} is too high");
    assert!(!disk.allocate("too-much", 2 * MIB), "{free_bytes} is too low");
}

#[test]
fn puts_and_a_snapshot_succeed_on_a_disk_that_other_users_have_filled() {
    let mut cluster = Cluster::unstarted(1);
    let _disk = FullExt4::mount(&cluster.data_dir(1));
    cluster.start_all();

    // A snapshot waits until the state files have the put.
    let mut client = cluster.client();
    client.put(b"before", &[b'v'; 10_000]).unwrap();
    let snapshot = cluster.directory().join("snapshot");
    succeed(programs::cli(&cluster.endpoints()).args(["snapshot", "save"]).arg(snapshot));
    client.put(b"after", b"value").unwrap();

    assert!(metrics(&cluster.client_address(1)).value("kv_disk_free_bytes") > 1e7);
    cluster.stop(1);
}
