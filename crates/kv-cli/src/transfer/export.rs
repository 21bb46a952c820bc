//! `export` and `import`: keys and values as lines of JSON.
//!
//! An export has one revision, however long it takes. An import stores the lines in their order,
//! many in one transaction. Both say how to continue them after an interruption.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStrExt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kv_client::kv_proto::{Operation, Put, Range, Revision, Transaction};
use kv_client::{Client, Error, Kv};
use serde::{Deserialize, Serialize};

use crate::args::commands::{ExportArgs, ImportArgs};
use crate::escape;
use crate::failure::Failure;
use crate::input::Input;
use crate::input::lines::{BYTE_ORDER_MARK, Lines};
use crate::interrupt;
use crate::output::pairs::json_text;
use crate::output::progress::Progress;
use crate::output::{self, Format, written};
use crate::transfer::migrate;

/// The most puts in one transaction.
const MAX_BATCH: usize = 100;

/// The most bytes of keys and values in one transaction, unless a single pair is larger.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// A line of an export. Lines may have more fields, which an import ignores.
#[derive(Debug, Deserialize, Serialize)]
struct Record {
    key: String,
    value: String,
    /// Encoding of the value, if it is not plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encoding: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_encoding: Option<String>,
}

/// Runs `export`.
pub(crate) fn export(args: &ExportArgs, kv: &Kv, out: &mut impl Write) -> Result<(), Failure> {
    let revision = args.revision.map_or_else(|| kv.revision(), |it| Ok(Revision::new(it)))?;
    let prefix = args.prefix.as_bytes();
    let mut range = Range::prefix(prefix);
    range.options.revision = Some(revision);
    let mut count = range.clone();
    count.options.count_only = true;
    let total = kv.range(&count)?.reply.count;
    if let Some(after) = &args.after {
        // The smallest key after this one.
        range.key = [after.as_bytes(), b"\0"].concat();
    }
    let is_shown = io::stderr().is_terminal() && !io::stdout().is_terminal();
    let mut progress = Progress::new(is_shown);
    let (mut done, mut bytes) = (0, 0);
    let mut last: Option<Vec<u8>> = None;
    let to_continue = |last: &Option<Vec<u8>>| {
        let after = last
            .as_ref()
            .map_or_else(String::new, |key| format!(" --after {}", escape::for_shell(key)));
        format!("to resume, add: --revision {revision}{after}")
    };
    for pair in kv.pairs(range) {
        let pair = match pair {
            Ok(_) if interrupt::is_pending() => {
                return Err(Failure::Partial(Box::new(Failure::Interrupted), to_continue(&last)));
            }
            Ok(pair) => pair,
            Err(error) => return Err(Failure::Partial(Box::new(error.into()), to_continue(&last))),
        };
        let (key, key_encoding) = json_text(&pair.key);
        let (value, encoding) = json_text(&pair.value);
        let [encoding, key_encoding] = [encoding, key_encoding].map(|it| it.map(str::to_owned));
        written(output::json(out, &Record { key, value, encoding, key_encoding }))?;
        done += 1;
        bytes += (pair.key.len() + pair.value.len()) as u64;
        progress.show(bytes, done, total);
        last = Some(pair.key.to_vec());
    }
    Ok(())
}

/// Runs `import`.
pub(crate) fn import(
    args: &ImportArgs,
    client: &mut Client,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(file) = &args.file else {
        return migrate::run(&args.takeover, client, format, out);
    };
    let (source, total): (Box<dyn Read>, u64) = if file.as_os_str() == "-" {
        input.expect_free("the file", "kv-cli import - < FILE")?;
        (Box::new(io::stdin()), 0)
    } else {
        let path = file.display();
        let file = File::open(file)
            .map_err(|error| Failure::Usage(format!("cannot read {path}: {error}")))?;
        let total = file.metadata().map_or(0, |metadata| metadata.len());
        (Box::new(file), total)
    };
    let mut progress = Progress::new(total > 0 && io::stderr().is_terminal());
    let mut import = Import { client, batch: Vec::new(), batch_bytes: 0, keys: HashSet::new() };
    let (mut number, mut read_bytes) = (0, 0);
    // The number of lines that are certainly stored.
    let mut stored = args.skip;
    let partial = |failure: Failure, stored: u64| {
        Failure::Partial(Box::new(failure), format!("to resume, add: --skip {stored}"))
    };
    for line in Lines::new(BufReader::new(source)) {
        if interrupt::is_pending() {
            return Err(partial(Failure::Interrupted, stored));
        }
        let line = line.map_err(|failure| partial(failure, stored))?;
        number += 1;
        read_bytes += line.len() as u64;
        let text = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line).trim_ascii();
        if number <= args.skip || text.is_empty() {
            continue;
        }
        let pair = parse(text).map_err(|why| {
            partial(Failure::Usage(format!("line {number} is not a valid record: {why}")), stored)
        })?;
        if !import.fits(&pair) {
            import.store().map_err(|error| partial(Failure::Write(error), stored))?;
            stored = number - 1;
            progress.show(read_bytes, read_bytes, total);
        }
        import.add(pair);
    }
    import.store().map_err(|error| partial(Failure::Write(error), stored))?;
    drop(progress);
    let lines = number.saturating_sub(args.skip);
    written(match format {
        Format::Json => output::json(out, &Imported { lines }),
        Format::Text | Format::Table => writeln!(out, "{lines}"),
    })
}

#[derive(Serialize)]
struct Imported {
    lines: u64,
}

type Pair = (Vec<u8>, Vec<u8>);

fn parse(line: &[u8]) -> Result<Pair, String> {
    let record: Record = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    let bytes = |text: String, encoding: Option<String>| match encoding.as_deref() {
        None => Ok(text.into_bytes()),
        Some("base64") => STANDARD.decode(text).map_err(|error| error.to_string()),
        Some(other) => Err(format!("unknown encoding {other:?}: only base64 is supported")),
    };
    Ok((bytes(record.key, record.key_encoding)?, bytes(record.value, record.encoding)?))
}

/// Pairs that are stored with the next transaction.
struct Import<'a> {
    client: &'a mut Client,
    batch: Vec<Pair>,
    batch_bytes: usize,
    /// A transaction can put a key only once.
    keys: HashSet<Vec<u8>>,
}

impl Import<'_> {
    fn fits(&self, (key, value): &Pair) -> bool {
        self.batch.is_empty()
            || self.batch.len() < MAX_BATCH
                && self.batch_bytes + key.len() + value.len() <= MAX_BATCH_BYTES
                && !self.keys.contains(key)
    }

    fn add(&mut self, pair: Pair) {
        self.batch_bytes += pair.0.len() + pair.1.len();
        self.keys.insert(pair.0.clone());
        self.batch.push(pair);
    }

    fn store(&mut self) -> Result<(), Error> {
        let puts: Vec<Operation<'_>> =
            self.batch.iter().map(|(key, value)| Put::new(key, value).into()).collect();
        match &*self.batch {
            [] => {}
            [(key, value)] => drop(self.client.put(key, value)?),
            _ => drop(self.client.transaction(&Transaction::new([], puts))?),
        }
        self.batch.clear();
        self.keys.clear();
        self.batch_bytes = 0;
        Ok(())
    }
}
