//! `import FILE`: stores the keys and values of a file.
//!
//! 1. [`source`] decodes the file and detects its format.
//! 2. [`records`] reads what `export`, `get`, Consul and etcdctl write, one per line or inside
//!    [`json`]. Other JSON and [`yaml`] become a [`tree`], and [`mod@env`] reads `.env` files.
//! 3. Each of them yields one [`entry`] per key, which [`store`] writes.
//!
//! Where a file has two plausible meanings, the import fails and names the flag that chooses one.
//! Everything is checked before the first write, except for lines from a pipe, which are streamed.
//! The writes are not one transaction: after an interruption, the command prints how to resume.
//! It always prints how to undo them.

mod entry;
mod env;
mod json;
mod records;
mod source;
mod store;
mod text;
mod tree;
mod yaml;

use std::io::{self, IsTerminal, Write};

use kv_client::{Client, Kv};
use serde::Serialize;

use self::source::Source;
use self::store::Store;
use super::export::Record;
use super::migrate;
use crate::args::import::ImportArgs;
use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::Failure;
use crate::input::Input;
use crate::keys::receipt::Receipt;
use crate::output::progress::Progress;
use crate::output::{self, Format, written};

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Imported {
    Lines(u64),
    Keys(u64),
}

pub(crate) fn run(
    args: &ImportArgs,
    (kv, client): (&Kv, &mut Client),
    (format, invocation): (Format, &Invocation),
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(path) = &args.file else {
        return migrate::run(&args.takeover, client, format, input, out);
    };
    let source = Source::open(path, args, input, client)?;
    if args.dry_run {
        return preview(source, args, format, out);
    }
    let mut receipt = Receipt::default();
    let imported = write(source, args, Store::new(client, &mut receipt)).inspect_err(|_| {
        receipt.print("the part that is known to be stored", kv, invocation);
    })?;
    let (Imported::Lines(count) | Imported::Keys(count)) = imported;
    written(match format {
        Format::Json => output::json(out, &imported),
        Format::Text | Format::Table => writeln!(out, "{count}"),
    })?;
    written(out.flush())?;
    receipt.print("this import", kv, invocation);
    Ok(())
}

fn write(source: Source, args: &ImportArgs, mut store: Store<'_>) -> Result<Imported, Failure> {
    let (total, is_document) = (source.size_bytes(), source.is_document());
    let mut progress = Progress::new(total > 0 && io::stderr().is_terminal());
    // The number of lines that are certainly stored.
    let mut stored = args.skip;
    let mut keys = 0;
    let read = source.for_each(args, |entry, read_bytes| {
        let line = entry.line;
        keys += 1;
        if store.add(entry)? {
            stored = line - 1;
            progress.show(read_bytes, read_bytes, total);
        }
        Ok(())
    });
    let read = read.and_then(|summary| store.flush().map(|()| summary));
    drop(progress);
    store.report_leases();
    let summary = read.map_err(|failure| {
        let rest = if is_document {
            "the import is incomplete: run the same command again".into()
        } else {
            format!("to resume, add: --skip {stored}")
        };
        Failure::Partial(Box::new(failure), rest)
    })?;
    summary.warn();
    Ok(if is_document {
        Imported::Keys(keys - store.expired as u64)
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
    let (mut rows, mut keys, mut leased) = (Vec::new(), 0_u64, 0_u64);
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
