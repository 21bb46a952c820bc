//! The SHA-256 checksum at the end of a snapshot. Without it, the length is a multiple of 512.

use std::fmt;
use std::io::{self, Read};

use aws_lc_rs::digest::{Context, SHA256};

pub const CHECKSUM_BYTES: usize = 32;

/// SHA-256 for whole databases. On processors without instructions for it, AWS-LC uses their vector
/// units, which the crate `sha2` does not.
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Sha256 {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> [u8; CHECKSUM_BYTES] {
        let mut checksum = [0; CHECKSUM_BYTES];
        checksum.copy_from_slice(self.0.finish().as_ref());
        checksum
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

/// Reads `from` to its end, and returns the checksum of those bytes.
pub fn checksum(mut from: impl Read) -> io::Result<[u8; CHECKSUM_BYTES]> {
    let mut hash = Sha256::default();
    let mut buffer = vec![0; 64 << 10];

    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(hash.finish()),
            Ok(count) => hash.update(&buffer[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
