//! An ordered map from keys to their ids: a B-tree of three levels.
//!
//! The time of a lookup among a million keys is the time of its cache misses. The B-tree of the
//! standard library has seven levels then, and the lower ones are in no cache. This one has three,
//! and the upper two are small enough to stay in a cache:
//!
//! ```text
//!   Keys: bounds of nodes  ->  Level: bounds of leaves  ->  Leaf: dozens of keys
//! ```
//!
//! Invariants:
//! 1. The keys of a leaf and the bounds of a level are in strictly ascending order.
//! 2. The keys of a child lie at or above its bound, and below the bound of the next child. The
//!    first bound of a level is ignored: the first child also takes keys below it.
//! 3. No node and no leaf is empty.
//! 4. A leaf has at most [`LEAF_KEYS`] keys, a node at most [`NODE_LEAVES`] leaves. After a
//!    removal, neighbouring leaves with a quarter of that together are merged.
//! 5. Each node knows the number of its keys.

mod cut;
mod hints;

use kv_proto::span::Span;

use super::key::{Key, SearchKey};
use super::version::KeyId;

pub(crate) use hints::{KeyHint, touch};

/// The maximum number of keys in a leaf. An insertion moves less than two kilobytes.
const LEAF_KEYS: usize = 64;

const NODE_LEAVES: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct Keys {
    nodes: Level<Level<Leaf>>,
}

impl Keys {
    pub(crate) fn get(&self, key: &[u8]) -> Option<KeyId> {
        self.get_pair(key).map(|(_, id)| id)
    }

    pub(crate) fn get_pair(&self, key: &[u8]) -> Option<(&Key, KeyId)> {
        let search_key = SearchKey::new(key);
        let (node, leaf) = self.path(&search_key)?;
        let leaf = &self.nodes.children[node].children[leaf];
        leaf.find(&search_key).map(|at| leaf.entries[at].pair())
    }

    /// Returns the id of a key, or inserts it with the id that `new_id` returns. `hint` saves the
    /// search if it is right.
    pub(crate) fn get_or_insert(
        &mut self,
        key: &[u8],
        hint: Option<KeyHint>,
        new_id: impl FnOnce() -> KeyId,
    ) -> KeyId {
        if let Some(id) = hint.and_then(|hint| self.get_at(hint, key)) {
            return id;
        }

        let search_key = SearchKey::new(key);
        let path = hint.and_then(|hint| self.path_from_hint(hint, &search_key));
        let Some((node_at, leaf_at)) = path.or_else(|| self.path(&search_key)) else {
            // The map is empty.
            let id = new_id();
            let leaf = Leaf::of(&search_key, Entry { key: key.into(), id });
            self.nodes = Level::of(key.into(), Level::of(key.into(), leaf).counted());
            return id;
        };

        let node = &mut self.nodes.children[node_at];
        let leaf = &mut node.children[leaf_at];
        if let Some(at) = leaf.find(&search_key) {
            return leaf.entries[at].id;
        }

        // Insert the key. A full leaf splits, which may split its node too.
        let id = new_id();
        node.keys += 1;
        if let Some((bound, upper)) = leaf.insert(&search_key, Entry { key: key.into(), id }) {
            node.insert(leaf_at + 1, bound, upper);
            if node.children.len() > NODE_LEAVES {
                let upper = node.split_off(NODE_LEAVES / 2).counted();
                node.keys -= upper.keys;
                self.nodes.insert(node_at + 1, upper.bounds[0].clone(), upper);
            }
        }
        id
    }

    /// The indices of the node and of the leaf that a key belongs in; `None` if the map is empty.
    fn path(&self, search_key: &SearchKey<'_>) -> Option<(usize, usize)> {
        let place = self.nodes.place(search_key);
        self.nodes.children.get(place).map(|node| (place, node.place(search_key)))
    }

