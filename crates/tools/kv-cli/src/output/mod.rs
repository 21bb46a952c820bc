//! Prints results: text for shells, JSON for programs.

pub(crate) mod events;
pub(crate) mod pairs;
pub(crate) mod progress;

use std::io::{self, Write};

use clap::ValueEnum;
use comfy_table::Table;
use comfy_table::presets::{self, UTF8_BORDERS_ONLY};
use kv_client::kv_proto::Revision;
use rustix::termios::tcgetwinsize;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
pub(crate) use units::size_text as size;

use crate::escape;
use crate::failure::Failure;

/// Output format of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    // For people and shells. (No doc comment: it would make the help three times as long.)
    Text,
    // One JSON object for each command.
    Json,
    // As text, and lists as a table.
    Table,
}

/// Turns a failed write to standard output into the failure of the command.
pub(crate) fn written(result: io::Result<()>) -> Result<(), Failure> {
    result.map_err(Failure::Output)
}

/// Prints a result that has no table: as `object` if the format is JSON, and otherwise as `text`.
pub(crate) fn result(
    out: &mut impl Write,
    format: Format,
    text: &str,
    object: &impl Serialize,
) -> Result<(), Failure> {
    written(match format {
        Format::Json => json(out, object),
        Format::Text | Format::Table => writeln!(out, "{text}"),
    })
}

/// Prints the bytes unchanged, and a newline.
pub(crate) fn line(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    out.write_all(bytes)?;
    out.write_all(b"\n")
}

/// Prints a JSON object on one line.
pub(crate) fn json(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    json_part(out, value)?;
    out.write_all(b"\n")
}

/// Prints JSON without ending the line.
pub(crate) fn json_part(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    let mut serializer = Serializer::with_formatter(out, WithoutControls);
    Ok(value.serialize(&mut serializer)?)
}

/// A JSON formatter that also escapes the control characters that JSON permits, because terminals
/// interpret those too.
struct WithoutControls;

impl Formatter for WithoutControls {
    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        out: &mut W,
        mut text: &str,
    ) -> io::Result<()> {
        while let Some((at, control)) = text.char_indices().find(|(_, it)| escape::is_control(*it))
        {
            write!(out, "{}\\u{:04x}", &text[..at], u32::from(control))?;
            text = &text[at + control.len_utf8()..];
        }
        out.write_all(text.as_bytes())
    }
}

/// Prints the number of keys in a list without the list.
pub(crate) fn count(out: &mut impl Write, revision: Revision, count: u64) -> io::Result<()> {
    #[derive(Serialize)]
    struct Count {
        revision: u64,
        count: u64,
    }

    json(out, &Count { revision: revision.get(), count })
}

/// Returns the width of the terminal, or `None` if standard output is not a terminal.
pub(crate) fn terminal_columns() -> Option<usize> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    Some(usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

/// Returns a table without rows.
pub(crate) fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_BORDERS_ONLY);
    table.set_header(header);
    table
}

/// Prints rows as a table if that is the format, and otherwise as lines with tabs.
pub(crate) fn rows<const N: usize>(
    out: &mut impl Write,
    format: Format,
    header: [&str; N],
    mut rows: impl Iterator<Item = [String; N]>,
) -> io::Result<()> {
    if format != Format::Table {
        return rows.try_for_each(|row| line(out, row.join("\t").as_bytes()));
    }

    let mut table = table(header);
    table.add_rows(rows);
    fit(&mut table, terminal_columns());
    line(out, table.to_string().as_bytes())
}

/// Leaves out the borders and the padding of a table that is too wide for the terminal.
pub(crate) fn fit(table: &mut Table, terminal_columns: Option<usize>) {
    let columns = table.lines().map(|line| line.chars().count()).max();
    if terminal_columns.is_some() && terminal_columns < columns {
        table.load_style(presets::NOTHING);
        for column in table.column_iter_mut() {
            column.set_padding((0, 1));
        }
        if let Some(last) = table.column_iter_mut().last() {
            last.set_padding((0, 0));
        }
    }
}

/// Prints advice to standard error, where it does not disturb programs that read the result.
pub(crate) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "kv-cli: {}", escape::visible(text.as_bytes()));
}

/// Prints a warning to standard error. A failure to do so does not stop the command.
pub(crate) fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "kv-cli: warning: {}", escape::visible(text.as_bytes()));
}
