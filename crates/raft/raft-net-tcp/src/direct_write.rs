//! [`DirectWrite`]: writes a message to the socket from the caller's thread, if the writer thread
//! sleeps.
//!
//! Waking a thread so that it writes fifty bytes costs more than writing them. On a busy machine,
//! it takes as long as the whole way to the other node. So a caller whose message finds an empty
//! queue writes it itself, as far as the system takes it without blocking.

use std::sync::Arc;

use raft_core::Message;
use wire::transport::Transport;

use crate::format;

/// The largest message that is written directly, in bytes: copying a larger one would delay the
/// caller.
const MAX_BYTES: usize = 64 << 10;

/// An open connection to which no other thread is writing.
#[derive(Debug)]
pub(crate) struct DirectWrite {
    stream: Arc<dyn Transport>,
    /// Never shrinks, because [`MAX_BYTES`] bounds it and a peer has only one.
    buffer: Vec<u8>,
}

/// How much of a message the system has taken.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Written {
    /// All of it, with its size in bytes.
    All(usize),
    /// The number of bytes written, and the remaining bytes, which must be written next.
    Part(usize, Vec<u8>),
    /// None of it.
    Nothing,
}

impl DirectWrite {
    pub(crate) fn new(stream: Arc<dyn Transport>) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    /// Writes a message that takes `bytes` on the wire, as far as that does not block. It reports
    /// no errors: the writer thread gets the same one with its next write.
    pub(crate) fn write(&mut self, message: &Message, bytes: usize) -> Written {
        if bytes > MAX_BYTES {
            return Written::Nothing;
        }

        self.buffer.clear();
        if format::encode_messages(&mut self.buffer, std::slice::from_ref(message)).is_err() {
            return Written::Nothing;
        }

        match self.stream.send_now(&self.buffer) {
            Ok(count) if count == self.buffer.len() => Written::All(count),
            Ok(0) | Err(_) => Written::Nothing,
            Ok(count) => Written::Part(count, self.buffer.split_off(count)),
        }
    }
}
