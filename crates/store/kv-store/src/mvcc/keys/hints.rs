//! Searches for many keys side by side.
//!
//! A search among a million keys waits for memory at every step, because each step depends on the
//! one before it. But a processor can wait for a dozen cache lines at once. So the keys of a batch
//! of commands are searched for together: each step is done for all of them before the next step.
//! The result for each is a [`KeyHint`]. With it, a later lookup is one comparison of cached
//! memory.
//!
//! Invariant: a hint may be outdated or wrong. A lookup with it finds the right key or nothing,
//! never another key.

use std::hint::black_box;

use super::super::key::{Key, SearchKey};
use super::super::version::KeyId;
use super::{Keys, Leaf, Level};

/// Where a key was found, or where it would be inserted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyHint {
    node: usize,
    leaf: usize,
    /// The index of its entry in that leaf, and its id, if it was found.
    seen: Option<(usize, KeyId)>,
}

impl KeyHint {
    /// The id of the key, if it was found.
    pub(crate) fn id(self) -> Option<KeyId> {
        self.seen.map(|(_, id)| id)
    }
}

impl Keys {
    /// Returns a hint for each of these keys, in their order, or nothing if the map is empty.
    pub(crate) fn hints(&self, keys: &[&[u8]]) -> Vec<KeyHint> {
        if self.nodes.children.is_empty() {
            return Vec::new();
        }

        // Descend one level at a time, for all keys together.
        let search_keys: Vec<_> = keys.iter().map(|key| SearchKey::new(key)).collect();
        let nodes = places(search_keys.iter().map(|search_key| (&self.nodes, search_key)));
        let node = |place: &usize| &self.nodes.children[*place];
        let leaves = places(nodes.iter().map(node).zip(&search_keys));
        let leaf = |(at, place): (&usize, &usize)| &node(at).children[*place];
        let sought: Vec<_> = nodes.iter().zip(&leaves).map(leaf).zip(&search_keys).collect();

        // Prefetch the tags of the leaves, and then the entries that the tags point to.
        touch(sought.iter().map(|(leaf, _)| (leaf.tags, leaf.entries.len())));
        touch(sought.iter().map(|(leaf, search_key)| leaf.compare_first_hit(search_key)));

        let hint =
            |((node, leaf), (here, search_key)): ((usize, usize), (&Leaf, &SearchKey<'_>))| {
                let seen = here.find(search_key).map(|entry| (entry, here.entries[entry].id));
                KeyHint { node, leaf, seen }
            };
        nodes.into_iter().zip(leaves).zip(sought).map(hint).collect()
    }

    /// Returns the right hint for a key, or nothing if the map is empty. `hint` saves the search if
    /// it is right already.
    pub(crate) fn locate(&self, key: &[u8], hint: Option<KeyHint>) -> Option<KeyHint> {
        if let Some(hint) = hint
            && let Some(id) = self.get_at(hint, key)
        {
            // The key may have been deleted and put again, under another id.
            return Some(KeyHint { seen: hint.seen.map(|(entry, _)| (entry, id)), ..hint });
        }

        let search_key = SearchKey::new(key);
        let path = hint.and_then(|hint| self.path_from_hint(hint, &search_key));
        let (node, leaf) = path.or_else(|| self.path(&search_key))?;
        let here = &self.nodes.children[node].children[leaf];
        let seen = here.find(&search_key).map(|entry| (entry, here.entries[entry].id));
        Some(KeyHint { node, leaf, seen })
    }

    /// The id of a key, if the key is at this hint.
    pub(super) fn get_at(&self, hint: KeyHint, key: &[u8]) -> Option<KeyId> {
        let leaf = self.nodes.children.get(hint.node)?.children.get(hint.leaf)?;
        let entry = leaf.entries.get(hint.seen?.0)?;
        (entry.key.as_slice() == key).then_some(entry.id)
    }

    /// The places of node and leaf at this hint, if a key belongs there.
    pub(super) fn path_from_hint(
        &self,
        hint: KeyHint,
        search_key: &SearchKey<'_>,
    ) -> Option<(usize, usize)> {
        let KeyHint { node, leaf, .. } = hint;
        let leaves = self.nodes.children.get(node)?;
        let belongs = self.nodes.covers(node, search_key) && leaves.covers(leaf, search_key);
        belongs.then_some((node, leaf))
    }
}

impl<T> Level<T> {
    /// Whether a key belongs into the child at this place. Agrees with [`place`](Level::place), but
    /// takes two comparisons at most.
    fn covers(&self, place: usize, search_key: &SearchKey<'_>) -> bool {
        let begins = |at| self.bounds.get(at).is_some_and(|bound| search_key.is_at_or_after(bound));
        place < self.children.len() && (place == 0 || begins(place)) && !begins(place + 1)
    }
}

/// For each level and search key the place of the child in which it belongs, as [`Level::place`].
fn places<'a, T: 'a>(
    searches: impl Iterator<Item = (&'a Level<T>, &'a SearchKey<'a>)>,
) -> Vec<usize> {
    let mut searches: Vec<_> = searches
        .map(|(level, search_key)| BinarySearch { place: 0, among: &level.bounds, search_key })
        .collect();

    // Each round advances every search by one step, so that their cache misses overlap.
    let mut has_advanced = true;
    while has_advanced {
        has_advanced = false;
        for search in &mut searches {
            has_advanced |= search.halve();
        }
    }

    searches.into_iter().map(|search| search.place).collect()
}

/// A binary search for the last bound at or before a key, one step at a time.
struct BinarySearch<'a> {
    /// The index of the first remaining bound.
    place: usize,
    /// The remaining bounds.
    among: &'a [Key],
    search_key: &'a SearchKey<'a>,
}

impl BinarySearch<'_> {
    /// Drops half of the bounds. Returns `false` if only one was left.
    fn halve(&mut self) -> bool {
        let (lower, upper) = self.among.split_at(self.among.len() / 2);
        if lower.is_empty() {
            return false;
        }

        if self.search_key.is_at_or_after(&upper[0]) {
            self.place += lower.len();
            self.among = upper;
        } else {
            self.among = lower;
        }
        true
    }
}

