//! `diff`: the difference between the store at two revisions.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{KeyValue, Range, Revision};
use kv_client::{Kv, Pairs};
use serde::Serialize;

use crate::args::commands::DiffArgs;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::pairs::{JsonPair, Shown};
use crate::output::{self, Format, written};

/// A key that differs between two revisions.
struct Difference {
    before: Option<KeyValue>,
    after: Option<KeyValue>,
}

/// Runs `diff`.
pub(crate) fn diff(
    args: &DiffArgs,
    kv: &Kv,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let from = Revision::new(args.from);
    let to = args.to.map_or_else(|| kv.revision(), |to| Ok(Revision::new(to)))?;
    if from > to {
        return Err(Failure::Usage(format!(
            "revision {from} is not before revision {to}: pass the earlier one to --from"
        )));
    }
    let at = |revision| {
        let mut range = Range::prefix(args.prefix.as_bytes());
        range.options.revision = Some(revision);
        kv.pairs(range)
    };
    let mut differences = Vec::new();
    for difference in (Differences { before: Side::new(at(from)), after: Side::new(at(to)) }) {
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        let difference = difference?;
        if format == Format::Text {
            written(print(out, &difference))?;
        } else {
            differences.push(difference);
        }
    }
    match format {
        Format::Text => return Ok(()),
        Format::Table => {
            let header = ["key", "change", "before", "after"];
            return written(output::rows(out, format, header, differences.iter().filter_map(row)));
        }
        Format::Json => {}
    }
    let pair = |pair: Option<KeyValue>| pair.map(|pair| JsonPair::new(&pair, true));
    let changes = differences
        .into_iter()
        .map(|Difference { before, after }| JsonDifference {
            before: pair(before),
            after: pair(after),
        })
        .collect();
    written(output::json(out, &JsonDiff { from: from.get(), to: to.get(), changes }))
}

fn print(out: &mut impl Write, difference: &Difference) -> std::io::Result<()> {
    for (sign, pair) in [(b"- ", &difference.before), (b"+ ", &difference.after)] {
        if let Some(pair) = pair {
            out.write_all(sign)?;
            Shown::Pair.print(out, pair, false)?;
        }
    }
    Ok(())
}

fn row(Difference { before, after }: &Difference) -> Option<[String; 4]> {
    let key = &before.as_ref().or(after.as_ref())?.key;
    let change = match (before, after) {
        (None, _) => "created",
        (_, None) => "deleted",
        _ => "changed",
    };
    let [before, after] = [before, after]
        .map(|it| it.as_ref().map_or_else(String::new, |it| escape::cell(&it.value)));
    Some([escape::cell(key), change.into(), before, after])
}

#[derive(Serialize)]
struct JsonDiff {
    from: u64,
    to: u64,
    changes: Vec<JsonDifference>,
}

#[derive(Serialize)]
struct JsonDifference {
    before: Option<JsonPair>,
    after: Option<JsonPair>,
}

/// Goes through the keys at two revisions side by side. Both are in the order of the keys.
struct Differences {
    before: Side,
    after: Side,
}

/// The pairs at one revision, and the next one of them.
struct Side {
    pairs: Pairs,
    next: Option<KeyValue>,
    has_begun: bool,
}

impl Side {
    fn new(pairs: Pairs) -> Self {
        Self { pairs, next: None, has_begun: false }
    }

    /// Returns the next pair, and goes on.
    fn take(&mut self) -> Result<Option<KeyValue>, kv_client::Error> {
        let next = self.pairs.next().transpose()?;
        Ok(std::mem::replace(&mut self.next, next))
    }

    fn begin(&mut self) -> Result<(), kv_client::Error> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.take()?;
        }
        Ok(())
    }
}

impl Differences {
    fn find(&mut self) -> Result<Option<Difference>, kv_client::Error> {
        self.before.begin()?;
        self.after.begin()?;
        loop {
            let (takes_before, takes_after) = match (&self.before.next, &self.after.next) {
                (None, None) => return Ok(None),
                (Some(_), None) => (true, false),
                (None, Some(_)) => (false, true),
                (Some(before), Some(after)) => (before.key <= after.key, after.key <= before.key),
            };
            let before = if takes_before { self.before.take()? } else { None };
            let after = if takes_after { self.after.take()? } else { None };
            let value = |pair: &Option<KeyValue>| pair.as_ref().map(|pair| pair.value.clone());
            if value(&before) != value(&after) {
                return Ok(Some(Difference { before, after }));
            }
        }
    }
}

impl Iterator for Differences {
    type Item = Result<Difference, kv_client::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.find().transpose()
    }
}
