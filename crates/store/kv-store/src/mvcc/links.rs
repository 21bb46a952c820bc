//! Links between the records of a key, to find its older versions.
//!
//! The value log has everything about a version. So to read at an old revision, it is enough to
//! find the number of the right record. The search begins at the latest record of the key, and
//! follows the links back to that revision:
//!
//! ```text
//!   record     1    2    3    4    5    6    7
//!   key        a    b    a    a    b    a    a
//!              <---------<----<---------<----       links of "a"
//!              <---------------------<              one of its skips
//! ```
//!
//! A key may have had millions of versions since. So each link can also skip many of them, such
//! that a search takes logarithmic time: see [`skips_far`].
//!
//! Every applied entry may remove a few links from the front, and with each the version that it
//! superseded. So compaction advances in small steps, and never holds up an entry for long.
//!
//! Records are already ordered by revision, so separate sorted files for the history would only
//! write every value once more. A link takes 16 bytes of memory.
//!
//! Invariants:
//! 1. Every record after the compacted revision has a link, also the first one of a key. The
//!    records with a link have consecutive numbers.
//! 2. A link is removed only when its revision is compacted, and not [pinned](super::pins). Then
//!    no read can need the version before it.

mod reserved;

use std::collections::{BTreeMap, VecDeque};

use kv_proto::Revision;

use super::key::Key;
use super::retention::Retention;
use super::version::Version;

/// The links of a chunk. Chunks let the queue grow and shrink without moving what it holds.
const CHUNK_LINKS: usize = 4096;

/// What a version counts for besides its key and value, in [`Retention::history_bytes`] and in the
/// quota: its metadata in the file, and its link in memory.
pub(super) const OVERHEAD_BYTES: u64 = 48;

/// How far pins may let history exceed its limit in the file, and in memory. Beyond that, the long
/// read fails rather than the node.
const MAX_PINNED_BYTES: u64 = 4 << 30;
const MAX_PINNED_MEMORY_BYTES: u64 = 192 << 20;

/// What a record takes in memory: its link here, and its ancestry in the value log.
const RECORD_BYTES: u64 = size_of::<PackedLink>() as u64 + 8;

/// The number of versions that every entry may remove.
const STEPS: u64 = 16;

/// The additional versions that an entry removes for each key that it changed. A change supersedes
/// at most one version, so removing two for each lets history shrink to its limit under any load.
const STEPS_PER_CHANGE: u64 = 2;

/// The number of versions that a compaction may remove itself, which takes a few milliseconds. The
/// entries after it remove the rest.
const STEPS_PER_COMPACTION: u64 = 4096;

/// The links of the latest records, and the compacted revision.
#[derive(Debug)]
pub(crate) struct Links {
    compacted: Revision,
    /// The oldest revision of which no version is removed. At most `compacted`.
    intact: Revision,
    /// The oldest revision of which no link is removed.
    linked: Revision,
    /// The oldest revision that must stay intact for a long read.
    pinned: Option<Revision>,
    /// The size and the memory of the history when the pin began to delay a removal.
    held_at: Option<(u64, u64)>,
    /// All but the last are full, or wait for [reserved] links.
    chunks: VecDeque<Chunk>,
    /// The number of the first record of the chunks.
    first: u64,
    /// The links at the start of the first chunk that are removed.
    removed: usize,
    /// The links before this record have [released](Self::release) their versions.
    released: u64,
    /// The number of links that belong to deletions, and the memory of their keys in the index.
    deletions: u64,
    deleted_bytes: u64,
    /// The number of reserved links that are not filled.
    unfilled: u64,
    /// The previous record of each link whose distance is [`FAR`].
    far: BTreeMap<u64, u64>,
    /// The number of superseded versions, and the size of their keys and values.
    superseded: u64,
    superseded_bytes: u64,
    /// The [memory](Self::memory_bytes) that the history should keep to.
    pub(crate) max_memory_bytes: u64,
    /// Whether the links of the oldest readable revision are removed too, with its deletions.
    pub(crate) removes_oldest: bool,
}

#[derive(Debug)]
struct Chunk {
    links: Vec<PackedLink>,
    /// The revision that those of the links are counted from.
    base: Revision,
    /// The links with a superseded version that are not removed, and the size of those.
    superseded: u64,
    superseded_bytes: u64,
    /// One bit for each link, set if its record is a deletion.
    deletions: Box<[u64; CHUNK_LINKS / 64]>,
}

