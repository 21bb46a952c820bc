//! Builds the index of a whole state file at once.
//!
//! To insert a million keys one by one takes longer than to read them. So this collects them in the
//! order of the file, sorts them, and builds full leaves from the result. The records of one key,
//! which may be anywhere in the file, are neighbours after the sort.

use std::cmp::Ordering;
use std::iter::Peekable;

use kv_proto::Revision;

use super::history::History;
use super::index::Index;
use super::key::Key;
use super::keys::KeysBuilder;
use super::links::{Chain, Links, Previous};
use super::order::order;
use super::version::{KeyId, Version};
use crate::value_log::lineage::Lineage;
use crate::value_log::{Checkpoint, Record, RecordSink, State};

/// The records that one thread read, in the order of their numbers. The vectors are parallel.
#[derive(Debug, Default)]
pub(crate) struct Part {
    keys: Vec<Key>,
    /// One history for each record. In the end they are merged into one for each key.
    histories: Vec<History>,
    puts: Vec<bool>,
    /// The indices of the records in the order of their keys, once all are read.
    order: Vec<KeyId>,
    /// The records from the compacted revision on: the number and the revision of each.
    recent: Vec<(u64, Revision)>,
    /// Whether any record has a lease.
    has_leases: bool,
}

impl RecordSink for Part {
    fn take(
        &mut self,
        state: &State,
        seq: u64,
        record: &Record<'_>,
        value_bytes: u32,
    ) -> Result<(), &'static str> {
        if record.modified <= Revision::FRESH || record.modified > state.checkpoint.revision {
            return Err("has a revision that the state does not have");
        }
        if record.modified >= state.checkpoint.compacted {
            self.recent.push((seq, record.modified));
        }
        self.has_leases |= record.put.is_some_and(|put| put.lease.is_some());
        self.keys.push(record.key.into());
        let latest = Some(Version::with_length(record, seq, value_bytes));
        self.histories.push(History { latest, chain: Chain::default() });
        self.puts.push(record.put.is_some());
        Ok(())
    }

    fn finish(&mut self) {
        self.order = order(&self.keys);
    }
}

/// Returns the keys with their ids, in order. `moved` other histories come before those of this
/// part.
fn in_order(
    mut keys: Vec<Key>,
    order: Vec<KeyId>,
    moved: usize,
) -> Peekable<impl Iterator<Item = (Key, KeyId)>> {
    let pairs = order.into_iter().map(move |id| (keys[id.place()].take(), id.moved_by(moved)));
    pairs.peekable()
}

#[derive(Debug)]
pub(crate) struct Built {
    pub(crate) index: Index,
    pub(crate) links: Links,
    pub(crate) lineage: Lineage,
    /// Whether a key may be attached to a lease.
    pub(crate) has_leases: bool,
}

/// Builds the index of all records of the parts.
///
/// # Errors
///
/// The number of an impossible record, and the reason.
pub(crate) fn build(
    parts: [Part; 2],
    checkpoint: &Checkpoint,
) -> Result<Built, (u64, &'static str)> {
    let [mut all, mut other] = parts;
    let moved = all.histories.len();
    all.histories.append(&mut other.histories);
    all.puts.append(&mut other.puts);
    all.recent.append(&mut other.recent);
    let has_leases = all.has_leases || other.has_leases;
    let Part { histories, puts, mut recent, .. } = all;
    let (free, successors, deletions) = (Vec::new(), Vec::new(), Vec::new());
    let mut builder = Builder { histories, puts, free, successors, deletions };
    let (mut live, mut deleted) = (KeysBuilder::default(), KeysBuilder::default());
    let mut first = in_order(all.keys, all.order, 0);
    let mut second = in_order(other.keys, other.order, moved);
    // The key whose records are read, its id, and whether it exists.
    let mut last: Option<(Key, KeyId, bool)> = None;
    loop {
        let is_first = match (first.peek(), second.peek()) {
            (Some(left), Some(right)) => builder.compare(left, right).is_lt(),
            (left, _) => left.is_some(),
        };
        let next = if is_first { first.next() } else { second.next() };
        if let Some((key, id)) = &next
            && let Some((_, home, exists)) = last.as_mut().filter(|(last, ..)| last == key)
        {
            *exists = builder.puts[id.place()];
            builder.add_version(*home, key, *id)?;
            continue;
        }
        if let Some((key, id, exists)) = last.take() {
            (if exists { &mut live } else { &mut deleted }).push(key, id);
        }
        let Some((key, id)) = next else { break };
        builder.add_key(id, &key, checkpoint.compacted)?;
        last = Some((key, id, builder.puts[id.place()]));
    }
    // A stable sort makes use of the order within the parts.
    recent.sort_by_key(|(seq, _)| *seq);
    builder.successors.sort_unstable_by_key(|record| record.seq);
    let lineage = builder.lineage(&recent);
    let links = builder.link_all(checkpoint, recent);
    let Builder { histories, free, .. } = builder;
    let index = Index::from_parts(live.finish(), deleted.finish(), histories, free);
    Ok(Built { index, links, lineage, has_leases })
}