    /// Removes a key, and returns its id if it was in the map.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<KeyId> {
        let search_key = SearchKey::new(key);
        let (node_at, leaf_at) = self.path(&search_key)?;
        let at = self.nodes.children[node_at].children[leaf_at].find(&search_key)?;
        Some(self.remove_at(node_at, leaf_at, at).id)
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.children.iter().map(|node| node.keys).sum()
    }

    pub(crate) fn first(&self) -> Option<&Key> {
        Some(&self.nodes.children.first()?.children[0].entries[0].key)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(Key, KeyId)> {
        self.first()?;
        let Entry { key, id } = self.remove_at(0, 0, 0);
        Some((key, id))
    }

    fn remove_at(&mut self, node_at: usize, leaf_at: usize, at: usize) -> Entry {
        let node = &mut self.nodes.children[node_at];
        let leaf = &mut node.children[leaf_at];
        let entry = leaf.remove(at);
        node.keys -= 1;

        if leaf.entries.is_empty() {
            node.remove(leaf_at);
            if node.children.is_empty() {
                self.nodes.remove(node_at);
            }
        } else if leaf.entries.len() <= LEAF_KEYS / 4 {
            node.merge_with_next(leaf_at);
            node.merge_with_next(leaf_at.saturating_sub(1));
        }
        entry
    }

    /// Returns the keys from `start` up to but not including `end`, in order.
    pub(crate) fn range<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, KeyId)> {
        let ends = (SearchKey::new(start), end.map(SearchKey::new));
        let nodes = self.nodes.between(ends).iter();
        let leaves = nodes.flat_map(move |node| node.between(ends));
        leaves.flat_map(move |leaf| leaf.between(ends)).map(Entry::pair)
    }

    /// Returns the keys of `span`, in order.
    // Inlined, the iterator of a get of one key is optimised away.
    #[inline]
    pub(crate) fn within<'a>(
        &'a self,
        span: Span<'_>,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, KeyId)> {
        // Finding one key takes half the time of finding both ends of a range.
        let (one, many) = match span {
            Span::One(key) => (self.get_pair(key), None),
            Span::Between(start, end) => (None, Some(self.range(start, Some(end)))),
            Span::From(start) => (None, Some(self.range(start, None))),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    pub(crate) fn count_within(&self, span: Span<'_>) -> usize {
        match span {
            Span::One(key) => usize::from(self.get(key).is_some()),
            Span::Between(start, end) => self.count(start, Some(end)),
            Span::From(start) => self.count(start, None),
        }
    }
}

impl Keys {
    /// Counts the keys from `start` up to but not including `end`, which must not lie before
    /// `start`.
    ///
    /// Only the first and the last node add up their leaves, and only two leaves are searched.
    pub(crate) fn count(&self, start: &[u8], end: Option<&[u8]>) -> usize {
        let ends = (SearchKey::new(start), end.map(SearchKey::new));
        let nodes = self.nodes.between(ends);
        let inner = nodes.get(1..nodes.len().saturating_sub(1)).unwrap_or_default();
        let outer = nodes.first().into_iter().chain(nodes.last().filter(|_| nodes.len() > 1));

        let mut leaves = outer.flat_map(move |node| node.between(ends));
        let whole = leaves.clone().map(|leaf| leaf.entries.len());
        let whole: usize = whole.chain(inner.iter().map(|node| node.keys)).sum();

        // Subtract the keys of the first and the last leaf that lie outside the range.
        let before = leaves.clone().next().map_or(0, |leaf| leaf.place(&ends.0));
        let last = ends.1.zip(leaves.next_back());
        let after = last.map_or(0, |(end, leaf)| leaf.entries.len() - leaf.place(&end));
        whole.saturating_sub(before + after)
    }
}

/// The start of a range, and its exclusive end.
type Ends<'a> = (SearchKey<'a>, Option<SearchKey<'a>>);

/// The children of a node, each with its lower bound.
#[derive(Debug)]
struct Level<T> {
    bounds: Vec<Key>,
    children: Vec<T>,
    /// The number of keys, in a level of leaves.
    keys: usize,
}

impl<T> Default for Level<T> {
    fn default() -> Self {
        Self { bounds: Vec::new(), children: Vec::new(), keys: 0 }
    }
}

impl<T> Level<T> {
    fn of(bound: Key, child: T) -> Self {
        Self { bounds: vec![bound], children: vec![child], keys: 0 }
    }

    /// The index of the child that a key belongs in; 0 if there is none.
    fn place(&self, search_key: &SearchKey<'_>) -> usize {
        self.bounds.partition_point(|bound| search_key.is_at_or_after(bound)).saturating_sub(1)
    }

    /// The children that may have keys of a range.
    fn between(&self, (start, end): Ends<'_>) -> &[T] {
        let end = end.map_or(self.children.len(), |end| self.place(&end) + 1);
        self.children.get(self.place(&start)..end).unwrap_or_default()
    }

    fn insert(&mut self, at: usize, bound: Key, child: T) {
        self.bounds.insert(at, bound);
        self.children.insert(at, child);
    }