#[derive(Clone, Copy, Debug)]
struct Link {
    /// The sequence number of the record in the value log.
    seq: u64,
    revision: Revision,
    /// As in [`Previous`].
    previous: u64,
    superseded_bytes: u32,
    /// The distance to the record that a search skips to; 0 for none.
    skip: u32,
}

/// A [`Link`] in a chunk. Memory holds millions of them.
#[derive(Clone, Copy, Debug)]
struct PackedLink {
    /// The revision, from the base of the chunk on.
    revision: u32,
    /// The distance to the previous record; 0 for none, or [`FAR`].
    previous: u32,
    superseded_bytes: u32,
    skip: u32,
}

/// Marks a distance that does not fit into a [`PackedLink`]. [`Links::far`] has the record.
const FAR: u32 = u32::MAX;

/// The record before another one, of the same key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Previous {
    /// Its number, or `u64::MAX` if there is no such record.
    seq: u64,
    /// The size of its key and value, or [`NOTHING`] if the key did not exist then.
    superseded_bytes: u32,
}

const NOTHING: u32 = u32::MAX;

impl Previous {
    /// There is none: the other record is the first of its key.
    pub(crate) const NONE: Self = Self { seq: u64::MAX, superseded_bytes: NOTHING };

    /// The record of this version of `key`.
    pub(crate) fn of(key: &[u8], version: &Version) -> Self {
        // A key and its value fit into one request, so their size fits into a `u32`.
        let size_bytes = u32::try_from(key.len() + version.value_bytes()).unwrap_or(NOTHING - 1);
        let superseded_bytes = if version.is_live() { size_bytes } else { NOTHING };
        Self { seq: version.seq, superseded_bytes }
    }
}

/// What the next link of a key needs to know about the last one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Chain {
    /// The number of links, from 1 on.
    length: u32,
    /// The skip of the last link.
    skip: u32,
}

impl Chain {
    /// Appends a link with this skip. The length wraps, which only costs a search some more steps.
    #[inline]
    fn push(&mut self, skip: u32) {
        self.length = self.length % (1 << 30) + 1;
        self.skip = skip;
    }
}

/// Records that no read can need any more.
#[derive(Debug)]
pub(crate) struct Superseded {
    /// The record of a version that a later put or deletion has superseded.
    pub(crate) seq: Option<u64>,
    /// The record of such a deletion. It is removed together with the version, or after it.
    pub(crate) deletion: Option<u64>,
}

/// An older version, as a search finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OldVersion {
    /// The number of its record, which is always a put.
    pub(crate) seq: u64,
    /// The size of the key and the value.
    pub(crate) size_bytes: u32,
}

impl Links {
    /// No links before the record `next`.
    pub(crate) fn new(compacted: Revision, next: u64) -> Self {
        Self {
            compacted,
            intact: compacted,
            linked: compacted,
            pinned: None,
            held_at: None,
            chunks: VecDeque::new(),
            first: next,
            removed: 0,
            released: next,
            deletions: 0,
            deleted_bytes: 0,
            unfilled: 0,
            far: BTreeMap::new(),
            superseded: 0,
            superseded_bytes: 0,
            max_memory_bytes: u64::MAX,
            removes_oldest: false,
        }
    }

    /// The compacted revision: the oldest one that can be read.
    pub(crate) fn compacted(&self) -> Revision {
        self.compacted
    }

    /// The oldest revision that a pinned read can use.
    pub(crate) fn intact(&self) -> Revision {
        self.intact
    }

    /// The oldest revision whose changes are all kept, unless [it has lost](Self::removes_oldest)
    /// its deletions.
    pub(crate) fn oldest_changes(&self) -> Revision {
        self.intact.max(self.linked).min(self.compacted)
    }

