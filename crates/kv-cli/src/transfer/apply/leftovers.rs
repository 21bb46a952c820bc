//! Names the keys that have left a list of the file, and stay because `--prune` is missing.
//!
//! Other keys with the prefix may come from elsewhere, but a list belongs to its file as a whole.

use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{Range, prefix_end};
use kv_client::{Error, Kv};

use super::compare;
use crate::args::apply::ApplyArgs;
use crate::transfer::import::Content;
use crate::{escape, output};

/// The maximum number of keys that the warning names.
const MAX_NAMED: usize = 100;

pub(super) fn warn(file: &Content, args: &ApplyArgs, kv: &Kv) {
    match find(file, args, kv) {
        Ok(names) if names.is_empty() => {}
        Ok(names) => output::warn(&format!(
            "these keys have left a list of the file, but stay: {}; delete them, or add --prune if \
             the file owns the whole prefix",
            names.join(", ")
        )),
        // The user may be allowed to read only the keys of the file, which suffices to apply it.
        Err(error) => output::warn(&format!("cannot look for keys that have left a list: {error}")),
    }
}

/// Returns the quoted keys, followed by the number of those beyond the limit.
fn find(file: &Content, args: &ApplyArgs, kv: &Kv) -> Result<Vec<String>, Error> {
    let separator = args.separator.as_bytes();
    let Some(range) = range(file, args) else { return Ok(Vec::new()) };

    let mut names = Vec::new();
    let mut unnamed = 0_u64;
    for stored in kv.pairs(range) {
        let stored = stored?;
        let key = &*stored.key;

        // With the separator, this also finds the `[]` of a list that is no longer empty.
        let path = [key, separator].concat();

        // An empty entry may also have been a section, whose keys have names instead of numbers.
        let is_item = |length: usize| {
            path.get(length).is_none_or(u8::is_ascii_digit) && file.lists.contains(&path[..length])
        };
        let is_in_list = (1..=path.len()).any(is_item);
        let is_in_file = file.values.contains_key(key) || file.skipped.contains(key);
        if !is_in_list || is_in_file || compare::protection(&stored).is_some() {
            continue;
        }

        if names.len() < MAX_NAMED {
            names.push(escape::abridged(key));
        } else {
            unnamed += 1;
        }
    }

    names.extend((unnamed > 0).then(|| format!("and {unnamed} more")));
    Ok(names)
}

/// Returns one range that covers all lists, so that their number does not add requests.
fn range(file: &Content, args: &ApplyArgs) -> Option<Range> {
    let lists = file.lists.iter().filter(|path| !path.is_empty());
    let keys = lists.clone().map(|it| it.strip_suffix(args.separator.as_bytes()).unwrap_or(it));

    let start = keys.min()?.max(args.prefix.as_bytes());
    let end = lists.map(|path| prefix_end(path)).max()?;
    Some(Range::new(start.to_vec(), end))
}
