//! `undo KEY`: returns one key to an earlier value.
//!
//! The step to take is a [`Difference`]: `before` is the pair to restore, and `after` is the
//! current one. Either is `None` if the key does not exist at that time.
//!
//! A key that cannot regain its earlier lease needs `--force`, and then returns without one. A dead
//! service would otherwise be registered for ever. Locks and Kubernetes' objects need it too.

use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::slice;

use kv_client::Kv;
use kv_client::kv_proto::{Event, EventKind, KeyValue, Range, Revision};
use kv_undo::{Difference, History, Plan, Reason, Request, Revisions, Rewrites};

use super::remote_history::RemoteHistory;
use super::{dry_run, latest, moved, no_effect, prefix, restore};
use crate::args::commands::UndoArgs;
use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::{Failure, is_lease_missing};
use crate::keys::history::changes;
use crate::keys::retained;
use crate::keys::write::describe_conflict;
use crate::output::{self, Format, events, written};

/// Runs `undo` for one key. Without `chosen` revisions, it reverts the latest change.
pub(super) fn run(
    args: &UndoArgs,
    chosen: Option<&Revisions>,
    kv: &Kv,
    format: Format,
    invocation: &Invocation,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if let Some(Revisions::From(first)) = args.revision {
        output::note(&format!(
            "--revision {first} also reverts all later changes; --revision {first}-{first} means \
             only that revision"
        ));
    }

    let key = args.key.as_bytes();
    let now = kv.get(key)?;
    let changed = match (chosen, &now) {
        (Some(revisions), _) => revisions.first(),
        (None, Some(pair)) => pair.mod_revision,
        // Only the history has the revision of a deletion.
        (None, None) => match changes(Range::key(key), kv)?.last() {
            Some(deleted) => deleted.kv.mod_revision,
            None => return Err(no_effect::unknown_key(key, kv, invocation)),
        },
    };

    let history = RemoteHistory(kv);
    let revisions = chosen.cloned().unwrap_or(Revisions::From(changed));
    let mut difference = match revisions {
        Revisions::From(_) => Difference { before: value_before(key, changed, kv)?, after: now },
        Revisions::Only(_) => exact_step(args, &revisions, kv)?,
    };

    // Reverting only the destination of a move would leave the value in neither key.
    if !args.force {
        let steps = slice::from_ref(&difference);
        let lost = kv_undo::lost_moves(&history, &[Range::key(key)], &revisions, steps, |other| {
            other == key
        })?;
        moved::expect_none(&lost, &revisions, invocation)?;
    }

    if !args.force && !difference.is_empty() && difference.is_kubernetes_object() {
        return Err(Failure::Comparison(restore::describe_kubernetes(key, 0)));
    }
    restore::warn_of_kubernetes(slice::from_ref(&difference));
    settle_lease(&mut difference, args, &history)?;
    if difference.is_empty() {
        let state = if difference.after.is_some() {
            "had the same value before"
        } else {
            "exists neither then nor now; for the keys that begin with it, add --prefix"
        };
        let why = format!("{} {state}", escape::abridged(key));
        no_effect::report(&why, args, &revisions, kv, invocation)?;
    }

    if args.dry_run {
        restore::warn_of_leases(slice::from_ref(&difference));
        return written(dry_run::print(&[difference], format, out));
    }

    // The earlier lease may have expired only just now.
    let mut outcome = write(&difference, kv);
    if outcome.as_ref().is_err_and(is_lease_missing) {
        settle_lease(&mut difference, args, &history)?;
        outcome = write(&difference, kv);
    }
    let Some(revision) = outcome.map_err(Failure::Write)? else {
        let current = kv.get(key)?;
        return Err(Failure::Comparison(describe_conflict(key, current.as_ref())));
    };

    if chosen.is_none() {
        latest::warn_of_others(kv, changed, |other| other == key);
    }
    restore::warn_of_leases(slice::from_ref(&difference));

    print_as_event(key, difference, revision, format, out)
}

