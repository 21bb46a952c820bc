//! Frames: a header of [`HEADER_BYTES`] bytes, then a body.
//!
//! ```text
//! offset  size  what
//!      0     4  length of the body in bytes, little endian
//!      4     4  CRC-32C of the four bytes before
//!      8     4  CRC-32C of the body
//!     12     n  body: metadata (see `codec`), then raw bytes
//! ```
//!
//! The length has its own checksum, so a corrupt or foreign header is rejected immediately;
//! otherwise the reader would wait for bytes that never come. A limit keeps a hostile length from
//! allocating memory.

use std::io::{self, Read};

use serde::Serialize;

use crate::checksum;
use crate::codec::{self, CodecError};

/// The size of a frame's header.
pub const HEADER_BYTES: usize = 12;

/// Appends one frame to `out`: `metadata`, followed by the `raw` pieces.
///
/// # Errors
///
/// If the metadata cannot be encoded, or the body is too long for a 32-bit length. `out` is then
/// unchanged.
pub fn write_frame(
    out: &mut Vec<u8>,
    metadata: &impl Serialize,
    raw: &[&[u8]],
) -> Result<(), CodecError> {
    write_frame_of(out, metadata, raw.iter().copied())
}

/// Like [`write_frame`], for raw pieces from an iterator. The caller need not collect them.
///
/// # Errors
///
/// Like [`write_frame`].
pub fn write_frame_of<'a>(
    out: &mut Vec<u8>,
    metadata: &impl Serialize,
    raw: impl IntoIterator<Item = &'a [u8]>,
) -> Result<(), CodecError> {
    // The header depends on the body, so its space is reserved now and filled in last.
    let start = out.len();
    let body = start + HEADER_BYTES;
    out.resize(body, 0);

    let written = codec::encode(out, metadata).and_then(|()| {
        for piece in raw {
            out.extend_from_slice(piece);
        }
        u32::try_from(out.len() - body).map_err(|_| CodecError::too_long())
    });

    match written {
        Ok(length) => {
            let header = header(length, checksum(&out[body..]));
            out[start..body].copy_from_slice(&header);
            Ok(())
        }
        Err(error) => {
            out.truncate(start);
            Err(error)
        }
    }
}

fn header(length: u32, body_checksum: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    let length = length.to_le_bytes();
    header[0..4].copy_from_slice(&length);
    header[4..8].copy_from_slice(&checksum(&length).to_le_bytes());
    header[8..12].copy_from_slice(&body_checksum.to_le_bytes());
    header
}

/// Reads frames from a stream. One buffer is reused for the lifetime of a connection. It grows with
/// the bytes that have arrived, not with an announced length, and shrinks after a large frame.
#[derive(Debug)]
pub struct FrameReader {
    max_body_bytes: usize,
    buffer: Vec<u8>,
    /// The bytes before this offset have been returned.
    start: usize,
    /// The bytes from `start` to this offset have arrived. The rest of the buffer is free.
    end: usize,
    /// The last read filled the buffer, so the next one gets more space.
    was_full: bool,
}

/// The buffer size of a quiet connection. Ten thousand of them take 10 MiB.
const SMALL_BYTES: usize = 1 << 10;

/// The buffer size of a busy connection.
const BUSY_BYTES: usize = 64 << 10;

impl FrameReader {
    /// Creates a reader for frames with a body of at most `max_body_bytes`.
    pub fn new(max_body_bytes: usize) -> Self {
        Self { max_body_bytes, buffer: Vec::new(), start: 0, end: 0, was_full: false }
    }

    /// Changes the limit for later frames, for example after a handshake.
    pub fn set_max_body_bytes(&mut self, max_body_bytes: usize) {
        self.max_body_bytes = max_body_bytes;
    }

    /// Reads once from `stream`. Returns the number of bytes; 0 at the end of the stream.
    ///
    /// # Errors
    ///
    /// The errors of `stream`, including `WouldBlock` and timeouts. Bytes that were read before are
    /// kept.
    pub fn fill(&mut self, stream: &mut impl Read) -> io::Result<usize> {
        self.ensure_space();
        let count = stream.read(&mut self.buffer[self.end..])?;
        self.end += count;
        self.was_full = self.end == self.buffer.len();
        Ok(count)
    }