    /// Keeps the versions from the revision `pinned` on, unless the history grows far beyond
    /// `retention`, and beyond its size when the pin began to hold it. What a large deletion adds
    /// is no growth: those keys took the same space before.
    pub(crate) fn pin(
        &mut self,
        pinned: Option<Revision>,
        retention: Retention,
        is_sweeping: bool,
    ) {
        if is_sweeping || pinned.is_none_or(|pinned| pinned >= self.compacted) {
            self.pinned = pinned;
            self.held_at = None;
            return;
        }

        let size_bytes = self.size_bytes();
        let memory_bytes = self.memory_bytes();
        let (held_size, held_memory) = *self.held_at.get_or_insert((size_bytes, memory_bytes));
        let size_growth = size_bytes.saturating_sub(held_size.max(retention.history_bytes));
        let memory_growth = memory_bytes.saturating_sub(held_memory.max(self.max_memory_bytes));

        let is_within_limits =
            size_growth <= MAX_PINNED_BYTES && memory_growth <= MAX_PINNED_MEMORY_BYTES;
        self.pinned = if is_within_limits { pinned } else { None };
    }

    /// The revision below which links can be removed.
    fn removable(&self) -> Revision {
        self.pinned.map_or(self.compacted, |pinned| pinned.min(self.compacted))
    }

    fn is_removable(&self, link: Link) -> bool {
        link.revision < self.removable() || self.removes_oldest && link.revision == self.removable()
    }

    /// The number of the next record.
    pub(crate) fn next(&self) -> u64 {
        let full = self.chunks.len().saturating_sub(1) * CHUNK_LINKS;
        let last = self.chunks.back().map_or(0, |chunk| chunk.links.len());
        self.first + (full + last) as u64
    }

    /// Adds the link of the next record. `deleted` is its key if it is a deletion, and `chain`
    /// belongs to the key.
    pub(crate) fn push(
        &mut self,
        revision: Revision,
        previous: Previous,
        deleted: Option<&[u8]>,
        chain: &mut Chain,
    ) {
        let seq = self.next();
        let skip = if previous.seq < seq { self.skip(seq, previous.seq, *chain) } else { 0 };
        chain.push(skip);

        let Previous { seq: previous, superseded_bytes } = previous;
        self.add(Link { seq, revision, previous, superseded_bytes, skip });
        if let Some(key) = deleted {
            self.mark_deletion(seq, key);
        }
    }

    fn mark_deletion(&mut self, seq: u64, key: &[u8]) {
        let (chunk, at) = self.place(seq);
        chunk.deletions[at / 64] |= 1 << (at % 64);
        self.deletions += 1;
        self.deleted_bytes += Key::memory_bytes(key);
    }

    /// Adds links up to the record `next`, if there are any, for records that are compacted and
    /// have superseded nothing.
    pub(crate) fn pad(&mut self, next: u64) {
        let last = self.next().checked_sub(1).and_then(|last| self.get(last));
        let revision = last.map_or(Revision::ZERO, |link| link.revision);
        let Previous { seq: previous, superseded_bytes } = Previous::NONE;
        for seq in self.next()..next {
            self.add(Link { seq, revision, previous, superseded_bytes, skip: 0 });
        }
    }

    fn add(&mut self, link: Link) {
        if self.chunks.back().is_none_or(|chunk| chunk.links.len() == CHUNK_LINKS) {
            self.chunks.push_back(Chunk::new(link.revision));
        }
        let Some(chunk) = self.chunks.back_mut() else { return };

        if let Some(superseded) = link.superseded() {
            chunk.superseded += 1;
            chunk.superseded_bytes += u64::from(superseded.size_bytes);
            self.superseded += 1;
            self.superseded_bytes += u64::from(superseded.size_bytes);
        }

        let previous = match link.seq.checked_sub(link.previous) {
            None => 0,
            Some(distance) => u32::try_from(distance).unwrap_or(FAR),
        };
        if previous == FAR {
            self.far.insert(link.seq, link.previous);
        }

        let Link { superseded_bytes, skip, .. } = link;
        let revision = chunk.pack(link.revision, self.compacted);
        chunk.links.push(PackedLink { revision, previous, superseded_bytes, skip });
    }

    /// The skip of the record `seq`. `chain` ends with the record `previous`.
    fn skip(&self, seq: u64, previous: u64, chain: Chain) -> u32 {
        let target = if skips_far(chain.length + 1) {
            let skipped = previous - u64::from(chain.skip);
            let further = self.packed(skipped).map_or(0, |(_, link)| link.skip);
            if chain.skip == 0 || further == 0 {
                return 0;
            }
            skipped - u64::from(further)
        } else {
            previous
        };
        // So far back, the record has no link any more.
        u32::try_from(seq - target).unwrap_or(0)
    }

