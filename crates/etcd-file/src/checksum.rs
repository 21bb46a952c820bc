//! The checksum behind a snapshot. A database file without it has a length that 512 divides.

use std::io::{self, Read};

use sha2::{Digest, Sha256};

pub const CHECKSUM_BYTES: usize = 32;

/// Returns the checksum of everything that `from` still has.
pub fn checksum(mut from: impl Read) -> io::Result<[u8; CHECKSUM_BYTES]> {
    let (mut hash, mut buffer) = (Sha256::new(), vec![0; 64 << 10]);
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(hash.finalize().into()),
            Ok(count) => hash.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
