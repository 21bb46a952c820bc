//! The store behind etcd's API v2, which is not in the database.
//!
//! It is a tree with the members below `/0`, and the keys of clients below `/1`. Each `.snap` file
//! has all of it as JSON, and the log has the later requests.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use prost::Message;
use serde_json::Value;

use crate::messages::{InternalRequest, RaftSnapshot, SnapFile, V2Request};
use crate::reader::ReadError;
use crate::wal::{self, Record};

/// The methods of the requests that add or remove keys.
const WRITES: [&[u8]; 3] = [b"PUT", b"POST", b"DELETE"];

/// Returns the keys that clients may have stored through the API v2. This evaluates no conditions
/// and no TTLs, so it may list a key that no longer exists.
///
/// # Errors
///
/// If a file cannot be read.
pub fn v2_keys(snap_dir: &Path, wal_dir: &Path) -> Result<BTreeSet<String>, ReadError> {
    let (start, mut keys) = newest_snapshot(snap_dir, decode_keys)?.unwrap_or_default();

    wal::read_from(wal_dir, start, |record| match record {
        Record::Entry(entry) if entry.index > start && !entry.changes_members() => {
            replay(&entry.data, &mut keys);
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
    let Some(write) = write_request(entry) else { return };
    let Some(key) = key_at(&write.path) else { return };
    if write.method != b"DELETE" {
        keys.insert(key);
        return;
    }

    // A deletion with a condition may have failed.
    if write.previous_value.is_empty() && write.previous_index == 0 {
        keys.remove(&key);
        if write.is_recursive {
            keys.retain(|other| !Path::new(other).starts_with(&key));
        }
    }
}

/// Returns the name that clients use for a path in the tree, or `None` if the path is internal.
fn key_at(path: &[u8]) -> Option<String> {
    path.strip_prefix(b"/1/").map(|key| format!("/{}", String::from_utf8_lossy(key)))
}

/// Returns the request in a log entry, if it is one of the [`WRITES`] of the API v2.
pub(crate) fn write_request(entry: &[u8]) -> Option<V2Request> {
    let decode = |bytes: &[u8]| {
        V2Request::decode(bytes).ok().filter(|request| WRITES.contains(&request.method.as_slice()))
    };

    // etcd logs such a request either by itself, or inside one of the API v3.
    decode(entry).or_else(|| decode(&InternalRequest::decode(entry).ok()?.v2))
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
        if let Ok(file) = SnapFile::decode(&*fs::read(file)?)
            && u64::from(crc32c::crc32c(&file.snapshot)) == file.checksum
            && let Ok(snapshot) = RaftSnapshot::decode(&*file.snapshot)
            && let Some(store) = decode(&snapshot.v2_store)
        {
            return Ok(Some((snapshot.metadata.unwrap_or_default().index, store)));
        }
    }
    Ok(None)
}