    fn packed(&self, seq: u64) -> Option<(&Chunk, PackedLink)> {
        let at = usize::try_from(seq.checked_sub(self.first)?).ok()?;
        let chunk = self.chunks.get(at / CHUNK_LINKS)?;
        Some((chunk, *chunk.links.get(at % CHUNK_LINKS)?))
    }

    fn get(&self, seq: u64) -> Option<Link> {
        let (chunk, PackedLink { revision, previous, superseded_bytes, skip }) =
            self.packed(seq)?;
        let revision = Revision::new(chunk.base.get() + u64::from(revision));
        let previous = match previous {
            0 => Previous::NONE.seq,
            FAR => self.far.get(&seq).copied().unwrap_or(Previous::NONE.seq),
            distance => seq - u64::from(distance),
        };
        Some(Link { seq, revision, previous, superseded_bytes, skip })
    }

    /// Returns the record of the same key before the record `seq`, unless either is compacted.
    pub(crate) fn previous(&self, seq: u64) -> Option<u64> {
        self.get(seq).map(|link| link.previous).filter(|previous| *previous < seq)
    }

    /// Returns the revisions of the record `latest` and of the earlier records of its key, as far
    /// as they lie after the compacted revision.
    pub(crate) fn revisions_from(&self, latest: u64) -> impl Iterator<Item = Revision> {
        let links = std::iter::successors(self.get(latest), |link| self.get(link.previous));
        links.map(|link| link.revision).take_while(|revision| *revision > self.compacted)
    }

    /// Returns the version of a key that was current at `revision`, if the key existed then. The
    /// record `latest` is the last one of the key, and was made after that revision.
    ///
    /// Takes logarithmic time for the versions since.
    pub(crate) fn version_at(&self, latest: u64, revision: Revision) -> Option<OldVersion> {
        // A record without a link is compacted, so it is not later than any revision to read at.
        let later = |seq| self.get(seq).filter(|link| link.revision > revision);

        let mut link = later(latest)?;
        loop {
            let skipped = link.seq - u64::from(link.skip);
            if link.skip > 0
                && let Some(next) = later(skipped)
            {
                link = next;
            } else if let Some(next) = later(link.previous) {
                link = next;
            } else {
                return link.superseded();
            }
        }
    }

    /// The maximum number of versions that an entry that changed `changes` keys may remove.
    pub(crate) fn steps(changes: u64) -> u64 {
        STEPS + STEPS_PER_CHANGE * changes
    }

    /// The maximum number of versions that a compaction may remove.
    pub(crate) fn steps_of_compaction() -> u64 {
        STEPS_PER_COMPACTION
    }

    /// Raises the compacted revision to `oldest`, which must not lie beyond the current revision.
    /// Never lowers it.
    pub(crate) fn compact(&mut self, oldest: Revision) {
        self.compacted = self.compacted.max(oldest);
    }

    /// As [`compact`](Self::compact), after a jump over revisions that this store never had. Not
    /// even a pinned read can use earlier ones.
    pub(crate) fn jump_to(&mut self, oldest: Revision) {
        self.compact(oldest);
        self.intact = self.compacted;
    }

    /// Returns the revision to compact to, so that there is not much more history than `retention`
    /// and `max_memory_bytes` allow. `None` if there is no more than that.
    pub(crate) fn excess(
        &self,
        retention: Retention,
        max_memory_bytes: u64,
        current: Revision,
    ) -> Option<Revision> {
        let mut oldest = Revision::new(current.get().saturating_sub(retention.revisions));

        let limits =
            [(self.size_bytes(), retention.history_bytes), (self.memory_bytes(), max_memory_bytes)];
        let links = self.next() - self.front();
        for (size_bytes, limit_bytes) in limits {
            if size_bytes > limit_bytes {
                // As if all versions had the same size. If not, the next compaction does the rest.
                let parts = (size_bytes - limit_bytes).div_ceil(size_bytes / 1024 + 1);
                let first = self.get(self.front() + (links * parts).div_ceil(1024));
                oldest = oldest.max(first.map_or(current, |link| link.revision));
            }
        }

        (oldest > self.compacted).then_some(oldest)
    }

