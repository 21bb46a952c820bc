//! Keeps an export of one prefix from emptying another.
//!
//! An export has whole keys, so `export staging/ | apply - --prefix prod/ --prune` would replace
//! `prod/host` with `prod/staging/host`. The same command can also keep a copy up to date, so only
//! that pattern is rejected: keys would be deleted that the export has below a folder.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;

use kv_undo::{Difference, Plan};

use crate::args::apply::ApplyArgs;
use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::Failure;
use crate::transfer::prefix::is_folder;

/// Fails if the plan for an export with this many keys creates all of them, and deletes their
/// counterparts.
pub(super) fn expect_overlap(
    plan: &Plan,
    exported_keys: usize,
    args: &ApplyArgs,
    invocation: &Invocation,
) -> Result<(), Failure> {
    let prefix = args.prefix.as_bytes();
    let names = |is_selected: fn(&Difference) -> bool| -> BTreeSet<&[u8]> {
        let steps = plan.steps.iter().filter(|step| is_selected(step));
        steps.map(|step| &step.key()[prefix.len()..]).collect()
    };
    let created = names(|step| step.after.is_none());
    let deleted = names(|step| step.before.is_none());

    let is_replacement = created.len() == exported_keys;
    let Some(example) = created.first().filter(|_| is_replacement) else { return Ok(()) };
    let Some(source) = source(&created, &deleted, &args.separator) else { return Ok(()) };

    let mut flags = "--format yaml".to_owned();
    if args.separator != "/" {
        flags = format!("{flags} --separator={}", invocation.quote(args.separator.as_bytes()));
    }
    let dashes = if source.starts_with(b"-") { "-- " } else { "" };
    let export = format!("export {flags} {dashes}{}", invocation.quote(source));
    // The suggestion must not write if the user has only asked for a preview.
    let dry_run = if args.dry_run { " --dry-run" } else { "" };
    let check = if args.check { " --check" } else { "" };
    let apply =
        format!("apply - {flags} --prefix={} --prune{dry_run}{check}", invocation.quote(prefix));

    Err(Failure::Usage(format!(
        "nothing was changed: an export has whole keys, so this would create keys such as {}, and \
         delete {} of the existing keys; if you mean that, apply it without --prune first\n\
         to promote the current keys of {} in this cluster instead of this file, run: {} | {}",
        escape::abridged(&[prefix, example].concat()),
        deleted.len(),
        escape::abridged(source),
        invocation.command(&export),
        invocation.command(&apply)
    )))
}

/// Returns the folder of the export without which the most of its keys match those of the target.
fn source<'a>(
    exported: &BTreeSet<&'a [u8]>,
    stored: &BTreeSet<&[u8]>,
    separator: &str,
) -> Option<&'a [u8]> {
    let mut matches = BTreeMap::<_, usize>::new();
    for name in exported {
        for (folder, rest) in (1..name.len()).map(|length| name.split_at(length)) {
            if is_folder(folder, separator) && stored.contains(rest) {
                *matches.entry(folder).or_default() += 1;
            }
        }
    }
    matches.into_iter().max_by_key(|(_, count)| *count).map(|(folder, _)| folder)
}
