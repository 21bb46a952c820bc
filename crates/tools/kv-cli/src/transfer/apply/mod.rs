//! `apply FILE`: makes the keys with a prefix match a file, and writes only the differences.
//!
//! 1. [`files`] reads all input, so a syntax error changes nothing. It merges several files, or
//!    with `--as-key`, takes one as the value of a single key.
//! 2. [`compare`] plans an undo whose earlier state is the file. In each step, `before` is
//!    therefore the wanted pair, and `after` is the stored one.
//!    [`whole_keys`] rejects a plan that empties the prefix by mistake.
//! 3. [`guard`] writes the steps, on the condition that no key of the file has changed since.
//! 4. [`report`] prints them.
//!
//! The command keeps no state in the cluster, so it does not know which file has written a key.

mod compare;
mod files;
mod guard;
mod report;
mod whole_keys;

use std::io::Write;

use kv_client::kv_proto::Limits;
use kv_client::{Client, Kv};
use kv_undo::{Difference, Plan};

use self::guard::Guard;
use super::{import, prefix};
use crate::args::apply::ApplyArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::input::Input;
use crate::keys::batch;
use crate::keys::receipt::Receipt;
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// Upper bounds of what the encoding adds to a request, and to each key with its guard.
const REQUEST_OVERHEAD_BYTES: usize = 1024;
const STEP_OVERHEAD_BYTES: usize = 64;

pub(crate) fn run(
    args: &ApplyArgs,
    kv: &Kv,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // `app` also covers `apple/`, and an empty prefix usually comes from an unset shell variable.
    if args.prune && !prefix::is_folder(args.prefix(), &args.separator) {
        return Err(Failure::Usage(format!(
            "--prune needs a prefix that ends with the separator {}, because {} can also match \
             unrelated keys",
            escape::abridged(args.separator.as_bytes()),
            escape::abridged(args.prefix())
        )));
    }

    let file = files::read(args, input, client)?;
    if args.prune && file.values.is_empty() {
        let why = "--prune rejects an empty file, which would delete every key with the prefix: \
                   if you mean that, use 'delete --prefix'";
        return Err(Failure::Usage(why.into()));
    }

    let mut guard = Guard::new(&file, args, kv)?;
    if !args.prune && !file.is_export && args.as_key.is_none() {
        let keys = file.values.keys().map(Vec::as_slice);
        import::expect_no_leftovers(keys, &file.shape, &args.for_reading(), kv)?;
    }

    let exported_keys = file.is_export.then_some(file.values.len());
    let plan = match &guard {
        Some(guard) => compare::plan(file, guard.compared(), args, kv)?,
        None => Plan::default(),
    };
    if let Some(keys) = exported_keys {
        whole_keys::expect_overlap(&plan, keys, args)?;
    }

    let batches = divide(&plan, client)?;
    if args.dry_run || args.check {
        let printed = written(report::print(&plan.steps, args, format, out));
        // The verdict comes first, because a closed pipe counts as success.
        if args.check && !plan.steps.is_empty() {
            return Err(Failure::Incomplete("the cluster differs from the file".into()));
        }
        return printed;
    }

    // A cancelled CI job must still print how to undo the part that it has written.
    interrupt::check()?;
    let _deferral = interrupt::defer();
    let mut receipt = Receipt::default();
    let mut done = 0;
    for batch in batches {
        let Some(guard) = &mut guard else { break };
        if let Err(failure) = write(batch, guard, kv, client, &mut receipt) {
            receipt.print("the part that is known to be written", kv, invocation);
            return Err(failure.with_advice(format!(
                "{done} of {} changes are known to be written: --dry-run shows the rest",
                plan.steps.len()
            )));
        }
        done += batch.len();
    }

    let printed = written(report::print(&plan.steps, args, format, out));
    receipt.print("this change", kv, invocation);
    guard.map_or(Ok(()), |guard| guard.confirm(kv)).and(printed)
}

/// Divides the plan into transactions within the cluster's limits, and warns if it takes several.
fn divide<'a>(plan: &'a Plan, client: &mut Client) -> Result<Vec<&'a [Difference]>, Failure> {
    let max_operations = batch::max_operations(client)?;
    let [_, settings] = client.settings()?.reply;
    let limits = Limits::of(&settings).for_long_writes();

    let steps = plan.steps.len().min(max_operations);
    let overhead_bytes = REQUEST_OVERHEAD_BYTES + steps * STEP_OVERHEAD_BYTES;
    let max_bytes = (limits.max_request_bytes as usize)
        .saturating_sub(overhead_bytes)
        .min(limits.max_value_bytes as usize);

    // `restore` would write such a value without its guard, which repeats the key.
    let mut wanted = plan.steps.iter().filter_map(|step| step.before.as_ref());
    if let Some(pair) = wanted.find(|pair| 2 * pair.key.len() + pair.value.len() > max_bytes) {
        return Err(Failure::Usage(format!(
            "nothing was changed: the value of {} is too large for a write that detects concurrent \
             edits; raise the setting max-request-bytes",
            escape::abridged(&pair.key)
        )));
    }

    let batches = plan.batches(max_operations, max_bytes);
    if batches.len() > 1 {
        let setting =
            if plan.steps.len() > max_operations { "max-txn-ops" } else { "max-request-bytes" };
        output::warn(&format!(
            "these {} changes need {} transactions, so other clients can see a part of them; to \
             avoid that, raise the setting {setting}",
            plan.steps.len(),
            batches.len()
        ));
    }
    Ok(batches)
}

/// Writes one transaction, unless a key of the file has changed since the comparison.
fn write(
    batch: &[Difference],
    guard: &mut Guard,
    kv: &Kv,
    client: &mut Client,
    receipt: &mut Receipt,
) -> Result<(), Failure> {
    interrupt::check()?;
    let revision = guard.write(batch, kv, client)?;
    receipt.add(revision, batch.iter().map(Difference::key));
    Ok(())
}