    /// Removes the oldest superseded version if no read can need it. Compacts it first if there is
    /// more history than `retention` allows, given the current revision.
    pub(crate) fn pop(&mut self, retention: Retention, current: Revision) -> Option<Superseded> {
        self.compact(Revision::new(current.get().saturating_sub(retention.revisions)));
        if self.size_bytes() > retention.history_bytes
            && let Some(oldest) = self.first_superseding().map(|link| link.revision)
            // The current revision always stays readable, whatever the versions before it take.
            && oldest < current
        {
            self.compact(oldest.next());
        }
        while self.is_removable(self.get(self.front())?) {
            if let Some(superseded) = self.remove_front() {
                return Some(superseded);
            }
        }
        None
    }

    /// Removes the next version that the oldest readable revision has superseded. The links of that
    /// revision stay, because a watch may begin there. Call this when [`pop`](Self::pop) has
    /// nothing left.
    ///
    /// Otherwise a deletion and a compaction to its revision would free no space.
    pub(crate) fn release(&mut self) -> Option<Superseded> {
        while let Some(link) = self.next_to_release() {
            self.released = link.seq + 1;
            if let Some(seq) = self.take_version(link) {
                return Some(Superseded { seq: Some(seq), deletion: None });
            }
        }
        None
    }

    fn next_to_release(&self) -> Option<Link> {
        self.get(self.released.max(self.front())).filter(|link| link.revision <= self.removable())
    }

    /// Returns whether [`pop`](Self::pop) has work left, or [`release`](Self::release) if it is
    /// used.
    pub(crate) fn has_removable(&self, releases: bool) -> bool {
        self.get(self.front()).is_some_and(|link| self.is_removable(link))
            || releases && self.next_to_release().is_some()
    }

    /// Detaches the version that a link has superseded, and returns the number of its record.
    fn take_version(&mut self, link: Link) -> Option<u64> {
        self.intact = self.intact.max(link.revision);
        let OldVersion { seq, size_bytes } = link.superseded()?;

        let (chunk, at) = self.place(link.seq);
        chunk.links[at].superseded_bytes = NOTHING;
        chunk.superseded -= 1;
        chunk.superseded_bytes -= u64::from(size_bytes);
        self.superseded -= 1;
        self.superseded_bytes -= u64::from(size_bytes);
        Some(seq)
    }

    /// The number of the first record whose link is not removed.
    pub(super) fn front(&self) -> u64 {
        self.first + self.removed as u64
    }

    /// The first link with a superseded version.
    fn first_superseding(&self) -> Option<Link> {
        let chunk = self.chunks.iter().position(|chunk| chunk.superseded > 0)?;
        let first = (self.first + (chunk * CHUNK_LINKS) as u64).max(self.front());
        let mut links = (first..self.next()).map_while(|seq| self.get(seq));
        links.find(|link| link.superseded().is_some())
    }

    /// Removes the first link, and returns the version that it superseded.
    fn remove_front(&mut self) -> Option<Superseded> {
        let seq = self.front();
        let link = self.get(seq)?;
        let old = self.take_version(link);
        self.linked = self.linked.max(link.revision.next());
        self.far.remove(&seq);

        let (chunk, at) = self.place(seq);
        let is_deletion = (chunk.deletions[at / 64] >> (at % 64)) & 1 == 1;
        let deletion = is_deletion.then_some(seq);
        if deletion.is_some() {
            // Only the index knows the key, so the average stands for it.
            self.deleted_bytes -= self.deleted_bytes / self.deletions;
            self.deletions -= 1;
        }

        self.removed += 1;
        if self.removed == CHUNK_LINKS {
            self.chunks.pop_front();
            self.first = seq + 1;
            self.removed = 0;
        }

        (old.is_some() || deletion.is_some()).then_some(Superseded { seq: old, deletion })
    }

    /// The number of versions that can be removed, but are not yet.
    pub(crate) fn overdue(&self) -> u64 {
        self.superseded_before(self.removable()).0
    }

    /// The size of the superseded versions that can still be read, approximately.
    pub(crate) fn readable_bytes(&self) -> u64 {
        let (count, bytes) = self.superseded_before(self.compacted.next());
        self.size_bytes() - bytes - OVERHEAD_BYTES * count
    }

