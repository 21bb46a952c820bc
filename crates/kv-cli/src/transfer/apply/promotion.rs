//! Keeps an export of one prefix from emptying another.
//!
//! An export has whole keys, so `export staging/ | apply - --prefix prod/ --prune` would replace
//! `prod/host` with `prod/staging/host`. The same command can also keep a copy up to date, so only
//! that pattern is rejected: keys would be deleted that the export has below a folder.

use std::collections::BTreeSet;
use std::os::unix::ffi::OsStrExt;

use kv_client::Kv;
use kv_client::kv_proto::Range;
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
    kv: &Kv,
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
    let folders = folders_with_counterparts(&created, &deleted, &args.separator);
    if folders.is_empty() {
        return Ok(());
    }

    // A command for a wrong folder would overwrite and prune keys that the user has not meant.
    let sources: Vec<_> = folders.into_iter().filter(|it| has_exactly(it, &created, kv)).collect();
    let advice = match sources[..] {
        [source] => promotion(source, args, invocation),
        _ => "to promote a folder, export only that folder, give both commands --format yaml, \
              set --prefix to the folder that it replaces, and try that with --dry-run first"
            .to_owned(),
    };

    Err(Failure::Usage(format!(
        "nothing was changed: an export has whole keys, so this would create keys such as {}, and \
         delete {} of the existing keys; if you mean that, apply it without --prune first\n\
         {advice}",
        escape::abridged(&[prefix, example].concat()),
        deleted.len(),
    )))
}

/// Returns the advice with the commands that preview a promotion of the folder `source`.
fn promotion(source: &[u8], args: &ApplyArgs, invocation: &Invocation) -> String {
    let mut flags = "--format yaml".to_owned();
    if args.separator != "/" {
        flags = format!("{flags} --separator={}", invocation.quote(args.separator.as_bytes()));
    }
    let dashes = if source.starts_with(b"-") { "-- " } else { "" };
    let export = format!("export {flags} {dashes}{}", invocation.quote(source));

    // An export does not name its prefix, so the folder is a guess that the user has to confirm.
    let prefix = invocation.quote(args.prefix.as_bytes());
    let apply = format!("apply - {flags} --prefix={prefix} --prune --dry-run");

    format!(
        "to promote the current keys of {} in this cluster instead of this file, read the output \
         of this command, and repeat it without --dry-run: {} | {}",
        escape::abridged(source),
        invocation.command(&export),
        invocation.command(&apply)
    )
}

/// Returns each folder of the export without which some key matches one of the target.
fn folders_with_counterparts<'a>(
    exported: &BTreeSet<&'a [u8]>,
    stored: &BTreeSet<&[u8]>,
    separator: &str,
) -> BTreeSet<&'a [u8]> {
    let mut folders = BTreeSet::new();
    for name in exported {
        for (folder, rest) in (1..name.len()).map(|length| name.split_at(length)) {
            if is_folder(folder, separator) && stored.contains(rest) {
                folders.insert(folder);
            }
        }
    }
    folders
}

/// Returns true if `folder` of this cluster has the exported keys, and no others. A folder that
/// cannot be read does not count.
fn has_exactly(folder: &[u8], exported: &BTreeSet<&[u8]>, kv: &Kv) -> bool {
    // An export of many folders must not cost a request for each.
    if !exported.iter().all(|name| name.starts_with(folder)) {
        return false;
    }

    let mut range = Range::prefix(folder);
    range.options.keys_only = true;

    let mut missing = exported.clone();
    let is_subset = kv.pairs(range).all(|pair| pair.is_ok_and(|it| missing.remove(&*it.key)));
    is_subset && missing.is_empty()
}
