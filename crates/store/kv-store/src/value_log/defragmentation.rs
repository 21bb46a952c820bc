//! [`Defragmentation`]: a request to remove all garbage from the files, such as old secrets.

use std::io::ErrorKind;
use std::sync::{Arc, Weak};

use super::reader::Sources;
use crate::error::StoreError;

/// A handle to poll a defragmentation. Dropping the handle does not cancel the work.
#[derive(Debug)]
pub struct Defragmentation {
    /// Weak, because a store that is replaced must release its files.
    sources: Weak<Sources>,
    number: u64,
}

impl Defragmentation {
    pub(crate) fn begin(sources: &Arc<Sources>) -> Self {
        Self { sources: Arc::downgrade(sources), number: sources.queue.ask_to_defragment() }
    }

    /// Returns whether the files have none of the garbage that they had when it began.
    ///
    /// # Errors
    ///
    /// If the disk has no space for the copy of a segment, or the files have failed.
    pub fn is_done(&self) -> Result<bool, StoreError> {
        // A snapshot has replaced the files, and has no garbage.
        let Some(sources) = self.sources.upgrade() else { return Ok(true) };
        sources.queue.outcome()?;

        let (ended, had_space) = sources.chores.lock().defragmented;
        if ended >= self.number && !had_space {
            return Err(sources.view().manifest.file.fault(ErrorKind::StorageFull.into()));
        }
        Ok(ended >= self.number)
    }
}
