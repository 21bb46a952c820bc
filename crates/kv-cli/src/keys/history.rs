//! `history` and `undo`: what the store remembers of a key.

use std::collections::{BTreeSet, HashMap};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::slice;

use kv_client::kv_proto::{Event, EventKind, KeyValue, Range, Revision, Watch};
use kv_client::{Client, Kv};
use kv_undo::{Difference, History, Plan, Reason, Request, Revisions, Rewrites};

use crate::args::commands::UndoArgs;
use crate::args::invocation::Invocation;
use crate::auth::audit;
use crate::failure::{Failure, is_lease_missing};
use crate::keys::remote_history::RemoteHistory;
use crate::keys::write::found;
use crate::keys::{dry_run, latest, moved, restore, retained, rollback};
use crate::output::events;
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

pub(crate) fn history(
    (key, is_prefix): (&[u8], bool),
    kv: &Kv,
    client: &Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let changes = changes(if is_prefix { Range::prefix(key) } else { Range::key(key) }, kv)?;
    // The audit log finds the authors of only one key.
    let authors = if is_prefix { HashMap::new() } else { audit::authors(key, &changes, client) };
    written(events::print(out, format, &changes, &authors))?;
    if changes.is_empty() { Err(Failure::NotFound) } else { Ok(()) }
}

/// Returns every change of these keys that the store remembers. A value at the oldest revision
/// counts as one.
fn changes(mut keys: Range, kv: &Kv) -> Result<Vec<Event>, Failure> {
    let oldest = retained::oldest(kv, &keys)?;
    let later = Watch::new(&*keys.key, &*keys.range_end).from_revision(oldest.next());
    keys.options.revision = Some(oldest);
    let first = kv.pairs(keys).map(|pair| Ok(Event::new(EventKind::Put, pair?, None)));
    let mut changes = first.collect::<Result<Vec<_>, Failure>>()?;
    changes.sort_by_key(|event| event.kv.mod_revision);
    for event in kv.changes(later)? {
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        changes.push(event?);
    }
    Ok(changes)
}

/// Returns the key as it was before the revision `changed`.
fn value_before(key: &[u8], changed: Revision, kv: &Kv) -> Result<Option<KeyValue>, Failure> {
    let mut range = Range::key(key);
    let (wanted, oldest) = (Revision::new(changed.get() - 1), retained::oldest(kv, &range)?);
    range.options.revision = Some(wanted.max(oldest));
    let pair = kv.range(&range)?.reply.kvs.into_iter().next();
    // A value outlives the compaction of its revision, and `history` shows it.
    if wanted < oldest && pair.as_ref().is_none_or(|pair| pair.mod_revision > wanted) {
        return Err(retained::too_old(changed, oldest));
    }
    Ok(pair)
}

/// Lets a key return without its lease, which has expired.
fn detach_lease(difference: &mut Difference, args: &UndoArgs) -> Result<(), Failure> {
    let Some(pair) = &mut difference.before else { return Ok(()) };
    if !args.force && kv_undo::is_lock(pair) {
        let why = "it looks like a lock whose lease has ended, which nobody would ever release; \
                   to restore it without a lease, add --force";
        return Err(Failure::Comparison(why.into()));
    }

    pair.lease = None;
    Ok(())
}

/// Says that `--revision 7` is a rollback, because it reads like an undo of only that revision.
pub(crate) fn explain_single_revision(args: &UndoArgs) {
    if let Some(Revisions::From(first)) = args.revision {
        output::note(&format!(
            "--revision {first} also reverts all later changes; --revision {first}-{first} means \
             only that revision"
        ));
    }
}

/// Returns the step that reverts exactly these revisions of one key.
fn exact_step(args: &UndoArgs, revisions: &Revisions, kv: &Kv) -> Result<Difference, Failure> {
    let key = args.key.as_bytes();
    let request = Request {
        prefix: key.to_vec(),
        parts: vec![Range::key(key)],
        revisions: revisions.clone(),
        now: kv.revision()?,
        rewrites: if args.force { Rewrites::Revert } else { Rewrites::Keep },
        excluded: BTreeSet::new(),
    };
    rollback::expect_retained(&request, retained::oldest(kv, &Range::key(key))?)?;

    let mut plan = Plan::new(&RemoteHistory(kv), &request)?;
    if let Some(step) = plan.steps.pop() {
        return Ok(step);
    }

    let key = escape::abridged(key);
    let why = match plan.skipped.first() {
        Some((_, Reason::Overwritten)) => format!("a later revision has changed {key}"),
        Some(_) => format!("{key} looks like a lock, or its lease has expired"),
        None => {
            return Err(Failure::Usage(format!(
                "revisions {revisions} have left nothing to revert in {key}; for the keys that \
                 begin with it, add --prefix"
            )));
        }
    };
    let first = revisions.first();
    Err(Failure::Comparison(format!("{why}; to roll the key back, use --revision {first}")))
}

