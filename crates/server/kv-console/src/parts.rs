//! Finds the revisions that may belong to the same command as the one that the user wants to undo.
//!
//! That is only evidence, as [`kv_undo::parts`] explains. It causes a notice, and changes no plan.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use kv_proto::Revision;
use kv_undo::parts::may_be_full;

use crate::failure::Result;
use crate::local_history::MAX_KEYS;
use crate::past::Past;

/// Other clients may have written this many revisions between two transactions of a command.
const MAX_BETWEEN: u64 = 8;

/// Beyond this number of changes, only the adjacent revisions are read.
const MAX_SCANNED: u64 = 4 * MAX_KEYS as u64;

/// What one revision has changed.
#[derive(Default)]
struct Part {
    key_hashes: HashSet<u64>,
    /// The total size of the keys and values.
    bytes: usize,
}

/// Returns the previous and the next revision in a `folder`, if each looks like another part.
pub(crate) fn neighbours(
    past: &Past,
    revision: Revision,
    folder: &[u8],
    max_operations: usize,
) -> Result<Vec<Revision>> {
    let parts = read_around(past, revision, folder)?;
    let Some(own) = parts.get(&revision) else { return Ok(Vec::new()) };

    // A command changes each key once, and only its last transaction is not full.
    let continues = |earlier: &Part, later: &Part| {
        may_be_full(earlier.key_hashes.len(), earlier.bytes + later.bytes, max_operations)
            && earlier.key_hashes.is_disjoint(&later.key_hashes)
    };
    let previous = parts.range(..revision).next_back().filter(|(_, it)| continues(it, own));
    let next = parts.range(revision.next()..).next().filter(|(_, it)| continues(own, it));
    Ok(previous.into_iter().chain(next).map(|(revision, _)| *revision).collect())
}

/// Returns nothing if even the adjacent revisions are too large, as only deletions of ranges are.
fn read_around(past: &Past, revision: Revision, folder: &[u8]) -> Result<BTreeMap<Revision, Part>> {
    let hasher = RandomState::new();
    let mut parts = BTreeMap::<_, Part>::new();

    for distance in [MAX_BETWEEN + 1, 1] {
        let after = Revision::new(revision.get().saturating_sub(distance + 1)).max(past.oldest());
        let until = Revision::new(revision.get() + distance).min(past.newest());
        if past.count(after, until)? > MAX_SCANNED {
            continue;
        }

        past.scan(
            folder,
            (after, until),
            || Ok(()),
            |id, change| {
                let changed = parts.entry(id.revision).or_default();
                changed.key_hashes.insert(hasher.hash_one(change.key()));
                changed.bytes += change.key().len() + change.value().map_or(0, <[u8]>::len);
                Ok(())
            },
        )?;
        break;
    }
    Ok(parts)
}

/// Returns the top-level folder that has all these keys, or else the empty prefix.
pub(crate) fn common_folder<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> &'a [u8] {
    let first = keys.next().unwrap_or_default();
    // A slash at the beginning makes no level of its own.
    let slash = first.iter().skip(1).position(|byte| *byte == b'/');
    let folder = &first[..slash.map_or(0, |at| at + 2)];
    if keys.all(|key| key.starts_with(folder)) { folder } else { &[] }
}
