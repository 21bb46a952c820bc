//! `undo --prefix` and `rollback`: return the keys with a prefix to an earlier state.
//!
//! The exit code is 3 if a key keeps a newer value because its earlier lease is gone, if that
//! lease belongs to another user, if the key belongs to Kubernetes, or if the undo would discard a
//! moved value.

use std::fmt::Display;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{Range, Revision, Watch};
use kv_client::{Client, Kv};
use kv_undo::{Difference, Plan, Reason, Request, Revisions, Rewrites, Spans};
use serde_json::json;

use super::latest::{self, Latest};
use super::remote_history::RemoteHistory;
use super::{dry_run, moved, no_effect, restore};
use crate::args::commands::UndoArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::keys::diff::differences;
use crate::keys::receipt::Receipt;
use crate::keys::{batch, readable, retained};
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// Runs `undo --prefix`. Without `chosen` revisions, it reverts the latest one.
pub(super) fn run(
    args: &UndoArgs,
    chosen: Option<Revisions>,
    kv: &Kv,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let prefix = args.key.as_bytes();
    // An empty prefix usually comes from an unset shell variable.
    if prefix.is_empty() && !matches!(chosen, Some(Revisions::Only(_))) {
        return Err(Failure::Usage("the prefix is empty, so this could change every key".into()));
    }
    if let Some(key) = args.skip.iter().find(|key| !key.as_bytes().starts_with(prefix)) {
        let key = escape::abridged(key.as_bytes());
        return Err(Failure::Usage(format!(
            "--skip takes a whole key, and {key} lacks the prefix"
        )));
    }

    let max_operations = batch::max_operations(client)?;
    let (request, latest) = request(args, chosen, max_operations, kv, invocation)?;
    let history = RemoteHistory(kv);
    let plan = Plan::new(&history, &request)?;

    warn_of_skipped(&plan);
    if !args.force {
        let lost = plan.lost_moves(&history, &request)?;
        moved::expect_none(&lost, &request.revisions, invocation)?;
    }
    restore::warn_of_kubernetes(&plan.steps);

    // An incomplete undo fails below, with a more exact reason.
    if plan.steps.is_empty() && expect_complete(&plan).is_ok() {
        let why = if plan.skipped.is_empty() {
            "the keys had the same values before"
        } else {
            "every changed key is skipped"
        };
        no_effect::report(why, args, &request.revisions, kv, invocation)?;
    }

    if args.dry_run {
        let printed = written(dry_run::print(&plan.steps, format, out));
        restore::warn_of_leases(&plan.steps);
        return expect_complete(&plan).and(printed);
    }

    // A second attempt at the latest change must spare what other clients have written since.
    let revisions = match &latest {
        Some(latest) => Revisions::Only(Spans::from_iter([latest.revision])),
        None => request.revisions.clone(),
    };
    let retry = Retry { args, revisions, invocation };
    let batches = plan.batches(max_operations, batch::MAX_BYTES);
    let receipt = revert(&batches, &retry, kv, client)?;

    let printed = written(print_counts(&plan, &request.revisions, format, out));
    restore::warn_of_leases(&plan.steps);
    if let Some(latest) = latest
        && !plan.steps.is_empty()
    {
        latest::warn_of_others(kv, latest.revision, |key| key.starts_with(prefix));
        explain(&latest, prefix, kv, invocation);
    }
    receipt.print("this undo", kv, invocation);
    expect_complete(&plan).and(printed)
}

