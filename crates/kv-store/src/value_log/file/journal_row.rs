//! A row of the journal (`tables::journal`), as the file has it: a checksum of the row's number and
//! of the changes, and the changes.

const CHECKSUM_BYTES: usize = 4;

/// Encodes the row with this number.
pub(crate) fn encode(number: u64, changes: &[u8]) -> Vec<u8> {
    [&checksum(number, changes).to_le_bytes(), changes].concat()
}

/// Returns the changes, or `None` if this is not the row with this number.
pub(crate) fn decode(number: u64, row: &[u8]) -> Option<&[u8]> {
    let (stored, changes) = row.split_first_chunk::<CHECKSUM_BYTES>()?;
    (u32::from_le_bytes(*stored) == checksum(number, changes)).then_some(changes)
}

/// The error text for a damaged row.
pub(crate) fn bad_row(number: u64) -> String {
    format!("row {number} of the lease journal cannot be read")
}

fn checksum(number: u64, changes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), changes)
}
