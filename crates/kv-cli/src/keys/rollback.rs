//! `undo --prefix`: returns all keys with a prefix to an earlier state.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{
    Compare, Delete, LeaseChange, LeaseQuery, LeaseReply, Put, Range, Revision, Setting,
    Transaction, Watch,
};
use kv_client::{Client, Kv};
use serde_json::json;

use crate::args::commands::UndoArgs;
use crate::failure::Failure;
use crate::keys::diff::{Difference, differences};
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// The maximum size of the keys and values in one transaction, unless a single value is larger.
const BATCH_BYTES: usize = 512 << 10;

/// Runs `undo --prefix`. `changed` is the first revision to revert, if the user has chosen one.
pub(crate) fn run(
    args: &UndoArgs,
    changed: Option<Revision>,
    (kv, client): (&Kv, &mut Client),
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let prefix = args.key.as_bytes();
    // The usual cause is an unset shell variable.
    if prefix.is_empty() {
        return Err(Failure::Usage("the prefix is empty, so this could change every key".into()));
    }
    let changed = changed.map_or_else(|| last_change(prefix, kv), Ok)?;
    let before = Revision::new(changed.get() - 1);
    let mut all = differences(kv, prefix, before, kv.revision()?);
    all.compares_leases = true;
    let mut all = all.collect::<Result<Vec<_>, _>>()?;
    skip_leased(&mut all, kv)?;
    let [_, settings] = client.settings()?.reply;
    let max_keys = usize::try_from(settings.limit(Setting::MaxTxnOps)).unwrap_or(usize::MAX);
    let mut rest = &all[..];
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |it: &&Difference| {
            bytes += 2 * it.key().len() + it.before.as_ref().map_or(0, |pair| pair.value.len());
            bytes <= BATCH_BYTES
        };
        let (batch, later) =
            rest.split_at(rest.iter().take(max_keys).take_while(fits).count().max(1));
        if let Err(failure) = revert(batch, client) {
            let (done, prefix) = (all.len() - rest.len(), escape::for_shell(prefix));
            let resume = format!(
                "{done} keys were reverted; for the rest, run: kv-cli undo --prefix --revision \
                 {changed} -- {prefix}"
            );
            return Err(if done == 0 {
                failure
            } else {
                Failure::Partial(Box::new(failure), resume)
            });
        }
        rest = later;
    }
    let restored = all.iter().filter(|it| it.before.is_some()).count();
    let deleted = all.len() - restored;
    written(match format {
        Format::Json => output::json(
            out,
            &json!({ "to": before.get(), "restored": restored, "deleted": deleted }),
        ),
        Format::Text | Format::Table => {
            writeln!(out, "back at revision {before}: {restored} restored, {deleted} deleted")
        }
    })
}

/// Returns the latest revision that has changed a key with this prefix.
fn last_change(prefix: &[u8], kv: &Kv) -> Result<Revision, Failure> {
    let (mut range, mut last) = (Range::prefix(prefix), None);
    range.options.keys_only = true;
    for pair in kv.pairs(range) {
        last = last.max(Some(pair?.mod_revision));
    }
    // Only the history has the revisions of deletions.
    let known = last.unwrap_or_default().max(kv.oldest_revision()?);
    for event in kv.changes(Watch::prefix(prefix).from_revision(known.next()))? {
        last = Some(event?.kv.mod_revision);
    }
    last.ok_or(Failure::NotFound)
}

/// Leaves out the keys that belong to their lease: a lock must neither be taken from its holder,
/// nor return without a lease, and be held for ever.
fn skip_leased(all: &mut Vec<Difference>, kv: &Kv) -> Result<(), Failure> {
    let is_held = |it: &mut Difference| {
        it.before.is_none() && it.after.as_ref().is_some_and(|pair| pair.lease.is_some())
    };
    let held = all.extract_if(.., is_held).count();
    if held > 0 {
        output::warn(&format!("{held} of the new keys stay, because they have a lease"));
    }
    let lease_of = |it: &Difference| it.before.as_ref()?.lease;
    let mut expired = std::collections::BTreeSet::new();
    for id in all.iter().filter_map(lease_of).collect::<std::collections::BTreeSet<_>>() {
        if kv.query_leases(LeaseQuery::TimeToLive { id, keys: false })?.reply == LeaseReply::Unknown
        {
            expired.insert(id);
        }
    }
    let skipped = all.extract_if(.., |it| lease_of(it).is_some_and(|id| expired.contains(&id)));
    match skipped.count() {
        0 => {}
        count => {
            output::warn(&format!("{count} of the keys stay as they are: their leases have ended"));
        }
    }
    Ok(())
}

/// Reverts these keys atomically, unless one of them has changed since it was read.
fn revert(batch: &[Difference], client: &mut Client) -> Result<(), Failure> {
    if interrupt::is_pending() {
        return Err(Failure::Interrupted);
    }
    let (mut guards, mut operations) = (Vec::new(), Vec::new());
    for it in batch {
        let modified = it.after.as_ref().map_or(Revision::ZERO, |pair| pair.mod_revision);
        guards.push(Compare::unchanged_since(it.key(), modified));
        operations.push(match &it.before {
            Some(pair) => {
                let lease = pair.lease.map_or(LeaseChange::Detach, LeaseChange::Attach);
                Put { lease, ..Put::new(&pair.key, &pair.value) }.into()
            }
            None => Delete::key(it.key()).into(),
        });
    }
    let transaction = Transaction::new(guards, operations);
    let answer = client.with_long_values(|client| client.transaction(&transaction));
    if answer.map_err(Failure::Write)?.reply.succeeded {
        return Ok(());
    }
    Err(Failure::Comparison("another client has just changed one of the keys".into()))
}
