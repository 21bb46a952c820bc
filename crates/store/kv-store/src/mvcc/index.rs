//! The ordered keys, each with its history.
//!
//! A *sweep* completes a large deletion whose keys are hidden already (`sweeps`). A *link* leads
//! from a record to the previous record of the same key (`links`).

use std::collections::VecDeque;
use std::iter;

use kv_proto::span::Span;
use kv_proto::{Direction, Revision};

use super::history::History;
use super::key::Key;
use super::keys::{KeyHint, Keys, touch};
use super::links::{Links, OVERHEAD_BYTES, Previous};
use super::live_key::{KeyAt, LiveKey};
use super::sweeps::Sweep;
use super::version::{KeyId, Version};

/// What a key takes in the set of its lease, without its bytes if it is long.
const LEASED_BYTES: u64 = 48;

/// Every key with a retained version, in order.
///
/// The ordered maps hold only a [`KeyId`] beside each key, so that many keys share a cache line.
/// The histories are in a table. Its free entries are reused, but the table never shrinks.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The keys that exist now, and those of an ended lease that are not swept yet.
    pub(super) live: Keys,
    /// The keys that were deleted, while a read at an old revision may find them. They have a map
    /// of their own, because there may be far more of them than of the others. Some whose deletion
    /// is compacted stay until they are [purged](Self::purge).
    pub(super) deleted: Keys,
    /// Where the purge continues.
    purge_from: Option<Key>,
    /// The large deletions that are not swept yet, in their order.
    pub(super) sweeps: VecDeque<Sweep>,
    pub(super) histories: Vec<History>,
    /// Entries of the table that belong to no key.
    pub(super) free: Vec<KeyId>,
    /// The size of the keys that exist now or are not swept yet, with their values and metadata.
    live_bytes: u64,
    /// The memory of the same keys.
    memory_bytes: u64,
}

