//! `import FILE`: stores the lines of an export in their order, many per transaction.
//!
//! A regular file is checked completely before the first write. After an interruption, the command
//! prints how to resume.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Seek, Write};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kv_client::kv_proto::{
    Command, ExitCode, LeaseChange, LeaseCommand, LeaseId, Limits, Operation, Put, RpcError,
    Transaction,
};
use kv_client::{Client, Error};
use serde::Serialize;

use super::export::Record;
use super::kind::Kind;
use super::migrate;
use crate::args::commands::ImportArgs;
use crate::args::selection::lease_id;
use crate::failure::{Failure, is_lease_missing};
use crate::input::Input;
use crate::input::lines::{BYTE_ORDER_MARK, Lines};
use crate::output::progress::Progress;
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// The maximum number of puts in one transaction.
const MAX_BATCH: usize = 100;

/// The maximum size of the keys and values in one transaction, unless a single pair is larger.
const MAX_BATCH_BYTES: usize = 256 << 10;

#[derive(Serialize)]
struct Imported {
    lines: u64,
}

/// Runs `import`.
pub(crate) fn run(
    args: &ImportArgs,
    client: &mut Client,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(path) = &args.file else {
        return migrate::run(&args.takeover, client, format, input, out);
    };
    let (source, total) = open(path, args.skip, input)?;
    let mut progress = Progress::new(total > 0 && io::stderr().is_terminal());
    let mut store = Store { client, granted: HashSet::new(), leased: 0, expired: 0 };
    let (mut batch, mut has_warned) = (Batch::default(), false);
    // The number of lines that are certainly stored.
    let mut stored = args.skip;
    let read = for_each_line(source, args.skip, |line, read_bytes| {
        if !line.ignored.is_empty() && !std::mem::replace(&mut has_warned, true) {
            output::warn(&format!(
                "line {} has fields that are ignored ({}). Keys and values are stored as written; \
                 if they are base64, add \"key_encoding\":\"base64\" or \"encoding\":\"base64\"",
                line.number,
                line.ignored.join(", ")
            ));
        }
        if !batch.fits(&line) {
            store.store(&std::mem::take(&mut batch).lines)?;
            stored = line.number - 1;
            progress.show(read_bytes, read_bytes, total);
        }
        batch.add(line);
        Ok(())
    });
    let lines = read.and_then(|lines| store.store(&batch.lines).map(|()| lines));
    drop(progress);
    store.report_leases();
    let resume =
        |failure| Failure::Partial(Box::new(failure), format!("to resume, add: --skip {stored}"));
    let lines = lines.map_err(resume)?.saturating_sub(args.skip);
    written(match format {
        Format::Json => output::json(out, &Imported { lines }),
        Format::Text | Format::Table => writeln!(out, "{lines}"),
    })
}

/// Opens the input, and checks as much of it as can be read twice. Returns it with its size, or 0.
fn open(path: &Path, skip: u64, input: Input) -> Result<(Box<dyn BufRead>, u64), Failure> {
    if path.as_os_str() == "-" {
        input.expect_free("the file", "kv-cli import - < FILE")?;
        let mut source = BufReader::new(io::stdin());
        Kind::Export.expect(path, source.fill_buf().map_err(Failure::Input)?)?;
        return Ok((Box::new(source), 0));
    }
    let failed = |error| Failure::Usage(format!("cannot read {}: {error}", path.display()));
    let mut source = BufReader::new(File::open(path).map_err(failed)?);
    Kind::Export.expect(path, source.fill_buf().map_err(failed)?)?;
    let metadata = source.get_ref().metadata().map_err(failed)?;
    if metadata.is_file() {
        for_each_line(&mut source, skip, |_, _| Ok(())).map_err(|failure| {
            Failure::Partial(Box::new(failure), "nothing was imported".into())
        })?;
        source.rewind().map_err(failed)?;
    }
    Ok((Box::new(source), metadata.len()))
}

