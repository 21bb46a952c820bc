//! Builds the tree of a bucket from sorted elements, and writes each page once.
//!
//! bbolt requires at least two children in every branch page. It reads a tree that breaks this
//! rule, but panics when a deletion makes it look for the sibling of an only child.

use std::io::{self, Write};

use crate::page::{Element, HEADER_BYTES, PAGE_BYTES, PageBuilder};

/// The largest bucket that is stored within the page that names it.
const MAX_INLINE_BYTES: usize = PAGE_BYTES / 4;

/// The file to which pages are appended.
#[derive(Debug)]
pub(crate) struct Pages<W> {
    pub(crate) out: W,
    /// The number of the next page.
    pub(crate) next: u64,
}

impl<W: Write> Pages<W> {
    /// Appends a page and its overflow pages, padded to a multiple of the page size.
    pub(crate) fn write(&mut self, mut page: Vec<u8>) -> io::Result<()> {
        page.resize(page.len().next_multiple_of(PAGE_BYTES), 0);
        self.next += (page.len() / PAGE_BYTES) as u64;
        self.out.write_all(&page)
    }
}

/// The tree of a bucket, of which only the last page of each level is in memory.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    /// The leaves first. Each page of a level has an element in the level above.
    levels: Vec<PageBuilder>,
}

impl Tree {
    /// Adds an element. The keys must ascend.
    pub(crate) fn push(
        &mut self,
        kind: u32,
        key: &[u8],
        value: &[u8],
        pages: &mut Pages<impl Write>,
    ) -> io::Result<()> {
        self.add(0, Element::Leaf { kind, key, value }, key.len() + value.len(), pages)
    }

    fn add(
        &mut self,
        level: usize,
        element: Element<'_>,
        size_bytes: usize,
        pages: &mut Pages<impl Write>,
    ) -> io::Result<()> {
        if self.levels.len() == level {
            self.levels.push(PageBuilder::default());
        }

        if !self.levels[level].fits(size_bytes) {
            // The new element may be the last, and must not be an only child. So one child moves
            // over from the full branch page, which keeps many because branch keys are short.
            let moved = if level > 0 { self.levels[level].pop_child() } else { None };
            self.write_page(level, pages)?;
            if let Some((key, page)) = moved {
                self.levels[level].push(Element::Branch { key: &key, page });
            }
        }

        self.levels[level].push(element);
        Ok(())
    }

    /// Writes the last page of a level, and adds it to the level above.
    fn write_page(&mut self, level: usize, pages: &mut Pages<impl Write>) -> io::Result<()> {
        let id = pages.next;
        let (page, first_key) = self.levels[level].take(id);
        pages.write(page)?;

        let element = Element::Branch { key: &first_key, page: id };
        self.add(level + 1, element, first_key.len(), pages)
    }

    /// Writes the rest. Returns the value that names the bucket: the number of its root page, or 0
    /// and the page itself if it is small.
    pub(crate) fn finish(mut self, pages: &mut Pages<impl Write>) -> io::Result<Vec<u8>> {
        let is_small = match &*self.levels {
            [] => true,
            [only] => only.size_bytes() <= MAX_INLINE_BYTES,
            _ => false,
        };
        if is_small {
            let mut value = bucket(0);
            let page = self.levels.first_mut().map(|page| page.take(0).0);
            value.extend(page.unwrap_or_else(|| crate::page::header(0, crate::page::LEAF, 0, 0)));
            return Ok(value);
        }

        self.finish_root(pages).map(bucket)
    }

    /// Writes the rest. Returns the number of the root page. There must be an element.
    pub(crate) fn finish_root(mut self, pages: &mut Pages<impl Write>) -> io::Result<u64> {
        let mut level = 0;
        // A level that never had a full page has no level above: its only page is the root.
        while level + 1 < self.levels.len() {
            self.write_page(level, pages)?;
            level += 1;
        }

        let id = pages.next;
        let (page, _) = self.levels[level].take(id);
        pages.write(page)?;
        Ok(id)
    }
}

/// Returns the beginning of the value that names a bucket: its root page, and a counter that etcd
/// does not use.
fn bucket(root: u64) -> Vec<u8> {
    let mut value = root.to_le_bytes().to_vec();
    value.resize(HEADER_BYTES, 0);
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::{BRANCH, number_16};

    /// Long keys make pages hold four elements, so a small tree has as many levels as a huge file.
    #[test]
    fn every_branch_page_on_every_level_has_two_children() {
        for count in 1..300_u32 {
            let mut tree = Tree::default();
            let mut pages = Pages { out: Vec::new(), next: 0 };
            for number in 0..count {
                let key = number.to_be_bytes().repeat(225);
                tree.push(0, &key, &[], &mut pages).expect("memory");
            }
            tree.finish_root(&mut pages).expect("memory");

            for page in pages.out.chunks(PAGE_BYTES) {
                let minimum = if number_16(page, 8) == Some(BRANCH) { 2 } else { 1 };
                assert!(number_16(page, 10) >= Some(minimum), "{count} keys");
            }
        }
    }
}
