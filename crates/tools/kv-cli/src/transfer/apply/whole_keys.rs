//! Keeps an export of one prefix from emptying another.
//!
//! An export has whole keys, so `export staging/ | apply - --prefix prod/ --prune` would replace
//! `prod/host` with `prod/staging/host`. The same command can also keep a copy up to date, so only
//! that pattern is rejected: keys would be deleted that the export has below a folder.

use std::collections::BTreeSet;

use kv_undo::{Difference, Plan};

use crate::args::apply::ApplyArgs;
use crate::escape;
use crate::failure::Failure;
use crate::transfer::prefix::is_folder;

/// Fails if the plan for an export with this many keys creates all of them, and deletes their
/// counterparts.
pub(super) fn expect_overlap(
    plan: &Plan,
    exported_keys: usize,
    args: &ApplyArgs,
) -> Result<(), Failure> {
    let prefix = args.prefix();
    let names = |is_selected: fn(&Difference) -> bool| -> BTreeSet<&[u8]> {
        let steps = plan.steps.iter().filter(|step| is_selected(step));
        steps.map(|step| &step.key()[prefix.len()..]).collect()
    };
    let created = names(|step| step.after.is_none());
    let deleted = names(|step| step.before.is_none());

    let has_counterpart = |name: &[u8]| {
        let mut splits = (1..name.len()).map(|length| name.split_at(length));
        splits.any(|(folder, rest)| is_folder(folder, &args.separator) && deleted.contains(rest))
    };
    match created.iter().find(|name| has_counterpart(name)) {
        Some(example) if created.len() == exported_keys => Err(Failure::Usage(format!(
            "nothing was changed: an export has whole keys, so this would create keys such as {}, \
             and delete {} of the existing keys; if you mean that, apply it without --prune first",
            escape::abridged(&[prefix, example].concat()),
            deleted.len(),
        ))),
        _ => Ok(()),
    }
}
