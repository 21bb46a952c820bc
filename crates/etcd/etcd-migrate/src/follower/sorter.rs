//! [`Sorter`]: an external merge sort of changes, in an anonymous temporary file.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;

use crate::source::Pair;

/// Returns the bytes by which a change is sorted.
pub(super) type Order = fn(&Pair) -> Vec<u8>;

pub(super) const BY_KEY: Order = |change| change.key.clone();
pub(super) const BY_REVISION: Order = |change| change.modified.to_be_bytes().into();

/// The sort is stable. It holds one run in memory, and then a read buffer for each run.
pub(super) struct Sorter {
    order: Order,
    file: BufWriter<File>,
    /// The offset and the number of changes of each run in the file.
    runs: Vec<(u64, usize)>,
    unsorted: Vec<Pair>,
    unsorted_bytes: usize,
    run_bytes: usize,
    pub(super) total_bytes: usize,
}

impl Sorter {
    pub(super) fn new(order: Order, run_bytes: usize) -> io::Result<Self> {
        let file = BufWriter::new(tempfile::tempfile()?);
        Ok(Self {
            order,
            file,
            runs: Vec::new(),
            unsorted: Vec::new(),
            unsorted_bytes: 0,
            run_bytes,
            total_bytes: 0,
        })
    }

    pub(super) fn push(&mut self, change: Pair) -> io::Result<()> {
        let bytes = size_of::<Pair>() + change.key.len() + change.value.len();
        self.total_bytes += bytes;
        self.unsorted_bytes += bytes;
        self.unsorted.push(change);

        if self.unsorted_bytes >= self.run_bytes { self.spill() } else { Ok(()) }
    }

    fn spill(&mut self) -> io::Result<()> {
        self.runs.push((self.file.stream_position()?, self.unsorted.len()));
        self.unsorted.sort_by_cached_key(self.order);
        self.unsorted_bytes = 0;

        for change in self.unsorted.drain(..) {
            for bytes in [&(self.order)(&change), &change.key, &change.value] {
                self.file.write_all(&bytes.len().to_ne_bytes())?;
                self.file.write_all(bytes)?;
            }
            for number in [change.modified, change.created, change.version, change.lease] {
                self.file.write_all(&number.to_ne_bytes())?;
            }
        }
        self.file.flush()
    }

    pub(super) fn sorted(&mut self) -> io::Result<Merge<'_>> {
        self.spill()?;
        self.unsorted = Vec::new();

        let mut merge = Merge { runs: Vec::new(), heads: BinaryHeap::new() };
        for (index, &(offset, count)) in self.runs.iter().enumerate() {
            let reader = BufReader::new(Cursor { file: self.file.get_ref(), offset });
            merge.runs.push((reader, count));
            merge.read_head(index)?;
        }
        Ok(merge)
    }
}

pub(super) struct Merge<'a> {
    /// Each run with the number of its unread changes.
    runs: Vec<(BufReader<Cursor<'a>>, usize)>,
    /// The position of each run's next change in the order, with the index of the run.
    heads: BinaryHeap<Reverse<(Vec<u8>, usize)>>,
}

impl Merge<'_> {
    pub(super) fn next(&mut self) -> io::Result<Option<Pair>> {
        let Some(Reverse((_, index))) = self.heads.pop() else { return Ok(None) };

        let (reader, _) = &mut self.runs[index];
        let key = read_bytes(reader)?;
        let value = read_bytes(reader)?;
        let modified = read_number(reader)?;
        let created = read_number(reader)?;
        let version = read_number(reader)?;
        let lease = read_number(reader)?;

        self.read_head(index)?;
        Ok(Some(Pair { key, value, created, modified, version, lease }))
    }

    fn read_head(&mut self, index: usize) -> io::Result<()> {
        if let (reader, unread @ 1..) = &mut self.runs[index] {
            *unread -= 1;
            self.heads.push(Reverse((read_bytes(reader)?, index)));
        }
        Ok(())
    }
}

fn read_number(reader: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    reader.read_exact(&mut bytes)?;
    Ok(u64::from_ne_bytes(bytes))
}

fn read_bytes(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; size_of::<usize>()];
    reader.read_exact(&mut length)?;

    let mut bytes = vec![0; usize::from_ne_bytes(length)];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// A reader with its own offset in a shared file.
struct Cursor<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for Cursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_sorted_stably_with_any_number_of_runs() {
        let change = |number: u8| Pair {
            key: vec![number],
            value: vec![number; number.into()],
            modified: u64::from(number) * 7 % 31,
            created: 1,
            version: 2,
            lease: 3,
        };
        let mut expected: Vec<_> = (0..200).map(change).collect();
        expected.sort_by_key(|change| change.modified);

        for run_bytes in [1, 3000, usize::MAX] {
            let mut sorter = Sorter::new(BY_REVISION, run_bytes).unwrap();
            for number in 0..200 {
                sorter.push(change(number)).unwrap();
                assert!(sorter.unsorted_bytes < run_bytes);
            }

            let mut merge = sorter.sorted().unwrap();
            let found: Vec<_> = std::iter::from_fn(|| merge.next().unwrap()).collect();
            assert_eq!(found, expected);
        }
    }
}
