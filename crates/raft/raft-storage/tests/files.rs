//! Tests with real files: their removal while the log is open, and their preallocation.

use std::fs;
use std::path::{Path, PathBuf};

use raft_core::{Index, Write};
use raft_storage::{FileDisk, Log, Options};
use tempfile::TempDir;

use crate::common::{filler, options, write};

fn batch(index: u64) -> Write {
    write(1, index - 1, vec![filler(1, index, 900)])
}

fn open(dir: &Path, background: bool) -> Log<FileDisk> {
    let options = Options { background, ..options(16) };
    Log::open(FileDisk::create(dir).unwrap(), &options).unwrap().0
}

/// Returns a log of several segments, after many compactions.
fn cut_log() -> (TempDir, Log<FileDisk>) {
    let folder = TempDir::new().unwrap();
    let mut log = open(folder.path(), true);
    for index in 1..=200 {
        log.append(&[batch(index)]).unwrap();
        // The log removes and renames its own segments. That is not an error.
        log.compact(Index::new(index.saturating_sub(30))).unwrap();
        log.check_files().unwrap();
    }
    // A thread that prepares segments would rename files while a test removes them.
    drop(log);
    let log = open(folder.path(), false);
    (folder, log)
}

/// Returns the paths of all segments, including preallocated ones.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == "raft")).collect()
}

fn ends_after(what: &str, remove: impl Fn(&Path)) {
    let (folder, mut log) = cut_log();
    remove(folder.path());
    let error = log.check_files().expect_err(what).to_string();
    assert!(error.contains(folder.path().to_str().unwrap()), "{what}: {error}");
    assert!(error.contains("restore the right file"), "{what}: {error}");
    log.append(&[batch(201)]).expect_err(what);
}

#[test]
fn a_file_that_is_removed_ends_the_log() {
    ends_after("no directory", |dir| fs::remove_dir_all(dir).unwrap());
    ends_after("no meta", |dir| fs::remove_file(dir.join("meta")).unwrap());
    ends_after("no segments", |dir| {
        for path in segments(dir) {
            fs::remove_file(path).unwrap();
        }
    });
    ends_after("copies of the segments", |dir| {
        for path in segments(dir) {
            fs::copy(&path, dir.join("copy")).unwrap();
            fs::rename(dir.join("copy"), path).unwrap();
        }
    });
}

/// Needs a file system that can reserve space, and reports it as a hole.
#[cfg(target_os = "linux")]
#[test]
fn the_next_segment_is_filled_with_zeros_only_for_small_batches() {
    for (batch_bytes, has_zeros) in [(20 << 10, true), (200 << 10, false)] {
        let folder = TempDir::new().unwrap();
        let options = Options { background: true, reserve_bytes: 0, ..options(2048) };
        let mut log = Log::open(FileDisk::create(folder.path()).unwrap(), &options).unwrap().0;
        for index in (1..).take((800 << 10) / batch_bytes) {
            log.append(&[write(1, index - 1, vec![filler(1, index, batch_bytes)])]).unwrap();
        }
        // That waits for the next segment.
        drop(log);
        let next = fs::File::open(folder.path().join("00000002.raft")).unwrap();
        assert_eq!(rustix::fs::seek(&next, rustix::fs::SeekFrom::Data(0)).is_ok(), has_zeros);
    }
}
