//! `undo --prefix`: returns the keys with a prefix to an earlier state.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use kv_client::kv_proto::{
    Bytes, EventKind, KeyValue, LeaseQuery, LeaseReply, Range, Revision, WatchOptions,
};
use kv_client::{Client, Kv};
use serde_json::json;

use crate::args::invocation::Invocation;
use crate::args::revisions::{Revisions, Spans};
use crate::failure::Failure;
use crate::keys::diff::{Difference, differences};
use crate::keys::latest::{self, Latest};
use crate::keys::receipt::Receipt;
use crate::keys::{batch, moved, readable, restore, retained};
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// Runs `undo --prefix`. Without `chosen` revisions, it reverts the latest one.
pub(crate) fn run(
    prefix: &[u8],
    (chosen, is_forced): (Option<Revisions>, bool),
    (kv, client): (&Kv, &mut Client),
    (format, invocation): (Format, &Invocation),
    out: &mut impl Write,
) -> Result<(), Failure> {
    // The usual cause is an unset shell variable.
    if prefix.is_empty() && !matches!(chosen, Some(Revisions::Only(_))) {
        return Err(Failure::Usage("the prefix is empty, so this could change every key".into()));
    }
    // The keys of one command may have no common prefix that its user may read.
    let parts = match chosen {
        Some(Revisions::Only(_)) => readable::parts(kv, prefix)?,
        _ => vec![Range::prefix(prefix)],
    };
    if parts != [Range::prefix(prefix)] {
        output::note("this covers only the keys that you may read");
    }
    let oldest = retained::oldest(kv, &parts[0])?;
    let max_operations = batch::max_operations(client)?;
    let (revisions, latest) = if let Some(chosen) = chosen {
        (chosen, None)
    } else {
        let latest = latest::find(kv, prefix, oldest, max_operations)?;
        let latest = expect_whole(latest, prefix, oldest, kv, invocation)?;
        (Revisions::From(latest.revision), Some(latest))
    };
    if revisions.first() <= oldest {
        return Err(retained::too_old(revisions.first(), oldest));
    }
    let (before, now) = (Revision::new(revisions.first().get() - 1), kv.revision()?);
    let (mut all, overwritten) = match &revisions {
        Revisions::From(_) => (since(kv, prefix, before, now)?, BTreeSet::new()),
        Revisions::Only(spans) => only(kv, &parts, (spans, is_forced), now)?,
    };
    let held =
        if matches!(revisions, Revisions::From(_)) { skip_held(&mut all) } else { Vec::new() };
    let (expired, locks) = (skip_expired(&mut all, kv)?, skip_locks(&mut all));
    if !is_forced {
        let skipped: BTreeSet<_> =
            [&held, &expired, &locks].into_iter().flatten().map(Difference::key).collect();
        let is_restored = |key: &[u8]| {
            key.starts_with(prefix) && !overwritten.contains(key) && !skipped.contains(key)
        };
        moved::expect_whole((&parts, &revisions), &all, is_restored, kv, invocation)?;
    }
    // Between two transactions, a moved value is in both places rather than in neither. Within
    // one, it is a move again, which a later undo can recognise.
    all.sort_by_cached_key(|it| {
        (
            it.before.as_ref().or(it.after.as_ref()).map(|pair| pair.value.clone()),
            it.before.is_none(),
        )
    });

    let mut receipt = Receipt::default();
    if let Err((done, failure)) = revert(&all, max_operations, client, &mut receipt) {
        let again = invocation.undo(prefix, &revisions);
        let resume = format!("{done} keys were reverted; for the rest, run: {again}");
        return Err(if done == 0 { failure } else { Failure::Partial(Box::new(failure), resume) });
    }
    let restored = all.iter().filter(|it| it.before.is_some()).count();
    let deleted = all.len() - restored;
    let counts = format!("{restored} restored, {deleted} deleted");
    written(match (format, &revisions) {
        (Format::Json, _) => output::json(
            out,
            &json!({ "to": before.get(), "restored": restored, "deleted": deleted }),
        ),
        (_, Revisions::From(_)) => writeln!(out, "back at revision {before}: {counts}"),
        (_, Revisions::Only(spans)) => writeln!(out, "reverted revisions {spans}: {counts}"),
    })?;
    written(out.flush())?;
    restore::warn_of_leases(&all);
    if let Some(latest) = latest.filter(|_| !all.is_empty()) {
        latest::warn_of_others(kv, latest.revision, |key| key.starts_with(prefix));
        explain(&latest, prefix, kv, invocation);
    }
    receipt.print("this undo", kv, invocation);
    let mut reasons = Vec::from_iter(overwritten.first().map(|example| {
        format!(
            "{} of the keys stay as they are, because later revisions have changed them: see \
             'history' for {} and the others; --force reverts those that have the same value \
             again, even if that discards a value that was moved there",
            overwritten.len(),
            escape::abridged(example)
        )
    }));
    let stranded = expired.iter().filter_map(|it| it.after.as_ref()).find(|it| it.lease.is_none());
    if let Some(example) = stranded {
        let example = escape::abridged(&example.key);
        reasons.push(format!("keys such as {example} keep their new values, without a lease"));
    }
    if reasons.is_empty() { Ok(()) } else { Err(Failure::Incomplete(reasons.join("\n"))) }
}

