//! The store behind etcd's API v2, which is not in the database.
//!
//! It is a tree with the members below `/0`, and the keys of clients below `/1`. Each `.snap` file
//! has all of it as JSON, and the log has the later requests.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::protobuf::{bytes, number};
use crate::reader::ReadError;
use crate::wal::{self, Record};

// The fields of `etcdserverpb.Request`.
const METHOD: u64 = 2;
const PATH: u64 = 3;
const PREVIOUS_VALUE: u64 = 6;
const PREVIOUS_INDEX: u64 = 7;
const RECURSIVE: u64 = 12;

/// The field of `InternalRaftRequest` that has such a request.
const NESTED: u64 = 2;

/// Returns the keys that clients may have stored through the API v2. This evaluates no conditions
/// and no TTLs, so it may list a key that no longer exists.
///
/// # Errors
///
/// If a file cannot be read.
pub fn v2_keys(snap_dir: &Path, wal_dir: &Path) -> Result<BTreeSet<String>, ReadError> {
    let (start, mut keys) = newest_snapshot(snap_dir, decode_keys)?.unwrap_or_default();

    wal::read_from(wal_dir, start, |record| match record {
        Record::Entry(entry) if entry.index > start && !entry.changes_members => {
            replay(entry.data, &mut keys);
        }
        _ => {}
    })?;
    Ok(keys)
}

fn decode_keys(store: &[u8]) -> Option<BTreeSet<String>> {
    let store: Value = serde_json::from_slice(store).ok()?;

    let mut keys = BTreeSet::new();
    let mut pending = vec![&store["Root"]["Children"]["1"]];
    while let Some(node) = pending.pop() {
        match node["Children"].as_object() {
            Some(children) => pending.extend(children.values()),
            None => keys.extend(node["Path"].as_str().and_then(|it| key_at(it.as_bytes()))),
        }
    }
    Some(keys)
}

fn replay(entry: &[u8], keys: &mut BTreeSet<String>) {
    if let Some(write) = request(entry, b"PUT").or_else(|| request(entry, b"POST")) {
        keys.extend(key_at(bytes(write, PATH)));
    }

    // A deletion with a condition may have failed.
    if let Some(deletion) = request(entry, b"DELETE")
        && bytes(deletion, PREVIOUS_VALUE).is_empty()
        && number(deletion, PREVIOUS_INDEX) == 0
        && let Some(deleted) = key_at(bytes(deletion, PATH))
    {
        keys.remove(&deleted);
        if number(deletion, RECURSIVE) != 0 {
            keys.retain(|key| !Path::new(key).starts_with(&deleted));
        }
    }
}

/// Returns the name that clients use for a path in the tree, or `None` if the path is internal.
fn key_at(path: &[u8]) -> Option<String> {
    path.strip_prefix(b"/1/").map(|key| format!("/{}", String::from_utf8_lossy(key)))
}

/// Returns the request in a log entry, if it belongs to the API v2 and has this method.
pub(crate) fn request<'a>(entry: &'a [u8], method: &[u8]) -> Option<&'a [u8]> {
    [entry, bytes(entry, NESTED)].into_iter().find(|request| bytes(request, METHOD) == method)
}

/// Returns the index and the decoded store of the newest snapshot that is intact.
pub(crate) fn newest_snapshot<T>(
    dir: &Path,
    decode: fn(&[u8]) -> Option<T>,
) -> Result<Option<(u64, T)>, ReadError> {
    let mut files =
        fs::read_dir(dir)?.map(|it| Ok(it?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|it| it == "snap"));
    // A name has the term and the index, with a fixed number of digits.
    files.sort();

    for file in files.iter().rev() {
        // The file is a `snappb.Snapshot`: a checksum, and a `raftpb.Snapshot`.
        let file = fs::read(file)?;
        let checksum = number(&file, 1);
        let snapshot = bytes(&file, 2);

        if u64::from(crc32c::crc32c(snapshot)) == checksum
            && let Some(store) = decode(bytes(snapshot, 1))
        {
            let metadata = bytes(snapshot, 2);
            let index = number(metadata, 2);
            return Ok(Some((index, store)));
        }
    }
    Ok(None)
}