impl Leaf {
    /// Compares a key with the first entry that may be it.
    fn compare_first_hit(&self, search_key: &SearchKey<'_>) -> bool {
        let first = self.hits(search_key).next().and_then(|at| self.entries.get(at));
        first.is_some_and(|entry| search_key.cmp_to(&entry.key).is_eq())
    }
}

/// Computes all of these values and drops them, so that the memory behind them is in the
/// processor's cache. No value depends on another, so the cache misses overlap.
pub(crate) fn touch<T>(values: impl Iterator<Item = T>) {
    for value in values {
        black_box(value);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn number() -> impl Strategy<Value = u32> {
        prop_oneof![0..300_u32, 0..3_000_u32]
    }

    /// Some of them are too long to stand in the index.
    fn name(number: u32) -> Vec<u8> {
        let end = number.wrapping_mul(0x9e37_79b9).to_be_bytes();
        let start = if number.is_multiple_of(7) { "a key that is longer than most/" } else { "k" };
        [start.as_bytes(), &end[..2 + number as usize % 3]].concat()
    }

    fn ids(keys: &Keys, hints: &[KeyHint], names: &[&[u8]]) -> Vec<Option<KeyId>> {
        hints.iter().zip(names).map(|(hint, name)| keys.get_at(*hint, name)).collect()
    }

    fn assert_no_other(keys: &Keys, hints: &[KeyHint], names: &[&[u8]]) {
        for ((name, hint), id) in names.iter().zip(hints).zip(ids(keys, hints, names)) {
            let search_key = SearchKey::new(name);
            assert!(id.is_none() || id == keys.get(name), "{}", name.escape_ascii());
            assert_eq!(keys.locate(name, Some(*hint)).and_then(KeyHint::id), keys.get(name));
            let path = keys.path_from_hint(*hint, &search_key);
            assert!(path.is_none() || path == keys.path(&search_key), "{}", name.escape_ascii());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_budget::cases(256)))]

        #[test]
        fn a_spot_leads_to_its_key_or_to_nothing_whatever_happened_since(
            there in vec(number(), 1..2_000),
            sought in vec(number(), 0..70),
            added in vec(number(), 0..200),
            removed in vec(number(), 0..200),
        ) {
            let mut keys = Keys::default();
            for number in there {
                keys.get_or_insert(&name(number), None, || KeyId::new(number));
            }

            let names: Vec<_> = sought.into_iter().map(name).collect();
            let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
            let mut hints = keys.hints(&names);
            let found: Vec<_> = names.iter().map(|name| keys.get(name)).collect();
            prop_assert_eq!(ids(&keys, &hints, &names), found.clone());
            prop_assert_eq!(hints.iter().map(|hint| hint.id()).collect::<Vec<_>>(), found);
            for (hint, name) in hints.iter().zip(&names) {
                let search_key = SearchKey::new(name);
                prop_assert_eq!(keys.path_from_hint(*hint, &search_key), keys.path(&search_key));
            }

            for number in added {
                keys.get_or_insert(&name(number), None, || KeyId::new(number));
            }
            for number in removed {
                keys.remove(&name(number));
            }
            assert_no_other(&keys, &hints, &names);

            // The hint for another key is as good as an outdated one.
            hints.reverse();
            assert_no_other(&keys, &hints, &names);
        }
    }
}
