//! The write of `undo`: gives keys their earlier values, unless another client is faster.
//!
//! Each transaction checks that its keys are unchanged. A value within a few bytes of the request
//! limit leaves no space for that check, which then runs in a request just before the write.

use kv_client::kv_proto::{Compare, Operation, Put, Revision, RpcError, Transaction};
use kv_client::{Client, Error, Kv};
use kv_undo::Difference;

use crate::{escape, output};

/// Reverts these keys atomically. Returns the new revision, or `None` if one of them has changed
/// since it was read.
pub(crate) fn write(batch: &[Difference], client: &mut Client) -> Result<Option<Revision>, Error> {
    let guards: Vec<_> = batch
        .iter()
        .map(|step| Compare::unchanged_since(step.key(), step.later_revision()))
        .collect();
    let operations: Vec<_> = batch.iter().map(Difference::revert).collect();
    let transaction = Transaction::new(guards, operations);

    client.with_long_values(|client| match (client.transaction(&transaction), &*transaction.then) {
        // A value that has filled the request of a plain put leaves no space for a comparison.
        (Err(Error::Server(RpcError::TooLarge { .. })), [Operation::Put(put)]) => {
            compare_then_put(&transaction.compare, *put, client)
        }
        (Ok(response), _) => Ok(response.reply.succeeded.then_some(response.header.revision)),
        (Err(error), _) => Err(error),
    })
}

/// Checks the guards and writes in two requests. Warns if any other write came between them.
fn compare_then_put(
    guards: &[Compare<'_>],
    put: Put<'_>,
    client: &mut Client,
) -> Result<Option<Revision>, Error> {
    let checked = client.transaction(&Transaction::new(guards, []))?;
    if !checked.reply.succeeded {
        return Ok(None);
    }

    let revision = client.put_with(put)?.header.revision;
    if revision != checked.header.revision.next() {
        output::warn(&format!(
            "the value of {} is too large for a guarded write: see 'history' for a change that \
             another client may have made at the same moment",
            escape::abridged(put.key)
        ));
    }
    Ok(Some(revision))
}

/// Returns the keys of a rejected batch that another client has changed.
pub(crate) fn changed_keys<'a>(batch: &'a [Difference], kv: &Kv) -> Vec<&'a [u8]> {
    let mut changed = Vec::new();
    for step in batch {
        // The user must learn of the progress even if the keys cannot be named.
        let Ok(pair) = kv.get(step.key()) else { break };
        if pair.map_or(Revision::ZERO, |pair| pair.mod_revision) != step.later_revision() {
            changed.push(step.key());
        }
    }
    changed
}

/// Describes the result of [`changed_keys`].
pub(crate) fn describe_changed(keys: &[&[u8]]) -> String {
    let names = match keys {
        [] => "one of the keys".to_owned(),
        [key] => escape::abridged(key),
        [key, others @ ..] => format!("{} and {} more", escape::abridged(key), others.len()),
    };
    format!("another client has just changed {names}")
}

/// Says which of these keys have regained a lease. An application's own kind of lock looks like any
/// other key, so only the user can tell whether that is right.
pub(super) fn warn_of_leases(reverted: &[Difference]) {
    let mut leased = reverted.iter().filter(|step| step.regains_lease());
    if let Some(example) = leased.next() {
        let others = and_more(leased.count());
        output::warn(&format!(
            "{} gets its earlier lease again{others}: it expires with that, and if it is a lock, \
             its earlier holder has it",
            escape::abridged(example.key())
        ));
    }
}

/// Says why an object of Kubernetes, and `others` like it, are not reverted.
pub(super) fn describe_kubernetes(example: &[u8], others: usize) -> String {
    format!(
        "{}{} belongs to Kubernetes, which may delete a restored object again, and with a \
         namespace everything in it; use kubectl, or follow \
         docs/repair/recover-keys.md#recover-a-deleted-namespace; to bypass the API server, add \
         --force",
        escape::abridged(example),
        and_more(others)
    )
}

/// Names the objects of Kubernetes that `--force` writes. The user may have added it for another
/// reason.
pub(super) fn warn_of_kubernetes(steps: &[Difference]) {
    let mut objects = steps.iter().filter(|step| !step.is_empty() && step.is_kubernetes_object());
    let Some(example) = objects.next() else { return };

    let others = and_more(objects.count());
    output::warn(&format!(
        "{}{others} belongs to Kubernetes, and --force bypasses the API server",
        escape::abridged(example.key())
    ));
}

/// Returns the text that follows an example key if there are `count` others.
fn and_more(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" (and {count} more)") }
}
