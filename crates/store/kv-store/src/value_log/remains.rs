//! [`Remains`]: the records that can still be read from a damaged state. It changes no file.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use super::checkpoint::StateRow;
use super::files::{Files, StateFile, in_memory, segment_name};
use super::frame::{Frame, KeyList, Listed, frame_bytes};
use super::manifest::{JournalPlace, Manifest};
use super::segment::Extent;
use crate::error::StoreError;

/// The size of the frame of a deletion of a one-byte key.
const MIN_FRAME_BYTES: u64 = 11;

/// A state as one intact commit describes it, whatever has become of its segments.
#[derive(Debug)]
pub(crate) struct Remains {
    pub(crate) state: StateRow,
    files: Files,
    manifest: Manifest,
    /// In the order of their records.
    extents: Vec<Extent>,
    /// Ascending, without duplicates.
    garbage: Vec<u64>,
}

/// What is left of live records.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Found<'a> {
    Intact(&'a [u8]),
    /// A put whose key and metadata have matched the checksum of the key list.
    WithoutValue {
        head: &'a [u8],
        value_bytes: u32,
    },
    /// Nothing is known of up to this many records.
    Unknown(u64),
}

impl Remains {
    /// Reads the last intact commit whose records end before the number `limit`, if there is one.
    /// The segments are in `files`, and the manifest is the file `name` of `other`.
    pub(crate) fn read(
        files: &Files,
        other: &Files,
        name: &str,
        limit: u64,
    ) -> Result<Option<Self>, StoreError> {
        let (manifest, contents) = match Manifest::open_intact_part(other, name, limit) {
            Err(error) if error.is_damage() => return Ok(None),
            opened => opened?,
        };

        let mut extents: Vec<Extent> = contents.segments.into_values().collect();
        extents.sort_unstable_by_key(|extent| extent.first);

        let mut garbage = contents.garbage;
        garbage.sort_unstable();
        garbage.dedup();

        let files = files.clone();
        Ok(contents.state.map(|state| Self { state, files, manifest, extents, garbage }))
    }

    pub(crate) fn file(&self) -> &StateFile {
        &self.manifest.file
    }

    /// Returns whether no later commit is known to have been durable.
    pub(crate) fn is_last(&self) -> bool {
        self.manifest.is_whole()
    }

