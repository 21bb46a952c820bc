//! The write of `undo`: gives keys their earlier values, unless another client is faster.

use kv_client::kv_proto::{self, Compare, Delete, KeyValue, Operation, Revision, Transaction};
use kv_client::{Client, Error};

use crate::keys::batch;
use crate::keys::diff::Difference;
use crate::{escape, output};

/// Reverts these keys atomically. Returns the new revision, or `None` if one of them has changed
/// since it was read.
pub(super) fn write(batch: &[Difference], client: &mut Client) -> Result<Option<Revision>, Error> {
    let (mut guards, mut operations) = (Vec::new(), Vec::new());
    for it in batch {
        let modified = it.after.as_ref().map_or(Revision::ZERO, |pair| pair.mod_revision);
        guards.push(Compare::unchanged_since(it.key(), modified));
        operations.push(match &it.before {
            Some(pair) => batch::put_as(&pair.key, pair).into(),
            None => Delete::key(it.key()).into(),
        });
    }
    let transaction = Transaction::new(guards, operations);
    client.with_long_values(|client| match (client.transaction(&transaction), &*transaction.then) {
        // A value that has filled the request of a plain put leaves no space for a comparison.
        (Err(Error::Server(kv_proto::Error::TooLarge { .. })), [Operation::Put(put)]) => {
            let checked = client.transaction(&Transaction::new(&*transaction.compare, []))?;
            if !checked.reply.succeeded {
                return Ok(None);
            }
            let revision = client.put_with(*put)?.header.revision;
            if revision != checked.header.revision.next() {
                output::warn(&format!(
                    "the value of {} is too large for a guarded write: see 'history' for a change \
                     that another client may have made at the same moment",
                    escape::abridged(put.key)
                ));
            }
            Ok(Some(revision))
        }
        (answer, _) => answer.map(|it| it.reply.succeeded.then_some(it.header.revision)),
    })
}

/// Says which of these keys have regained a lease. An application's own kind of lock looks like any
/// other key, so only the user can tell whether that is right.
pub(super) fn warn_of_leases(reverted: &[Difference]) {
    let mut leased = reverted.iter().filter(|it| {
        let [then, now] = [&it.before, &it.after].map(|pair| pair.as_ref()?.lease);
        then.is_some() && then != now
    });
    if let Some(example) = leased.next() {
        let others = match leased.count() {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        output::warn(&format!(
            "{} has its earlier lease again{others}: it expires with that, and if it is a lock, \
             its earlier holder has it",
            escape::abridged(example.key())
        ));
    }
}

/// Returns true for the key of a lock or an election, which ends with the id of its lease.
pub(super) fn is_lock(pair: &KeyValue) -> bool {
    pair.lease.is_some_and(|id| pair.key.ends_with(format!("/{id}").as_bytes()))
}
