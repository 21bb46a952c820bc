//! Corrects single flipped bits in a copy of the manifest.
//!
//! A state has no second copy of its manifest, and no record can be saved without it. But CRC-32C
//! tells which bit has flipped if only one has. Worse damage looks like a single bit with a chance
//! of at most 1 in 500, so only a salvage takes records from the copy. A start only asks it which
//! part of a damaged log to keep.

use super::files::{Files, MANIFEST_FILE, in_memory};
use super::manifest::{DURABLE_AT, FRONT_BYTES, HEADER_BYTES, commit_checksum};
use crate::error::StoreError;

/// The polynomial of CRC-32C, with its lowest term in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// A longer commit has too many bits that could explain a wrong checksum.
const MAX_CORRECTED_BYTES: usize = 1 << 20 | 1 << 16;

/// Copies the manifest of `from` to the file `name` of `to`, as far as it can be read, and corrects
/// each part that has one flipped bit.
pub(crate) fn copy_corrected(from: &Files, to: &Files, name: &str) -> Result<(), StoreError> {
    let mut bytes = from.read_intact_sectors(MANIFEST_FILE)?;
    if let Some((header, commits)) = bytes.split_at_mut_checked(in_memory(HEADER_BYTES)) {
        let (identity, marks) = header.split_at_mut(in_memory(DURABLE_AT));
        correct_sealed(identity);
        correct_sealed(&mut marks[..12]);

        let id = u32::from_le_bytes([identity[10], identity[11], identity[12], identity[13]]);
        let mut at = 0;
        while let Some(size) = correct_commit(&mut commits[at..], id, HEADER_BYTES + at as u64) {
            at += size;
        }
    }

    to.create(name)?.write(&bytes, 0)
}

/// Corrects fields that are followed by their checksum.
fn correct_sealed(bytes: &mut [u8]) {
    if let Some((fields, stored)) = bytes.split_last_chunk_mut() {
        let found = crc32c::crc32c(fields);
        correct(fields, stored, found);
    }
}

/// Corrects the commit at the start of `bytes`. Returns its size if it is intact then.
fn correct_commit(bytes: &mut [u8], id: u32, offset: u64) -> Option<usize> {
    let (stored, rest) = bytes.split_first_chunk_mut::<4>()?;
    let (length, rest) = rest.split_first_chunk_mut::<8>()?;
    let checksum = |length| Some(commit_checksum(id, offset, rest.get(..in_memory(length))?));

    // No checksum covers the length itself, but only the right one leads to a match.
    let given = u64::from_le_bytes(*length);
    let mut lengths = [given].into_iter().chain((0..64).map(|bit| given ^ 1 << bit));
    let right = lengths.find(|it| *it > 0 && checksum(*it) == Some(u32::from_le_bytes(*stored)));

    if let Some(right) = right {
        *length = right.to_le_bytes();
    } else {
        let found = checksum(given).filter(|_| given > 0)?;
        if !correct(&mut rest[..in_memory(given)], stored, found) {
            return None;
        }
    }
    Some(in_memory(FRONT_BYTES + u64::from_le_bytes(*length)))
}

/// Flips the bit of `bytes` or of the `stored` checksum that explains why another checksum was
/// `found`. Returns whether they match then.
fn correct(bytes: &mut [u8], stored: &mut [u8; 4], found: u32) -> bool {
    let difference = found ^ u32::from_le_bytes(*stored);
    if difference.count_ones() <= 1 {
        *stored = found.to_le_bytes();
        return true;
    }

    // The checksum is linear: what a flip changes depends only on its distance from the end.
    let mut effect = 1;
    for bit in (0..8 * bytes.len()).rev().take(8 * MAX_CORRECTED_BYTES) {
        let feedback = if effect & 1 == 1 { POLYNOMIAL } else { 0 };
        effect = (effect >> 1) ^ feedback;
        if effect == difference {
            bytes[bit / 8] ^= 1 << (bit % 8);
            return true;
        }
    }
    false
}