    pub(crate) fn for_each_row(
        &self,
        mut take: impl FnMut(u64, &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let take = |number, row: &[u8]| take(number, row).map(ControlFlow::Continue);
        self.manifest.for_each_row(JournalPlace::FIRST, take).map(drop)
    }

    /// Returns the number of the first live record that is damaged.
    pub(crate) fn first_damaged(&self) -> Result<Option<u64>, StoreError> {
        let mut first = None;
        self.for_each_record(|seq, found| {
            if !matches!(found, Found::Intact(_)) {
                first.get_or_insert(seq);
            }
            Ok(())
        })?;
        Ok(first)
    }

    /// Passes the live records to `take` in their order, each with its number.
    pub(crate) fn for_each_record(
        &self,
        mut take: impl FnMut(u64, Found<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let next_seq = self.state.checkpoint.next_seq;
        let limits = self.extents.iter().skip(1).map(|next| next.first).chain([next_seq]);

        for (extent, limit) in self.extents.iter().zip(limits) {
            let name = segment_name(self.manifest.id, extent.number);
            let seqs = extent.first..limit;
            let mut bytes = self.files.read_intact_sectors(&name)?;
            let is_missing = bytes.is_empty();
            bytes.resize(in_memory(extent.frame_bytes + extent.list_bytes), 0);
            let (frames, stored_list) = bytes.split_at(in_memory(extent.frame_bytes));

            let list = confirmed_list(extent, frames, stored_list);
            let copies = if is_missing { self.find_copies(&seqs)? } else { BTreeMap::new() };
            let found = match &list {
                Some(list) => listed_records(extent, frames, list),
                None if is_missing => self.copied_records(extent, &copies, seqs),
                None => self.search_records(frames, seqs),
            };

            for (seq, found) in found {
                if matches!(found, Found::Unknown(_)) || self.garbage.binary_search(&seq).is_err() {
                    take(seq, found)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the intact frames of a segment without a key list, and what may lie between them.
    fn search_records<'a>(&self, frames: &'a [u8], mut seqs: Range<u64>) -> Vec<(u64, Found<'a>)> {
        let all = seqs.clone();
        let mut found = Vec::new();
        let mut rest = frames;
        let mut has_skipped = false;

        while let Some((frame, part)) = Frame::find(rest, &seqs) {
            found.extend(self.unknown(seqs.start..frame.seq, part.start as u64));
            found.push((frame.seq, Found::Intact(frame.record)));
            has_skipped |= part.start > 0;
            seqs.start = frame.seq + 1;
            rest = &rest[part.end..];
        }

        // Intact frames that do not match the checksum of their list are those of another file.
        if !has_skipped && rest.is_empty() {
            return Vec::from_iter(self.unknown(all, frames.len() as u64));
        }
        found.extend(self.unknown(seqs, rest.len() as u64));
        found
    }

    /// Returns the records with these numbers in segments that the commit does not list. A later
    /// collection has moved the live records of a segment there, if it has removed it.
    fn find_copies(&self, seqs: &Range<u64>) -> Result<BTreeMap<u64, Vec<u8>>, StoreError> {
        let id = self.manifest.id;
        let is_listed = |number| self.extents.iter().any(|extent| extent.number == number);

        let mut copies = BTreeMap::new();
        for name in self.files.select_segments(|other, number| other == id && !is_listed(number))? {
            let bytes = self.files.read_intact_sectors(&name)?;
            let wanted = split(&bytes).filter(|it| it.is_intact && seqs.contains(&it.seq));
            copies.extend(wanted.map(|frame| (frame.seq, frame.record.to_vec())));
        }
        Ok(copies)
    }

    /// Returns the `copies` of the records of a missing segment, and what may lie between them.
    fn copied_records<'a>(
        &self,
        extent: &Extent,
        copies: &'a BTreeMap<u64, Vec<u8>>,
        mut seqs: Range<u64>,
    ) -> Vec<(u64, Found<'a>)> {
        let mut found = Vec::new();
        for (&seq, record) in copies {
            found.extend(self.unknown(seqs.start..seq, extent.frame_bytes));
            found.push((seq, Found::Intact(record)));
            seqs.start = seq + 1;
        }
        found.extend(self.unknown(seqs, extent.frame_bytes));
        found
    }

    /// Returns the live records that an unreadable stretch of this size can have had. That is a
    /// maximum, because a collection leaves gaps between the numbers.
    fn unknown(&self, seqs: Range<u64>, size_bytes: u64) -> Option<(u64, Found<'static>)> {
        let garbage_before = |seq| self.garbage.partition_point(|other| *other < seq) as u64;
        let garbage = garbage_before(seqs.end) - garbage_before(seqs.start);
        let count = (seqs.end - seqs.start - garbage).min(size_bytes.div_ceil(MIN_FRAME_BYTES));
        (count > 0).then_some((seqs.start, Found::Unknown(count)))
    }
}

/// Returns the frames at the start of `bytes`, intact or not.
fn split(mut bytes: &[u8]) -> impl Iterator<Item = Frame<'_>> {
    std::iter::from_fn(move || {
        let (frame, rest) = Frame::split(bytes)?;
        bytes = rest;
        Some(frame)
    })
}

/// Returns the stored key list or the derived one, if either matches its checksum.
fn confirmed_list(extent: &Extent, frames: &[u8], stored: &[u8]) -> Option<Vec<u8>> {
    let is_confirmed = |list: &[u8]| !list.is_empty() && crc32c::crc32c(list) == extent.checksum;
    if is_confirmed(stored) {
        return Some(stored.to_vec());
    }

    let mut list = KeyList { bytes: Vec::new(), next_seq: extent.first };
    split(frames).try_for_each(|frame| list.push(frame.seq, frame.record.into()))?;
    is_confirmed(&list.bytes).then_some(list.bytes)
}

/// Returns what is left of each record of a confirmed key list.
fn listed_records<'a>(
    extent: &Extent,
    mut frames: &'a [u8],
    list: &'a [u8],
) -> Vec<(u64, Found<'a>)> {
    let record = |Listed { seq, value_bytes, head }: Listed<'a>| {
        let size_bytes = frame_bytes(seq, head.len() as u64 + u64::from(value_bytes));
        let frame = frames.split_off(..in_memory(size_bytes)).and_then(Frame::split);
        let found = match frame {
            Some((it, [])) if it.is_intact && it.seq == seq && it.record.starts_with(head) => {
                Found::Intact(it.record)
            }
            // The list has all of a deletion, and of a put with an empty value.
            _ if value_bytes == 0 => Found::Intact(head),
            _ => Found::WithoutValue { head, value_bytes },
        };
        (seq, found)
    };

    KeyList::entries(list, extent.first).map_while(|entry| entry).map(record).collect()
}