    fn remove(&mut self, at: usize) -> T {
        self.bounds.remove(at);
        self.children.remove(at)
    }

    fn split_off(&mut self, at: usize) -> Self {
        Self { bounds: self.bounds.split_off(at), children: self.children.split_off(at), keys: 0 }
    }
}

impl Level<Leaf> {
    fn counted(self) -> Self {
        Self { keys: self.children.iter().map(|leaf| leaf.entries.len()).sum(), ..self }
    }

    /// Merges a leaf with the next one if both are small.
    fn merge_with_next(&mut self, at: usize) {
        let (Some(leaf), Some(next)) = (self.children.get(at), self.children.get(at + 1)) else {
            return;
        };
        if leaf.entries.len() + next.entries.len() <= LEAF_KEYS / 4 {
            let next = self.remove(at + 1);
            self.children[at].append(next);
        }
    }
}

/// Up to [`LEAF_KEYS`] keys in a row.
///
/// Each key has a tag beside it, a hash of one byte. A lookup compares all tags, which are one
/// cache line, and then usually a single key. A binary search would read one cache line after
/// another.
#[derive(Debug)]
struct Leaf {
    /// At most [`LEAF_KEYS`].
    entries: Vec<Entry>,
    /// The tags of `entries`. The rest is left over from removed entries.
    tags: [u8; LEAF_KEYS],
}

#[derive(Debug)]
struct Entry {
    key: Key,
    id: KeyId,
}

impl Leaf {
    fn of(search_key: &SearchKey<'_>, entry: Entry) -> Self {
        let mut tags = [0; LEAF_KEYS];
        tags[0] = search_key.tag();
        Self { entries: vec![entry], tags }
    }

    fn find(&self, search_key: &SearchKey<'_>) -> Option<usize> {
        let mut hits = self.hits(search_key).take_while(|at| *at < self.entries.len());
        hits.find(|at| search_key.cmp_to(&self.entries[*at].key).is_eq())
    }

    /// The indices of the entries with the tag of a key, in order, and possibly a few false hits.
    fn hits(&self, search_key: &SearchKey<'_>) -> impl Iterator<Item = usize> + use<> {
        let tag = u64::from_le_bytes([search_key.tag(); 8]);
        let eights = self.tags.as_chunks::<8>().0.iter().rev();
        let hits = eights.map(|tags| zero_bytes(u64::from_le_bytes(*tags) ^ tag));
        bits(hits.fold(0, |all, hits| all << 8 | hits))
    }

    /// The index of a key, or where to insert it.
    fn place(&self, search_key: &SearchKey<'_>) -> usize {
        self.entries.partition_point(|entry| search_key.cmp_to(&entry.key).is_gt())
    }

    /// Adds a new key. A full leaf splits: then returns the upper leaf and its lower bound.
    fn insert(&mut self, search_key: &SearchKey<'_>, entry: Entry) -> Option<(Key, Self)> {
        let at = self.place(search_key);
        if self.entries.len() < LEAF_KEYS {
            self.insert_at(at, search_key, entry);
            return None;
        }

        // Keys that come in ascending order always land here. To split in halves would leave all
        // leaves half empty.
        if at == LEAF_KEYS {
            return Some((entry.key.clone(), Self::of(search_key, entry)));
        }

        let mut upper = self.split_off(LEAF_KEYS / 2);
        match at.checked_sub(LEAF_KEYS / 2) {
            Some(at) if at > 0 => upper.insert_at(at, search_key, entry),
            _ => self.insert_at(at, search_key, entry),
        }
        Some((upper.entries[0].key.clone(), upper))
    }

    fn insert_at(&mut self, at: usize, search_key: &SearchKey<'_>, entry: Entry) {
        self.tags.copy_within(at..LEAF_KEYS - 1, at + 1);
        self.tags[at] = search_key.tag();
        self.entries.insert(at, entry);
    }

    fn remove(&mut self, at: usize) -> Entry {
        self.tags.copy_within(at + 1.., at);
        self.entries.remove(at)
    }

    fn split_off(&mut self, at: usize) -> Self {
        let mut tags = [0; LEAF_KEYS];
        tags[..LEAF_KEYS - at].copy_from_slice(&self.tags[at..]);
        Self { entries: self.entries.split_off(at), tags }
    }

