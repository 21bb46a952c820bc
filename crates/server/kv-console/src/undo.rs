//! Undoes a revision or rolls back a prefix, after a preview. `kv-undo` makes the plan.
//!
//! The preview names the revision that it has seen. The request to execute the plan names that
//! revision again, so it does no more than was shown. Every key is guarded against a later change.
//! A rollback must not do less than it says either, so it stops if further keys need reverting.
//!
//! Unlike `kv-cli`, the console has no `--force`. Its rollback also skips every key that has
//! gained, lost or changed a lease.

use std::collections::{BTreeSet, HashSet};
use std::slice;

use kv_proto::{
    AdminCall, AdminReply, Compare, Range, Revision, Rpc, RpcReply, Setting, Transaction, Write,
};
use kv_undo::{Difference, LostMove, Plan, Reason, Request, Revisions, Rewrites, Spans};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::abbreviations::{Abbreviations, abbreviate};
use crate::changes::{Detail, describe_key};
use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number, base64};
use crate::local_history::LocalHistory;
use crate::node::{Node, Requests};
use crate::parts;
use crate::past::{Past, value};

/// The size of the keys and values in one transaction, unless a single value is larger.
const BATCH_BYTES: usize = 512 << 10;

/// The keys that a preview compares immediately.
const COMPARED_KEYS: usize = 5;

#[derive(Deserialize)]
#[serde(untagged)]
enum Action {
    Undo { revision: Number },
    Rollback { prefix: Bytes, to: Number },
}

#[derive(Deserialize)]
pub(crate) struct Choice {
    #[serde(flatten)]
    action: Action,
    #[serde(default)]
    skip: Vec<Bytes>,
}

#[derive(Deserialize)]
pub(crate) struct Confirmed {
    #[serde(flatten)]
    choice: Choice,
    seen: Number,
}

/// A plan whose long values are abbreviated.
struct Planned {
    plan: Plan,
    lost_moves: Vec<LostMove>,
    abbreviations: Abbreviations,
}

/// Opens a history that has every acknowledged write.
fn open_caught_up(node: &impl Node) -> Result<Past> {
    // A node that is catching up would plan only a part. A linearizable read reveals the lag.
    let (header, _) = node.retry(&Rpc::Admin(AdminCall::Settings))?;
    if !node.reaches(header.revision) {
        return Err(Failure::Invalid("this node is catching up: try again, or use another".into()));
    }
    Past::open_current(node)
}

pub(crate) fn preview(node: &impl Node, choice: &Choice) -> Result {
    let past = open_caught_up(node)?;
    let seen = past.newest();
    let Planned { plan, lost_moves, abbreviations } = plan(node, &past, choice, seen)?;

    // Deletions come first, so that a later page cannot hide them.
    let mut steps: Vec<_> = plan.steps.iter().collect();
    steps.sort_by_key(|step| (step.before.is_some(), step.key()));
    let keys = steps.iter().enumerate().map(|(position, step)| {
        if position < COMPARED_KEYS {
            let after = abbreviations.expand(&past, step.after.as_ref())?;
            let before = abbreviations.expand(&past, step.before.as_ref())?;
            return Ok(describe_step(&Difference { before, after }, Detail::WithDiff));
        }

        let mut described = describe_step(step, Detail::KindOnly);
        described["isKubernetes"] = abbreviations.is_kubernetes_object(step).into();
        Ok(described)
    });

    let regaining = plan.steps.iter().filter(|step| step.regains_lease()).map(Difference::key);
    let read_only = plan.steps.iter().filter(|step| !may_revert(&past, step)).map(Difference::key);
    let leased = [Reason::LeaseChanged, Reason::LeaseExpired, Reason::ForeignLease, Reason::Lock];
    let max_operations = max_operations(node)?;
    let other_parts = match choice.action {
        Action::Undo { revision } => {
            let folder = parts::common_folder(plan.steps.iter().map(Difference::key));
            parts::neighbours(&past, revision.revision(), folder, max_operations)?
        }
        Action::Rollback { .. } => Vec::new(),
    };

    Ok(json!({
        "otherParts": other_parts.iter().map(Revision::to_string).collect::<Vec<_>>(),
        "seen": seen.to_string(),
        "keys": keys.collect::<Result<Vec<_>>>()?,
        "transactions": batches(&plan, &abbreviations, max_operations).len(),
        "leased": encode(leased.into_iter().flat_map(|reason| plan.skipped_for(reason))),
        "overwritten": encode(plan.skipped_for(Reason::Overwritten)),
        "excluded": encode(plan.skipped_for(Reason::Excluded)),
        "kubernetes": encode(plan.skipped_for(Reason::Kubernetes)),
        "readOnly": encode(read_only),
        "regainingLeases": encode(regaining),
        "lostMove": lost_moves.first().map(describe_move),
    }))
}

