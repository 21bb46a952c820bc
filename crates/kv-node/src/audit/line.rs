//! The parts of a line of the audit log.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use kv_proto::audit::AuditRecord;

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

pub(super) fn set_keys<'a>(record: &mut AuditRecord<'a>, key: &'a [u8], last: Option<&'a [u8]>) {
    (record.key, record.last_key, record.key_encoding) =
        if let (Ok(key), Ok(last)) = (str::from_utf8(key), last.map(str::from_utf8).transpose()) {
            (Some(key.into()), last.map(Cow::from), None)
        } else {
            let encode = |key| Cow::from(STANDARD.encode(key));
            (Some(encode(key)), last.map(encode), Some("base64".into()))
        };
}

pub(super) fn keys<'a>(record: &'a AuditRecord<'_>) -> Option<[Cow<'a, [u8]>; 2]> {
    let decode = |text: &'a str| match record.key_encoding {
        None => Some(text.as_bytes().into()),
        Some(_) => STANDARD.decode(text).ok().map(Cow::from),
    };
    let key = record.key.as_deref()?;
    Some([decode(key)?, decode(record.last_key.as_deref().unwrap_or(key))?])
}
