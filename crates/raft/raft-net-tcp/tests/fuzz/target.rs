//! Target for fuzz tests of frames: any bytes are refused, or decoded to messages that are encoded
//! in the same bytes.

use raft_net_tcp::format::{Packet, decode, encode_messages, encode_ping, encode_pong};
use wire::frame::HEADER_BYTES;

/// Decodes and encodes again. Returns `None` if the bytes are refused.
pub(crate) type Decoder = fn(body: &[u8]) -> Option<Vec<u8>>;

/// Decodes the body of a frame with the decoder of the crate.
pub(crate) fn read(body: &[u8]) -> Option<Vec<u8>> {
    let mut frame = Vec::new();
    match decode(body).ok()? {
        Packet::Messages(messages) => encode_messages(&mut frame, &messages).ok()?,
        Packet::Ping => encode_ping(&mut frame).ok()?,
        Packet::Pong => encode_pong(&mut frame).ok()?,
    }
    Some(frame.split_off(HEADER_BYTES))
}

/// # Errors
///
/// The fault of the decoder.
pub(crate) fn check(body: &[u8], decoder: Decoder) -> Result<(), String> {
    match decoder(body) {
        Some(again) if again != body => {
            Err(format!("it was read as something else: {body:02x?} and {again:02x?}"))
        }
        _ => Ok(()),
    }
}
