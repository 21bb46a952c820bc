//! [`KeyIndex`]: finds the watches of a key in logarithmic time.
//!
//! It is an interval tree: an AVL tree of ranges in the order of their starts, in which each node
//! knows the highest end below it. A search skips the subtrees that end before the key, and those
//! that start after it. So it visits a logarithmic number of nodes for each range that it finds.
//!
//! The crate `interavl` is not used because it visits every range that starts before the key.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use kv_proto::{Bytes, Span};

/// The number of a watch. Numbers are never reused.
pub(super) type WatchId = u64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Keys {
    start: Bytes,
    end: End,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Never,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => **end > *key,
            Self::Never => true,
        }
    }
}

impl Keys {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.is_after(key)
    }
}

pub(super) fn keys(span: Span<'_>) -> Keys {
    let (start, end) = match span {
        // Appending a zero byte gives the smallest greater key.
        Span::One(key) => (key, End::Before([key, b"\0"].concat().into())),
        Span::Between(start, end) => (start, End::Before(end.into())),
        Span::From(start) => (start, End::Never),
    };
    Keys { start: start.into(), end }
}

/// Watches by their keys.
#[derive(Debug, Default)]
pub(super) struct KeyIndex(Tree);

impl KeyIndex {
    pub(super) fn insert(&mut self, keys: &Keys, watch: WatchId) {
        self.0.insert(keys, watch);
    }

    pub(super) fn remove(&mut self, keys: &Keys, watch: WatchId) {
        self.0.remove(keys, watch);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.0.is_none()
    }

    /// Calls `found` with each watch of this key. Returns the number of ranges that it compared.
    pub(super) fn find(&self, key: &[u8], mut found: impl FnMut(WatchId)) -> usize {
        self.0.find(key, &mut found)
    }

    pub(super) fn watches(&self) -> Vec<WatchId> {
        let mut watches = Vec::new();
        self.0.for_each(&mut |node| watches.extend(&node.watches));
        watches
    }

    /// Returns the watched keys as ranges that do not overlap, each with its exclusive end.
    pub(super) fn ranges(&self) -> Vec<(Bytes, Option<Bytes>)> {
        let mut merged: Vec<Keys> = Vec::new();
        self.0.for_each(&mut |TreeNode { keys, .. }| match merged.last_mut() {
            Some(last) if last.end.is_after(&keys.start) => {
                last.end = (&last.end).max(&keys.end).clone();
            }
            _ if keys.end.is_after(&keys.start) => merged.push(keys.clone()),
            // The range is empty.
            _ => {}
        });

        let range = |Keys { start, end }| match end {
            End::Before(end) => (start, Some(end)),
            End::Never => (start, None),
        };
        merged.into_iter().map(range).collect()
    }
}

#[derive(Debug, Default)]
struct Tree(Option<Box<TreeNode>>);

const LEFT: usize = 0;
const RIGHT: usize = 1;

#[derive(Debug)]
struct TreeNode {
    keys: Keys,
    /// The watches of exactly these keys, in the order of their numbers. Never empty.
    watches: BTreeSet<WatchId>,
    /// The highest end in this subtree.
    max_end: End,
    height: u8,
    children: [Tree; 2],
}

impl Tree {
    fn find(&self, key: &[u8], found: &mut impl FnMut(WatchId)) -> usize {
        let Some(node) = &self.0 else { return 0 };
        if !node.max_end.is_after(key) {
            return 1;
        }

        let compared = 1 + node.children[LEFT].find(key, found);
        if *node.keys.start > *key {
            return compared;
        }

        if node.keys.end.is_after(key) {
            node.watches.iter().copied().for_each(&mut *found);
        }
        compared + node.children[RIGHT].find(key, found)
    }

    fn for_each(&self, visit: &mut impl FnMut(&TreeNode)) {
        if let Some(node) = &self.0 {
            node.children[LEFT].for_each(visit);
            visit(node);
            node.children[RIGHT].for_each(visit);
        }
    }

    fn insert(&mut self, keys: &Keys, watch: WatchId) {
        let node = self.0.get_or_insert_with(|| {
            Box::new(TreeNode {
                keys: keys.clone(),
                watches: BTreeSet::new(),
                max_end: keys.end.clone(),
                height: 1,
                children: Default::default(),
            })
        });

        match keys.cmp(&node.keys) {
            Ordering::Less => node.children[LEFT].insert(keys, watch),
            Ordering::Greater => node.children[RIGHT].insert(keys, watch),
            Ordering::Equal => _ = node.watches.insert(watch),
        }
        self.rebalance();
    }

    fn remove(&mut self, keys: &Keys, watch: WatchId) {
        let Some(node) = &mut self.0 else { return };
        match keys.cmp(&node.keys) {
            Ordering::Less => node.children[LEFT].remove(keys, watch),
            Ordering::Greater => node.children[RIGHT].remove(keys, watch),
            Ordering::Equal => _ = node.watches.remove(&watch),
        }

        if node.watches.is_empty() {
            // A node without watches is replaced by its successor, or else by its left child.
            match node.children[RIGHT].pop_first() {
                Some(next) => {
                    node.keys = next.keys;
                    node.watches = next.watches;
                }
                None => self.0 = node.children[LEFT].0.take(),
            }
        }
        self.rebalance();
    }

