//! `get` and `list`: print keys and values.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::Range;
use kv_client::{Answer, Client};

use crate::args::commands::{GetArgs, ListArgs};
use crate::args::selection::View;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::pairs::{PairPrinter, Shown};
use crate::output::{self, Format, written};

pub(crate) fn get(
    args: &GetArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if args.raw && format != Format::Text {
        return Err(Failure::Usage("--raw prints only the value: remove --output".into()));
    }

    let shown = shown(args, format);
    let GetArgs { selection, view, .. } = args;
    let range = selection.range(args.key.as_bytes())?;

    match read(client, range, *view, format, shown, out)? {
        0 if !view.count_only => Err(Failure::NotFound),
        _ => Ok(()),
    }
}

/// Returns the parts of the pairs that `get` prints.
pub(crate) fn shown(args: &GetArgs, format: Format) -> Shown {
    let GetArgs { selection, view, raw, .. } = args;
    match format {
        Format::Text if *raw => Shown::Raw,
        _ if view.keys_only => Shown::Key,
        Format::Text if view.print_value_only => Shown::Value,
        Format::Text if !view.values && !selection.is_range() => Shown::Value,
        _ => Shown::Pair,
    }
}

pub(crate) fn list(
    args: &ListArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let ListArgs { key, selection, view } = args;
    let range = if selection.is_range() {
        selection.range(key.as_bytes())?
    } else {
        Range::prefix(key.as_bytes())
    };

    // Scripts rely on JSON output having the values even without --values.
    let has_values = view.values || (format != Format::Text && !view.keys_only);
    let shown = match (view.print_value_only, format) {
        (true, Format::Text) => Shown::Value,
        _ if has_values => Shown::Pair,
        _ => Shown::Key,
    };

    read(client, range, *view, format, shown, out).map(|_| ())
}

/// Prints the pairs of a range and returns their number. It reads page by page, so that a long list
/// needs little memory.
fn read(
    client: &mut Client,
    mut range: Range,
    view: View,
    format: Format,
    shown: Shown,
    out: &mut impl Write,
) -> Result<u64, Failure> {
    view.apply(&mut range);
    range.options.keys_only = shown == Shown::Key;

    if view.count_only {
        let Answer { header, reply } = client.range(&range)?;
        written(match format {
            Format::Json => output::count(out, header.revision, reply.count),
            _ => writeln!(out, "{}", reply.count),
        })?;
        return Ok(reply.count);
    }

    let limit = view.limit.unwrap_or(u64::MAX);
    let mut printer = PairPrinter::new(format, shown);
    let mut total = 0;
    // The limit of the request applies to each page, so the total is limited here.
    for page in client.pages(range) {
        interrupt::check()?;
        let Answer { header, reply } = page?;
        let left = usize::try_from(limit - total).unwrap_or(usize::MAX);
        let pairs = &reply.kvs[..reply.kvs.len().min(left)];
        written(printer.add(out, header.revision, reply.count, pairs))?;
        total += pairs.len() as u64;
        if total == limit {
            break;
        }
    }

    written(printer.end(out))?;
    Ok(total)
}
