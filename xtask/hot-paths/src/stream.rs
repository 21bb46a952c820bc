//! A replacement for a socket, with the same frame over and over.

use kv_proto::FrameReader;

/// Larger than every frame here.
const MAX_BODY_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Stream {
    frame: Vec<u8>,
    reader: FrameReader,
}

impl Stream {
    /// Creates a stream of this encoded frame.
    pub(crate) fn of(frame: Vec<u8>) -> Self {
        Self { frame, reader: FrameReader::new(MAX_BODY_BYTES) }
    }

    /// Reads the next copy of the frame and returns its body.
    pub(crate) fn next_body(&mut self) -> &[u8] {
        let mut unread = self.frame.as_slice();
        while !unread.is_empty() {
            self.reader.fill(&mut unread).expect("it is in memory");
        }
        self.reader.next_frame().expect("it is a frame").expect("all of it has arrived")
    }
}
