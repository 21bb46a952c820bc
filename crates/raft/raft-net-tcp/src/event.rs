//! The events that a network delivers to its application.

use std::fmt;

use raft_core::{Message, NodeId, Position};

/// An event on the network. The events of one connection come from one thread, in order; different
/// connections have different threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetEvent {
    /// A peer sent this message to this node.
    Message(Message),
    /// A connection to the peer was established, so messages can be sent.
    Connected {
        /// The peer.
        peer: NodeId,
        /// The peer's client address, if it has one.
        client_address: Option<String>,
    },
    /// Messages to this peer were lost: the connection broke or could not be opened, or the queue
    /// was full. Replies to in-flight messages may never arrive.
    Unreachable(NodeId),
    /// The outcome of a snapshot transfer. Each call of
    /// [`SnapshotSender::send`](crate::SnapshotSender::send) has exactly one.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// The last position of the snapshot, if the receiver has installed it. `None` if it has
        /// not, or if that is unknown.
        arrived: Option<Position>,
    },
    /// The peer refused this node's connection, because one of the two is misconfigured. This node
    /// keeps retrying. Delivered once per reason, except that [`RefusalCode::Directory`] is
    /// delivered every time, because this node may have to stop.
    PeerRefused {
        /// The peer.
        peer: NodeId,
        /// Its reason.
        refusal: Refusal,
    },
}

/// Why a node refused another's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The machine-readable reason.
    pub code: RefusalCode,
    /// The human-readable reason, at most 512 bytes. It is untrusted input from the other node.
    pub sentence: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Escaped: the other node must not be able to forge log lines.
        write!(f, "{}", self.sentence.escape_debug())
    }
}

/// Why a node refused another's connection. The numbers are part of the format and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum RefusalCode {
    /// 1: the two speak different versions of the protocol.
    Version,
    /// 2: the two belong to different clusters.
    Cluster,
    /// 3: the connecting node meant to reach a different node.
    Receiver,
    /// 4: the connecting node is not a peer of the accepting node.
    Sender,
    /// 5: the handshake was malformed.
    Malformed,
    /// 6: the connecting node previously had a different data directory, and is not rejoining. It
    /// may have lost votes and acknowledged entries, so it should stop, unless a majority of the
    /// members accepts it.
    Directory,
    /// 7: the accepting node cannot record the connecting node's data directory.
    NotNoted,
    /// 8: the accepting node cannot admit the connecting node now, and does not know which of the
    /// two is at fault.
    Undecided,
    /// 9: the connecting node's certificate is not valid for its host although clients share the
    /// CA, or it is rejoining with one that the application
    /// [rejects](crate::Requests::check_rejoins).
    Certificate,
    /// A reason that this release does not know.
    Other(u32),
}

impl From<u32> for RefusalCode {
    fn from(code: u32) -> Self {
        match code {
            1 => Self::Version,
            2 => Self::Cluster,
            3 => Self::Receiver,
            4 => Self::Sender,
            5 => Self::Malformed,
            6 => Self::Directory,
            7 => Self::NotNoted,
            8 => Self::Undecided,
            9 => Self::Certificate,
            other => Self::Other(other),
        }
    }
}

impl From<RefusalCode> for u32 {
    fn from(code: RefusalCode) -> Self {
        match code {
            RefusalCode::Version => 1,
            RefusalCode::Cluster => 2,
            RefusalCode::Receiver => 3,
            RefusalCode::Sender => 4,
            RefusalCode::Malformed => 5,
            RefusalCode::Directory => 6,
            RefusalCode::NotNoted => 7,
            RefusalCode::Undecided => 8,
            RefusalCode::Certificate => 9,
            RefusalCode::Other(other) => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_come_back_from_their_numbers() {
        for number in 0..11 {
            assert_eq!(u32::from(RefusalCode::from(number)), number);
        }
    }

    #[test]
    fn a_refusal_cannot_forge_a_line_of_the_log() {
        let refusal = Refusal {
            code: RefusalCode::Other(9),
            sentence: "no\nERROR all is lost\u{1b}[31m".into(),
        };
        assert_eq!(refusal.to_string(), "no\\nERROR all is lost\\u{1b}[31m");
    }
}