/// Calls `take` with each record after the first `skip` lines, and the bytes read so far. Returns
/// the number of all lines.
fn for_each_line(
    source: impl BufRead,
    skip: u64,
    mut take: impl FnMut(Line, u64) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let (mut number, mut read_bytes) = (0, 0);
    for line in Lines::new(source) {
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        let line = line?;
        number += 1;
        read_bytes += line.len() as u64;
        let text = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line).trim_ascii();
        if number > skip && !text.is_empty() {
            let invalid =
                |why| Failure::Usage(format!("line {number} is not a valid record: {why}"));
            take(Line::parse(number, text).map_err(invalid)?, read_bytes)?;
        }
    }
    Ok(number)
}

/// A decoded record.
struct Line {
    number: u64,
    key: Vec<u8>,
    value: Vec<u8>,
    lease: Option<LeaseId>,
    ttl_millis: Option<u64>,
    /// The names of the fields that have no effect.
    ignored: Vec<String>,
}

impl Line {
    fn parse(number: u64, text: &[u8]) -> Result<Self, String> {
        let record: Record = serde_json::from_slice(text).map_err(|error| {
            // The parser sees one line at a time, so its line number would be misleading.
            let error = error.to_string().replace(" at line 1 ", " at ");
            format!(r#"{error}; expected one object per line, like {{"key":"a","value":"1"}}"#)
        })?;
        let bytes = |text: String, encoding: Option<String>| match encoding.as_deref() {
            None => Ok(text.into_bytes()),
            Some("base64") => STANDARD.decode(text).map_err(|error| error.to_string()),
            Some(other) => Err(format!("unknown encoding {other:?}: only base64 is supported")),
        };
        let lease = record.lease.as_ref().and_then(|id| lease_id(id.as_str()?).ok());
        let mut ignored: Vec<String> = record.others.into_keys().collect();
        if record.lease.is_some() && lease.is_none() {
            ignored.push("lease".into());
        }
        let (key, value) =
            (bytes(record.key, record.key_encoding)?, bytes(record.value, record.encoding)?);
        let line = Self { number, key, value, lease, ttl_millis: record.lease_ttl_ms, ignored };
        line.check().map_err(|error| format!("key {}: {error}", escape::abridged(&line.key)))?;
        Ok(line)
    }

    fn check(&self) -> Result<(), RpcError> {
        Command::Put(self.put()).validate(&Limits::default().with_long_values())?;
        Ok(self.grant().map_or(Ok(()), |grant| grant.validate())?)
    }

    fn put(&self) -> Put<'_> {
        let mut put = Put::new(&self.key, &self.value);
        if let Some(id) = self.lease {
            put.lease = LeaseChange::Attach(id);
        }
        put
    }

    /// The lease keeps its id. So its owner can renew it in this cluster, a resumed import finds it
    /// again, and a lock that is imported where it is still held stays with its holder.
    fn grant(&self) -> Option<LeaseCommand> {
        Some(LeaseCommand::Grant { id: Some(self.lease?), ttl_millis: self.ttl_millis? })
    }
}

/// The lines for the next transaction.
#[derive(Default)]
struct Batch {
    lines: Vec<Line>,
    size_bytes: usize,
}

impl Batch {
    fn fits(&self, line: &Line) -> bool {
        self.lines.is_empty()
            || self.lines.len() < MAX_BATCH
                && self.size_bytes + line.key.len() + line.value.len() <= MAX_BATCH_BYTES
                // A transaction can put a key only once.
                && self.lines.iter().all(|other| other.key != line.key)
    }

    fn add(&mut self, line: Line) {
        self.size_bytes += line.key.len() + line.value.len();
        self.lines.push(line);
    }
}

/// Writes lines to the cluster.
struct Store<'a> {
    client: &'a mut Client,
    granted: HashSet<LeaseId>,
    /// The number of stored keys that have a lease.
    leased: usize,
    /// The number of keys that were skipped because their lease has expired.
    expired: usize,
}

