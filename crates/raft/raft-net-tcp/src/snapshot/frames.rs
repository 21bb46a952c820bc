//! The frames on the connection of a snapshot, after the handshake.
//! `docs/internals/formats/peer-protocol.md`, "Snapshots between nodes", specifies every byte.

use raft_core::{Body, Message};
use serde::{Deserialize, Serialize};
use wire::codec::{self, CodecError};
use wire::frame::write_frame;

use crate::format::FormatError;
use crate::wire_types::{self, DecodedMessage, WireMessage};

/// The size of a piece's metadata in the body of its frame.
pub(crate) const PIECE_OVERHEAD_BYTES: usize = 4 + 8;

/// The largest body of an offer. It has space for the members of any cluster.
pub(crate) const MAX_OFFER_BYTES: usize = 64 << 10;

/// The largest body of a receiver's frame.
pub(crate) const MAX_REPLY_BYTES: usize = 1024;

/// The maximum length of the reason in a refusal.
const MAX_REASON_BYTES: usize = 512;

/// The metadata of a sender's frame. The order of the variants is part of the format.
#[derive(Debug, Serialize, Deserialize)]
enum WireSenderFrame<M> {
    Offer { id: u64, message: M },
    Piece { number: u64 },
    End { pieces: u64 },
}

/// A sender's frame.
#[derive(Debug)]
pub(crate) enum SenderFrame<'a> {
    /// Offers the snapshot `id`, to which this message belongs.
    Offer { id: u64, message: Message },
    /// One piece of the snapshot.
    Piece { number: u64, bytes: &'a [u8] },
    /// The end of the snapshot, with the count of its pieces.
    End { pieces: u64 },
}

/// A receiver's frame. The order of the variants is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReceiverFrame {
    /// Asks for this piece, and confirms all earlier ones. Repeating it tells the sender that the
    /// receiver is still working.
    Next { piece: u64 },
    /// The snapshot is installed.
    Done,
    /// The receiver does not take the snapshot.
    Refused { sentence: String },
}

pub(crate) fn offer(out: &mut Vec<u8>, id: u64, message: &Message) -> Result<(), FormatError> {
    wire_types::check(message)?;
    let message = WireMessage::of(message);
    Ok(write_frame(out, &WireSenderFrame::Offer { id, message }, &[])?)
}

pub(crate) fn piece(out: &mut Vec<u8>, number: u64, bytes: &[u8]) -> Result<(), FormatError> {
    Ok(write_frame(out, &WireSenderFrame::<()>::Piece { number }, &[bytes])?)
}

pub(crate) fn end(out: &mut Vec<u8>, pieces: u64) -> Result<(), FormatError> {
    Ok(write_frame(out, &WireSenderFrame::<()>::End { pieces }, &[])?)
}

pub(crate) fn decode_sender_frame(body: &[u8]) -> Result<SenderFrame<'_>, FormatError> {
    let (frame, mut rest) = codec::decode::<WireSenderFrame<DecodedMessage>>(body)?;
    let frame = match frame {
        WireSenderFrame::Piece { number } => return Ok(SenderFrame::Piece { number, bytes: rest }),
        WireSenderFrame::End { pieces } => SenderFrame::End { pieces },
        WireSenderFrame::Offer { id, message } => {
            SenderFrame::Offer { id, message: message.read(&mut rest)? }
        }
    };

    if let SenderFrame::Offer { message, .. } = &frame
        && !matches!(message.body, Body::Snapshot(_))
    {
        return Err(FormatError::NotASnapshot);
    }
    if !rest.is_empty() {
        return Err(FormatError::BytesLeftOver { count: rest.len() });
    }
    Ok(frame)
}

pub(crate) fn reply(reply: &ReceiverFrame) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::new();
    write_frame(&mut out, reply, &[])?;
    Ok(out)
}

/// Creates a refusal with this sentence, cut off at [`MAX_REASON_BYTES`].
pub(crate) fn refusal(sentence: &str) -> ReceiverFrame {
    let mut end = sentence.len().min(MAX_REASON_BYTES);
    while !sentence.is_char_boundary(end) {
        end -= 1;
    }
    ReceiverFrame::Refused { sentence: sentence[..end].to_owned() }
}

pub(crate) fn decode_receiver_frame(body: &[u8]) -> Result<ReceiverFrame, FormatError> {
    Ok(codec::decode_all(body)?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raft_core::{ClusterConfig, Index, NodeId, Position, Snapshot, Term};

    use super::*;

    fn message(body: Body) -> Message {
        Message { from: NodeId::new(1), to: NodeId::new(2), term: Term::new(3), body }
    }

    fn snapshot() -> Message {
        let cluster = ClusterConfig::of_voters([1, 2, 3].map(NodeId::new));
        let at = Position::new(Term::new(2), Index::new(40));
        message(Body::Snapshot(Snapshot { at, cluster: Arc::new(cluster) }))
    }

    /// The body of the one frame in `frame`.
    fn body(frame: &[u8]) -> &[u8] {
        &frame[wire::frame::HEADER_BYTES..]
    }

    #[test]
    fn what_is_said_comes_back() {
        let mut out = Vec::new();
        offer(&mut out, 9, &snapshot()).expect("small");
        let frame = decode_sender_frame(body(&out)).expect("ours");
        assert!(matches!(frame, SenderFrame::Offer { id: 9, message } if message == snapshot()));

        out.clear();
        piece(&mut out, 7, b"bytes").expect("small");
        assert_eq!(body(&out).len(), PIECE_OVERHEAD_BYTES + 5);
        let frame = decode_sender_frame(body(&out)).expect("ours");
        assert!(matches!(frame, SenderFrame::Piece { number: 7, bytes: b"bytes" }));

        out.clear();
        end(&mut out, 8).expect("small");
        assert!(matches!(
            decode_sender_frame(body(&out)).expect("ours"),
            SenderFrame::End { pieces: 8 }
        ));

        for frame in [ReceiverFrame::Next { piece: 4 }, ReceiverFrame::Done, refusal("no room")] {
            let encoded = reply(&frame).expect("small");
            assert_eq!(decode_receiver_frame(body(&encoded)), Ok(frame));
        }
    }

    #[test]
    fn what_is_no_snapshot_and_what_is_cut_short_is_refused() {
        let mut out = Vec::new();
        offer(&mut out, 9, &message(Body::VoteReply { granted: true })).expect("small");
        assert!(matches!(decode_sender_frame(body(&out)), Err(FormatError::NotASnapshot)));

        out.clear();
        offer(&mut out, 9, &snapshot()).expect("small");
        for cut in 0..body(&out).len() {
            assert!(decode_sender_frame(&body(&out)[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn a_refusal_of_any_length_fits_the_answer() {
        let long = "é".repeat(2000);
        let frame = reply(&refusal(&long)).expect("small");
        assert!(body(&frame).len() <= MAX_REPLY_BYTES);
    }
}
