//! Little-endian fields of fixed width at fixed offsets, for the headers.

/// Returns the 32-bit field at `at`; 0 if `bytes` is too short, which no checked block is.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    match bytes.get(at..).and_then(<[u8]>::first_chunk) {
        Some(field) => u32::from_le_bytes(*field),
        None => 0,
    }
}

/// Returns the 64-bit field at `at`; 0 if `bytes` is too short.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    match bytes.get(at..).and_then(<[u8]>::first_chunk) {
        Some(field) => u64::from_le_bytes(*field),
        None => 0,
    }
}

/// Writes a 32-bit field.
pub(crate) fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

/// Writes a 64-bit field.
pub(crate) fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}