/// Runs `undo` for one key. Without `chosen` revisions, it reverts the latest change.
pub(crate) fn undo(
    args: &UndoArgs,
    chosen: Option<&Revisions>,
    kv: &Kv,
    (format, invocation): (Format, &Invocation),
    out: &mut impl Write,
) -> Result<(), Failure> {
    let key = args.key.as_bytes();
    let now = kv.get(key)?;
    let changed = match (chosen, &now) {
        (Some(revisions), _) => revisions.first(),
        (None, Some(pair)) => pair.mod_revision,
        // Only the history has the revision of a deletion.
        (None, None) => match changes(Range::key(key), kv)?.last() {
            Some(deleted) => deleted.kv.mod_revision,
            None => return Err(Failure::NotFound),
        },
    };

    let history = RemoteHistory(kv);
    let revisions = chosen.cloned().unwrap_or(Revisions::From(changed));
    let mut difference = match revisions {
        Revisions::From(_) => Difference { before: value_before(key, changed, kv)?, after: now },
        Revisions::Only(_) => exact_step(args, &revisions, kv)?,
    };
    if !args.force {
        let steps = slice::from_ref(&difference);
        let lost =
            kv_undo::lost_moves(&history, &[Range::key(key)], &revisions, steps, |it| it == key)?;
        moved::expect_none(&lost, &revisions, invocation)?;
    }

    restore::warn_of_kubernetes(slice::from_ref(&difference));
    if difference.before.is_none() && difference.after.is_none() {
        output::warn(&format!(
            "nothing was changed: {} exists neither then nor now; for the keys that begin with it, \
             add --prefix",
            escape::abridged(key)
        ));
    }

    if args.dry_run {
        if let Some(lease) = difference.earlier_lease()
            && !history.has_lease(lease)?
        {
            detach_lease(&mut difference, args)?;
            output::warn(&format!(
                "lease {lease} has expired or was revoked, so the key would have no lease"
            ));
        }
        restore::warn_of_leases(slice::from_ref(&difference));
        return written(dry_run::print(&[difference], format, out));
    }

    let write = |it: &Difference| match it.key() {
        // The key exists neither then nor now.
        [] => kv.revision().map(Some),
        _ => kv.with(|client| restore::write(slice::from_ref(it), client)),
    };
    let had_lease = difference.earlier_lease();
    let (revision, lease) = match write(&difference) {
        Err(error) if is_lease_missing(&error) => {
            detach_lease(&mut difference, args)?;
            (write(&difference), None)
        }
        revision => (revision, had_lease),
    };
    let Some(revision) = revision.map_err(Failure::Write)? else {
        return Err(Failure::Comparison(found(key, kv.get(key)?.as_ref())));
    };

    if chosen.is_none() {
        latest::warn_of_others(kv, changed, |other| other == key);
    }
    restore::warn_of_leases(slice::from_ref(&difference));
    let Difference { before, after: now } = difference;
    if let (Some(expired), None) = (had_lease, lease) {
        output::warn(&format!(
            "lease {expired} has expired or was revoked, so the key was restored without a lease \
             and stays until it is deleted"
        ));
    }

    // Describes what was done as a change.
    let (kind, value) = match &before {
        Some(pair) => (EventKind::Put, pair.value.clone()),
        None => (EventKind::Delete, [].into()),
    };
    let pair = KeyValue {
        key: key.into(),
        value,
        create_revision: now.as_ref().map_or(revision, |now| now.create_revision),
        mod_revision: revision,
        version: now.as_ref().map_or(0, |now| now.version) + 1,
        lease,
    };
    let event = Event::new(kind, pair, now.filter(|_| format == Format::Json));
    written(match format {
        Format::Json => output::json(out, &events::JsonEvent::from(&event)),
        Format::Text | Format::Table => events::text(out, &event),
    })
}
