//! What a peer may send instead of a compressed frame: whatever it is, it is refused, or becomes as
//! long as it announces, within the limit.

use std::borrow::Cow;

use raft_net_tcp::compression;

/// The limit on a body in these tests.
pub(crate) const LIMIT_BYTES: usize = 100_000;

/// Returns the original of a compressed body; `None` if the body is refused or was not compressed.
pub(crate) type Decoder = fn(body: &[u8]) -> Option<Vec<u8>>;

/// Decompresses the body of a frame.
pub(crate) fn read(body: &[u8]) -> Option<Vec<u8>> {
    match compression::decompress(body, LIMIT_BYTES) {
        Ok(Cow::Owned(original)) => Some(original),
        Ok(Cow::Borrowed(_)) | Err(_) => None,
    }
}

/// # Errors
///
/// What is wrong with the decoder.
pub(crate) fn check(body: &[u8], decoder: Decoder) -> Result<(), String> {
    let Some(original) = decoder(body) else { return Ok(()) };
    let announced = body[4..8].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    if original.len() != announced {
        return Err(format!("{announced} bytes were announced, and {} came", original.len()));
    }
    if announced > LIMIT_BYTES {
        return Err(format!("{announced} bytes are above the limit"));
    }
    Ok(())
}
