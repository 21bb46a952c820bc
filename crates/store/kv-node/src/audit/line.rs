//! The parts of a line of the audit log.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kv_proto::audit::AuditRecord;
use sha2::{Digest, Sha256};

/// The recorded part of a key, and of a detail. So no line exceeds 16 KiB, however it is escaped.
const MAX_KEY_BYTES: usize = 512;
const MAX_DETAIL_BYTES: usize = 1024;

pub(super) fn write(record: &AuditRecord<'_>, out: &mut Vec<u8>) {
    // Strings and numbers always serialize, and memory does not fail.
    let _ = serde_json::to_writer(&mut *out, record);
    out.push(b'\n');
}

/// Formats a time. Its width is fixed, so times compare as their texts do.
pub(super) fn time(unix_millis: u64) -> String {
    let time = unix_millis.try_into().ok().and_then(|it| Timestamp::from_millisecond(it).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

/// Returns the record that marks entries as missing.
pub(super) fn gap(
    time: Cow<'static, str>,
    node: u64,
    missing: RangeInclusive<u64>,
) -> AuditRecord<'static> {
    let (first, last) = missing.into_inner();
    AuditRecord {
        time,
        index: last,
        node: Some(node),
        action: AuditRecord::GAP.into(),
        count: Some(last - first + 1),
        detail: Some(format!("log entries {first} to {last} are not recorded").into()),
        ..AuditRecord::default()
    }
}

/// Returns the entries that a record marks as missing, if any.
pub(super) fn missing(record: &AuditRecord<'_>) -> Option<RangeInclusive<u64>> {
    let count = record.count.filter(|_| record.action == AuditRecord::GAP)?;
    Some(record.index.saturating_sub(count.saturating_sub(1))..=record.index)
}

/// Stores a key, or the first and last key of a range: as text if possible, otherwise in base64.
pub(super) fn set_keys<'a>(record: &mut AuditRecord<'a>, key: &'a [u8], last: Option<&'a [u8]>) {
    let is_long = key.len().max(last.map_or(0, <[u8]>::len)) > MAX_KEY_BYTES;
    record.key_digest = is_long.then(|| digest(key).into());

    if let (Ok(key), Ok(last)) = (str::from_utf8(key), last.map(str::from_utf8).transpose()) {
        let truncate = |key: &'a str| Cow::from(&key[..key.floor_char_boundary(MAX_KEY_BYTES)]);
        record.key = Some(truncate(key));
        record.last_key = last.map(truncate);
        record.key_encoding = None;
    } else {
        let encode = |key: &[u8]| Cow::from(STANDARD.encode(&key[..key.len().min(MAX_KEY_BYTES)]));
        record.key = Some(encode(key));
        record.last_key = last.map(encode);
        record.key_encoding = Some("base64".into());
    }
}

/// Returns a hash that distinguishes long keys with the same recorded prefix.
pub(super) fn digest(key: &[u8]) -> String {
    let hash = Sha256::digest(key);
    format!("{:016x}", hash.first_chunk().copied().map_or(0, u64::from_be_bytes))
}

pub(super) fn detail(mut text: String) -> Option<Cow<'static, str>> {
    if text.len() > MAX_DETAIL_BYTES {
        text.replace_range(text.floor_char_boundary(MAX_DETAIL_BYTES).., "...");
    }
    (!text.is_empty()).then(|| text.into())
}

/// Returns the first and the last key of a record. They are equal for a single key.
pub(super) fn keys<'a>(record: &'a AuditRecord<'_>) -> Option<[Cow<'a, [u8]>; 2]> {
    let decode = |text: &'a str| match record.key_encoding {
        None => Some(text.as_bytes().into()),
        Some(_) => STANDARD.decode(text).ok().map(Cow::from),
    };
    let key = record.key.as_deref()?;
    Some([decode(key)?, decode(record.last_key.as_deref().unwrap_or(key))?])
}