    /// Appends the entries of the next leaf, which must fit.
    fn append(&mut self, mut next: Self) {
        let here = self.entries.len();
        let there = next.entries.len();
        self.tags[here..here + there].copy_from_slice(&next.tags[..there]);
        self.entries.append(&mut next.entries);
    }

    fn between(&self, (start, end): Ends<'_>) -> &[Entry] {
        // Most leaves of a long range lie inside it, which two comparisons show.
        let is_above = |key: &SearchKey<'_>, entry: Option<&Entry>| {
            entry.is_some_and(|entry| key.cmp_to(&entry.key).is_gt())
        };

        let end = end.filter(|end| !is_above(end, self.entries.last()));
        let end = end.map_or(self.entries.len(), |end| self.place(&end));
        let start = if is_above(&start, self.entries.first()) { self.place(&start) } else { 0 };
        self.entries.get(start..end).unwrap_or_default()
    }
}

/// Returns a bit for each byte that is zero, the lowest first. A byte that is one and follows a
/// zero byte may have its bit set too.
fn zero_bytes(word: u64) -> u64 {
    const LOW: u64 = u64::from_le_bytes([1; 8]);
    // The product moves the bit of each byte to its own place in the highest byte.
    const TO_HIGHEST_BYTE: u64 = 0x0102_0408_1020_4080;
    let highest_bits = word.wrapping_sub(LOW) & !word & (LOW << 7);
    (highest_bits >> 7).wrapping_mul(TO_HIGHEST_BYTE) >> 56
}

/// The indices of the bits that are set, the lowest first.
fn bits(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let at = (word != 0).then_some(word.trailing_zeros() as usize);
        word &= word.wrapping_sub(1);
        at
    })
}

impl Entry {
    fn pair(&self) -> (&Key, KeyId) {
        (&self.key, self.id)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl Keys {
        /// Panics unless the invariants hold.
        fn check(&self) {
            let mut last: Option<&Key> = None;
            for (node_at, node) in self.nodes.children.iter().enumerate() {
                assert!((1..=NODE_LEAVES).contains(&node.children.len()));
                assert_eq!(node.keys, node.children.iter().map(|leaf| leaf.entries.len()).sum());
                for (leaf_at, leaf) in node.children.iter().enumerate() {
                    assert!((1..=LEAF_KEYS).contains(&leaf.entries.len()));
                    if leaf_at > 0 {
                        let bound = &node.bounds[leaf_at];
                        assert!(
                            last.is_none_or(|last| last < bound) && bound <= &leaf.entries[0].key
                        );
                    } else if node_at > 0 {
                        let bound = &self.nodes.bounds[node_at];
                        assert!(
                            last.is_none_or(|last| last < bound) && bound <= &leaf.entries[0].key
                        );
                    }
                    for entry in &leaf.entries {
                        assert!(last.is_none_or(|last| last < &entry.key));
                        last = Some(&entry.key);
                    }
                }
            }
        }
    }

    fn assert_same(keys: &Keys, model: &BTreeMap<Vec<u8>, KeyId>, start: &[u8], end: &[u8]) {
        let pair = |(key, id): (&Key, KeyId)| (key.as_slice().to_vec(), id);
        let between = model.range(start.to_vec()..end.to_vec()).map(|(key, id)| (key.clone(), *id));
        assert!(keys.range(start, Some(end)).map(pair).eq(between.clone()));
        assert!(keys.range(start, Some(end)).rev().map(pair).eq(between.rev()));
        let after = model.range(start.to_vec()..).map(|(key, id)| (key.clone(), *id));
        assert!(keys.range(start, None).map(pair).eq(after));
        assert_eq!(keys.count(start, Some(end)), model.range(start.to_vec()..end.to_vec()).count());
        assert_eq!(keys.count(start, None), model.range(start.to_vec()..).count());
        assert_eq!(keys.get(start), model.get(start).copied());
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let short = proptest::collection::vec(prop_oneof![Just(0), Just(1), any::<u8>()], 1..4);
        prop_oneof![
            9 => short.clone(),
            1 => short.prop_map(|end| [b"a prefix that is longer than most", &*end].concat()),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_budget::cases(256)))]

