//! `AtomicWrite` on the real file system. The crash tests of `kv-server` cover its syncs.

#![cfg(unix)]

use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, chown, symlink};

use durable_fs::{AtomicWrite, os_error};

#[test]
fn the_old_contents_remain_until_the_commit() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    fs::write(&path, "old").unwrap();

    let mut draft = AtomicWrite::new(&path, 0o600).begin().unwrap();
    draft.write_all(b"n").unwrap();
    draft.write_all(b"ew").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"old");

    draft.commit().unwrap().write_all(b"er").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"newer");
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_dropped_draft_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    drop(AtomicWrite::new(dir.path().join("file"), 0o600).begin().unwrap());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn links_are_replaced_and_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("target");
    fs::write(&target, "unrelated").unwrap();
    symlink(&target, dir.path().join("file")).unwrap();
    symlink(&target, dir.path().join("file.tmp")).unwrap();

    AtomicWrite::new(dir.path().join("file"), 0o600).write("new").unwrap();

    assert_eq!(fs::read(&target).unwrap(), b"unrelated");
    assert_eq!(fs::read(dir.path().join("file")).unwrap(), b"new");
}

#[test]
fn an_error_names_its_path_and_keeps_its_kind_and_code() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("missing/file");

    let error = AtomicWrite::new(&path, 0o600).write("new").unwrap_err();

    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert_eq!(os_error(&error), fs::read(&path).unwrap_err().raw_os_error());
}

#[test]
fn a_file_gets_the_owner_of_its_directory_only_on_request() {
    const NOBODY: u32 = 65534;
    let dir = tempfile::tempdir().unwrap();
    let caller = dir.path().metadata().unwrap().uid();
    // Only root can give the directory away.
    let owner = chown(dir.path(), Some(NOBODY), None).map_or(caller, |()| NOBODY);
    let path = dir.path().join("file");

    AtomicWrite::new(&path, 0o600).write("").unwrap();
    assert_eq!(path.metadata().unwrap().uid(), caller);

    AtomicWrite::new(&path, 0o600).owned_like_directory().write("").unwrap();
    assert_eq!(path.metadata().unwrap().uid(), owner);
}

#[test]
fn concurrent_writers_leave_each_others_temporary_files_alone() {
    let dir = tempfile::tempdir().unwrap();
    let write = || AtomicWrite::new(dir.path().join("file"), 0o600);

    let exclusive = write().begin_exclusive().unwrap();
    assert_eq!(write().begin_exclusive().unwrap_err().kind(), ErrorKind::AlreadyExists);
    let unique = write().unique_temporary().begin().unwrap();
    write().unique_temporary().write("other").unwrap();

    exclusive.commit().unwrap();
    unique.commit().unwrap();
}
