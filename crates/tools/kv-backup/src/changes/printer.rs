//! [`Printer`]: formats changes, and holds the lines back until they are proven.
//!
//! In text, a key or value with control characters or invalid UTF-8 is quoted and escaped.
//!
//! A line of JSON has `series`, `revision`, `time`, `event` and `key`. A put also has
//! `create_revision`, `version`, and the value's `size` in bytes. An unknown time is `null`.
//! Invalid UTF-8 is in base64, and `key_encoding` or `encoding` says so.

use std::io::{self, Seek, Write};
use std::path::Path;

use clap::ValueEnum;
use kv_client::kv_proto::{Event, EventKind, ExitCode};
use serde::Serialize;
use tempfile::SpooledTempFile;

use super::ChangesArgs;
use super::period::WriteTime;
use crate::archive::format::SeriesId;
use crate::export::{JsonPair, is_control, json_line};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::time::{Zone, rfc_3339};

/// Further lines wait in a file. After an outage, the next digest can be gigabytes away.
const MAX_MEMORY_BYTES: usize = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Revision, time, 'put' or 'delete', and key, separated by tabs
    Text,
    /// One JSON object per line
    Json,
}

#[derive(Debug, Serialize)]
struct JsonChange {
    series: String,
    revision: u64,
    time: Option<String>,
    event: &'static str,
    #[serde(flatten)]
    pair: JsonPair,
    #[serde(flatten)]
    put: Option<JsonPut>,
}

#[derive(Debug, Serialize)]
struct JsonPut {
    create_revision: u64,
    version: u64,
    size: usize,
}

pub(super) struct Printer<'a> {
    format: Format,
    shows_values: bool,
    zone: &'a Zone,
    work_dir: &'a Path,
    held: Option<SpooledTempFile>,
    out: &'a mut dyn Write,
    is_closed: bool,
}

impl<'a> Printer<'a> {
    pub(super) fn new(
        args: &ChangesArgs,
        zone: &'a Zone,
        work_dir: &'a Path,
        out: &'a mut dyn Write,
    ) -> Self {
        let format = if args.json { Format::Json } else { args.output };
        let shows_values = args.values;
        Self { format, shows_values, zone, work_dir, held: None, out, is_closed: false }
    }

    /// Returns true if a reader such as `head` has closed the output.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn hold(
        &mut self,
        series: SeriesId,
        time: WriteTime,
        event: &Event,
    ) -> Result<(), Failure> {
        let result = self.line(series, time, event).and_then(|line| {
            let create = || SpooledTempFile::new_in(MAX_MEMORY_BYTES, self.work_dir);
            self.held.get_or_insert_with(create).write_all((line + "\n").as_bytes())
        });

        result.map_err(|why| {
            let dir = self.work_dir.display();
            Failure::unavailable(format!("cannot write to {dir}: {why}; see --work-dir"))
        })
    }

    /// Prints the lines that were held back. A closed output is an error too, to end the replay.
    pub(super) fn release(&mut self, progress: &mut Progress) -> Result<(), Failure> {
        let Some(mut held) = self.held.take() else { return Ok(()) };
        let result =
            held.rewind().and_then(|()| progress.suspend(|| io::copy(&mut held, self.out)));

        result.map(drop).map_err(|why| {
            self.is_closed = why.kind() == io::ErrorKind::BrokenPipe;
            Failure::new(ExitCode::Unknown, format!("cannot write to standard output: {why}"))
        })
    }

    pub(super) fn discard(&mut self) {
        self.held = None;
    }

    fn line(&self, series: SeriesId, time: WriteTime, event: &Event) -> io::Result<String> {
        let Event { kind, kv, .. } = event;
        let is_put = *kind == EventKind::Put;
        let name = if is_put { "put" } else { "delete" };
        let value = (is_put && self.shows_values).then_some(&*kv.value);

        if self.format == Format::Text {
            let time = time.exact().map_or_else(|| "unknown".into(), |it| self.zone.text(it));
            let mut fields = vec![kv.mod_revision.to_string(), time, name.into(), field(&kv.key)];
            fields.extend(value.map(field));
            return Ok(fields.join("\t"));
        }

        let put = is_put.then(|| JsonPut {
            create_revision: kv.create_revision.get(),
            version: kv.version,
            size: kv.value.len(),
        });
        json_line(&JsonChange {
            series: series.to_string(),
            revision: kv.mod_revision.get(),
            time: time.exact().map(rfc_3339),
            event: name,
            pair: JsonPair::new(&kv.key, value),
            put,
        })
    }
}

/// Returns plain text unchanged. Anything that could forge a line or control a terminal is quoted.
fn field(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.starts_with('"') && !text.contains(is_control) => text.to_owned(),
        _ => format!("\"{}\"", bytes.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_can_neither_forge_a_line_nor_control_the_terminal() {
        assert_eq!(field("café/a b".as_bytes()), "café/a b");
        assert_eq!(field(b"a\n7\tb\x1b[2J"), r#""a\n7\tb\x1b[2J""#);
        assert_eq!(field(b"\xff"), r#""\xff""#);
        assert_eq!(field(b"\"a"), r#""\"a""#);
    }
}