struct Builder {
    histories: Vec<History>,
    /// Whether the record at each place is a put. The histories themselves are too far apart in
    /// memory to be looked at for each key.
    puts: Vec<bool>,
    free: Vec<KeyId>,
    /// The records with one before them, of the same key.
    successors: Vec<Successor>,
    /// The deletions among them, with their numbers.
    deletions: Vec<(u64, Key)>,
}

/// A record with one before it, of the same key.
struct Successor {
    seq: u64,
    revision: Revision,
    previous: Previous,
    id: KeyId,
}

impl Builder {
    /// By key, and the records of a key by their numbers.
    fn compare(&self, (left, a): &(Key, KeyId), (right, b): &(Key, KeyId)) -> Ordering {
        let seq = |id: KeyId| self.histories[id.place()].latest.as_ref().map(|latest| latest.seq);
        left.cmp(right).then_with(|| seq(*a).cmp(&seq(*b)))
    }

    /// The first version of a key.
    fn add_key(
        &mut self,
        id: KeyId,
        key: &Key,
        compacted: Revision,
    ) -> Result<(), (u64, &'static str)> {
        if self.puts[id.place()] {
            return Ok(());
        }
        let Some(Version { seq, modified, .. }) = self.histories[id.place()].latest else {
            return Ok(());
        };
        if modified > compacted {
            return Err((seq, "deletes a key that does not exist"));
        }
        // The version that it has deleted was released (`Links::release`).
        self.deletions.push((seq, key.clone()));
        self.successors.push(Successor { seq, revision: modified, previous: Previous::NONE, id });
        Ok(())
    }

    /// A later version of the key whose place is `home`; it stands at `id`, which is not needed.
    fn add_version(
        &mut self,
        home: KeyId,
        key: &Key,
        id: KeyId,
    ) -> Result<(), (u64, &'static str)> {
        let Some(version) = self.histories[id.place()].latest.take() else { return Ok(()) };
        self.free.push(id);
        let (revision, seq, is_live) = (version.modified, version.seq, version.is_live());
        let Some(old) = self.histories[home.place()].latest.replace(version) else { return Ok(()) };
        if old.modified >= revision {
            return Err((seq, "is older than the one before it"));
        }
        if !old.is_live() && !is_live {
            return Err((seq, "deletes a key that does not exist"));
        }
        if !is_live {
            self.deletions.push((seq, key.clone()));
        }
        let previous = Previous::of(key.as_slice(), &old);
        self.successors.push(Successor { seq, revision, previous, id: home });
        Ok(())
    }

    /// Returns the lineage of these records, which are in order.
    fn lineage(&self, recent: &[(u64, Revision)]) -> Lineage {
        let mut lineage = Lineage::default();
        let mut successors = self.successors.iter().peekable();
        for (seq, revision) in recent {
            while successors.next_if(|record| record.seq < *seq).is_some() {}
            let old = successors.next_if(|record| record.seq == *seq);
            lineage.push(*seq, *revision, old.and_then(|record| record.previous.superseded()));
        }
        lineage
    }

    /// Links the records as they were linked when they were made. `recent` has those from the
    /// compacted revision on.
    fn link_all(&mut self, checkpoint: &Checkpoint, recent: Vec<(u64, Revision)>) -> Links {
        self.deletions.sort_unstable_by_key(|(seq, _)| *seq);
        let mut successors = std::mem::take(&mut self.successors).into_iter().peekable();
        let mut deletions = std::mem::take(&mut self.deletions).into_iter().peekable();
        let mut recent = recent.into_iter().peekable();
        let first = successors.peek().map(|record| record.seq);
        let first = first.into_iter().chain(recent.peek().map(|(seq, _)| *seq)).min();
        let mut links = Links::new(checkpoint.compacted, first.unwrap_or(checkpoint.next_seq));
        loop {
            let next = successors.peek().map(|record| record.seq);
            // The other records have created their keys.
            while let Some((seq, revision)) =
                recent.next_if(|(seq, _)| next.is_none_or(|next| *seq < next))
            {
                links.pad(seq);
                links.push(revision, Previous::NONE, None, &mut Chain::default());
            }
            let Some(Successor { seq, revision, previous, id }) = successors.next() else { break };
            recent.next_if(|(other, _)| *other == seq);
            let deleted = deletions.next_if(|(other, _)| *other == seq);
            links.pad(seq);
            let chain = &mut self.histories[id.place()].chain;
            links.push(revision, previous, deleted.map(|(_, key)| key), chain);
        }
        links.pad(checkpoint.next_seq);
        links
    }
}
