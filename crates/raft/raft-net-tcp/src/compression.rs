//! Frame compression. `docs/internals/formats/peer-protocol.md`, "Packets", specifies every byte.
//!
//! A frame is compressed only if the peer announced support in the handshake, and only where it is
//! worthwhile: compressing takes about as long as sending the same bytes at a few gigabits per
//! second. Therefore:
//!
//! - Small frames are not compressed. Nor is a message that the sending thread writes directly to
//!   an idle connection, because that thread may be the event loop.
//! - After frames that barely shrank, compression is skipped for a while. Encrypted data and images
//!   therefore cost almost nothing.
//!
//! The appends to each follower are compressed separately.
//!
//! The functions are public for tools, tests and benchmarks, like those of
//! [`format`](crate::format).

use std::borrow::Cow;

use lz4_flex::block;
use wire::codec::{self, CodecError};
use wire::frame::{HEADER_BYTES, write_frame};

/// The minimum size of a body that is compressed, in bytes.
pub const MIN_BODY_BYTES: usize = 16 << 10;

/// The kind of a compressed packet. It follows those in `wire_types::WirePacket`.
pub(crate) const KIND: u32 = 3;

/// The maximum number of bytes to which one compressed byte can expand.
const MAX_RATIO: usize = 255;

/// The maximum number of consecutive frames for which compression is skipped.
const MAX_SKIPPED: u32 = 63;

/// Compresses the frames of one connection.
#[derive(Debug, Default)]
pub struct Compressor {
    /// How many frames are skipped after the next one that does not become smaller.
    skip_next: u32,
    /// How many frames are still to be skipped.
    skip: u32,
}

impl Compressor {
    /// Compresses the frame from `start` to the end of `out`, if that is worthwhile.
    ///
    /// # Errors
    ///
    /// Never in practice, although the codec could fail. `out` is then truncated to `start`.
    pub fn compress(&mut self, out: &mut Vec<u8>, start: usize) -> Result<(), CodecError> {
        let Some(body) = out.get(start + HEADER_BYTES..) else { return Ok(()) };
        let length = body.len();
        let Ok(announced) = u32::try_from(length) else { return Ok(()) };
        if length < MIN_BODY_BYTES {
            return Ok(());
        }

        if self.skip > 0 {
            self.skip -= 1;
            return Ok(());
        }

        let compressed = block::compress(body);
        // A small saving is not worth the time that the peer needs to decompress the frame.
        if compressed.len() > length / 4 * 3 {
            self.skip_next = (2 * self.skip_next + 1).min(MAX_SKIPPED);
            self.skip = self.skip_next;
            return Ok(());
        }

        self.skip_next = 0;
        out.truncate(start);
        write_frame(out, &(KIND, announced), &[&compressed])
    }
}

/// Decompresses the body of a frame. An uncompressed body is returned unchanged.
///
/// # Errors
///
/// If the body is corrupt or would exceed `max_body_bytes`. Memory is allocated only for a length
/// within this limit, and in proportion to the bytes received.
pub fn decompress(body: &[u8], max_body_bytes: usize) -> Result<Cow<'_, [u8]>, CompressionError> {
    if body.first_chunk() != Some(&KIND.to_le_bytes()) {
        return Ok(Cow::Borrowed(body));
    }

    let ((_, announced), compressed) =
        codec::decode::<(u32, u32)>(body).map_err(|_| CompressionError::Damaged)?;
    let length = announced as usize;
    if length > max_body_bytes {
        return Err(CompressionError::TooLarge { announced, limit: max_body_bytes });
    }
    if length > compressed.len().saturating_mul(MAX_RATIO) {
        return Err(CompressionError::Damaged);
    }

    match block::decompress(compressed, length) {
        Ok(original) if original.len() == length => Ok(Cow::Owned(original)),
        Ok(_) | Err(_) => Err(CompressionError::Damaged),
    }
}

/// Why a compressed body was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompressionError {
    /// The frame announces a longer body than the limit allows.
    #[error("a compressed frame of {announced} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The announced length in bytes.
        announced: u32,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The frame cannot be decompressed to the announced length.
    #[error("a compressed frame cannot be decompressed")]
    Damaged,
}
