//! [`Content`]: all keys of one or more files, as `apply` needs them.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kv_client::Client;

use super::lists;
use super::source::Source;
use super::tree::Shape;
use crate::args::import::ImportArgs;
use crate::escape;
use crate::failure::Failure;
use crate::input::Input;

/// The keys have `--prefix` applied.
#[derive(Default)]
pub(crate) struct Content {
    pub(crate) values: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) shape: Shape,
    /// Whether the file consists of records, which have whole keys.
    pub(crate) is_export: bool,
}

impl Content {
    /// Reads a file to its end. Of two records with one key, the later one counts.
    pub(crate) fn read(
        path: &Path,
        args: &ImportArgs,
        input: Input,
        client: &mut Client,
    ) -> Result<Self, Failure> {
        let mut values = BTreeMap::new();
        let summary = Source::open(path, args, input, client)?.for_each(args, |entry, _| {
            // Without its lease, an exported lock would be held for ever.
            if entry.lease.is_some() {
                return Err(Failure::Usage(format!(
                    "line {} gives {} a lease: remove that key from the file, or use 'import'",
                    entry.line,
                    escape::abridged(&entry.key)
                )));
            }

            values.insert(entry.key, entry.value);
            Ok(())
        })?;

        summary.warn();

        // An export of the prefix itself, such as a restored one, has the prefix in its keys.
        let is_export = summary.format.is_none();
        let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
        if is_export && values.keys().all(|key| key[prefix.len()..].starts_with(prefix)) {
            let own = values.into_iter().map(|(key, value)| (key[prefix.len()..].to_vec(), value));
            values = own.collect();
        }
        Ok(Self { values, is_export, shape: summary.shape })
    }

    /// Adds a later file. Sections are merged, and any other entry replaces the earlier one.
    ///
    /// That includes an entry without a value. It may be a template's variable that was not set,
    /// and the password of the earlier file must not take its place.
    pub(crate) fn overlay(&mut self, later: Self, separator: &str) -> Result<(), Failure> {
        let below = |key: &[u8]| [key, separator.as_bytes()].concat();

        // Tools disagree on these, and with `--prune`, a wrong guess deletes a whole section.
        for key in later.shape.skipped.iter().chain(&later.shape.empty_sections) {
            let paths = [below(key), [key, b"[".as_slice()].concat()];
            if paths.iter().any(|path| !self.keys_with_prefix(path).is_empty()) {
                return Err(Failure::Usage(format!(
                    "{} is empty, but has entries in an earlier file: remove its line to keep \
                     them, or write [] to empty a list",
                    escape::abridged(key)
                )));
            }
        }

        if !later.is_export {
            self.remove_replaced(&later, separator)?;
        }
        let Self { values, shape, is_export } = later;

        // Only in a tree does a name have either a value or entries below it.
        let leaves = values.keys().filter(|_| shape.is_tree).map(|key| below(key));
        for path in leaves.chain(shape.lists.iter().cloned()) {
            for key in self.keys_with_prefix(&path) {
                self.remove(&key);
            }
        }
        for key in values.keys().chain(&shape.skipped).chain(&shape.parents) {
            self.remove(key);
        }

        self.values.extend(values);
        self.shape.skipped.extend(shape.skipped);
        self.shape.parents.extend(shape.parents);
        self.shape.lists.extend(shape.lists);
        self.is_export &= is_export;
        Ok(())
    }

    /// Removes the values and lists that a later file has too, in whichever of the two forms.
    ///
    /// Fails if it writes `db.password` for `db/password`. To Spring, these are one name, but a
    /// program that reads the keys would not find the replacement.
    fn remove_replaced(&mut self, later: &Self, separator: &str) -> Result<(), Failure> {
        let dotted = |name: &[u8]| String::from_utf8_lossy(name).replace(separator, ".");
        let lists = later.shape.lists.iter().map(|path| lists::name(path, separator));
        let names = later.values.keys().map(Vec::as_slice).chain(lists);
        let names: BTreeMap<_, _> = names.map(|name| (dotted(name), name)).collect();

        for key in self.keys_with_prefix(b"") {
            let mut entries = lists::around(&key, separator).map(|(name, _)| name).chain([&*key]);
            let Some(name) = entries.find_map(|entry| names.get(&dotted(entry))) else { continue };

            if !key.starts_with(name) {
                return Err(Failure::Usage(format!(
                    "{} would not replace {} of an earlier file: nest the name in the same way in \
                     both files",
                    escape::abridged(name),
                    escape::abridged(&key)
                )));
            }
            self.remove(&key);
        }
        Ok(())
    }

    /// Returns the keys with and without a value.
    fn keys_with_prefix(&self, prefix: &[u8]) -> Vec<Vec<u8>> {
        let has_prefix = |key: &&Vec<u8>| key.starts_with(prefix);
        let with_value = self.values.range(prefix.to_vec()..).map(|(key, _)| key);
        let skipped = self.shape.skipped.range(prefix.to_vec()..);
        with_value.take_while(has_prefix).chain(skipped.take_while(has_prefix)).cloned().collect()
    }

    fn remove(&mut self, key: &[u8]) {
        self.values.remove(key);
        self.shape.skipped.remove(key);
    }
}