/// Returns what to revert, and the latest change if the user has `chosen` no revisions.
fn request(
    args: &UndoArgs,
    chosen: Option<Revisions>,
    max_operations: usize,
    kv: &Kv,
    invocation: &Invocation,
) -> Result<(Request, Option<Latest>), Failure> {
    let prefix = args.key.as_bytes();
    // The keys of one command may have no common prefix that its user may read.
    let parts = match chosen {
        Some(Revisions::Only(_)) => readable::parts(kv, prefix)?,
        _ => vec![Range::prefix(prefix)],
    };
    if parts != [Range::prefix(prefix)] {
        output::note("this covers only the keys that you may read");
    }

    let oldest = retained::oldest(kv, &parts[0])?;
    let (revisions, latest) = if let Some(chosen) = chosen {
        (chosen, None)
    } else {
        let latest = latest::find(kv, prefix, oldest, kv.revision()?, max_operations)?;
        let latest = expect_single_revision(latest, prefix, oldest, kv, invocation)?;
        (Revisions::From(latest.revision), Some(latest))
    };

    // A write that arrives after the latest change was found is no part of that change.
    let now = match &latest {
        Some(latest) => latest.revision,
        None => kv.revision()?,
    };

    let request = Request {
        prefix: prefix.to_vec(),
        parts,
        revisions,
        now,
        rewrites: if args.force { Rewrites::Revert } else { Rewrites::Keep },
        may_write_kubernetes: args.force,
        excluded: args.skip.iter().map(|key| key.as_bytes().to_vec()).collect(),
    };
    expect_retained(&request, oldest)?;
    if matches!(args.revision, Some(Revisions::From(_))) && !args.is_rollback {
        expect_no_later_change(&request, args, kv, invocation)?;
    }
    Ok((request, latest))
}

/// Fails if `--revision 7` would revert more than revision 7, which is all that it seems to say.
fn expect_no_later_change(
    Request { prefix, revisions, now, .. }: &Request,
    args: &UndoArgs,
    kv: &Kv,
    invocation: &Invocation,
) -> Result<(), Failure> {
    let named = revisions.first();
    if named >= *now {
        return Ok(());
    }

    let mut later = kv.changes(Watch::prefix(prefix.as_slice()).from_revision(named.next()))?;
    let Some(event) = later.next().transpose()? else { return Ok(()) };
    Err(Failure::Usage(format!(
        "nothing was changed: after revision {named}, revision {} has changed {}\n\
         to revert only revision {named}, run: {}\n\
         to revert all later changes too, run: {}",
        event.kv.mod_revision,
        escape::abridged(&event.kv.key),
        invocation.undo(prefix, with_options(Spans::from_iter([named]), args, &[], invocation)),
        invocation.rollback(prefix, with_options(revisions.before(), args, &[], invocation)),
    )))
}

/// Appends the user's options to the revisions of a suggested command.
fn with_options(
    revisions: impl Display,
    args: &UndoArgs,
    also_skipped: &[&[u8]],
    invocation: &Invocation,
) -> String {
    let mut words = vec![revisions.to_string()];
    if args.force {
        words.push("--force".into());
    }
    if args.dry_run {
        words.push("--dry-run".into());
    }

    let skipped = args.skip.iter().map(|key| key.as_bytes());
    for key in skipped.chain(also_skipped.iter().copied()) {
        words.push(format!("--skip={}", invocation.quote(key)));
    }
    words.join(" ")
}

/// Fails if the request names revisions that were compacted, or that do not exist yet.
pub(super) fn expect_retained(request: &Request, oldest: Revision) -> Result<(), Failure> {
    let Request { revisions, now, .. } = request;
    if revisions.first() <= oldest {
        return Err(retained::too_old(revisions.first(), oldest));
    }

    let last = revisions.last();
    if matches!(revisions, Revisions::Only(_)) && last > *now {
        let why = format!("revision {last} does not exist yet: the current one is {now}");
        return Err(Failure::Usage(why));
    }
    Ok(())
}

/// Fails unless there is a latest change, and it is all that its command has done.
fn expect_single_revision(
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

    let was_itself_an_undo = differences(kv, prefix, earlier, revision).next().is_none();
    if was_itself_an_undo {
        output::warn(&format!(
            "revision {revision} had itself reverted the changes from revision {previous} on, so \
             these are back now"
        ));
    } else {
        let further = invocation.rollback(prefix, earlier);
        output::note(&format!(
            "only revision {revision} was reverted; to go further back, run: {further}"
        ));
    }
}

fn warn_of_skipped(plan: &Plan) {
    let explanations = [
        (Reason::LeaseChanged, "stay, because they have a new lease"),
        (Reason::LeaseExpired, "stay as they are: their leases have ended"),
        (Reason::Lock, "stay as they are, because they look like locks"),
    ];

    for (reason, explanation) in explanations {
        let keys = plan.skipped_for(reason);
        if let Some(example) = keys.first() {
            output::warn(&format!(
                "{} of the keys {explanation}; 'undo KEY --force' reverts one, such as {}",
                keys.len(),
                escape::abridged(example)
            ));
        }
    }
}