impl Index {
    /// The size of the keys that exist now, with their values and metadata.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// The memory of the keys that exist now, approximately.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn add_to_sizes(&mut self, key: &[u8], version: &Version) {
        let (bytes, memory_bytes) = sizes(key, version);
        self.live_bytes += bytes;
        self.memory_bytes += memory_bytes;
    }

    pub(super) fn subtract_from_sizes(&mut self, key: &[u8], version: &Version) {
        let (bytes, memory_bytes) = sizes(key, version);
        self.live_bytes -= bytes;
        self.memory_bytes -= memory_bytes;
    }

    /// Returns the id of a key that exists now.
    pub(crate) fn find(&self, key: &[u8]) -> Option<KeyId> {
        self.live.get(key).filter(|id| self.ended_at(*id).is_none())
    }

    /// Returns a key if it exists now. Starts the search at `hint`, and updates the hint.
    pub(crate) fn find_near<'a>(
        &'a self,
        key: &'a [u8],
        hint: &mut Option<KeyHint>,
    ) -> Option<LiveKey<'a>> {
        *hint = self.live.locate(key, *hint);
        self.found(key, (*hint)?.id()?)
    }

    /// Returns the key with this id if it exists now.
    #[inline]
    pub(crate) fn found<'a>(&'a self, key: &'a [u8], id: KeyId) -> Option<LiveKey<'a>> {
        let (version, live) = self.history(id).live()?;
        let Version { modified, seq, .. } = *version;
        self.ended_at(id).is_none().then_some(LiveKey { key, modified, seq, live })
    }

    /// Returns a hint for each of these keys, in their order, or nothing if no key exists. Also
    /// loads their histories into the processor's cache.
    pub(crate) fn hints(&self, keys: &[&[u8]]) -> Vec<KeyHint> {
        let hints = self.live.hints(keys);
        touch(hints.iter().filter_map(|hint| hint.id()).map(|id| self.history(id).clone()));
        hints
    }

    /// Returns the id of a key, which `hint` probably finds. If the key does not exist, the caller
    /// must [put](Self::set_latest) it.
    pub(crate) fn find_or_insert(&mut self, key: &[u8], hint: Option<KeyHint>) -> KeyId {
        if self.is_sweeping() {
            self.detach(Span::One(key));
        }

        let Self { live, deleted, histories, free, .. } = self;
        let allocate_id = || {
            let id = deleted.remove(key).or_else(|| free.pop());
            id.unwrap_or_else(|| add_history(histories))
        };
        live.get_or_insert(key, hint, allocate_id)
    }

    pub(crate) fn history(&self, id: KeyId) -> &History {
        &self.histories[id.place()]
    }

    /// Makes `version` the latest version of the key, and links it to the one before.
    pub(crate) fn set_latest(
        &mut self,
        id: KeyId,
        key: &[u8],
        version: Version,
        links: &mut Links,
    ) {
        let at = version.modified;
        let exists = version.is_live();
        self.add_to_sizes(key, &version);

        let History { latest, chain } = &mut self.histories[id.place()];
        let old = latest.replace(version);
        let previous = old.as_ref().map_or(Previous::NONE, |old| Previous::of(key, old));
        links.push(at, previous, (!exists).then_some(key), chain);

        if let Some(old) = &old {
            self.subtract_from_sizes(key, old);
        }
        if !exists {
            self.live.remove(key);
            self.deleted.get_or_insert(key, None, || id);
        }
    }

    /// Gives a new key its version, which is a compacted put and so needs no link.
    pub(crate) fn set_only(&mut self, id: KeyId, key: &[u8], version: Version) {
        self.add_to_sizes(key, &version);
        self.histories[id.place()].latest = Some(version);
    }

    /// Returns whether it is certain that a fifth of the deleted keys have lost their deletion.
    pub(crate) fn needs_purge(&self, links: &Links) -> bool {
        self.deleted.len() as u64 > links.deletions() + links.deletions() / 4
    }

    /// Visits the next deleted keys, in a circle, and drops those whose deletion has lost its link.
    ///
    /// A link does not name its key: that second copy would double the memory of a large deletion.
    pub(crate) fn purge(&mut self, links: &Links, visits: usize) {
        if !self.needs_purge(links) {
            return;
        }

        let start = self.purge_from.take();
        let mut gone = Vec::new();
        let mut keys = self.deleted.range(start.as_ref().map_or(&[], Key::as_slice), None);
        for (key, id) in keys.by_ref().take(visits) {
            let latest = self.histories[id.place()].latest.as_ref();
            if latest.is_none_or(|latest| latest.seq < links.front()) {
                gone.push((key.clone(), id));
            }
        }
        self.purge_from = keys.next().map(|(next, _)| next.clone());
        drop(keys);

        for (key, id) in gone {
            self.deleted.remove(key.as_slice());
            self.histories[id.place()] = History::default();
            self.free.push(id);
        }
    }

    /// Counts the keys of `span` that exist now.
    pub(crate) fn count(&self, span: Span<'_>) -> usize {
        let count = self.live.count_within(span);
        if self.is_sweeping() { count - self.count_attached(span) } else { count }
    }

    /// Counts the keys that a read of `span` at an old revision has to visit.
    pub(crate) fn count_retained(&self, span: Span<'_>) -> usize {
        self.maps().map(|map| map.count_within(span)).sum()
    }

    /// Returns the key that divides `span` after about `keys` retained keys, seen from the end at
    /// which a read in this direction begins. It belongs to the upper part. `None` if there are no
    /// more keys than that.
    pub(crate) fn border(&self, span: Span<'_>, keys: usize, direction: Direction) -> Option<&Key> {
        let maps = self.maps().map(|map| map.within(span).map(|(key, _)| key));
        match direction {
            Direction::Ascending => maps.filter_map(|mut all| all.nth(keys)).min(),
            Direction::Descending => maps.filter_map(|mut all| all.nth_back(keys)).max(),
        }
    }

    fn maps(&self) -> impl Iterator<Item = &Keys> {
        [&self.live, &self.deleted].into_iter().chain(self.sweeps.iter().map(Sweep::detached))
    }

    /// Returns the keys of `span` that exist now, in order, each with its id.
    pub(crate) fn ids(&self, span: Span<'_>) -> Vec<(Key, KeyId)> {
        let all = self.live.within(span).filter(|(_, id)| self.ended_at(*id).is_none());
        all.map(|(key, id)| (key.clone(), id)).collect()
    }

    /// Returns the keys of `span` that exist now, in order.
    #[inline]
    pub(crate) fn live<'a>(
        &'a self,
        span: Span<'_>,
    ) -> impl DoubleEndedIterator<Item = LiveKey<'a>> {
        self.live.within(span).filter_map(|(key, id)| self.found(key.as_slice(), id))
    }

    /// Returns the revision of the last change of each key of `span`, and whether the key exists:
    /// first those that do, each group in order. A compacted deletion may be missing.
    pub(crate) fn last_changes<'a>(
        &'a self,
        span: Span<'a>,
    ) -> impl Iterator<Item = (Revision, bool)> {
        let deleted = self.deleted.within(span).filter_map(|(key, id)| {
            Some((key.as_slice(), self.history(id).latest.as_ref()?.modified))
        });
        let deleted = merged(deleted, self.unswept_deletions(span), |(key, _)| *key);

        let live = self.live(span).map(|found| (found.modified, true));
        live.chain(deleted.map(|(_, revision)| (revision, false)))
    }

    /// Returns the keys of `span` in order, deleted ones too, with the number of their last record.
    /// For a key that is not swept yet, that is the last one before its deletion: the feed does not
    /// reach further.
    pub(crate) fn latest_records<'a>(
        &'a self,
        span: Span<'a>,
    ) -> impl Iterator<Item = (&'a [u8], u64)> {
        // A key that was put again is in several maps. Only its oldest history counts.
        let of = move |keys: &'a Keys, earlier_sweeps: usize| {
            let is_oldest = move |key: &[u8]| {
                self.sweeps.iter().take(earlier_sweeps).all(|it| it.detached().get(key).is_none())
            };
            let all = keys.within(span).filter(move |(key, _)| is_oldest(key.as_slice()));
            all.filter_map(move |(key, id)| {
                Some((key.as_slice(), self.history(id).latest.as_ref()?.seq))
            })
        };

        let mut unswept: Boxed<'a, (&[u8], u64)> = Box::new(iter::empty());
        for (at, sweep) in self.sweeps.iter().enumerate() {
            unswept = Box::new(merged(unswept, of(sweep.detached(), at), |(key, _)| *key));
        }

        let deleted = merged(of(&self.deleted, usize::MAX), unswept, |(key, _)| *key);
        merged(of(&self.live, usize::MAX), deleted, |(key, _)| *key)
    }

    /// Returns the keys of `span` that existed at `revision`, in order. The revision must not be
    /// compacted.
    pub(crate) fn at<'a>(
        &'a self,
        span: Span<'a>,
        revision: Revision,
        links: &'a Links,
    ) -> impl Iterator<Item = KeyAt<'a>> {
        let at = move |(key, id): (&'a Key, KeyId), deleted_at: Option<Revision>| {
            let key = key.as_slice();
            let version = self.history(id).latest.as_ref()?;
            let Version { modified, seq, .. } = *version;
            if deleted_at.is_some_and(|deleted_at| deleted_at <= revision) {
                return None;
            }
            if modified > revision {
                let old = links.version_at(seq, revision)?;
                return Some(KeyAt::Superseded { key, seq: old.seq, size_bytes: old.size_bytes });
            }

            let (_, live) = version.live()?;
            if deleted_at.is_none() {
                return Some(KeyAt::Latest(LiveKey { key, modified, seq, live }));
            }

            // The key is deleted, but not swept. A transaction's limits distinguish latest from
            // superseded versions, so report what a replica that has swept the key reports.
            let size_bytes = u32::try_from(key.len() + version.value_bytes()).unwrap_or(u32::MAX);
            Some(KeyAt::Superseded { key, seq, size_bytes })
        };

        let live = self.live.within(span).filter_map(move |pair| at(pair, self.ended_at(pair.1)));
        let deleted = self.deleted.within(span).filter_map(move |pair| at(pair, None));

        // A key may be in several maps, but only one of them has it at this revision.
        let mut unswept: Boxed<'a, KeyAt<'a>> = Box::new(iter::empty());
        for sweep in self.sweeps.iter().filter(|sweep| revision < sweep.revision) {
            let keys = sweep.detached().within(span);
            let keys = keys.filter_map(move |pair| at(pair, Some(sweep.revision)));
            unswept = Box::new(merged(unswept, keys, KeyAt::key));
        }
        merged(live, merged(deleted, unswept, KeyAt::key), KeyAt::key)
    }
}