impl Store<'_> {
    fn store(&mut self, lines: &[Line]) -> Result<(), Failure> {
        let Some(first) = lines.first() else { return Ok(()) };
        let mut result = self.write(lines);
        if lines.len() == 1 && result.as_ref().is_err_and(is_lease_missing) {
            if first.grant().is_none() {
                self.expired += 1;
                return Ok(());
            }
            // The import has outlasted the lease, which `write` now grants again.
            self.granted.retain(|id| Some(*id) != first.lease);
            result = self.write(lines);
        }
        match result {
            Ok(()) => {
                self.leased += lines.iter().filter(|line| line.lease.is_some()).count();
                Ok(())
            }
            Err(error) if !matches!(error.exit_code(), ExitCode::Usage | ExitCode::NotFound) => {
                Err(Failure::Write(error))
            }
            Err(error) if lines.len() == 1 => {
                let place =
                    format!("line {} has the key {}", first.number, escape::abridged(&first.key));
                Err(Failure::Partial(Box::new(Failure::Write(error)), place))
            }
            // The transaction was rejected and changed nothing. Halving it gets below the cluster's
            // `max-txn-ops`, or isolates the line that is at fault.
            Err(_) => lines.chunks(lines.len().div_ceil(2)).try_for_each(|half| self.store(half)),
        }
    }

    fn write(&mut self, lines: &[Line]) -> Result<(), Error> {
        for line in lines {
            if let (Some(id), Some(grant)) = (line.lease, line.grant())
                && !self.granted.contains(&id)
            {
                // This leaves an existing lease unchanged.
                self.client.change_leases(&grant)?;
                self.granted.insert(id);
            }
        }
        // A transaction's overhead could push the largest values over the request size limit.
        if let [line] = lines {
            return self.client.with_long_values(|client| client.put_with(line.put())).map(drop);
        }
        let puts: Vec<Operation<'_>> = lines.iter().map(|line| line.put().into()).collect();
        self.client.transaction(&Transaction::new([], puts)).map(drop)
    }

    fn report_leases(&self) {
        let Self { leased, expired, .. } = *self;
        if leased > 0 {
            output::warn(&format!(
                "keys with a lease expire unless it is renewed: {leased} imported"
            ));
        }
        if expired > 0 {
            output::warn(&format!("keys whose lease has expired were skipped: {expired}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    fn read(file: &[u8], buffer_bytes: usize) -> (Vec<[Vec<u8>; 2]>, bool) {
        let mut pairs = Vec::new();
        let read = for_each_line(BufReader::with_capacity(buffer_bytes, file), 0, |line, _| {
            pairs.push([line.key, line.value]);
            Ok(())
        });
        (pairs, read.is_ok())
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn any_export_is_read_and_damage_causes_no_panic(
            pairs in vec(("[aé\n\u{a0a}🙂\"]{1,5}", vec(any::<u8>(), 0..9)), 1..4),
            is_utf_16 in any::<bool>(),
            changes in vec(any::<(Index, u8)>(), 1..4),
            buffer_bytes in 1..50_usize,
        ) {
            let mut text = String::new();
            for (key, value) in &pairs {
                let record = serde_json::json!({
                    "key": key, "value": STANDARD.encode(value), "encoding": "base64",
                    "lease": "7f", "lease_ttl_ms": 9000,
                });
                text.extend([&record.to_string(), "\r\n"]);
            }
            let utf_16 = text.encode_utf16().flat_map(u16::to_le_bytes);
            let mut file = if is_utf_16 { utf_16.collect() } else { text.into_bytes() };
            let expected = pairs.into_iter().map(|(key, value)| [key.into_bytes(), value]);
            prop_assert_eq!(read(&file, buffer_bytes), (expected.collect(), true));
            for (at, byte) in changes {
                *at.get_mut(&mut file) = byte;
            }
            prop_assert_eq!(read(&file, buffer_bytes), read(&file, file.len()));
        }
    }
}