        #[test]
        fn it_is_a_map(
            steps in proptest::collection::vec((key(), proptest::bool::weighted(0.7)), 1..2_000),
            mut ends in (key(), key()),
        ) {
            let mut keys = Keys::default();
            let mut model = BTreeMap::new();
            if ends.0 > ends.1 {
                std::mem::swap(&mut ends.0, &mut ends.1);
            }
            for (number, (key, is_insert)) in (0..).zip(&steps) {
                if *is_insert {
                    let id = *model.entry(key.clone()).or_insert(KeyId::new(number));
                    prop_assert_eq!(keys.get_or_insert(key, None, || KeyId::new(number)), id);
                } else {
                    prop_assert_eq!(keys.remove(key), model.remove(key));
                }
            }

            keys.check();
            assert_same(&keys, &model, &ends.0, &ends.1);

            let mut taken = keys.take(Span::Between(&ends.0, &ends.1));
            let inside: BTreeMap<_, _> =
                model.extract_if(ends.0.clone()..ends.1.clone(), |_, _| true).collect();
            for (keys, model) in [(&keys, &model), (&taken, &inside)] {
                keys.check();
                assert_same(keys, model, b"", b"\xff\xff\xff\xff");
                prop_assert!(model.iter().all(|(key, id)| keys.get(key) == Some(*id)));
            }

            let popped = std::iter::from_fn(|| taken.pop_first()).map(|(_, id)| id);
            prop_assert!(popped.eq(inside.into_values()));
            for key in model.into_keys() {
                keys.remove(&key);
                prop_assert_eq!(keys.get(&key), None);
            }
            prop_assert!(keys.nodes.children.is_empty(), "nothing is left of nothing");
        }
    }

    /// A lookup compares its key with every entry of the leaf that has the same tag.
    #[test]
    fn a_lookup_among_keys_with_a_common_prefix_or_suffix_compares_few_of_them() {
        let long = "/registry/pods/a-namespace/a-deployment-with-a-long-name";
        for (start, end) in [(long, ""), (long, long), ("", long), ("key/", ""), ("", "")] {
            let name = |number| format!("{start}{number:06}{end}").into_bytes();
            let mut keys = Keys::default();
            for number in 0..2_000 {
                keys.get_or_insert(&name(number), None, || KeyId::new(number));
            }

            let leaves = keys.nodes.children.iter().flat_map(|node| &node.children);
            let compared = |leaf: &Leaf| -> usize {
                let hits = |entry: &Entry| leaf.hits(&SearchKey::new(entry.key.as_slice())).count();
                leaf.entries.iter().map(hits).sum()
            };
            let compared: usize = leaves.map(compared).sum();
            assert!(compared < 3_000, "{compared} comparisons for {start:?} and {end:?}");
        }
    }

    #[test]
    fn a_range_over_several_nodes_is_counted_and_taken_out() {
        let name = |number: u32| number.to_be_bytes();
        let mut keys = Keys::default();
        let mut left = 80_000;
        for number in 0..80_000 {
            keys.get_or_insert(&name(number), None, || KeyId::new(number));
        }

        for (start, end) in [(77, 60_001), (60_100, 60_101), (0, 50), (60_200, 80_000)] {
            let count = (end - start) as usize;
            let start = name(start);
            let end = name(end);
            assert_eq!(keys.count(&start, Some(&end)), count);
            let taken = keys.take(Span::Between(&start, &end));
            left -= count;
            keys.check();
            taken.check();
            assert_eq!((keys.count(b"", None), taken.count(b"", None)), (left, count));
        }
        assert_eq!(keys.nodes.children.len(), 1, "the remains of nodes are joined");
    }

    #[test]
    fn it_grows_and_shrinks_through_every_level() {
        let scatter = |number: u32| number.wrapping_mul(0x9e37_79b9).to_be_bytes();
        let ascending = |number: u32| number.to_be_bytes();
        for name in [&scatter as &dyn Fn(u32) -> [u8; 4], &ascending] {
            const COUNT: u32 = 100_000;
            let mut keys = Keys::default();
            for number in 0..COUNT {
                keys.get_or_insert(&name(number), None, || KeyId::new(number));
            }

            keys.check();
            assert!(keys.nodes.children.len() > 1, "there is more than one node");
            assert!((0..COUNT).all(|number| keys.get(&name(number)) == Some(KeyId::new(number))));

            for number in (0..COUNT).filter(|number| number % 16 > 0) {
                keys.remove(&name(number));
            }
            keys.check();
            assert_eq!(keys.range(b"", None).count(), COUNT as usize / 16);
            let leaves: usize = keys.nodes.children.iter().map(|node| node.children.len()).sum();
            assert!(leaves < COUNT as usize / 16 / 8 + 10, "{leaves} leaves are left");
        }
    }
}
