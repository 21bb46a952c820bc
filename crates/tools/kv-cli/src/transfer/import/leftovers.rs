//! Finds the stored keys that would change the meaning of a document if they stayed beside it.
//!
//! Other keys with the prefix may come from elsewhere, but a list belongs to its file as a whole:
//! an address that has left an allow-list must not stay. Nor must the `{}` of a section that has
//! fields now, which Traefik would still read as "off". A list and a single value of the same name
//! exclude each other too: Traefik would use the list, and Spring the value.

use std::collections::BTreeSet;

use kv_client::kv_proto::{ExitCode, Range, prefix_end};
use kv_client::{Error, Kv};
use kv_undo::kubernetes;

use super::entry::prefixed;
use super::lists;
use super::tree::{Shape, is_placeholder};
use crate::args::import::ImportArgs;
use crate::escape;
use crate::failure::Failure;

/// The maximum number of keys that the failure names.
const MAX_NAMED: usize = 100;

/// Fails if there are such keys, or if the lists cannot be read. The file has values for `keys`.
pub(crate) fn expect_no_leftovers<'a>(
    keys: impl Iterator<Item = &'a [u8]>,
    shape: &'a Shape,
    args: &ImportArgs,
    kv: &Kv,
) -> Result<(), Failure> {
    let in_file = keys.chain(shape.skipped.iter().map(Vec::as_slice)).collect();
    let search = Search { in_file, shape, args, kv };
    let found = search.run().map_err(|error| {
        Failure::Client(error)
            .with_advice("nothing was changed: cannot look for keys that have left a list")
    })?;
    if found.is_empty() {
        return Ok(());
    }

    let mut names: Vec<_> = found.iter().take(MAX_NAMED).map(|it| escape::abridged(it)).collect();
    names.extend((found.len() > MAX_NAMED).then(|| "and more".into()));
    Err(Failure::Incomplete(format!(
        "nothing was changed: these keys have left a list or section of the file, but would stay: \
         {}; delete them first, or use 'apply --prune' if the file owns the whole prefix",
        names.join(", ")
    )))
}

struct Search<'a> {
    in_file: BTreeSet<&'a [u8]>,
    shape: &'a Shape,
    args: &'a ImportArgs,
    kv: &'a Kv,
}

impl Search<'_> {
    /// Returns the leftovers, but at most one more than [`MAX_NAMED`].
    fn run(&self) -> Result<BTreeSet<Vec<u8>>, Error> {
        let mut found = BTreeSet::new();
        let Some(range) = self.range() else { return Ok(found) };

        match self.scan(range, &mut found) {
            // The user may lack permission for the keys between those of the file.
            Err(error) if error.exit_code() == ExitCode::NotPermitted => {
                for list in &self.shape.lists {
                    self.scan(Range::prefix(list), &mut found)?;
                }
            }
            result => result?,
        }
        Ok(found)
    }

    /// Returns one range that covers all candidates, so that their number does not add requests.
    fn range(&self) -> Option<Range> {
        let lists = self.shape.lists.iter().map(|path| lists::name(path, &self.args.separator));
        let parents = self.shape.parents.iter().map(Vec::as_slice);
        let names = lists.chain(parents).chain(self.in_file.iter().copied());

        // The name of a list at the root lacks the end of the prefix.
        let prefix = prefixed(&[], self.args);
        let names = names.map(|name| name.max(&prefix)).filter(|name| !name.is_empty());
        Some(Range::new(names.clone().min()?.to_vec(), names.map(prefix_end).max()?))
    }

    fn scan(&self, mut range: Range, found: &mut BTreeSet<Vec<u8>>) -> Result<(), Error> {
        range.options.keys_only = true;
        for stored in self.kv.pairs(range) {
            if found.len() > MAX_NAMED {
                break;
            }

            let key = stored?.key;
            if self.is_leftover(&key)? {
                found.insert(key.to_vec());
            }
        }
        Ok(())
    }

    fn is_leftover(&self, key: &[u8]) -> Result<bool, Error> {
        // With the separator, this also finds a value in the place of the list itself.
        let path = [key, self.args.separator.as_bytes()].concat();

        // An empty entry may also have been a section, whose keys have names instead of numbers.
        let is_item = |length: usize| {
            path.get(length).is_none_or(u8::is_ascii_digit)
                && self.shape.lists.contains(&path[..length])
        };
        let is_in_list = (1..=path.len()).any(is_item)
            || self.shape.lists.contains(&[key, b"["].concat())
            || self.is_item_of_value(key);
        if self.in_file.contains(key) || !is_in_list && !self.shape.parents.contains(key) {
            return Ok(false);
        }

        // Like `--prune`, this leaves the keys of running programs alone.
        let Some(stored) = self.kv.get(key)? else { return Ok(false) };
        let is_foreign = stored.lease.is_some() || kubernetes::is_object(key, &stored.value);
        Ok(!is_foreign && (is_in_list || is_placeholder(&stored.value)))
    }

    /// Returns whether a key is an item of a list that the file has replaced with a single value.
    /// A key further down, such as `shards/0/owner` beside `shards: 4`, may well be a program's.
    fn is_item_of_value(&self, key: &[u8]) -> bool {
        let mut around = lists::around(key, &self.args.separator);
        around.any(|(name, rest)| matches!(rest, b"" | b"]") && self.in_file.contains(name))
    }
}
