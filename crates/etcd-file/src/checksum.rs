//! The SHA-256 checksum at the end of a snapshot. Without it, the length is a multiple of 512.

use std::io::{self, Read};

use sha2::{Digest, Sha256};

pub const CHECKSUM_BYTES: usize = 32;

/// Reads `from` to its end, and returns the checksum of those bytes.
pub fn checksum(mut from: impl Read) -> io::Result<[u8; CHECKSUM_BYTES]> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 64 << 10];

    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(hash.finalize().into()),
            Ok(count) => hash.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
