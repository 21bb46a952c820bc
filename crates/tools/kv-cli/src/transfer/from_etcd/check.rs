//! The checks around a migration: keys that this store would reject, and writes that came too late.

use std::collections::{BTreeMap, BTreeSet};

use etcd_migrate::source::{Pair, Scan, Selection, Source};
use kv_client::kv_proto::{Import, ImportedChange, Limits, Revision};

use crate::escape;
use crate::failure::Failure;

/// An upper bound on the bytes that a request adds to the import in it.
const REQUEST_OVERHEAD_BYTES: usize = 64;

/// The number of keys that an error message lists.
const SHOWN_KEYS: usize = 10;

/// Fails with the names of the keys that cannot be imported.
pub(super) fn sizes(pairs: &[Pair], limits: &Limits) -> Result<(), Failure> {
    let mut buffer = Vec::new();
    let mut problems = Vec::new();
    for pair in pairs {
        if let Some(problem) = problem(pair, limits, &mut buffer) {
            problems.push((pair.key.clone(), problem));
        }
    }

    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "{} of etcd's keys cannot be imported; delete or shorten them in etcd, or allow values \
         of up to 10MiB with 'kv-cli config set max-request-bytes', and run the command again:{}",
        problems.len(),
        list(&problems)
    )))
}

/// Returns why an import of only this pair would be rejected. `buffer` is scratch space.
fn problem(pair: &Pair, limits: &Limits, buffer: &mut Vec<u8>) -> Option<String> {
    let revision = Revision::new(pair.modified);
    let change = ImportedChange::new(revision, 0, &pair.key, Some(pair.imported()));
    let import = Import::new([change], revision);

    buffer.clear();
    if let Err(error) = import.validate(limits).and_then(|()| import.encode(buffer)) {
        return Some(error.to_string());
    }

    let request_bytes = buffer.len() + REQUEST_OVERHEAD_BYTES;
    let excess = request_bytes.saturating_sub(limits.max_request_bytes as usize);
    (excess > 0)
        .then(|| format!("the key and its value are {excess} bytes too large for a request"))
}

/// Formats the first few keys with their problems, one per line.
pub(super) fn list(problems: &[(Vec<u8>, impl AsRef<str>)]) -> String {
    let mut text = String::new();
    for (key, what) in problems.iter().take(SHOWN_KEYS) {
        text.extend(["\n  ", &escape::abridged(key), ": ", what.as_ref()]);
    }
    text
}

/// Returns the revision of `source` if clients have changed it since `revision`, when it had `keys`
/// with these leases. Leases keep expiring after the clients have stopped, which is not a write.
pub(super) fn missed_writes(
    keys: &BTreeMap<Vec<u8>, u64>,
    revision: u64,
    source: &mut dyn Source,
) -> Result<Option<u64>, Failure> {
    let latest = source.revision()?;
    if latest <= revision {
        return Ok(None);
    }

    let mut deleted = keys.clone();
    let mut is_written = false;
    let scan = source.pairs(Selection::all_keys(latest), &mut |pair| {
        is_written |= pair.modified > revision;
        deleted.remove(&pair.key);
        Ok(())
    })?;

    // A key without a lease, or whose lease still exists, can only have been deleted by a client.
    let living: BTreeSet<u64> = source.leases()?.iter().map(|lease| lease.id).collect();
    let is_deleted = deleted.values().any(|lease| *lease == 0 || living.contains(lease));

    let may_have_missed = scan == Scan::Compacted || is_written || is_deleted;
    Ok(may_have_missed.then_some(latest))
}

#[cfg(test)]
mod tests {
    use etcd_migrate::Error;
    use etcd_migrate::source::{Lease, TakePair};

    use super::*;

    /// A store at revision 9 with these keys and their revisions, in which only lease 1 is alive.
    struct Later(&'static [(&'static str, u64)]);

    impl Source for Later {
        fn revision(&mut self) -> Result<u64, Error> {
            Ok(9)
        }

        fn pairs(&mut self, _: Selection, take: &mut TakePair<'_>) -> Result<Scan, Error> {
            for &(key, modified) in self.0 {
                take(Pair { key: key.into(), modified, ..Pair::default() })?;
            }
            Ok(Scan::Complete)
        }

        fn leases(&mut self) -> Result<Vec<Lease>, Error> {
            Ok(vec![Lease { id: 1, ttl_seconds: 60 }])
        }

        fn auth(&mut self) -> Result<etcd_file::Auth, Error> {
            Ok(etcd_file::Auth::default())
        }
    }

    #[test]
    fn an_expired_lease_is_not_a_missed_write_but_every_other_change_is() {
        let keys = [("plain", 0), ("held", 1), ("expired", 2)].map(|(key, id)| (key.into(), id));
        let missed =
            |later| missed_writes(&keys.clone().into(), 5, &mut Later(later)).expect("read");

        assert_eq!(missed(&[("held", 3), ("plain", 2)]), None);
        assert_eq!(missed(&[("held", 3), ("plain", 8)]), Some(9));
        assert_eq!(missed(&[("held", 3)]), Some(9));
        assert_eq!(missed(&[("plain", 2)]), Some(9));
    }
}