    /// The number and the size of the versions that were superseded before `revision`.
    fn superseded_before(&self, revision: Revision) -> (u64, u64) {
        let is_before = |link: &Link| link.revision < revision;
        let mut count = 0;
        let mut bytes = 0;
        let mut first = self.front();

        // Add up whole chunks, and visit single links only in the chunk that reaches `revision`.
        for (at, chunk) in self.chunks.iter().enumerate() {
            let end = self.first + (at * CHUNK_LINKS + chunk.links.len()) as u64;
            if !self.get(end - 1).as_ref().is_none_or(is_before) {
                let links = (first..end).map_while(|seq| self.get(seq).filter(is_before));
                for old in links.filter_map(|link| link.superseded()) {
                    count += 1;
                    bytes += u64::from(old.size_bytes);
                }
                break;
            }

            count += chunk.superseded;
            bytes += chunk.superseded_bytes;
            first = end;
        }
        (count, bytes)
    }

    pub(crate) fn superseded(&self) -> u64 {
        self.superseded
    }

    /// The size of the superseded versions, approximately.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.superseded_bytes + OVERHEAD_BYTES * self.superseded
    }

    /// The memory of the links, and of everything about keys that are deleted.
    pub(crate) fn memory_bytes(&self) -> u64 {
        RECORD_BYTES * (self.next() - self.front()) + self.deleted_bytes
    }

    /// The number of deletions whose links are not removed.
    pub(super) fn deletions(&self) -> u64 {
        self.deletions
    }
}

impl Chunk {
    fn new(base: Revision) -> Self {
        Self {
            links: Vec::with_capacity(CHUNK_LINKS),
            base,
            superseded: 0,
            superseded_bytes: 0,
            deletions: Box::new([0; CHUNK_LINKS / 64]),
        }
    }

    /// Returns `revision` as an offset from the base. Moves the base if the offset does not fit.
    fn pack(&mut self, revision: Revision, compacted: Revision) -> u32 {
        let from_base = |base: Revision, revision: Revision| {
            u32::try_from(revision.get().saturating_sub(base.get()))
        };
        if let Ok(packed) = from_base(self.base, revision) {
            return packed;
        }

        // A new timeline or an import has jumped over billions of revisions, and compacted all
        // before. Which of those a link has does not matter any more.
        let base = Revision::new(compacted.get().saturating_sub(1));
        for link in &mut self.links {
            let revision = Revision::new(self.base.get() + u64::from(link.revision));
            link.revision = from_base(base, revision).unwrap_or(u32::MAX);
        }
        self.base = base;
        from_base(base, revision).unwrap_or(u32::MAX)
    }
}

impl Link {
    fn superseded(&self) -> Option<OldVersion> {
        let Self { previous: seq, superseded_bytes: size_bytes, .. } = *self;
        (size_bytes != NOTHING).then_some(OldVersion { seq, size_bytes })
    }
}

