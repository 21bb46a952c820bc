//! Cuts a range out of the map without visiting its keys: whole leaves and nodes are moved.

use kv_proto::span::Span;

use super::super::key::SearchKey;
use super::{Keys, NODE_LEAVES};

impl Keys {
    /// Removes the keys of `span`, and returns them.
    pub(crate) fn take(&mut self, span: Span<'_>) -> Self {
        let (start, behind) = match span {
            Span::One(key) => (key, self.split_off(&[key, b"\0"].concat())),
            Span::Between(start, end) => (start, self.split_off(end)),
            Span::From(start) => (start, Self::default()),
        };
        let taken = self.split_off(start);
        self.append(behind);
        taken
    }

    /// Splits off the keys from `key` on.
    fn split_off(&mut self, key: &[u8]) -> Self {
        let search_key = SearchKey::new(key);
        let Some((node_at, leaf_at)) = self.path(&search_key) else { return Self::default() };

        // Split each level on the path to the key, from the top down.
        let mut nodes = self.nodes.split_off(node_at + 1);
        let node = &mut self.nodes.children[node_at];
        let mut leaves = node.split_off(leaf_at + 1);
        let leaf = &mut node.children[leaf_at];
        let upper = leaf.split_off(leaf.place(&search_key));

        // Put the upper parts together, and leave no empty leaf or node on either side.
        if leaf.entries.is_empty() {
            node.remove(leaf_at);
        }
        if !upper.entries.is_empty() {
            leaves.insert(0, key.into(), upper);
        }

        let leaves = leaves.counted();
        node.keys -= leaves.keys;
        if node.children.is_empty() {
            self.nodes.remove(node_at);
        }
        if !leaves.children.is_empty() {
            nodes.insert(0, key.into(), leaves);
        }
        Self { nodes }
    }

    /// Appends keys that are above all others.
    fn append(&mut self, mut other: Self) {
        let Some(first) = other.first().cloned() else { return };

        // The first bounds of a level are ignored, so they may be wrong. From now on they count.
        other.nodes.children[0].bounds[0] = first.clone();
        other.nodes.bounds[0] = first;

        // Merge the nodes at the seam. Otherwise every cut would leave one more node behind.
        if let Some(last) = self.nodes.children.last_mut()
            && last.children.len() + other.nodes.children[0].children.len() <= NODE_LEAVES
        {
            let mut next = other.nodes.remove(0);
            last.bounds.append(&mut next.bounds);
            last.children.append(&mut next.children);
            last.keys += next.keys;
        }

        self.nodes.bounds.append(&mut other.nodes.bounds);
        self.nodes.children.append(&mut other.nodes.children);
    }
}
