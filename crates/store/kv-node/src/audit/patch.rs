//! [`Patch`]: merges records of other members into the lines of a file.
//!
//! The copies go where their indexes belong. So searches, retention and earlier releases read the
//! files as if this node had written every line itself.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;

use kv_proto::audit::AuditRecord;

use super::line;

/// A change of the audit log. Applying it twice has the same effect as applying it once.
#[derive(Debug, Default)]
pub struct Patch {
    /// Lines without their line breaks, and their indexes.
    pub(super) added: Vec<(u64, String)>,
    /// The gaps to remove. What remains of them is among the added lines.
    pub(super) closed: Vec<RangeInclusive<u64>>,
}

impl Patch {
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.closed.is_empty()
    }

    /// Removes and returns the part for a file that ends at `index`.
    #[must_use]
    pub fn take_up_to(&mut self, index: u64) -> Self {
        Self {
            added: self.added.extract_if(.., |(at, _)| *at <= index).collect(),
            closed: self.closed.extract_if(.., |gap| *gap.end() <= index).collect(),
        }
    }

    /// Returns the new lines of a file, or `None` if they do not change. Many lines are split into
    /// parts of `part_bytes` to twice that size, each for a file of its own.
    pub fn apply(&self, lines: &[u8], part_bytes: u64) -> Option<Vec<Vec<u8>>> {
        // A power failure may have torn a line.
        let mut all: Vec<_> = lines.split(|byte| *byte == b'\n').filter_map(Line::parse).collect();
        let old_count = all.len();
        all.retain(|line| line.missing.as_ref().is_none_or(|it| !self.closed.contains(it)));
        let kept_count = all.len();

        // The records of an entry may differ in their time between nodes, so only the index counts.
        // Local events are counted, because a client can cause equal ones within a millisecond.
        let mut entries = HashSet::new();
        let mut events = HashMap::<_, usize>::new();
        for line in &all {
            match line.event_time {
                Some(_) => *events.entry(line.text).or_default() += 1,
                None => _ = entries.insert(line.index),
            }
        }

        for line in self.added.iter().filter_map(|(_, text)| Line::parse(text.as_bytes())) {
            match events.get_mut(line.text) {
                Some(count @ 1..) => *count -= 1,
                _ if line.event_time.is_none() && entries.contains(&line.index) => {}
                _ => all.push(line),
            }
        }
        if all.len() == old_count && kept_count == old_count {
            return None;
        }

        // A local event follows the entry with its index.
        all.sort_by(|a, b| (a.index, &a.event_time).cmp(&(b.index, &b.event_time)));
        Some(split(&all, part_bytes))
    }
}

struct Line<'a> {
    text: &'a [u8],
    index: u64,
    /// `None` for the record of an entry.
    event_time: Option<String>,
    missing: Option<RangeInclusive<u64>>,
}

impl<'a> Line<'a> {
    fn parse(text: &'a [u8]) -> Option<Self> {
        let record: AuditRecord<'_> = serde_json::from_slice(text).ok()?;
        let missing = line::missing(&record);
        let event_time = record.node.map(|_| record.time.into_owned());
        Some(Self { text, index: record.index, event_time, missing })
    }
}

/// Keeps the lines of one index together, so that a later patch finds all its duplicates.
fn split(lines: &[Line<'_>], part_bytes: u64) -> Vec<Vec<u8>> {
    let total_bytes: u64 = lines.iter().map(|line| line.text.len() as u64 + 1).sum();
    let even_bytes = total_bytes / (total_bytes / part_bytes).max(1);

    let mut parts = Vec::new();
    let mut part = Vec::new();
    for same_index in lines.chunk_by(|a, b| a.index == b.index) {
        if part.len() as u64 >= even_bytes {
            parts.push(std::mem::take(&mut part));
        }
        for line in same_index {
            part.extend_from_slice(line.text);
            part.push(b'\n');
        }
    }
    parts.push(part);
    parts
}
