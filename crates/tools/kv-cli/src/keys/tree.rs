//! `tree` and `du`: the keys as a hierarchy, in which a slash ends each level.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{Range, RpcError};
use kv_client::{Client, Kv};
use serde_json::json;

use super::readable;
use crate::args::commands::TreeArgs;
use crate::failure::Failure;
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// The maximum number of levels, which bounds the recursion. Deeper levels count as one.
const MAX_DEPTH: usize = 64;

/// What is read from the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Keys,
    KeysAndValues,
}

/// A key, or all keys with a prefix.
#[derive(Default)]
struct Subtree {
    keys: u64,
    /// The size of the keys, and of their values if those were read.
    bytes: u64,
    /// The subtrees of the next level, by the next part of their names.
    children: BTreeMap<Vec<u8>, Subtree>,
}

impl Subtree {
    /// Counts a key here and in up to `depth` levels below. `rest` is its name below this level.
    fn add(&mut self, rest: &[u8], bytes: u64, depth: usize) {
        self.keys += 1;
        self.bytes += bytes;
        if depth == 0 || rest.is_empty() {
            return;
        }

        // A slash at the beginning, as in `/registry/`, makes no level of its own.
        let slash = (1..rest.len()).find(|at| rest[*at] == b'/');
        let (name, rest) = rest.split_at(slash.map_or(rest.len(), |at| at + 1));

        let child = self.children.entry(name.to_vec()).or_default();
        child.add(rest, bytes, depth - 1);
    }

    fn draw(&self, indent: &str, out: &mut impl Write) -> io::Result<()> {
        for (at, (name, subtree)) in self.children.iter().enumerate() {
            let is_last = at + 1 == self.children.len();
            let branch = if is_last { "└── " } else { "├── " };
            let below = if is_last { "    " } else { "│   " };
            let count = match subtree.keys {
                _ if !name.ends_with(b"/") => String::new(),
                1 => " (1 key)".to_owned(),
                keys => format!(" ({keys} keys)"),
            };

            writeln!(out, "{indent}{branch}{}{count}", escape::cell(name))?;
            subtree.draw(&format!("{indent}{below}"), out)?;
        }
        Ok(())
    }

    /// Appends all subtrees below this one, with their full names.
    fn flatten<'a>(&'a self, prefix: &[u8], all: &mut Vec<(String, &'a Self)>) {
        for (name, subtree) in &self.children {
            let name = [prefix, name].concat();
            all.push((escape::cell(&name), subtree));
            subtree.flatten(&name, all);
        }
    }
}

/// Reads the keys under the prefix, or those of them that the user may read.
fn read(
    args: &TreeArgs,
    default_depth: usize,
    content: Content,
    client: &mut Client,
) -> Result<Subtree, Failure> {
    let prefix = args.prefix.as_bytes();
    let depth = args.depth.unwrap_or(default_depth).min(MAX_DEPTH);
    let keys_only = content == Content::Keys;

    let mut whole = Range::prefix(prefix);
    whole.options.keys_only = keys_only;
    match read_parts(vec![whole], prefix, depth, client) {
        Err(Failure::Client(error)) if error.rpc_error() == Some(RpcError::NotPermitted) => {}
        result => return result,
    }

    let kv = Kv::with_config(client.endpoints().all(), client.config())?;
    let mut parts = readable::parts(&kv, prefix)?;
    for part in &mut parts {
        part.options.keys_only = keys_only;
    }

    output::note("only the keys that you may read are shown");
    read_parts(parts, prefix, depth, client)
}

/// Reads page by page, so that only the levels which are shown take memory.
fn read_parts(
    mut parts: Vec<Range>,
    prefix: &[u8],
    depth: usize,
    client: &mut Client,
) -> Result<Subtree, Failure> {
    // Parts may overlap. In this order, every key up to `last` has been counted.
    parts.sort_by(|a, b| a.key.cmp(&b.key));
    let mut last = None;
    let mut root = Subtree::default();

    for part in parts {
        for page in client.pages(part) {
            interrupt::check()?;
            for pair in page?.reply.kvs {
                if Some(&pair.key) > last.as_ref() {
                    let rest = pair.key.strip_prefix(prefix).unwrap_or(&pair.key);
                    root.add(rest, (pair.key.len() + pair.value.len()) as u64, depth);
                    last = Some(pair.key);
                }
            }
        }
    }
    Ok(root)
}

/// Runs `tree`.
pub(crate) fn tree(
    args: &TreeArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let root = read(args, MAX_DEPTH, Content::Keys, client)?;

    if format == Format::Json {
        let mut all = Vec::new();
        root.flatten(args.prefix.as_bytes(), &mut all);
        let entries: Vec<_> =
            all.iter().map(|(name, it)| json!({ "name": name, "keys": it.keys })).collect();
        return written(output::json(out, &json!({ "keys": root.keys, "entries": entries })));
    }

    let name =
        if args.prefix.is_empty() { ".".into() } else { escape::cell(args.prefix.as_bytes()) };
    let plural = if root.keys == 1 { "" } else { "s" };
    written(writeln!(out, "{name} ({} key{plural})", root.keys))?;
    written(root.draw("", out))
}

/// Runs `du`.
pub(crate) fn usage(
    args: &TreeArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let root = read(args, 1, Content::KeysAndValues, client)?;

    let mut all = Vec::new();
    root.flatten(args.prefix.as_bytes(), &mut all);
    // The largest come last, where the output ends on the screen.
    all.sort_by_key(|(_, subtree)| subtree.bytes);

    if format == Format::Json {
        let entries = all.iter().map(|(name, it)| {
            let Subtree { keys, bytes, .. } = it;
            json!({ "name": name, "keys": keys, "bytes": bytes })
        });
        let entries: Vec<_> = entries.collect();
        let usage = json!({ "keys": root.keys, "bytes": root.bytes, "entries": entries });
        return written(output::json(out, &usage));
    }

    all.push(("total".into(), &root));
    let rows =
        all.into_iter().map(|(name, it)| [output::size(it.bytes), it.keys.to_string(), name]);
    written(output::rows(out, format, ["size", "keys", "name"], rows))
}