/// Applies the step. Returns the revision, or `None` if the key has changed since it was read.
fn write(step: &Difference, kv: &Kv) -> Result<Option<Revision>, kv_client::Error> {
    if step.key().is_empty() {
        // The key exists neither then nor now, so there is nothing to write.
        return kv.revision().map(Some);
    }
    kv.with(|client| restore::write(slice::from_ref(step), client))
}

/// Prints the step that was written at `revision`, as `watch` prints a change.
fn print_as_event(
    key: &[u8],
    step: Difference,
    revision: Revision,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let lease = step.earlier_lease();
    let Difference { before, after: replaced } = step;
    let (kind, value) = match &before {
        Some(pair) => (EventKind::Put, pair.value.clone()),
        None => (EventKind::Delete, [].into()),
    };
    let pair = KeyValue {
        key: key.into(),
        value,
        create_revision: replaced.as_ref().map_or(revision, |pair| pair.create_revision),
        mod_revision: revision,
        version: replaced.as_ref().map_or(0, |pair| pair.version) + 1,
        lease,
    };

    // Only JSON includes the replaced pair.
    let event = Event::new(kind, pair, replaced.filter(|_| format == Format::Json));
    written(match format {
        Format::Json => output::json(out, &events::JsonEvent::from(&event)),
        Format::Text | Format::Table => events::text(out, &event),
    })
}

/// Returns the key as it was before the revision `changed`.
fn value_before(key: &[u8], changed: Revision, kv: &Kv) -> Result<Option<KeyValue>, Failure> {
    let mut range = Range::key(key);
    let wanted = Revision::new(changed.get() - 1);
    let oldest = retained::oldest(kv, &range)?;
    range.options.revision = Some(wanted.max(oldest));
    let pair = kv.range(&range)?.reply.kvs.into_iter().next();

    // A value outlives the compaction of its revision, and `history` shows it.
    if wanted < oldest && pair.as_ref().is_none_or(|pair| pair.mod_revision > wanted) {
        return Err(retained::too_old(changed, oldest));
    }
    Ok(pair)
}

/// Changes a step so that it restores the key without its lease, if it cannot regain that.
fn settle_lease(
    difference: &mut Difference,
    args: &UndoArgs,
    history: &RemoteHistory<'_>,
) -> Result<(), Failure> {
    let regained = difference.earlier_lease().filter(|_| difference.regains_lease());
    let (Some(lease), Some(pair)) = (regained, &mut difference.before) else { return Ok(()) };
    let key = escape::abridged(&pair.key);

    let why = if !history.has_lease(lease)? {
        format!("the lease of {key} has ended, so its owner may be gone")
    } else if history.is_foreign_lease(lease, &pair.key)? {
        format!("the lease of {key} belongs to another user")
    } else if kv_undo::is_lock(pair) && !args.force {
        return Err(Failure::Comparison(format!(
            "{key} looks like a lock, which its earlier holder would never release; to restore it \
             anyway, add --force"
        )));
    } else {
        return Ok(());
    };
    if !args.force {
        let why = format!("{why}; to restore it without a lease, so that it stays, add --force");
        return Err(Failure::Comparison(why));
    }

    output::warn(&format!("{why}: the key returns without a lease, and stays until it is deleted"));
    pair.lease = None;
    Ok(())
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
        may_write_kubernetes: args.force,
        excluded: BTreeSet::new(),
    };
    let oldest = retained::oldest(kv, &Range::key(key))?;
    prefix::expect_retained(&request, oldest)?;

    let mut plan = Plan::new(&RemoteHistory(kv), &request)?;
    if let Some(step) = plan.steps.pop() {
        return Ok(step);
    }

    // The plan has no step for the key, so the command fails with the reason.
    if !plan.skipped_for(Reason::Kubernetes).is_empty() {
        return Err(Failure::Comparison(restore::describe_kubernetes(key, 0)));
    }
    let key = escape::abridged(key);
    let why = match plan.skipped.first() {
        Some((_, Reason::Overwritten)) => format!("a later revision has changed {key}"),
        Some((_, Reason::ForeignLease)) => format!("the lease of {key} belongs to another user"),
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
