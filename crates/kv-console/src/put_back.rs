//! Puts the keys with a prefix back to an earlier revision, after a preview.
//!
//! The preview names the revision that it has seen. The request to execute it names that again, so
//! it does no more than was shown, and every key is guarded against a later change.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kv_proto::{
    AdminCall, AdminReply, Compare, Delete, KeyValue, LeaseChange, LeaseId, Put, Range, Revision,
    Rpc, RpcReply, Setting, Transaction, Write,
};
use serde::Deserialize;
use serde_json::json;

use crate::changes::describe_key;
use crate::failure::{Failure, Result};
use crate::json::{Bytes, Number, base64};
use crate::node::{Node, Requests};
use crate::past::{Past, Place, value};

/// The limits of a plan. `kv-cli undo` has none.
const MAX_KEYS: usize = 5_000;
const PLAN_TIME: Duration = Duration::from_secs(10);

/// The size of the keys and values in one transaction, unless a single value is larger.
const BATCH_BYTES: usize = 512 << 10;

/// The keys that a preview compares immediately.
const COMPARED_KEYS: usize = 5;

#[derive(Deserialize)]
pub(crate) struct Preview {
    prefix: Bytes,
    to: Number,
}

#[derive(Deserialize)]
pub(crate) struct PutBack {
    prefix: Bytes,
    to: Number,
    seen: Number,
}

#[derive(Default)]
struct Plan {
    /// One for each transaction.
    batches: Vec<Vec<Step>>,
    /// The keys that stay, because they have gained, lost or changed a lease.
    leased: Vec<Vec<u8>>,
}

/// A key that differs. Its values are read when they are needed.
struct Step {
    key: Vec<u8>,
    /// Its first change after the earlier revision, and its last one.
    first: Place,
    last: Place,
    has_existed: bool,
    exists: bool,
}

pub(crate) fn preview(node: &impl Node, Preview { prefix, to }: &Preview) -> Result {
    // A node that is catching up would plan only a part. Any linearizable read tells.
    let (header, _) = node.retry(&Rpc::Admin(AdminCall::Settings))?;
    if !node.reaches(header.revision) {
        return Err(Failure::Invalid("this node is catching up: try again, or use another".into()));
    }
    let past = Past::open(node)?;
    let seen = past.newest();
    let Plan { batches, leased } = plan(node, &past, &prefix.0, (to.revision(), seen))?;
    let mut keys = Vec::new();
    for step in batches.iter().flatten() {
        keys.push(if keys.len() < COMPARED_KEYS {
            let (now, then) = (past.after(step.last)?, past.before(step.first)?);
            describe_key(&step.key, (value(now.as_ref()), value(then.as_ref())), true)
        } else {
            let some = |exists: bool| exists.then_some(&[][..]);
            describe_key(&step.key, (some(step.exists), some(step.has_existed)), false)
        });
    }
    Ok(json!({
        "seen": seen.to_string(),
        "keys": keys,
        "transactions": batches.len(),
        "leased": leased.iter().map(|key| base64(key)).collect::<Vec<_>>(),
    }))
}

pub(crate) fn execute(node: &impl Node, PutBack { prefix, to, seen }: &PutBack) -> Result {
    let past = Past::open(node)?;
    // Behind a load balancer, the preview may come from a node that is ahead.
    if past.newest() < seen.revision() {
        return Err(Failure::Invalid("this node is behind the preview: try again".into()));
    }
    let (plan, mut done) = (plan(node, &past, &prefix.0, (to.revision(), seen.revision()))?, 0);
    for batch in &plan.batches {
        match write(node, &past, batch, seen.revision()) {
            Ok(()) => done += batch.len(),
            Err(failure) if done == 0 => return Err(failure),
            Err(failure) => return Ok(json!({ "done": done, "error": failure.describe().1 })),
        }
    }
    Ok(json!({ "done": done }))
}

