//! `diff`: the difference between the store at two revisions.

use std::cmp::Ordering;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use kv_client::kv_proto::{KeyValue, Range, Revision};
use kv_client::{Client, Kv, Pairs};
use kv_undo::Difference;
use serde::Serialize;
use similar::{ChangeTag, TextDiff};

use crate::args::commands::DiffArgs;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::keys::retained;
use crate::output::pairs::{JsonPair, print_pair};
use crate::output::{self, Format, written};

/// The number of unchanged lines around a change.
const CONTEXT_LINES: usize = 3;

/// After this time, the lines of a value are compared coarsely.
const LINES_TIMEOUT: Duration = Duration::from_secs(1);

/// The columns of a [`row`].
pub(crate) const HEADER: [&str; 4] = ["key", "change", "before", "after"];

/// How text output compares values of several lines.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Granularity {
    Values,
    Lines,
}

/// Returns the keys with a prefix whose values differ between two revisions.
pub(super) fn differences(kv: &Kv, prefix: &[u8], from: Revision, to: Revision) -> Differences {
    let at = |revision| {
        let mut range = Range::prefix(prefix);
        range.options.revision = Some(revision);
        Side::new(kv.pairs(range))
    };
    Differences { before: at(from), after: at(to), compares_leases: false }
}

pub(crate) fn diff(
    args: &DiffArgs,
    kv: &Kv,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let from = match args.since {
        Some(since) => {
            let revision = retained::revision_at(since, client)?;
            if revision < retained::oldest(kv, &Range::prefix(args.prefix.as_bytes()))? {
                let why = "the history of that time has been compacted: name a later time, or a \
                           revision from 'kv-cli history'";
                return Err(Failure::Usage(why.into()));
            }
            revision
        }
        None => Revision::new(args.from.unwrap_or_default()),
    };
    let to = match args.to {
        Some(to) => Revision::new(to),
        None => kv.revision()?,
    };
    if from > to {
        return Err(Failure::Usage(format!(
            "revision {from} is not before revision {to}: pass the earlier one to --from"
        )));
    }

    // Programs that read the output of `--from` expect one line for each value.
    let granularity = if args.lines || args.since.is_some() || io::stdout().is_terminal() {
        Granularity::Lines
    } else {
        Granularity::Values
    };

    // Text is streamed. The other formats need all differences first.
    let mut collected = Vec::new();
    for difference in differences(kv, args.prefix.as_bytes(), from, to) {
        interrupt::check()?;
        let difference = difference?;
        if format == Format::Text {
            written(print(out, &difference, granularity))?;
        } else {
            collected.push(difference);
        }
    }

    match format {
        Format::Text => Ok(()),
        Format::Table => {
            written(output::rows(out, format, HEADER, collected.iter().filter_map(row)))
        }
        Format::Json => {
            let changes = collected.into_iter().map(JsonDifference::from).collect();
            written(output::json(out, &JsonDiff { from: from.get(), to: to.get(), changes }))
        }
    }
}

pub(crate) fn print(
    out: &mut impl Write,
    difference: &Difference,
    granularity: Granularity,
) -> io::Result<()> {
    if granularity == Granularity::Lines
        && let Ok(before) = str::from_utf8(value_or_empty(difference.before.as_ref()))
        && let Ok(after) = str::from_utf8(value_or_empty(difference.after.as_ref()))
        && (has_several_lines(before) || has_several_lines(after))
    {
        let sign = match difference {
            Difference { before: None, .. } => '+',
            Difference { after: None, .. } => '-',
            _ => '~',
        };
        writeln!(out, "{sign} {}", escape::cell(difference.key()))?;
        return print_lines(out, before, after);
    }

    for (sign, pair) in [(b"- ", &difference.before), (b"+ ", &difference.after)] {
        if let Some(pair) = pair {
            out.write_all(sign)?;
            print_pair(out, pair)?;
        }
    }
    Ok(())
}

fn value_or_empty(pair: Option<&KeyValue>) -> &[u8] {
    pair.map_or(&[], |pair| &pair.value)
}

fn has_several_lines(text: &str) -> bool {
    text.lines().nth(1).is_some()
}

/// Prints the changed lines with their context, much like `diff -u`.
fn print_lines(out: &mut impl Write, before: &str, after: &str) -> io::Result<()> {
    let diff = TextDiff::configure().timeout(LINES_TIMEOUT).diff_lines(before, after);

    for group in diff.grouped_ops(CONTEXT_LINES) {
        let first = group.first().map_or(0, |operation| operation.new_range().start);
        writeln!(out, "@@ line {}", first + 1)?;

        for change in group.iter().flat_map(|operation| diff.iter_changes(operation)) {
            let sign = match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            };
            let line = change.value().strip_suffix('\n').unwrap_or(change.value());
            writeln!(out, "{sign} {}", escape::visible(line.as_bytes()))?;

            // A missing final newline is mentioned only if the two values differ in that.
            if sign != ' '
                && change.missing_newline()
                && before.ends_with('\n') != after.ends_with('\n')
            {
                writeln!(out, "\\ no newline at the end")?;
            }
        }
    }
    Ok(())
}

pub(crate) fn row(Difference { before, after }: &Difference) -> Option<[String; 4]> {
    let key = &before.as_ref().or(after.as_ref())?.key;
    let change = match (before, after) {
        (None, _) => "created",
        (_, None) => "deleted",
        _ => "changed",
    };

    let before = escape::cell(value_or_empty(before.as_ref()));
    let after = escape::cell(value_or_empty(after.as_ref()));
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

impl From<Difference> for JsonDifference {
    fn from(Difference { before, after }: Difference) -> Self {
        Self {
            before: before.as_ref().map(JsonPair::new),
            after: after.as_ref().map(JsonPair::new),
        }
    }
}

/// Merges the sorted pairs at two revisions, and yields the keys that differ.
pub(super) struct Differences {
    before: Side,
    after: Side,
    /// Whether a key also differs if only its lease does.
    pub(super) compares_leases: bool,
}

/// The pairs at one revision, with one pair of lookahead.
struct Side {
    pairs: Pairs,
    next: Option<KeyValue>,
    has_begun: bool,
}

impl Side {
    fn new(pairs: Pairs) -> Self {
        Self { pairs, next: None, has_begun: false }
    }

    /// Returns the lookahead, and reads the pair after it.
    fn take(&mut self) -> Result<Option<KeyValue>, kv_client::Error> {
        let next = self.pairs.next().transpose()?;
        Ok(std::mem::replace(&mut self.next, next))
    }

    /// Fills the lookahead on the first call.
    fn begin(&mut self) -> Result<(), kv_client::Error> {
        if !self.has_begun {
            self.has_begun = true;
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
            let order = match (&self.before.next, &self.after.next) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(before), Some(after)) => before.key.cmp(&after.key),
            };

            // Advances the side with the smaller key, or both sides if they have the same key.
            let before = if order.is_le() { self.before.take()? } else { None };
            let after = if order.is_ge() { self.after.take()? } else { None };

            match (&before, &after) {
                (Some(before), Some(after)) if self.is_unchanged(before, after) => {}
                _ => return Ok(Some(Difference { before, after })),
            }
        }
    }

    fn is_unchanged(&self, before: &KeyValue, after: &KeyValue) -> bool {
        before.value == after.value && (!self.compares_leases || before.lease == after.lease)
    }
}

impl Iterator for Differences {
    type Item = Result<Difference, kv_client::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.find().transpose()
    }
}
