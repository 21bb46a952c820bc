//! Tells the current pairs of a [`View`] from their history, by the key lists of its segments.
//!
//! That takes about 30 bytes of memory for each key. Values are read only from a segment that has
//! no key list: the last one, and those whose values are small.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use super::frame::{KeyList, Listed};
use super::load::LiveRecord;
use super::record::Record;
use super::segment::{Run, Segment};
use super::segments::scan;
use super::view::View;
use crate::error::StoreError;

/// Returns the segments of `view` with only the current puts live, and passes those to `take`, the
/// newest first. Returns `None` as soon as `is_wanted` returns false.
pub(crate) fn latest_puts(
    view: &View,
    is_wanted: impl Fn() -> bool,
    mut take: impl FnMut(&LiveRecord<'_>),
) -> Result<Option<Vec<Segment>>, StoreError> {
    // A hash of 128 bits with a random seed stands for each key, because keys can be long.
    let hashers = [RandomState::new(), RandomState::new()];
    let mut seen = HashSet::new();
    let mut segments = view.segments.clone();

    for segment in segments.iter_mut().rev() {
        if !is_wanted() {
            return Ok(None);
        }

        let list = key_list(segment)?;
        let mut history = Vec::new();
        for &Listed { seq, value_bytes, head } in live_entries(segment, &list)?.iter().rev() {
            let record = Record::decode(head).ok_or_else(|| invalid(segment))?;
            let key = hashers.each_ref().map(|hasher| hasher.hash_one(record.key));
            let is_latest = seen.insert(key);
            if is_latest && record.put.is_some() {
                take(&LiveRecord { seq, record, value_bytes });
            } else {
                history.push(seq);
            }
        }

        history.reverse();
        segment.discard(&history);
    }
    Ok(Some(segments))
}

/// Returns a key list with at least the live records of a segment.
fn key_list(segment: &Segment) -> Result<Vec<u8>, StoreError> {
    if segment.extent.list_bytes > 0
        && let Ok(list) = segment.key_list()
    {
        return Ok(list);
    }

    // Damage in the stored list or in garbage is only a flaw, and must not fail a backup.
    let mut list = KeyList { bytes: Vec::new(), next_seq: segment.extent.first };
    let mut run = Run::default();
    while scan(std::slice::from_ref(segment), list.next_seq, &mut run)?.is_some() {
        for (seq, record) in run.iter() {
            list.push(seq, record.into()).ok_or_else(|| invalid(segment))?;
        }
    }
    Ok(list.bytes)
}

fn live_entries<'a>(segment: &Segment, list: &'a [u8]) -> Result<Vec<Listed<'a>>, StoreError> {
    let entries: Option<Vec<_>> = KeyList::entries(list, segment.extent.first).collect();
    let mut entries = entries.ok_or_else(|| invalid(segment))?;

    let mut live = segment.live_numbers().into_iter().peekable();
    entries.retain(|entry| live.next_if_eq(&entry.seq).is_some());
    if live.peek().is_some() { Err(invalid(segment)) } else { Ok(entries) }
}

fn invalid(segment: &Segment) -> StoreError {
    segment.file.damaged("its keys cannot be read")
}