fn may_revert(past: &Past, step: &Difference) -> bool {
    past.may_write(&Write::Transaction(Transaction::new([], [step.revert()])))
}

pub(crate) fn execute(node: &impl Node, Confirmed { choice, seen }: &Confirmed) -> Result {
    let past = open_caught_up(node)?;
    let seen = seen.revision();
    // Behind a load balancer, the preview may come from a node that is ahead.
    if past.newest() < seen {
        return Err(Failure::Invalid("this node is behind the preview: try again".into()));
    }

    let mut changed = missed_by_preview(node, &past, choice, seen)?;
    let Planned { plan, lost_moves, abbreviations } = plan(node, &past, choice, seen)?;
    if let Some(LostMove { revision, .. }) = lost_moves.first() {
        let why = format!("this would discard a value that revision {revision} has moved");
        return Err(Failure::Invalid(why));
    }

    // The guards alone would find a conflict only after the earlier transactions.
    changed.extend(changed_since(&past, seen, &plan.steps)?);
    if !changed.is_empty() {
        return Ok(conflict(0, &changed));
    }

    let mut done = 0;
    let mut revisions = Vec::new();
    for batch in batches(&plan, &abbreviations, max_operations(node)?) {
        let expanded = expand_restored(batch, &past, &abbreviations);
        match expanded.and_then(|batch| write(node, &batch, seen)) {
            Ok(revision) => {
                done += batch.len();
                revisions.push(revision.to_string());
            }
            Err(Failure::Conflict) => {
                // The user must learn of the progress even if the keys cannot be named.
                let changed = changed_since(&past, seen, &plan.steps[done..]).unwrap_or_default();
                return Ok(conflict(done, &changed));
            }
            Err(failure) if done == 0 => return Err(failure),
            Err(failure) => return Ok(json!({ "done": done, "error": failure.describe().1 })),
        }
    }
    Ok(json!({ "done": done, "revisions": revisions }))
}

/// Returns the keys that a rollback must revert because they were written after its preview.
///
/// A second plan decides that. A guard for the whole prefix would fail for every lock and every
/// skipped key, so a busy prefix could never be rolled back.
fn missed_by_preview(
    node: &impl Node,
    past: &Past,
    choice: &Choice,
    seen: Revision,
) -> Result<BTreeSet<Vec<u8>>> {
    let now = past.newest();
    if now == seen || matches!(choice.action, Action::Undo { .. }) {
        return Ok(BTreeSet::new());
    }
    changed_since(past, seen, &plan(node, past, choice, now)?.plan.steps)
}

/// Describes the move that would lose its value if `revision` were reverted for only one key.
pub(crate) fn lost_move(node: &impl Node, step: &Difference, revision: Revision) -> Result {
    let past = Past::open_current(node)?;
    let alternative = format!("kv-cli undo --revision {revision} KEY");
    let history = LocalHistory::new(node, &past, past.newest(), alternative);
    let step = Difference {
        before: step.before.clone().map(abbreviate),
        after: step.after.clone().map(abbreviate),
    };

    let lost = kv_undo::lost_moves(
        &history,
        &[Range::key(step.key())],
        &Revisions::Only(Spans::from_iter([revision])),
        slice::from_ref(&step),
        |key| key == step.key(),
    )?;
    Ok(lost.first().map(describe_move).into())
}

fn plan(node: &impl Node, past: &Past, choice: &Choice, seen: Revision) -> Result<Planned> {
    let request = request(past, choice, seen)?;
    let prefix = prefix_argument(&request.prefix);
    let alternative = match &request.revisions {
        Revisions::Only(spans) => format!("kv-cli undo --prefix --revision {spans} {prefix}"),
        later @ Revisions::From(_) => format!("kv-cli rollback --to {} {prefix}", later.before()),
    };
    let history = LocalHistory::new(node, past, seen, alternative);

    let mut plan = Plan::new(&history, &request)?;
    history.check_keys(plan.steps.len() + plan.skipped.len())?;

    // Any leased key may be a lock, and nobody has chosen the changes of a rollback one by one.
    if matches!(choice.action, Action::Rollback { .. }) {
        plan.skip(Reason::LeaseChanged, |step| step.earlier_lease() != step.later_lease());
    }

    let lost_moves = plan.lost_moves(&history, &request)?;
    Ok(Planned { plan, lost_moves, abbreviations: history.into_abbreviations() })
}

/// Writes a prefix for a suggested command, or a placeholder if it would need escaping.
fn prefix_argument(prefix: &[u8]) -> &str {
    let is_plain = prefix.iter().all(|it| it.is_ascii_alphanumeric() || b"/._-:".contains(it));
    match str::from_utf8(prefix) {
        Ok("") => "\"\"",
        Ok(text) if is_plain && !text.starts_with('-') => text,
        _ => "PREFIX",
    }
}