pub(super) type Boxed<'a, T> = Box<dyn Iterator<Item = T> + 'a>;

/// Merges two iterators over different keys, both in order.
pub(super) fn merged<'a, T>(
    left: impl Iterator<Item = T>,
    right: impl Iterator<Item = T>,
    key: impl Fn(&T) -> &'a [u8],
) -> impl Iterator<Item = T> {
    let mut left = left.peekable();
    let mut right = right.peekable();
    iter::from_fn(move || {
        let other = right.peek().map(&key);
        left.next_if(|next| other.is_none_or(|other| key(next) < other)).or_else(|| right.next())
    })
}

/// Returns what a version counts for in the quota, and in memory. A deletion counts for nothing.
#[inline]
fn sizes(key: &[u8], version: &Version) -> (u64, u64) {
    let Some((_, live)) = version.live() else { return (0, 0) };
    let leased_bytes = live.lease.map_or(0, |_| LEASED_BYTES + Key::heap_bytes(key));
    (pair_size_bytes(key, version.value_bytes()), Key::memory_bytes(key) + leased_bytes)
}

/// Returns what a key with a value of this length counts for in a quota.
#[inline]
pub(crate) fn pair_size_bytes(key: &[u8], value_bytes: usize) -> u64 {
    (key.len() + value_bytes) as u64 + OVERHEAD_BYTES
}

