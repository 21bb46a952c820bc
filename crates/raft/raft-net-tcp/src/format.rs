//! Encodes and decodes Raft messages: the bodies of the frames after the handshake.
//! `docs/internals/formats/peer-protocol.md`, "Packets", specifies every byte.
//!
//! The network itself uses these functions. They are public for tools, tests and benchmarks; a
//! program that only sends messages does not need them.

use raft_core::{Index, Message};
use wire::codec::{self, CodecError};
use wire::frame::{write_frame, write_frame_of};

use crate::wire_types::{self, BorrowedMessages, BorrowedPacket, DecodedPacket};

/// The maximum number of entries in a message. A core with the default limit of 1 MiB per append
/// message never exceeds it.
pub const MAX_ENTRIES_PER_MESSAGE: usize = 32 << 10;

/// The maximum number of messages in a frame.
pub const MAX_MESSAGES_PER_FRAME: usize = 8 << 10;

/// The size of a frame's body without its messages, in bytes: the kind, and the number of messages.
pub const FRAME_OVERHEAD_BYTES: usize = 4 + 8;

/// The content of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// Raft messages, in the order they were sent.
    Messages(Vec<Message>),
    /// Asks the peer for a [`Pong`](Self::Pong).
    Ping,
    /// The reply to a [`Ping`](Self::Ping), on the same connection.
    Pong,
}

/// Appends one frame with all of `messages` to `out`.
///
/// # Errors
///
/// If a limit of the format is exceeded, or the entries of a message do not follow its `prev`.
/// `out` is then unchanged.
pub fn encode_messages(out: &mut Vec<u8>, messages: &[Message]) -> Result<(), FormatError> {
    check_message_count(messages.len())?;
    messages.iter().try_for_each(wire_types::check)?;

    let packet = BorrowedPacket::Messages(BorrowedMessages(messages));
    Ok(write_frame_of(out, &packet, messages.iter().flat_map(wire_types::commands))?)
}

/// Appends a frame with [`Packet::Ping`].
///
/// # Errors
///
/// Never in practice, although the codec could fail.
pub fn encode_ping(out: &mut Vec<u8>) -> Result<(), FormatError> {
    Ok(write_frame(out, &BorrowedPacket::Ping, &[])?)
}

/// Appends a frame with [`Packet::Pong`].
///
/// # Errors
///
/// Never in practice, although the codec could fail.
pub fn encode_pong(out: &mut Vec<u8>) -> Result<(), FormatError> {
    Ok(write_frame(out, &BorrowedPacket::Pong, &[])?)
}

/// Decodes the body of a frame. Each command is copied once, into its final memory.
///
/// # Errors
///
/// If `body` is not exactly one packet within the limits of the format.
pub fn decode(body: &[u8]) -> Result<Packet, FormatError> {
    let (packet, mut raw) = codec::decode::<DecodedPacket>(body)?;
    let packet = match packet {
        DecodedPacket::Messages(messages) => {
            check_message_count(messages.len())?;
            let read = messages.into_iter().map(|message| message.read(&mut raw));
            Packet::Messages(read.collect::<Result<_, _>>()?)
        }
        DecodedPacket::Ping => Packet::Ping,
        DecodedPacket::Pong => Packet::Pong,
    };

    match raw.len() {
        0 => Ok(packet),
        count => Err(FormatError::BytesLeftOver { count }),
    }
}

/// Returns the size of a message in the body of a frame, in bytes: its metadata and its commands.
/// The frame itself has [`FRAME_OVERHEAD_BYTES`] more.
pub fn message_bytes(message: &Message) -> usize {
    wire_types::message_bytes(message)
}

fn check_message_count(count: usize) -> Result<(), FormatError> {
    match count {
        0..=MAX_MESSAGES_PER_FRAME => Ok(()),
        _ => Err(FormatError::TooManyMessages { count }),
    }
}

/// Why bytes cannot be decoded, or a message cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    /// The metadata is corrupt or too large.
    #[error(fmt = std::fmt::Display::fmt)]
    Codec(CodecError),
    /// More messages than [`MAX_MESSAGES_PER_FRAME`].
    #[error("{count} messages in one frame, above the limit of {MAX_MESSAGES_PER_FRAME}")]
    TooManyMessages {
        /// The number of messages.
        count: usize,
    },
    /// More entries than [`MAX_ENTRIES_PER_MESSAGE`].
    #[error("{count} entries in one message, above the limit of {MAX_ENTRIES_PER_MESSAGE}")]
    TooManyEntries {
        /// The number of entries.
        count: usize,
    },
    /// The entries of a message are not consecutive, or do not follow its `prev`.
    #[error("an entry at index {found} instead of {expected}")]
    EntriesNotConsecutive {
        /// The expected index.
        expected: Index,
        /// The actual index.
        found: Index,
    },
    /// An entry's index overflows.
    #[error("entries beyond the last possible index")]
    IndexOverflow,
    /// A command of 4 GiB or more.
    #[error("a command of {count} bytes, above the limit of 4 GiB")]
    CommandTooLong {
        /// Its length in bytes.
        count: usize,
    },
    /// The bytes of a command are missing.
    #[error("a command of {announced} bytes is announced, {left} bytes are left")]
    BytesMissing {
        /// Its length in bytes.
        announced: u32,
        /// The number of bytes available.
        left: usize,
    },
    /// There are trailing bytes after the last command.
    #[error("{count} bytes after the last command")]
    BytesLeftOver {
        /// The number of trailing bytes.
        count: usize,
    },
    /// The members of a configuration are not in ascending order.
    #[error("a configuration whose members are not in ascending order")]
    MembersNotInOrder,
    /// A snapshot offer contains a different kind of message.
    #[error("a snapshot offer without a snapshot message")]
    NotASnapshot,
}

impl From<CodecError> for FormatError {
    fn from(error: CodecError) -> Self {
        Self::Codec(error)
    }
}
