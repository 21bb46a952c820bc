//! `import FILE`: stores the keys and values of a file.
//!
//! 1. [`source`] decodes the file, and [`detect`] tells its format.
//! 2. [`records`] reads what `export`, `get`, Consul and etcdctl write, one per line or inside
//!    [`json`]. Other JSON, [`yaml`] and [`toml`] become a [`tree`]. [`mod@env`] and
//!    [`properties`] read flat lists of names.
//! 3. Each of them yields one [`entry`] per key, which the [`writer`] stores, unless the cluster
//!    has [`leftovers`] of an earlier version of the file.
//!
//! Where a file has two plausible meanings, the import fails and names the flag that chooses one.
//! Everything is checked before the first write, except for lines from a pipe, which are streamed.
//! The writes are not one transaction: after an interruption, the command prints how to resume.
//! It always prints how to undo them.
//!
//! The JSON output is `{"keys":3}`, or `{"lines":3}` for one record per line. A dry run prints the
//! lines that `export` would write. It contacts the cluster only for a value above the default size
//! limit.

mod content;
mod detect;
mod entry;
mod env;
mod json;
mod leftovers;
mod lists;
mod properties;
mod records;
mod source;
mod text;
mod toml;
mod tree;
mod unused;
mod writer;
mod yaml;

use std::io::{self, Write};

use kv_client::{Client, Kv};
use serde::Serialize;

pub(super) use self::content::Content;
pub(super) use self::env::is_wrapped_base64;
pub(super) use self::json::listing_field;
pub(super) use self::leftovers::expect_no_leftovers;
use self::source::Source;
pub(super) use self::text::{MAX_DOCUMENT_BYTES, check_unquoted};
pub(super) use self::tree::is_placeholder;
use self::writer::Writer;
use super::export::Record;
use super::from_etcd;
use crate::args::import::ImportArgs;
use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::Failure;
use crate::input::Input;
use crate::keys::receipt::Receipt;
use crate::output::progress::ProgressBar;
use crate::output::{self, Format, written};

/// What an import counts: the lines of a file with one record per line, or the keys of a document.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Imported {
    Lines(u64),
    Keys(u64),
}

pub(crate) fn run(
    args: &ImportArgs,
    kv: &Kv,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(path) = &args.file else {
        return from_etcd::run(&args.migration, client, format, input, out);
    };

    let source = Source::open(path, args, input, client)?;
    if args.dry_run {
        return preview(source, args, format, out);
    }
    if let Source::Document { entries, summary } = &source
        && summary.format.is_some()
    {
        expect_no_leftovers(entries.iter().map(|entry| &*entry.key), &summary.shape, args, kv)?;
    }

    let mut receipt = Receipt::default();
    let imported = write(source, args, Writer::new(client, &mut receipt)).inspect_err(|_| {
        receipt.print("the part that is known to be stored", kv, invocation);
    })?;

    let (Imported::Lines(count) | Imported::Keys(count)) = imported;
    output::result(out, format, &count.to_string(), &imported)?;
    written(out.flush())?;
    receipt.print("this import", kv, invocation);
    Ok(())
}

/// Stores all entries. A failure says how to resume.
fn write(source: Source, args: &ImportArgs, mut writer: Writer<'_>) -> Result<Imported, Failure> {
    let total = source.size_bytes();
    let is_document = source.is_document();
    // The size of a pipe is unknown.
    let mut progress = if total > 0 { ProgressBar::on_terminal() } else { ProgressBar::hidden() };

    // The number of lines that are certainly stored.
    let mut stored = args.skip;
    let mut keys = 0;
    let read = source.for_each(args, |entry, read_bytes| {
        let line = entry.line;
        keys += 1;
        let has_flushed = writer.add(entry)?;
        if has_flushed {
            stored = line - 1;
            progress.show(read_bytes, read_bytes, total);
        }
        Ok(())
    });
    let read = read.and_then(|summary| writer.flush().map(|()| summary));
    // Erases the bar before the warnings are printed.
    drop(progress);

    writer.report_leases();
    let summary = read.map_err(|failure| {
        let rest: String = if is_document {
            "the import is incomplete: run the same command again".into()
        } else {
            format!("to resume, add: --skip {stored}")
        };
        failure.with_advice(rest)
    })?;

    summary.warn();
    Ok(if is_document {
        Imported::Keys(keys - writer.expired as u64)
    } else {
        Imported::Lines(summary.lines.saturating_sub(args.skip))
    })
}

/// Prints what an import would store. As JSON, that is an export.
fn preview(
    source: Source,
    args: &ImportArgs,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut keys = 0_u64;
    let mut leased = 0_u64;

    let summary = source.for_each(args, |entry, _| {
        keys += 1;
        leased += u64::from(entry.lease.is_some());

        let cells = || [escape::cell(&entry.key), escape::cell(&entry.value)];
        written(match format {
            Format::Text => writeln!(out, "{}", cells().join("\t")),
            Format::Json => output::json(
                out,
                &Record::new(&entry.key, &entry.value, entry.lease, entry.ttl_millis),
            ),
            Format::Table => {
                rows.push(cells());
                Ok(())
            }
        })
    })?;

    if !rows.is_empty() {
        written(output::rows(out, format, ["key", "value"], rows.into_iter()))?;
    }
    written(out.flush())?;

    summary.warn();
    if leased > 0 {
        output::warn(&format!(
            "keys with a lease expire with it, and are skipped if it cannot be restored: {leased}; \
             to store them without a lease, add --ignore-leases"
        ));
    }
    let noun = if keys == 1 { "key" } else { "keys" };
    let _ = writeln!(io::stderr(), "dry run: {keys} {noun} read, nothing stored");
    Ok(())
}
