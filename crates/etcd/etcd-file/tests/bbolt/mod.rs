//! Checks a file against the rules that bbolt relies on when it modifies a database. It shares no
//! code with the reader, which only needs a part of them.

const PAGE: usize = 4096;

fn number(bytes: &[u8], at: usize, length: usize) -> usize {
    bytes[at..at + length].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
}

/// Panics if the file violates a rule.
pub(crate) fn check(file: &[u8]) {
    let root = number(file, 32, 8);
    let freelist = number(file, 48, 8);
    let pages = number(file, 56, 8);
    assert_eq!(pages * PAGE, file.len());
    assert_eq!(file[16..64], file[PAGE + 16..PAGE + 64], "both meta pages describe one tree");
    assert_eq!(number(file, freelist * PAGE + 8, 4), 16, "the freelist is empty");

    let mut checker = Checker { file, used: vec![0, 1, freelist] };
    checker.tree(root, true);
    checker.used.sort_unstable();
    assert!(checker.used.into_iter().eq(0..pages), "every page is used exactly once");
}

struct Checker<'a> {
    file: &'a [u8],
    used: Vec<usize>,
}

impl<'a> Checker<'a> {
    /// Returns the keys below a page, and its height.
    fn tree(&mut self, id: usize, is_root: bool) -> (Vec<&'a [u8]>, usize) {
        let end = id + 1 + number(self.file, id * PAGE + 12, 4);
        let page = &self.file[id * PAGE..end * PAGE];
        assert_eq!(number(page, 0, 8), id);
        self.used.extend(id..end);

        let count = number(page, 10, 2);
        if number(page, 8, 2) != 1 {
            assert!(is_root || count > 0, "page {id}: only a root leaf may be empty");
            return (self.leaf(page, false), 0);
        }

        assert!(count >= 2, "page {id}: a branch has at least two children");
        let mut keys = Vec::new();
        let mut heights = Vec::new();
        for at in (1..=count).map(|element| 16 * element) {
            let key = &page[at + number(page, at, 4)..][..number(page, at + 4, 4)];
            let (below, height) = self.tree(number(page, at + 8, 8), false);
            assert_eq!(key, below[0], "page {id}: a child is found by its first key");
            keys.extend(below);
            heights.push(height);
        }

        assert!(keys.is_sorted_by(|one, next| one < next), "page {id}: keys ascend");
        assert!(heights.iter().all(|it| *it == heights[0]), "page {id}: the tree is balanced");
        (keys, heights[0] + 1)
    }

    fn leaf(&mut self, page: &'a [u8], is_inline: bool) -> Vec<&'a [u8]> {
        assert_eq!(number(page, 8, 2), 2, "the page is a leaf");

        let mut keys = Vec::new();
        for at in (1..=number(page, 10, 2)).map(|element| 16 * element) {
            let [flags, offset, key_bytes, value_bytes] =
                [0, 4, 8, 12].map(|field| number(page, at + field, 4));
            let (key, value) = page[at + offset..][..key_bytes + value_bytes].split_at(key_bytes);
            assert!(!key.is_empty(), "bbolt has no empty keys");
            keys.push(key);

            if flags == 1 {
                assert!(!is_inline, "an inline bucket contains no bucket");
                match number(value, 0, 8) {
                    0 => drop(self.leaf(&value[16..], true)),
                    root => drop(self.tree(root, true)),
                }
            }
        }

        assert!(keys.is_sorted_by(|one, next| one < next), "keys ascend");
        keys
    }
}
