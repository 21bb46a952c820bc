//! Compares a file with the cluster, and decides which keys `apply` changes.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::Kv;
use kv_client::kv_proto::{Bytes, KeyValue, Range, Revision};
use kv_undo::{Difference, Plan, kubernetes};

use crate::args::apply::ApplyArgs;
use crate::failure::Failure;
use crate::transfer::import::Content;
use crate::{escape, interrupt, output};

/// Returns the steps that make the cluster match the file, and notes the keys that they spare.
pub(super) fn plan(
    mut file: Content,
    range: Range,
    args: &ApplyArgs,
    kv: &Kv,
) -> Result<Plan, Failure> {
    let mut plan = Plan::default();

    let prefix = args.prefix();
    let repeating = names_with_prefix(&file, prefix);
    if let Some(name) = repeating.first().filter(|_| repeating.len() == file.values.len()) {
        // Only a warning, because a document may have a section that is named like its prefix.
        output::warn(&format!(
            "every name in the file already starts with the prefix, which gives keys such as {}; \
             to avoid that, remove the prefix from the file, or pass --prefix ''",
            escape::abridged(&[prefix, name].concat())
        ));
    }

    let mut spared: BTreeMap<&str, Vec<Bytes>> = BTreeMap::new();
    for stored in kv.pairs(range) {
        interrupt::check()?;
        let stored = stored?;

        // An empty entry has not left the file. It may be a template's variable that was not set.
        let value = file.values.remove(&*stored.key);
        let is_skipped = value.is_none() && file.shape.skipped.contains(&*stored.key);
        if value.is_none() && !is_skipped && !args.prune {
            continue;
        }

        let differs = value.as_deref() != Some(&*stored.value);
        match protection(&stored).or(is_skipped.then_some("has no value in the file")) {
            // Skipping the key would put only a part of the file into effect.
            Some(reason) if differs && value.is_some() => {
                return Err(Failure::Incomplete(format!(
                    "nothing was changed: {} differs from the file, but {reason}; remove it from \
                     the file, or overwrite it with 'put'",
                    escape::abridged(&stored.key)
                )));
            }
            Some(reason) => spared.entry(reason).or_default().push(stored.key),
            None if value.is_none() && repeating.contains(&*stored.key) => {
                return Err(repeated_prefix(&stored.key, prefix));
            }
            None if differs => {
                let before = value.map(|value| wanted(&stored.key, value));
                plan.steps.push(Difference { before, after: Some(stored) });
            }
            None => {}
        }
    }

    for (key, value) in file.values {
        plan.steps.push(Difference { before: Some(wanted(&key, value)), after: None });
    }

    for (reason, keys) in spared {
        let example = escape::abridged(&keys[0]);
        let others = match keys.len() - 1 {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        output::note(&format!("{example}{others} stays as it is, because it {reason}"));
    }

    // Deletions come last, so that a renamed key is never missing between two transactions.
    plan.steps.sort_by_cached_key(|step| (step.before.is_none(), step.key().to_vec()));
    Ok(plan)
}

/// Returns the smallest range with all keys that may change.
pub(super) fn range(file: &Content, args: &ApplyArgs) -> Option<Range> {
    if args.prune {
        return Some(Range::prefix(args.prefix()));
    }

    let (first, _) = file.values.first_key_value()?;
    let (last, _) = file.values.last_key_value()?;
    let mut end = last.clone();
    end.push(0);
    Some(Range::new(first.clone(), end))
}

/// Returns why a key belongs to a running program rather than to a file, if it does.
pub(super) fn protection(stored: &KeyValue) -> Option<&'static str> {
    if stored.lease.is_some() {
        return Some("has a lease");
    }
    kubernetes::is_object(&stored.key, &stored.value).then_some("belongs to Kubernetes")
}

/// Returns a pair of the file, which has no revisions yet.
fn wanted(key: &[u8], value: Vec<u8>) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision: Revision::ZERO,
        mod_revision: Revision::ZERO,
        version: 0,
        lease: None,
    }
}

/// Returns the names in the file that already start with the prefix, as all names of an export do.
fn names_with_prefix(file: &Content, prefix: &[u8]) -> BTreeSet<Vec<u8>> {
    let names = file.values.keys().filter_map(|key| key.strip_prefix(prefix));
    let repeating = names.filter(|name| !prefix.is_empty() && name.starts_with(prefix));
    repeating.map(<[u8]>::to_vec).collect()
}

/// Returns the failure for a file that would replace `app/x` with `app/app/x`.
fn repeated_prefix(key: &[u8], prefix: &[u8]) -> Failure {
    Failure::Usage(format!(
        "nothing was changed: the file repeats the prefix, so {} would become {}; remove the \
         prefix from the file, or if you mean that, apply it without --prune and delete the key",
        escape::abridged(key),
        escape::abridged(&[prefix, key].concat())
    ))
}
