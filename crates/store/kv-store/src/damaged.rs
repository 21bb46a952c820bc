//! What can still be done with a state that is [damaged](StoreError::is_damage).

use std::ops::RangeInclusive;

use kv_proto::Limits;

use crate::error::StoreError;
use crate::store::Store;
use crate::value_log::{Draft, Files, MANIFEST_FILE, StateDisk, stored_state};

/// The start of the names of the files that [`Rebuilt::Everything`] keeps.
pub const KEPT_PREFIX: &str = "damaged.";

/// What the log has to apply again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rebuilt {
    /// The entries after this index, because the state has returned to an earlier commit.
    After(u64),
    /// All entries, because there is no state any more. Its files are kept under other names if
    /// they may have more than the log.
    Everything { are_files_kept: bool },
}

/// Returns a store in memory with the position, the members and the other tables of the state, but
/// without its keys. It is empty unless the manifest is intact and reaches `log_start`.
pub fn remains(disk: impl StateDisk, log_start: u64) -> Store {
    let read = || {
        let (state, file) = stored_state(&Files::new(disk))?;
        let mut store = Store::new(Limits::default());
        store.adopt_state(&state, &file).ok()?;
        (store.applied_index() >= log_start).then_some(store)
    };
    read().unwrap_or_else(|| Store::new(Limits::default()))
}

/// Makes the state one that can be opened, if the `log` has the entries that it then lacks: those
/// after the start of this range of indexes. Otherwise it changes nothing, and returns `None`.
///
/// That also starts a copy of a running node, whose files are from different moments.
pub fn leave_to_log(
    disk: impl StateDisk,
    log: RangeInclusive<u64>,
) -> Result<Option<Rebuilt>, StoreError> {
    let files = Files::new(disk);
    match Draft::of_earlier_commit(&files) {
        // At the very start of the log, a commit may lack changes that no entry repeats, such as
        // the beginning of a new cluster.
        Ok(Some(at)) if at.index > *log.start() => {
            return Draft::put_in_place(&files).map(|()| Some(Rebuilt::After(at.index)));
        }
        Err(error) if !error.is_damage() => return Err(error),
        _ => Draft::remove(&files)?,
    }

    // Only a log that has every entry can rebuild the state from nothing.
    if *log.start() > 0 {
        return Ok(None);
    }
    discard_state(&files, *log.end()).map(Some)
}

/// Removes the state files, or renames them if they may have more than the log.
fn discard_state(files: &Files, log_end: u64) -> Result<Rebuilt, StoreError> {
    let is_kept =
        stored_state(files).is_none_or(|(state, _)| state.checkpoint.position.index > log_end);

    if is_kept {
        // Files that were kept from an earlier damaged state would only take space.
        let mut earlier = files.names()?;
        earlier.retain(|name| name.strip_prefix(KEPT_PREFIX).is_some_and(crate::is_state_file));
        earlier.iter().try_for_each(|name| files.remove(name))?;

        let manifest = files.has(MANIFEST_FILE)?.then_some(MANIFEST_FILE);
        for name in files.segment_names()?.iter().map(String::as_str).chain(manifest) {
            files.rename(name, &format!("{KEPT_PREFIX}{name}"))?;
        }
    } else {
        files.remove(MANIFEST_FILE)?;
        files.remove_segments(|_, _| true)?;
    }
    Ok(Rebuilt::Everything { are_files_kept: is_kept })
}
