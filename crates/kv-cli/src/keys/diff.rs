//! `diff`: the difference between the store at two revisions.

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
use crate::output::pairs::{JsonPair, Shown};
use crate::output::{self, Format, written};

/// The number of unchanged lines around a change.
const CONTEXT_LINES: usize = 3;

/// After this time, the lines of a value are compared coarsely.
const LINES_TIMEOUT: Duration = Duration::from_secs(1);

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
    (kv, client): (&Kv, &mut Client),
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
    // Programs that read the output of `--from` expect one line for each value.
    let by_lines = args.lines || args.since.is_some() || io::stdout().is_terminal();
    let to = args.to.map_or_else(|| kv.revision(), |to| Ok(Revision::new(to)))?;
    if from > to {
        return Err(Failure::Usage(format!(
            "revision {from} is not before revision {to}: pass the earlier one to --from"
        )));
    }
    let mut collected = Vec::new();
    for difference in differences(kv, args.prefix.as_bytes(), from, to) {
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        let difference = difference?;
        if format == Format::Text {
            written(print(out, &difference, by_lines))?;
        } else {
            collected.push(difference);
        }
    }
    match format {
        Format::Text => return Ok(()),
        Format::Table => {
            let header = ["key", "change", "before", "after"];
            return written(output::rows(out, format, header, collected.iter().filter_map(row)));
        }
        Format::Json => {}
    }
    let pair = |pair: Option<KeyValue>| pair.map(|pair| JsonPair::new(&pair, true));
    let changes = collected
        .into_iter()
        .map(|Difference { before, after }| JsonDifference {
            before: pair(before),
            after: pair(after),
        })
        .collect();
    written(output::json(out, &JsonDiff { from: from.get(), to: to.get(), changes }))
}

fn print(out: &mut impl Write, difference: &Difference, by_lines: bool) -> io::Result<()> {
    let texts = [&difference.before, &difference.after]
        .map(|pair| str::from_utf8(pair.as_ref().map_or(&[], |it| &it.value)));
    if let [Ok(before), Ok(after)] = texts
        && by_lines
        && texts.iter().flatten().any(|text| text.lines().nth(1).is_some())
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
            Shown::Pair.print(out, pair, false)?;
        }
    }
    Ok(())
}

fn print_lines(out: &mut impl Write, before: &str, after: &str) -> io::Result<()> {
    let diff = TextDiff::configure().timeout(LINES_TIMEOUT).diff_lines(before, after);
    for group in diff.grouped_ops(CONTEXT_LINES) {
        let first = group.first().map_or(0, |it| it.new_range().start);
        writeln!(out, "@@ line {}", first + 1)?;
        for change in group.iter().flat_map(|it| diff.iter_changes(it)) {
            let sign = match change.tag() {
                ChangeTag::Equal => ' ',
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
            };
            let line = change.value().strip_suffix('\n').unwrap_or(change.value());
            writeln!(out, "{sign} {}", escape::visible(line.as_bytes()))?;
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
pub(super) struct Differences {
    before: Side,
    after: Side,
    /// A key also differs if only its lease does.
    pub(super) compares_leases: bool,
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
            let lease =
                |pair: &Option<KeyValue>| pair.as_ref()?.lease.filter(|_| self.compares_leases);
            if value(&before) != value(&after) || lease(&before) != lease(&after) {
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