/// Returns whether the link with this number in its chain, from 1 on, has a far skip. Its target is
/// found by following two skips from the previous link. Any other link skips to the previous one.
///
/// These are the skips of E. W. Myers, "An applicative random-access stack" (1983). The links form
/// complete binary trees, each behind its two halves. A far skip leads from the end of a tree to
/// the record before it. So the distances are 1, 1, 3, 1, 1, 3, 7, 1, 1, 3, 1, 1, 3, 7, 15, ...
fn skips_far(number: u32) -> bool {
    let mut in_tree = number;
    while !(in_tree + 1).is_power_of_two() {
        // The largest complete tree before it.
        in_tree -= (1 << (in_tree + 1).ilog2()) - 1;
    }
    in_tree > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn previous(seq: u64, is_live: bool) -> Previous {
        Previous { seq, superseded_bytes: if is_live { 6 } else { NOTHING } }
    }

    /// Puts two keys again and again, the first one three times as often, and sometimes deletes it.
    /// Returns the links, and the numbers of the records of the first key.
    fn two_keys(records: u64) -> (Links, Vec<(u64, bool)>) {
        let mut links = Links::new(Revision::FRESH, 0);
        let mut last = [Previous::NONE; 2];
        let mut chains = [Chain::default(); 2];
        let mut of_first = Vec::new();
        for seq in 0..records {
            let key = usize::from(seq % 4 == 1);
            let is_live = key == 1 || seq % 10 != 7 || of_first.is_empty();
            let revision = Revision::new(2 + seq);
            let deleted = (!is_live).then_some(b"k".as_slice());
            links.push(revision, last[key], deleted, &mut chains[key]);
            last[key] = previous(seq, is_live);
            if key == 0 {
                of_first.push((seq, is_live));
            }
        }
        (links, of_first)
    }

    #[test]
    fn the_version_at_every_revision_is_found() {
        let (mut links, of_first) = two_keys(1_000);
        let latest = of_first.last().expect("there are some").0;

        for compacted in [1, 300, 301, 999] {
            links.compact(Revision::new(compacted));
            while links.pop(Retention::ALL, Revision::new(1_001)).is_some() {}
            for revision in compacted..2 + latest {
                let at = |(seq, _): &&(u64, bool)| 2 + seq <= revision;
                let expected = of_first.iter().rev().find(at).filter(|(_, is_live)| *is_live);
                let found = links.version_at(latest, Revision::new(revision));
                assert_eq!(found.map(|it| it.seq), expected.map(|it| it.0), "at {revision}");
            }
        }
    }

    #[test]
    fn a_search_among_many_versions_takes_few_steps() {
        const VERSIONS: u64 = 100_000;
        let mut links = Links::new(Revision::FRESH, 0);
        let mut last = Previous::NONE;
        let mut chain = Chain::default();
        for seq in 0..VERSIONS {
            links.push(Revision::new(2 + seq), last, None, &mut chain);
            last = previous(seq, true);
        }

        for sought in (0..VERSIONS).step_by(997) {
            let mut seq = VERSIONS - 1;
            let mut steps = 0;
            while seq > sought {
                let link = links.get(seq).expect("nothing was removed");
                let skipped = seq - u64::from(link.skip);
                let skips = link.skip > 0 && skipped >= sought;
                seq = if skips { skipped } else { link.previous };
                steps += 1;
            }
            assert!(steps <= 3 * VERSIONS.ilog2(), "{steps} steps to {sought}");
        }
    }

    #[test]
    fn skips_double_again_and_again() {
        let far: Vec<_> = (1..=15).filter(|number| skips_far(*number)).collect();
        assert_eq!(far, [3, 6, 7, 10, 13, 14, 15]);
    }

    #[test]
    fn links_are_removed_in_order_and_counted() {
        let (mut links, _) = two_keys(10_000);
        let all = links.superseded();
        let current = Revision::new(10_001);
        assert_eq!(links.overdue(), 0);

        links.compact(Revision::new(9_000));
        let overdue = links.overdue();
        let mut last = 0;
        for left in (0..overdue).rev() {
            let old = links.pop(Retention::ALL, current).expect("it is overdue");
            assert!(old.deletion.is_none_or(|deletion| Some(deletion) > old.seq));
            assert_eq!((links.overdue(), links.superseded()), (left, all - overdue + left));
            last = links.first + links.removed as u64;
        }

        assert!(links.pop(Retention::ALL, current).is_none());
        assert!((8_990..=8_998).contains(&last), "{last}");
        assert_eq!((links.next(), links.chunks.len()), (10_000, 1));
    }

    #[test]
    fn a_record_may_supersede_one_that_is_billions_before_it() {
        let seq = 1 << 40;
        let mut links = Links::new(Revision::FRESH, seq);
        links.push(Revision::new(9), previous(3, true), None, &mut Chain::default());
        let old = OldVersion { seq: 3, size_bytes: 6 };
        assert_eq!(links.version_at(seq, Revision::new(8)), Some(old));

        links.compact(Revision::new(10));
        let removed = links.pop(Retention::ALL, Revision::new(10)).map(|old| old.seq);
        assert_eq!((removed, links.far.len()), (Some(Some(3)), 0));
    }

    #[test]
    fn revisions_may_jump_to_those_of_a_new_timeline() {
        let mut links = Links::new(Revision::FRESH, 0);
        let mut chain = Chain::default();
        links.push(Revision::new(2), Previous::NONE, None, &mut chain);
        links.push(Revision::new(3), previous(0, true), None, &mut chain);

        let timeline = Revision::new(1 << 50);
        links.compact(timeline);
        links.push(timeline.next(), previous(1, true), None, &mut chain);
        assert_eq!(links.version_at(2, timeline).map(|old| old.seq), Some(1));
        let current = timeline.next();
        assert_eq!(links.pop(Retention::ALL, current).and_then(|old| old.seq), Some(0));
        assert!(links.pop(Retention::ALL, current).is_none(), "the other one can be read");
    }

    #[test]
    fn a_link_takes_16_bytes() {
        assert_eq!(size_of::<PackedLink>(), 16);
    }
}