fn plan(node: &impl Node, past: &Past, prefix: &[u8], span: (Revision, Revision)) -> Result<Plan> {
    if prefix.is_empty() {
        return Err(Failure::Invalid(
            "choose a prefix: without one, this could change every key".into(),
        ));
    }
    let whole = Range::prefix(prefix);
    past.require_read(&whole.key, &whole.range_end)?;
    if span.0 < past.oldest() {
        return Err(Failure::Compacted(past.oldest()));
    }
    let too_much = |what: &str| {
        let first = span.0.next();
        Failure::Invalid(format!("{what}: use 'kv-cli undo --prefix --revision {first} PREFIX'"))
    };
    let deadline = Instant::now() + PLAN_TIME;
    let in_time = || {
        (Instant::now() < deadline)
            .then_some(())
            .ok_or_else(|| too_much("too much has changed since"))
    };
    let mut changed = BTreeMap::<Vec<u8>, (Place, Place)>::new();
    past.scan(prefix, span, in_time, |place, change| {
        changed.entry(change.key().into()).or_insert((place, place)).1 = place;
        let too_many = || too_much(&format!("more than {MAX_KEYS} keys have changed since"));
        (changed.len() <= MAX_KEYS).then_some(()).ok_or_else(too_many)
    })?;

    let AdminReply::Settings { in_force, .. } = node.admin(AdminCall::Settings)? else {
        return Err(Failure::unexpected());
    };
    let max_keys = usize::try_from(in_force.limit(Setting::MaxTxnOps)).unwrap_or(usize::MAX);
    let (mut plan, mut steps, mut batch_bytes) = (Plan::default(), Vec::new(), 0);
    for (key, (first, last)) in changed {
        in_time()?;
        let (then, now) = (past.before(first)?, past.after(last)?);
        if content(then.as_ref()) == content(now.as_ref()) {
            continue;
        }
        // A lock must neither change hands nor return, and no key must begin to expire unseen.
        if then.as_ref().and_then(|it| it.lease) != now.as_ref().and_then(|it| it.lease) {
            plan.leased.push(key);
            continue;
        }
        let bytes = 2 * key.len() + then.as_ref().map_or(0, |it| it.value.len());
        let step = Step { key, first, last, has_existed: then.is_some(), exists: now.is_some() };
        steps.push((step, bytes));
    }
    // If it stops half way, a value that was moved is in both places rather than in neither.
    steps.sort_by_key(|(step, _)| !step.has_existed);
    for (step, bytes) in steps {
        batch_bytes += bytes;
        if let Some(batch) =
            plan.batches.last_mut().filter(|it| it.len() < max_keys && batch_bytes <= BATCH_BYTES)
        {
            batch.push(step);
        } else {
            plan.batches.push(vec![step]);
            batch_bytes = bytes;
        }
    }
    Ok(plan)
}

fn content(pair: Option<&KeyValue>) -> Option<(&[u8], Option<LeaseId>)> {
    pair.map(|it| (&*it.value, it.lease))
}

fn write(node: &impl Node, past: &Past, batch: &[Step], seen: Revision) -> Result<()> {
    let pairs = batch.iter().map(|step| past.before(step.first)).collect::<Result<Vec<_>>>()?;
    let (mut guards, mut operations) = (Vec::new(), Vec::new());
    for (Step { key, last, exists, .. }, pair) in batch.iter().zip(&pairs) {
        // A key that is absent may have come and gone since the preview.
        guards.push(if *exists {
            Compare::unchanged_since(key, last.revision)
        } else {
            Compare::untouched_since(key, seen)
        });
        operations.push(match pair {
            Some(pair) => {
                let lease = pair.lease.map_or(LeaseChange::Detach, LeaseChange::Attach);
                Put { lease, ..Put::new(key, &pair.value) }.into()
            }
            None => Delete::key(key).into(),
        });
    }
    match node.write(&Write::Transaction(Transaction::new(guards, operations)))? {
        (_, RpcReply::Transaction(reply)) if reply.succeeded => Ok(()),
        (_, RpcReply::Transaction(_)) => Err(Failure::Conflict),
        _ => Err(Failure::unexpected()),
    }
}
