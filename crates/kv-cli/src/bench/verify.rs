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
    /// Keys with the acknowledged value.
    pub(crate) present: u64,
    /// Keys without it. Anything but 0 is data loss.
    pub(crate) missing: u64,
    /// Keys that could not be read.
    pub(crate) unread: u64,
}

/// Reads every key with an acknowledged write, linearizably. `acknowledged` contains the highest
/// revision for each key. The key must have the right value, at that revision or a later one.
///
/// If the store stops answering, the remaining keys count as unread, and the second part of the
/// result is the reason.
pub(crate) fn read_back(
    acknowledged: &[Revision],
    keys: &Keys,
    client: &mut Client,
) -> (Verified, Option<Failure>) {
    let mut verified = Verified::default();
    let mut failure = None;
    let at_a_time = (BYTES_PER_RANGE / (keys.value_size() + 64)).max(1);
    for (begin, revisions) in (0..).step_by(at_a_time).zip(acknowledged.chunks(at_a_time)) {
        let written = revisions.iter().filter(|revision| **revision != Revision::ZERO).count();
        if written == 0 {
            continue;
        }
        if failure.is_some() {
            verified.unread += written as u64;
            continue;
        }
        let read = if interrupt::is_pending() {
            Err(Failure::Interrupted)
        } else {
            read_range(begin, revisions, keys, client)
        };
        match read {
            Ok(there) => verified.count(revisions, &there),
            Err(why) => {
                verified.unread += written as u64;
                failure = Some(why);
            }
        }
    }
    (verified, failure)
}

impl Verified {
    fn count(&mut self, revisions: &[Revision], there: &[bool]) {
        for (&revision, &there) in revisions.iter().zip(there) {
            if revision != Revision::ZERO {
                self.present += u64::from(there);
                self.missing += u64::from(!there);
            }
        }
    }
}

/// Returns which keys have the right value, starting with number `begin`.
fn read_range(
    begin: u64,
    revisions: &[Revision],
    keys: &Keys,
    client: &mut Client,
) -> Result<Vec<bool>, Failure> {
    let mut there = vec![false; revisions.len()];
    let numbers = begin..begin + revisions.len() as u64;
    let mut wanted = numbers.clone().map(|index| keys.key(index)).zip(0_usize..);
    let mut next = wanted.next();
    for page in client.pages(Range::new(keys.key(numbers.start), keys.end(numbers.end))) {
        for pair in page?.reply.kvs {
            // Both sequences are in key order, so a smaller key that was expected does not exist.
            while next.as_ref().is_some_and(|(key, _)| **key < *pair.key) {
                next = wanted.next();
            }
            let Some((key, place)) = &next else { break };
            if **key == *pair.key {
                there[*place] = pair.mod_revision >= revisions[*place]
                    && values::is_intact(&pair.value, begin + *place as u64, keys.value_size());
            }
        }
    }
    Ok(there)
}
