//! [`Spool`]: a queue of byte strings in an anonymous temporary file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

#[derive(Debug, Default)]
pub(super) struct Spool {
    /// Exists only while the queue has items, so that its disk space is returned.
    file: Option<File>,
    read_offset: u64,
    write_offset: u64,
}

impl Spool {
    pub(super) fn is_empty(&self) -> bool {
        self.read_offset == self.write_offset
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.write_offset
    }

    pub(super) fn push(&mut self, item: &[u8]) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(tempfile::tempfile()?),
        };

        let record = [&item.len().to_ne_bytes(), item].concat();
        file.write_all_at(&record, self.write_offset)?;
        self.write_offset += record.len() as u64;
        Ok(())
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.file.as_ref().filter(|_| !self.is_empty()) else { return Ok(None) };

        let mut length = [0; size_of::<usize>()];
        file.read_exact_at(&mut length, self.read_offset)?;
        let mut item = vec![0; usize::from_ne_bytes(length)];
        file.read_exact_at(&mut item, self.read_offset + length.len() as u64)?;

        self.read_offset += (length.len() + item.len()) as u64;
        if self.is_empty() {
            *self = Self::default();
        }
        Ok(Some(item))
    }
}
