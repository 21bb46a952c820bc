//! Reads the lines of a script or an import.

use std::io::{BufRead, ErrorKind};

use kv_client::kv_proto::limits::MAX_FRAME_BYTES;
use text_file::Lines;

use crate::failure::Failure;

/// A longer line cannot be a valid request, even if every byte of it were escaped.
pub(crate) const MAX_LINE_BYTES: u64 = 4 * MAX_FRAME_BYTES as u64;

/// Returns the lines of `input` with their newlines. They need not be UTF-8, because a value may
/// contain any bytes.
pub(crate) fn read_lines(input: impl BufRead) -> impl Iterator<Item = Result<Vec<u8>, Failure>> {
    Lines::new(input, MAX_LINE_BYTES).map(|line| {
        line.map_err(|error| match error.kind() {
            ErrorKind::InvalidData => Failure::Usage(error.to_string()),
            _ => Failure::Input(error),
        })
    })
}
