//! Finds the records that a query selects in one slice of the files.

use std::ops::Bound;

use kv_proto::audit::{AuditCursor, AuditFilter, AuditPage, AuditQuery, AuditRecord};
use kv_proto::{Revision, Span};

use super::line;
use super::writer::Slice;

/// The maximum size of a page, apart from its last line.
const PAGE_BYTES: usize = 256 << 10;

/// Returns the page that begins at the end of `slice`.
pub(super) fn search(query: &AuditQuery, Slice { lines, start }: &Slice) -> AuditPage {
    let since = match query.filter {
        AuditFilter::Records { since_unix_millis, .. } => line::time(since_unix_millis),
        AuditFilter::Writers { .. } | AuditFilter::Revisions(_) => String::new(),
    };

    if is_too_recent(&query.filter, lines) {
        let mut page = AuditPage::default();
        page.next = Some(AuditCursor(start.0, start.1));
        return page;
    }

    let mut last_revision = None;
    let mut page = AuditPage::default();
    let mut page_bytes = 0;
    let mut left_bytes = lines.len();
    for text in lines.split_inclusive(|byte| *byte == b'\n').rev() {
        left_bytes -= text.len();
        // A power failure may have torn a line.
        let Ok(record) = serde_json::from_slice::<AuditRecord<'_>>(text) else { continue };
        page.oldest_index = Some(record.index);

        let found = match &query.filter {
            AuditFilter::Records { keys, user, .. } => {
                // The gap of a node may hide anyone's records, that of a user only its own.
                let is_gap = record.action == AuditRecord::GAP;
                let matches_keys =
                    is_gap || keys.as_ref().is_none_or(|(key, end)| concerns(&record, key, end));
                let matches_user = user.is_none()
                    || user.as_deref() == record.user.as_deref()
                    || is_gap && record.user.is_none();
                (matches_keys && matches_user && *record.time >= *since).then_some(record)
            }
            AuditFilter::Writers { key, since } => match record.revision {
                Some(revision) if revision < since.get() => return page,
                Some(_) => concerns(&record, key, b"").then(|| for_any_reader(record)),
                None => None,
            },
            AuditFilter::Revisions(wanted) => match record.revision.map(Revision::new) {
                Some(revision) if wanted.first().is_none_or(|it| revision < *it) => return page,
                Some(revision) if last_revision.replace(revision) != Some(revision) => {
                    wanted.binary_search(&revision).is_ok().then_some(record)
                }
                _ => None,
            },
        };

        if let Some(text) = found.and_then(|record| serde_json::to_string(&record).ok()) {
            page_bytes += text.len();
            page.lines.push(text);
            if page_bytes >= PAGE_BYTES || page.lines.len() >= query.limit as usize {
                break;
            }
        }
    }

    page.next = Some(AuditCursor(start.0, start.1 + left_bytes as u64));
    page
}

/// Returns true if the first change in `lines` shows that none of them is wanted. That spares a
/// search for old revisions from parsing all that has happened since.
fn is_too_recent(filter: &AuditFilter, lines: &[u8]) -> bool {
    let AuditFilter::Revisions(wanted) = filter else { return false };
    let mut records = lines.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice);
    let first = records.find_map(|record: AuditRecord<'_>| record.revision);
    first.zip(wanted.last()).is_some_and(|(first, last)| first > last.get())
}

/// Returns whether a record may be about one of these keys.
fn concerns(record: &AuditRecord<'_>, key: &[u8], range_end: &[u8]) -> bool {
    let (Some([first, last]), Ok(span)) = (line::keys(record), Span::parse(key, range_end)) else {
        return false;
    };

    // Of a single long key, only the digest is exact.
    let is_truncated = record.key_digest.is_some();
    if is_truncated && record.last_key.is_none() && range_end.is_empty() {
        return record.key_digest.as_deref() == Some(&*line::digest(key));
    }

    let reaches_start = *key <= *last || is_truncated && key.starts_with(&last);
    let begins_before_end = match span.bounds().1 {
        Bound::Included(end) => *first <= *end,
        Bound::Excluded(end) => *first < *end,
        Bound::Unbounded => true,
    };
    reaches_start && begins_before_end
}

/// Leaves out the address, and the other keys of a large deletion.
fn for_any_reader(record: AuditRecord<'_>) -> AuditRecord<'_> {
    let AuditRecord { time, index, user, action, revision, detail, .. } = record;
    AuditRecord { time, index, user, action, revision, detail, ..AuditRecord::default() }
}