/// Fails unless there is a latest change, and it is all that its command has done.
fn expect_whole(
    latest: Option<Latest>,
    prefix: &[u8],
    oldest: Revision,
    kv: &Kv,
    invocation: &Invocation,
) -> Result<Latest, Failure> {
    match latest {
        None if kv.count(prefix)? == 0 => Err(Failure::NotFound),
        None => Err(Failure::Usage(format!(
            "nothing was changed: the history begins at revision {oldest}, and no key with this \
             prefix has changed since; a backup may still have earlier values"
        ))),
        Some(Latest { revision, parts, .. }) if parts.len() > 1 => Err(Failure::Usage(format!(
            "nothing was changed: revisions {} to {revision} look like the parts of one import, \
             undo, copy or move\n\
             to revert all of them, run: {}\n\
             to revert only the last, run: {}",
            parts[0],
            invocation.undo(prefix, parts.iter().copied().collect::<Spans>()),
            invocation.undo(prefix, Spans::from_iter([revision])),
        ))),
        Some(latest) => Ok(latest),
    }
}

/// Says where an undo without a revision has led: people repeat it to go further back.
fn explain(latest: &Latest, prefix: &[u8], kv: &Kv, invocation: &Invocation) {
    let Latest { revision, previous: Some(previous), .. } = *latest else { return };
    let earlier = Revision::new(previous.get() - 1);
    if differences(kv, prefix, earlier, revision).next().is_none() {
        output::warn(&format!(
            "revision {revision} had itself reverted the changes from revision {previous} on, so \
             these are back now"
        ));
    } else {
        let further = invocation.undo(prefix, previous);
        output::note(&format!(
            "only revision {revision} was reverted; to go further back, run: {further}"
        ));
    }
}

/// Returns the keys that differ from the revision `before`.
fn since(
    kv: &Kv,
    prefix: &[u8],
    before: Revision,
    now: Revision,
) -> Result<Vec<Difference>, Failure> {
    let mut all = differences(kv, prefix, before, now);
    all.compares_leases = true;
    Ok(all.collect::<Result<_, _>>()?)
}

/// Leaves out the keys that have a new lease, and returns them: a lock must not be taken from its
/// holder.
fn skip_held(all: &mut Vec<Difference>) -> Vec<Difference> {
    let is_held = |it: &mut Difference| {
        let Some(holder) = it.after.as_ref().and_then(|pair| pair.lease) else { return false };
        it.before.as_ref().is_none_or(|pair| pair.lease.is_some_and(|earlier| earlier != holder))
    };
    let held: Vec<_> = all.extract_if(.., is_held).collect();
    if !held.is_empty() {
        output::warn(&format!("{} of the keys stay, because they have a new lease", held.len()));
    }
    held
}