fn add_history(histories: &mut Vec<History>) -> KeyId {
    let id = KeyId::at(histories.len());
    histories.push(History::default());
    id
}

#[cfg(test)]
mod tests {
    use kv_proto::Revision;

    use super::super::retention::Retention;
    use super::super::version::{LiveVersion, VersionState};
    use super::*;

    fn put(modified: u64) -> Version {
        let live = LiveVersion {
            created: Revision::new(modified),
            version: 1,
            lease: None,
            value_bytes: 5,
        };
        version(modified, VersionState::Live(live))
    }

    fn deletion(modified: u64) -> Version {
        version(modified, VersionState::Deleted)
    }

    /// A version with a record of its own. The first one has number 0.
    fn version(modified: u64, state: VersionState) -> Version {
        Version { modified: Revision::new(modified), seq: 0, state }
    }

    /// One key, and everything that it was.
    struct Life {
        index: Index,
        links: Links,
        revisions: Vec<u64>,
    }

    impl Life {
        fn of(versions: impl IntoIterator<Item = Version>) -> Self {
            let index = Index::default();
            let links = Links::new(Revision::FRESH, 0);
            let mut life = Self { index, links, revisions: Vec::new() };
            for version in versions {
                let id = match version.state {
                    VersionState::Live(_) => life.index.find_or_insert(b"key", None),
                    VersionState::Deleted => life.index.find(b"key").expect("it exists"),
                };
                life.revisions.push(version.modified.get());
                let version = Version { seq: life.links.next(), ..version };
                life.index.set_latest(id, b"key", version, &mut life.links);
            }
            life
        }

        /// Which version is seen at each revision from 1 to 9; 0 for none.
        fn seen(&self) -> [u64; 9] {
            std::array::from_fn(|place| {
                let at = Revision::new(place as u64 + 1);
                let mut found = self.index.at(Span::One(b"key"), at, &self.links);
                let seq = found.next().map(|found| match found {
                    KeyAt::Latest(live) => live.seq,
                    KeyAt::Superseded { seq, .. } => seq,
                });
                seq.map_or(0, |seq| self.revisions[usize::try_from(seq).expect("few")])
            })
        }

        /// Makes `oldest` the oldest revision that can be read; returns the revisions of the
        /// discarded records.
        fn forget_before(&mut self, oldest: u64) -> Vec<u64> {
            let oldest = Revision::new(oldest);
            self.links.compact(oldest);
            let mut garbage = Vec::new();
            while let Some(old) = self.links.pop(Retention::ALL, oldest) {
                garbage.extend(old.seq);
                garbage.extend(old.deletion);
            }
            self.index.purge(&self.links, 1);
            let revision = |seq| self.revisions[usize::try_from(seq).expect("few")];
            garbage.into_iter().map(revision).collect()
        }
    }

    #[test]
    fn a_revision_sees_the_latest_version_at_or_before_it() {
        assert_eq!(Life::of([]).seen(), [0; 9]);
        assert_eq!(Life::of([put(3)]).seen(), [0, 0, 3, 3, 3, 3, 3, 3, 3]);
        let rich = Life::of([put(2), put(4), deletion(6), put(8)]);
        assert_eq!(rich.seen(), [0, 2, 2, 4, 4, 0, 0, 8, 8]);
        let twice = Life::of([put(2), deletion(3), put(4), deletion(5), put(7)]);
        assert_eq!(twice.seen(), [0, 2, 0, 4, 0, 0, 7, 7, 7]);
    }

    #[test]
    fn what_is_left_after_forgetting_reads_as_before() {
        let mut life = Life::of([put(2), put(4), deletion(6), put(8)]);
        assert_eq!(life.forget_before(5), [2]);
        assert_eq!(life.seen()[4..], [4, 0, 0, 8, 8]);
        assert_eq!(life.forget_before(7), [4, 6], "a deletion goes with what it deleted");
        assert_eq!(life.seen()[6..], [0, 8, 8]);
        assert_eq!(life.forget_before(9), [], "a version that lives is never forgotten");
        assert_eq!(life.seen()[8..], [8]);
    }

    #[test]
    fn nothing_is_left_of_a_key_whose_deletion_is_forgotten() {
        let mut life = Life::of([put(2), deletion(3)]);
        assert_eq!(life.forget_before(4), [2, 3]);
        assert_eq!(life.index.at(Span::From(b"k"), Revision::new(4), &life.links).count(), 0);
        assert_eq!(life.index.free.len(), 1);
    }

    #[test]
    fn a_history_is_a_line_of_the_processors_cache() {
        assert_eq!(size_of::<History>(), 64);
    }
}
