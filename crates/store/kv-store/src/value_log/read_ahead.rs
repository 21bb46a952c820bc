//! [`ReadAhead`]: brings the segments into the page cache after a start.
//!
//! A start reads no values, and a list reads them in the order of their keys, which is not that of
//! the files. After a reboot, each value would cost a read of the device, and a cloud volume allows
//! only a few thousand of those a second.
//!
//! The node stops reading ahead at half of its free memory.

use std::sync::{Arc, Weak};

use super::files::{StateFile, in_memory};
use super::view::View;

/// The size of one read. A sync of the log may have to wait for one such read.
const PIECE_BYTES: usize = 1 << 20;

/// Segments to read, each with a number of bytes. It keeps neither the store nor a removed segment
/// alive.
#[derive(Debug, Default)]
pub struct ReadAhead(Vec<(Weak<StateFile>, u64)>);

impl ReadAhead {
    /// Selects at most `max_bytes`. The newest segments come first, because they have the largest
    /// share of current values.
    pub(crate) fn new(view: &View, max_bytes: u64) -> Self {
        let mut segments = Vec::new();
        let mut left_bytes = max_bytes;

        for segment in view.segments.iter().rev() {
            let bytes = segment.extent.frame_bytes.min(left_bytes);
            segments.push((Arc::downgrade(&segment.file), bytes));
            left_bytes -= bytes;
        }
        Self(segments)
    }

    /// Reads the segments on the calling thread, and returns the number of bytes that it has read.
    pub fn run(self) -> u64 {
        let mut buffer = vec![0; PIECE_BYTES];
        let mut read_bytes = 0;

        for (file, end) in self.0 {
            for offset in (0..end).step_by(PIECE_BYTES) {
                let Some(file) = file.upgrade() else { break };
                let piece = &mut buffer[..PIECE_BYTES.min(in_memory(end - offset))];

                // A bad sector may hold only garbage. If not, a real read or the scrub reports it.
                if file.read(piece, offset).is_err() {
                    break;
                }
                read_bytes += piece.len() as u64;
            }
        }
        read_bytes
    }
}