fn print_counts(
    plan: &Plan,
    revisions: &Revisions,
    format: Format,
    out: &mut impl Write,
) -> io::Result<()> {
    let before = revisions.before();
    let restored = plan.steps.iter().filter(|step| step.before.is_some()).count();
    let deleted = plan.steps.len() - restored;

    let counts = format!("{restored} restored, {deleted} deleted");
    match (format, revisions) {
        (Format::Json, _) => output::json(
            out,
            &json!({ "to": before.get(), "restored": restored, "deleted": deleted }),
        ),
        (_, Revisions::From(_)) => writeln!(out, "back at revision {before}: {counts}"),
        (_, Revisions::Only(spans)) => writeln!(out, "reverted revisions {spans}: {counts}"),
    }?;
    out.flush()
}

/// Fails if the plan leaves values in place that the user has asked to revert.
fn expect_complete(plan: &Plan) -> Result<(), Failure> {
    let mut reasons = Vec::new();

    let overwritten = plan.skipped_for(Reason::Overwritten);
    if let Some(example) = overwritten.first() {
        reasons.push(format!(
            "{} of the keys stay as they are, because later revisions have changed them: see \
             'history' for {} and the others; --force reverts those that have the same value \
             again, even if that discards a value that was moved there",
            overwritten.len(),
            escape::abridged(example)
        ));
    }

    for key in plan.skipped_for(Reason::ForeignLease) {
        let key = escape::abridged(key);
        reasons.push(format!("{key} is skipped, because its lease belongs to another user"));
    }

    let objects = plan.skipped_for(Reason::Kubernetes);
    if let Some(example) = objects.first() {
        let why = restore::describe_kubernetes(example, objects.len() - 1);
        reasons.push(format!("skipped: {why}"));
    }

    if let Some(example) = plan.stranded.first() {
        let example = escape::abridged(example);
        reasons.push(format!("keys such as {example} keep their new values, without a lease"));
    }

    if reasons.is_empty() { Ok(()) } else { Err(Failure::Incomplete(reasons.join("\n"))) }
}

/// The command that continues an undo which has stopped.
struct Retry<'a> {
    args: &'a UndoArgs,
    revisions: Revisions,
    invocation: &'a Invocation,
}

impl Retry<'_> {
    fn command(&self, also_skipped: &[&[u8]]) -> String {
        let Self { args, revisions, invocation } = self;
        let prefix = args.key.as_bytes();

        match revisions {
            Revisions::From(_) => {
                let to = with_options(revisions.before(), args, also_skipped, invocation);
                invocation.rollback(prefix, to)
            }
            Revisions::Only(spans) => {
                invocation.undo(prefix, with_options(spans, args, also_skipped, invocation))
            }
        }
    }

    /// Adds the progress to a failure after `done` keys.
    fn after(&self, done: usize, failure: Failure) -> Failure {
        if done == 0 {
            return failure;
        }
        let resume = format!("{done} keys were reverted; for the rest, run: {}", self.command(&[]));
        failure.with_advice(resume)
    }
}

/// Writes one transaction for each batch.
fn revert(
    batches: &[&[Difference]],
    retry: &Retry<'_>,
    kv: &Kv,
    client: &mut Client,
) -> Result<Receipt, Failure> {
    let mut receipt = Receipt::default();
    let mut done = 0;

    for batch in batches {
        if interrupt::is_pending() {
            return Err(retry.after(done, Failure::Interrupted));
        }

        match restore::write(batch, client) {
            Ok(Some(revision)) => receipt.add(revision, batch.iter().map(Difference::key)),
            Ok(None) => return Err(conflict(batch, done, retry, kv)),
            Err(error) => return Err(retry.after(done, Failure::Write(error))),
        }
        done += batch.len();
    }
    Ok(receipt)
}

/// Names the keys of a batch that another client has changed, and the command that skips them.
fn conflict(batch: &[Difference], done: usize, retry: &Retry<'_>, kv: &Kv) -> Failure {
    let changed = restore::changed_keys(batch, kv);
    let why = restore::describe_changed(&changed);
    if changed.is_empty() {
        return retry.after(done, Failure::Comparison(why));
    }

    Failure::Incomplete(format!(
        "{why}; {done} keys were reverted\n\
         to skip what has changed and revert the rest, run: {}",
        retry.command(&changed)
    ))
}