/// Returns the keys that these revisions have changed, and apart from them those that other
/// revisions have overwritten since. If it `is_forced`, a write of the same value does not count.
fn only(
    kv: &Kv,
    parts: &[Range],
    (spans, is_forced): (&Spans, bool),
    now: Revision,
) -> Result<(Vec<Difference>, BTreeSet<Bytes>), Failure> {
    let (first, last) = spans.bounds().unwrap_or_default();
    if last > now {
        let why = format!("revision {last} does not exist yet: the current one is {now}");
        return Err(Failure::Usage(why));
    }
    let mut changed = BTreeMap::<Bytes, Difference>::new();
    let content = |pair: &Option<KeyValue>| pair.as_ref().map(|it| (it.value.clone(), it.lease));
    let mut options = WatchOptions::default();
    options.prev = true;
    // The same value may be that of a corrected import, so it does not show who has written it.
    let mut rewritten = BTreeSet::new();
    retained::scan(kv, parts, first..=if is_forced { last } else { now }, options, |event| {
        if spans.contains(event.kv.mod_revision) {
            let unchanged = Difference { before: event.prev.clone(), after: event.prev.clone() };
            let difference = changed.entry(event.kv.key.clone()).or_insert(unchanged);
            // Another revision has written the key in between, and that stays.
            if rewritten.remove(&event.kv.key) || content(&difference.after) != content(&event.prev)
            {
                difference.before = event.prev;
            }
            difference.after = (event.kind == EventKind::Put).then_some(event.kv);
        } else if !is_forced && changed.contains_key(&event.kv.key) {
            rewritten.insert(event.kv.key);
        }
    })?;
    // An event lacks its previous value after a compaction, as if the key had been new.
    let oldest = retained::oldest(kv, &parts[0])?;
    if first <= oldest {
        return Err(retained::too_old(first, oldest));
    }
    let mut current = BTreeMap::new();
    for pair in parts.iter().flat_map(|it| kv.pairs(it.clone())) {
        let pair = pair?;
        if changed.contains_key(&pair.key) {
            current.insert(pair.key.clone(), pair);
        }
    }
    let (mut all, mut overwritten) = (Vec::new(), BTreeSet::new());
    for (key, Difference { before, after }) in changed {
        let current = current.remove(&key);
        // So the same command can resume an interrupted undo, and does no harm after it.
        if content(&current) == content(&before) {
            continue;
        }
        if content(&current) == content(&after) && !rewritten.contains(&key) {
            all.push(Difference { before, after: current });
        } else {
            overwritten.insert(key);
        }
    }
    Ok((all, overwritten))
}

/// Leaves out the keys of locks and elections, and returns them. A holder may not notice a
/// deletion, and would never release a revived lock again.
fn skip_locks(all: &mut Vec<Difference>) -> Vec<Difference> {
    let skipped: Vec<_> =
        all.extract_if(.., |it| it.before.iter().chain(&it.after).any(restore::is_lock)).collect();
    if let Some(example) = skipped.first() {
        output::warn(&format!(
            "{} of the keys stay as they are, because they look like locks: 'undo KEY' reverts \
             one, such as {}",
            skipped.len(),
            escape::abridged(example.key())
        ));
    }
    skipped
}

/// Leaves out the keys whose lease has ended: a lock must not return without a lease, and be held
/// for ever. Returns them.
fn skip_expired(all: &mut Vec<Difference>, kv: &Kv) -> Result<Vec<Difference>, Failure> {
    let lease_of = |it: &Difference| it.before.as_ref()?.lease;
    let mut expired = BTreeSet::new();
    for id in all.iter().filter_map(lease_of).collect::<BTreeSet<_>>() {
        if kv.query_leases(LeaseQuery::TimeToLive { id, keys: false })?.reply == LeaseReply::Unknown
        {
            expired.insert(id);
        }
    }
    let skipped = all.extract_if(.., |it| lease_of(it).is_some_and(|id| expired.contains(&id)));
    let skipped: Vec<_> = skipped.collect();
    if !skipped.is_empty() {
        let count = skipped.len();
        output::warn(&format!("{count} of the keys stay as they are: their leases have ended"));
    }
    Ok(skipped)
}

/// Reverts the keys in as few transactions as possible. A failure comes with the number of keys
/// that were reverted before it.
fn revert(
    all: &[Difference],
    max_operations: usize,
    client: &mut Client,
    receipt: &mut Receipt,
) -> Result<(), (usize, Failure)> {
    let mut rest = all;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |it: &&Difference| {
            bytes += 2 * it.key().len() + it.before.as_ref().map_or(0, |pair| pair.value.len());
            bytes <= batch::MAX_BYTES
        };
        let (batch, later) =
            rest.split_at(rest.iter().take(max_operations).take_while(fits).count().max(1));
        let failed = |failure| (all.len() - rest.len(), failure);
        if interrupt::is_pending() {
            return Err(failed(Failure::Interrupted));
        }
        let revision = restore::write(batch, client).map_err(|it| failed(Failure::Write(it)))?;
        let lost = || Failure::Comparison("another client has just changed one of the keys".into());
        receipt.add(revision.ok_or_else(|| failed(lost()))?, batch.iter().map(Difference::key));
        rest = later;
    }
    Ok(())
}
