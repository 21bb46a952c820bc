//! Directories that cannot be synced, and those that can.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use durable_fs::{parent, rename, sync_directory, sync_name};

#[test]
fn a_renamed_file_takes_the_place_of_the_old_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let new = dir.path().join("a.new");
    let old = dir.path().join("a");
    fs::write(&old, "old").expect("it can be written");
    fs::write(&new, "new").expect("it can be written");

    rename(&new, &old).expect("renamed");

    assert_eq!(fs::read(&old).expect("it is there"), b"new");
    assert!(!new.exists());
}

#[test]
fn what_is_not_there_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let missing = dir.path().join("missing");

    for synced in [sync_directory(&missing), sync_name(missing.join("a"))] {
        assert_eq!(synced.expect_err("it is missing").kind(), ErrorKind::NotFound);
    }
}

#[test]
fn every_path_lies_in_some_directory() {
    for (path, expected) in [("a", "."), ("a/b", "a"), ("/a", "/"), ("/", "/")] {
        assert_eq!(parent(Path::new(path)), Path::new(expected), "{path}");
    }
}

/// A data directory may be mounted below a read-only image.
#[cfg(target_os = "linux")]
#[test]
fn a_file_system_that_cannot_sync_directories_is_no_error() {
    let refused = fs::File::open("/proc").and_then(|directory| directory.sync_all());
    assert_eq!(refused.expect_err("as squashfs does").kind(), ErrorKind::InvalidInput);

    sync_directory("/proc").expect("as durable as it gets");
    sync_name("/proc/sys").expect("as durable as it gets");
}

#[cfg(target_os = "linux")]
#[test]
fn a_directory_may_be_writable_and_not_readable() {
    use std::os::unix::fs::PermissionsExt as _;
    const NOBODY: u32 = 65534;

    let dir = tempfile::tempdir().expect("a directory");
    let drop_box = dir.path().join("drop-box");
    fs::create_dir(&drop_box).expect("it can be made");
    for (path, mode) in [(dir.path(), 0o755), (&drop_box, 0o333)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it is ours");
    }

    let save = || {
        // Root may read everything. This changes the user of one thread only.
        if rustix::process::geteuid().is_root() {
            rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(NOBODY)).expect("root");
        }

        let refused = fs::File::open(&drop_box).expect_err("it may not be read");
        assert_eq!(refused.kind(), ErrorKind::PermissionDenied);

        fs::write(drop_box.join("a.new"), "new").expect("it may be written");
        rename(drop_box.join("a.new"), drop_box.join("a")).expect("it is there, and synced");
        sync_directory(&drop_box).expect("there is no way to sync it");
    };
    std::thread::scope(|scope| scope.spawn(save).join()).expect("no assertion failed");

    fs::set_permissions(&drop_box, fs::Permissions::from_mode(0o700)).expect("it is ours");
    assert_eq!(fs::read(drop_box.join("a")).expect("it is there"), b"new");
}
