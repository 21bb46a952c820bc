//! Writes the keys of a restored moment as JSON Lines, in the format of `kv-cli export`.
//!
//! The keys are in the order of their last changes.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{self, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kv_client::kv_proto::{Bytes, KeyValue};
use kv_store::snapshot::{Current, Snapshot};
use serde::Serialize;

use crate::signals;

/// A key and its value, with the field names of `kv-cli`.
#[derive(Debug, Serialize)]
pub(crate) struct JsonPair {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<&'static str>,
}

impl JsonPair {
    pub(crate) fn new(key: &[u8], value: Option<&[u8]>) -> Self {
        let (key, key_encoding) = encode(key);
        let (value, encoding) = value.map(encode).unzip();
        Self { key, value, encoding: encoding.flatten(), key_encoding }
    }
}

/// JSON has no type for bytes, so anything but UTF-8 needs an encoding.
fn encode(bytes: &[u8]) -> (String, Option<&'static str>) {
    match str::from_utf8(bytes) {
        Ok(text) => (text.to_owned(), None),
        Err(_) => (STANDARD.encode(bytes), Some("base64")),
    }
}

/// Returns true if the character can control a terminal, end a line, or change the text direction.
pub(crate) fn is_control(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns JSON that is safe to print. `serde_json` escapes only the controls below U+0020.
pub(crate) fn json_line(value: &impl Serialize) -> io::Result<String> {
    let json = serde_json::to_string(value)?;

    let mut line = String::with_capacity(json.len());
    for char in json.chars() {
        if is_control(char) {
            let _ = write!(line, "\\u{:04x}", u32::from(char));
        } else {
            line.push(char);
        }
    }
    Ok(line)
}

#[derive(Debug, Serialize)]
struct Record {
    #[serde(flatten)]
    pair: JsonPair,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ttl_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Exported {
    pub(crate) keys: BTreeSet<Bytes>,
    pub(crate) leased_keys: u64,
}

/// Writes the keys that begin with `prefix`, in the order of their last changes.
pub(crate) fn write(
    snapshot: Snapshot,
    prefix: &[u8],
    out: &mut impl Write,
) -> io::Result<Exported> {
    let mut exported = Exported::default();

    for_each_pair(snapshot, prefix, |pair, lease_ttl_ms| {
        let record = Record {
            pair: JsonPair::new(&pair.key, Some(&pair.value)),
            lease: pair.lease.map(|id| id.to_string()),
            lease_ttl_ms,
        };

        exported.keys.insert(pair.key.clone());
        exported.leased_keys += u64::from(pair.lease.is_some());
        writeln!(out, "{}", json_line(&record)?)
    })?;
    Ok(exported)
}

/// Returns the keys with `prefix` that a later state has, and the export lacks. A key with a lease
/// does not count, because it belongs to a running program, and expires with that.
pub(crate) fn later_keys(
    later: Snapshot,
    prefix: &[u8],
    exported: &Exported,
) -> io::Result<BTreeSet<Bytes>> {
    let mut keys = BTreeSet::new();
    for_each_pair(later, prefix, |pair, _| {
        if pair.lease.is_none() && !exported.keys.contains(&pair.key) {
            keys.insert(pair.key.clone());
        }
        Ok(())
    })?;
    Ok(keys)
}

/// Calls `take` with each pair whose key begins with `prefix`, and with the TTL of its lease.
fn for_each_pair(
    snapshot: Snapshot,
    prefix: &[u8],
    mut take: impl FnMut(&KeyValue, Option<u64>) -> io::Result<()>,
) -> io::Result<()> {
    let current = Current::find(snapshot, || !signals::is_stopping());
    let current = current.map_err(io::Error::other)?.ok_or(io::ErrorKind::Interrupted)?;
    let leases = current.leases();

    for pairs in current.pairs() {
        signals::check().map_err(|it| io::Error::other(it.text))?;

        for pair in pairs.map_err(io::Error::other)?.iter().filter(|it| it.key.starts_with(prefix))
        {
            let position =
                pair.lease.and_then(|id| leases.binary_search_by_key(&id, |it| it.0).ok());
            take(pair, position.map(|position| leases[position].1))?;
        }
    }
    Ok(())
}