/// Validates the user's choice.
fn request(past: &Past, choice: &Choice, seen: Revision) -> Result<Request> {
    let (Action::Undo { revision } | Action::Rollback { to: revision, .. }) = &choice.action;
    let revision = revision.revision();
    if revision > seen {
        return Err(Failure::Invalid(format!("revision {revision} does not exist yet")));
    }

    let (prefix, revisions) = match &choice.action {
        Action::Undo { .. } => (Vec::new(), Revisions::Only(Spans::from_iter([revision]))),
        Action::Rollback { prefix: Bytes(prefix), .. } => {
            if prefix.is_empty() {
                let why = "choose a prefix: without one, this could change every key";
                return Err(Failure::Invalid(why.into()));
            }
            let keys = Range::prefix(prefix.as_slice());
            past.require_read(&keys.key, &keys.range_end)?;
            (prefix.clone(), Revisions::From(revision.next()))
        }
    };
    if revisions.first() <= past.oldest() {
        return Err(Failure::Compacted(past.oldest()));
    }

    Ok(Request {
        parts: vec![Range::prefix(prefix.as_slice())],
        prefix,
        revisions,
        now: seen,
        rewrites: Rewrites::Keep,
        may_write_kubernetes: false,
        excluded: choice.skip.iter().map(|key| key.0.clone()).collect(),
    })
}

fn max_operations(node: &impl Node) -> Result<usize> {
    let AdminReply::Settings { in_force, .. } = node.admin(AdminCall::Settings)? else {
        return Err(Failure::unexpected());
    };
    Ok(usize::try_from(in_force.limit(Setting::MaxTxnOps)).unwrap_or(usize::MAX))
}

fn batches<'a>(
    plan: &'a Plan,
    abbreviations: &Abbreviations,
    max_operations: usize,
) -> Vec<&'a [Difference]> {
    plan.batches_by(max_operations, BATCH_BYTES, |pair| abbreviations.value_bytes(pair))
}

/// Reads the values that a batch writes. The values that it replaces stay abbreviated.
fn expand_restored(
    batch: &[Difference],
    past: &Past,
    abbreviations: &Abbreviations,
) -> Result<Vec<Difference>> {
    let expand = |step: &Difference| {
        let before = abbreviations.expand(past, step.before.as_ref())?;
        Ok(Difference { before, after: step.after.clone() })
    };
    batch.iter().map(expand).collect()
}

/// Returns the keys of these steps that were written after the preview.
fn changed_since(past: &Past, seen: Revision, steps: &[Difference]) -> Result<BTreeSet<Vec<u8>>> {
    let planned: HashSet<_> = steps.iter().map(Difference::key).collect();

    let mut changed = BTreeSet::new();
    past.scan(
        b"",
        (seen, past.newest()),
        || Ok(()),
        |_, change| {
            if planned.contains(change.key()) {
                changed.insert(change.key().to_vec());
            }
            Ok(())
        },
    )?;
    Ok(changed)
}

fn write(node: &impl Node, batch: &[Difference], seen: Revision) -> Result<Revision> {
    let guards = batch.iter().map(|step| match &step.after {
        Some(pair) => Compare::unchanged_since(step.key(), pair.mod_revision),
        // A key that is absent may have come and gone since the preview.
        None => Compare::untouched_since(step.key(), seen),
    });
    let operations: Vec<_> = batch.iter().map(Difference::revert).collect();
    let transaction = Transaction::new(guards.collect::<Vec<_>>(), operations);

    match node.write(&Write::Transaction(transaction))? {
        (header, RpcReply::Transaction(reply)) if reply.succeeded => Ok(header.revision),
        (_, RpcReply::Transaction(_)) => Err(Failure::Conflict),
        _ => Err(Failure::unexpected()),
    }
}

fn conflict(done: usize, changed: &BTreeSet<Vec<u8>>) -> Value {
    let changed = encode(changed.iter().map(Vec::as_slice));
    json!({ "done": done, "error": Failure::Conflict.describe().1, "changed": changed })
}

fn describe_step(step: &Difference, detail: Detail) -> Value {
    let current = value(step.after.as_ref());
    let restored = value(step.before.as_ref());
    describe_key(step.key(), current, restored, detail)
}

fn describe_move(LostMove { revision, from, to, .. }: &LostMove) -> Value {
    json!({ "revision": revision.to_string(), "from": base64(from), "to": base64(to) })
}

fn encode<'a>(keys: impl IntoIterator<Item = &'a [u8]>) -> Vec<String> {
    keys.into_iter().map(base64).collect()
}
