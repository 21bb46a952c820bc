//! Reads acknowledged writes back.

use kv_client::Client;
use kv_client::kv_proto::{Range, Revision};

use crate::bench::keys::Keys;
use crate::bench::values;
use crate::failure::Failure;
use crate::interrupt;

/// Approximate size of the keys and values in one request.
const BYTES_PER_RANGE: usize = 512 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verified {
    /// Keys whose acknowledged write is in the store.
    pub(crate) present: u64,
    /// Keys whose acknowledged write is not in the store. Anything but 0 is data loss.
    pub(crate) missing: u64,
    /// Keys that could not be read.
    pub(crate) unread: u64,
}

/// Reads every key with an acknowledged write, linearizably. `acknowledged` contains the highest
/// revision for each key, or zero for a key without such a write.
///
/// After a failed read, the remaining keys count as unread, and the failure is returned as well.
pub(crate) fn read_back(
    acknowledged: &[Revision],
    keys: &Keys,
    client: &mut Client,
) -> (Verified, Option<Failure>) {
    let mut verified = Verified::default();
    let mut failure = None;

    let keys_per_range = (BYTES_PER_RANGE / (keys.value_size() + 64)).max(1);
    let first_keys = (0..).step_by(keys_per_range);
    for (first_key, revisions) in first_keys.zip(acknowledged.chunks(keys_per_range)) {
        let written = revisions.iter().filter(|revision| **revision != Revision::ZERO).count();
        if written == 0 {
            continue;
        }
        if failure.is_some() {
            verified.unread += written as u64;
            continue;
        }

        match check_range(first_key, revisions, keys, client) {
            Ok(present) => verified.count(revisions, &present),
            Err(error) => {
                verified.unread += written as u64;
                failure = Some(error);
            }
        }
    }
    (verified, failure)
}

impl Verified {
    fn count(&mut self, revisions: &[Revision], present: &[bool]) {
        for (&revision, &is_present) in revisions.iter().zip(present) {
            if revision != Revision::ZERO {
                self.present += u64::from(is_present);
                self.missing += u64::from(!is_present);
            }
        }
    }
}

/// Returns for each key from `first_key` on whether it has an intact value, at its acknowledged
/// revision or a later one.
fn check_range(
    first_key: u64,
    revisions: &[Revision],
    keys: &Keys,
    client: &mut Client,
) -> Result<Vec<bool>, Failure> {
    if interrupt::is_pending() {
        return Err(Failure::Interrupted);
    }

    let end_key = first_key + revisions.len() as u64;
    let range = Range::new(keys.key(first_key), keys.end(end_key));
    let mut expected = (first_key..end_key).map(|number| keys.key(number)).enumerate().peekable();
    let mut present = vec![false; revisions.len()];

    for page in client.pages(range) {
        for pair in page?.reply.kvs {
            // Both sequences are in key order, so a smaller key that was expected does not exist.
            while expected.peek().is_some_and(|(_, key)| **key < *pair.key) {
                expected.next();
            }

            let Some((offset, key)) = expected.peek() else { break };
            if **key == *pair.key {
                let number = first_key + *offset as u64;
                present[*offset] = pair.mod_revision >= revisions[*offset]
                    && values::is_intact(&pair.value, number, keys.value_size());
            }
        }
    }
    Ok(present)
}