    /// Returns the body of the next frame, if all of it has arrived.
    ///
    /// # Errors
    ///
    /// If the bytes are not a frame, or the frame exceeds the limit. The stream cannot be used
    /// further, because the beginning of the next frame is unknown.
    pub fn next_frame(&mut self) -> Result<Option<&[u8]>, FrameError> {
        let Some(header) = self.arrived().first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let word = |at: usize| {
            u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let announced = word(0);
        let length_checksum = word(4);
        let body_checksum = word(8);

        // A corrupt length must not make the reader wait for a body, so it is verified first.
        if checksum(&header[0..4]) != length_checksum {
            return Err(FrameError::NotAFrame);
        }
        let length = announced as usize;
        if length > self.max_body_bytes {
            return Err(FrameError::TooLarge { announced, limit: self.max_body_bytes });
        }
        if self.arrived().len() < HEADER_BYTES + length {
            return Ok(None);
        }

        let body = self.start + HEADER_BYTES..self.start + HEADER_BYTES + length;
        // The borrowed body stays valid: `fill` moves bytes only when it is called the next time.
        self.start = body.end;
        let body = &self.buffer[body];

        if checksum(body) != body_checksum {
            return Err(FrameError::BadChecksum);
        }
        Ok(Some(body))
    }

    /// Returns the buffered bytes that have not been returned as a frame. The first few show
    /// whether the other side speaks this protocol at all.
    pub fn unread(&self) -> &[u8] {
        self.arrived()
    }

    /// Returns true if a partial frame is buffered.
    pub fn has_partial(&self) -> bool {
        self.start < self.end
    }

    /// Returns the announced length of the next frame's body, and the part that has arrived. Only
    /// [`next_frame`](Self::next_frame) verifies that length, so call this after it has returned
    /// `None`.
    pub fn partial_body(&self) -> Option<(usize, &[u8])> {
        let (&[a, b, c, d, ..], body) = self.arrived().split_first_chunk::<HEADER_BYTES>()?;
        Some((u32::from_le_bytes([a, b, c, d]) as usize, body))
    }

    /// Sets the size of the buffer, which always keeps the unread bytes. A caller that has a budget
    /// uses this to allocate exactly one large frame, and to free that memory afterwards.
    pub fn resize_buffer(&mut self, bytes: usize) {
        let unread = self.arrived();
        let mut buffer = vec![0; bytes.max(unread.len())];
        buffer[..unread.len()].copy_from_slice(unread);

        self.end = unread.len();
        self.start = 0;
        self.buffer = buffer;
    }

    /// Discards the unread bytes and the buffer. The next byte that this reader gets must begin a
    /// frame.
    pub fn clear(&mut self) {
        *self = Self::new(self.max_body_bytes);
    }

    /// Returns the current size of the buffer in bytes.
    pub fn held_bytes(&self) -> usize {
        self.buffer.len()
    }

    fn arrived(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Ensures that there is free space after `end`. Doubling the size keeps copying linear, and
    /// the memory in proportion to the bytes that have arrived.
    fn ensure_space(&mut self) {
        // Reclaim the space of the frames that have been returned.
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }

        let is_idle = self.end == 0;
        let size = self.buffer.len();
        if is_idle && size > 2 * BUSY_BYTES {
            // An idle connection does not keep the memory of a large frame.
            self.buffer = vec![0; BUSY_BYTES];
        } else if size == 0 || self.end == size || (self.was_full && size < BUSY_BYTES) {
            self.buffer.resize((2 * size).max(SMALL_BYTES), 0);
        }
    }
}

/// Why bytes on a stream are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The length does not match its checksum: another protocol, or corruption.
    #[error("not a frame of this protocol")]
    NotAFrame,
    /// The frame exceeds the limit.
    #[error("a frame of {announced} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The announced length in bytes.
        announced: u32,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The body does not match its checksum.
    #[error("frame checksum mismatch")]
    BadChecksum,
}