    fn pop_first(&mut self) -> Option<Box<TreeNode>> {
        if let Some(first) = self.0.as_mut()?.children[LEFT].pop_first() {
            self.rebalance();
            return Some(first);
        }

        let mut first = self.0.take()?;
        self.0 = first.children[RIGHT].0.take();
        Some(first)
    }

    fn height(&self) -> u8 {
        self.0.as_ref().map_or(0, |node| node.height)
    }

    /// Restores the invariants of the root after the height of a child has changed by at most one.
    fn rebalance(&mut self) {
        let Some(node) = &mut self.0 else { return };
        let left = node.children[LEFT].height();
        let right = node.children[RIGHT].height();
        if left.abs_diff(right) < 2 {
            return node.update();
        }

        // If the higher child leans inwards, this takes a double rotation.
        let (high, low) = if left > right { (LEFT, RIGHT) } else { (RIGHT, LEFT) };
        let leans_inwards =
            |child: &TreeNode| child.children[low].height() > child.children[high].height();
        if node.children[high].0.as_deref().is_some_and(leans_inwards) {
            node.children[high].raise(low);
        }
        self.raise(high);
    }

    /// Rotates the tree, so that the child on this side becomes the root.
    fn raise(&mut self, side: usize) {
        let Some(mut root) = self.0.take() else { return };
        let Some(mut child) = root.children[side].0.take() else {
            self.0 = Some(root);
            return;
        };

        root.children[side].0 = child.children[1 - side].0.take();
        root.update();
        child.children[1 - side].0 = Some(root);
        child.update();
        self.0 = Some(child);
    }
}

impl TreeNode {
    /// Recomputes the height and the highest end from the children.
    fn update(&mut self) {
        self.height = 1 + self.children[LEFT].height().max(self.children[RIGHT].height());
        let children = self.children.iter().filter_map(|child| child.0.as_ref());
        self.max_end = children.map(|child| &child.max_end).fold(&self.keys.end, Ord::max).clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_finds_the_watches_whose_span_has_the_key() {
        let words: [&[u8]; 7] = [b"\0", b"a", b"a\0", b"ab", b"b", b"b\xff", b"\xff"];
        let mut watches = Vec::new();
        for key in words {
            watches.push((key, b"".as_slice()));
            watches.push((key, b"\0"));
            watches.extend(words[1..].iter().map(|end| (key, *end)));
        }

        let span = |(key, end)| Span::parse(key, end).expect("the key is not empty");
        let mut index = KeyIndex::default();
        let mut present: Vec<(WatchId, _)> = Vec::new();
        // The tree grows and shrinks a few times, in an order that needs every kind of rotation.
        for step in 0..2_000_usize {
            let random = step.wrapping_mul(2_654_435_761) >> 7;
            if present.is_empty() || random % 400 > step % 500 {
                let watch = watches[random / 400 % watches.len()];
                index.insert(&keys(span(watch)), step as u64);
                present.push((step as u64, watch));
            } else {
                let (id, watch) = present.remove(random / 400 % present.len());
                index.remove(&keys(span(watch)), id);
            }

            assert_eq!(
                (index.is_empty(), index.watches().len()),
                (present.is_empty(), present.len())
            );
            index.0.for_each(&mut |TreeNode { children: [left, right], .. }| {
                assert!(left.height().abs_diff(right.height()) < 2);
            });

            let ranges = index.ranges();
            for key in words {
                let mut found = Vec::new();
                index.find(key, |id| found.push(id));
                found.sort_unstable();
                let right = present.iter().filter(|(_, watch)| span(*watch).contains(key));
                assert!(found.iter().eq(right.map(|(id, _)| id)), "{key:?}: {found:?}");
                let covering = ranges.iter().filter(|(start, end)| {
                    **start <= *key && end.as_ref().is_none_or(|end| **end > *key)
                });
                assert_eq!(covering.count(), found.len().min(1), "{key:?}: {ranges:?}");
            }
        }
    }

    #[test]
    fn a_key_is_compared_with_few_of_20_000_watches_wherever_it_sorts() {
        let mut index = KeyIndex::default();
        for id in 0..20_000 {
            let key = format!("m/{id:05}/");
            let end = format!("m/{id:05}0");
            let end = if id % 2 == 0 { "" } else { &end };
            index.insert(&keys(Span::parse(key.as_bytes(), end.as_bytes()).unwrap()), id);
        }
        // Its end must not keep a search from skipping the others.
        index.insert(&keys(Span::From(b"m/07")), 20_000);

        for (key, watches) in
            [("a", 0), ("m/03000", 0), ("m/09999/x", 2), ("m/19998/", 2), ("z", 1)]
        {
            let mut found = 0;
            let compared = index.find(key.as_bytes(), |_| found += 1);
            assert_eq!(found, watches, "{key}");
            assert!(compared <= 60, "{key} was compared with {compared} ranges");
        }
    }
}
