//! [`StartError`]: why a network did not start.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use raft_core::NodeId;

use crate::config::MAX_WAIT;
use crate::handshake::MAX_CLIENT_ADDRESS_BYTES;
use crate::peers_file::PeersFault;

/// Why a network did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {}", explain_listen_error(.source))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A thread could not be started.
    #[error("cannot start a network thread: {source}; raise the limit on threads or processes")]
    Thread {
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A peer is configured twice.
    #[error("peer {peer} is configured twice: give each node one address")]
    PeerTwice {
        /// The peer.
        peer: NodeId,
    },
    /// A peer is this node itself.
    #[error("{peer} is this node, but is also listed as a peer: list only the other nodes")]
    PeerIsSelf {
        /// The id of both.
        peer: NodeId,
    },
    /// A peer has an empty address.
    #[error("peer {peer} has no address: specify one as host:port")]
    NoAddress {
        /// The peer.
        peer: NodeId,
    },
    /// The client address cannot be sent in the handshake.
    #[error(
        "invalid client address {address:?}: use at most {MAX_CLIENT_ADDRESS_BYTES} bytes without \
         whitespace"
    )]
    ClientAddress {
        /// The address.
        address: String,
    },
    /// A value that must be positive is zero.
    #[error("{name} must be greater than zero")]
    Zero {
        /// The field of [`Timing`](crate::Timing) or [`Limits`](crate::Limits).
        name: &'static str,
    },
    /// A duration is below its lower limit.
    #[error("{name} ({value:?}) must be at least {least_name} ({least:?})")]
    TooShort {
        /// The field of [`Timing`](crate::Timing).
        name: &'static str,
        /// Its value.
        value: Duration,
        /// The name of the lower limit.
        least_name: &'static str,
        /// The value of the lower limit.
        least: Duration,
    },
    /// A duration is longer than a day.
    #[error("{name} ({value:?}) must be at most one day ({MAX_WAIT:?})")]
    TooLong {
        /// The field of [`Timing`](crate::Timing), or `network_delay`.
        name: &'static str,
        /// Its value.
        value: Duration,
    },
    /// The frame limit is too small for the smallest messages, or above 1 GiB.
    #[error("max_frame_bytes is {value_bytes}, but must be between 1 KiB and 1 GiB")]
    FrameLimit {
        /// The configured limit.
        value_bytes: usize,
    },
    /// The limit for snapshot pieces is above 1 GiB.
    #[error("snapshots.max_piece_bytes is {value_bytes}, but must be at most 1 GiB")]
    PieceLimit {
        /// The configured limit.
        value_bytes: usize,
    },
    /// The peers file, which records the peers' data directories, cannot be read.
    #[error("cannot read {file}: {source}; grant this process read access")]
    PeersUnreadable {
        /// The file.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The peers file is corrupt or has a newer version.
    #[error(
        "{file} is damaged ({fault}), so this node cannot tell whether a peer lost its data: \
         restore the file or, if no peer has lost its data directory, remove it and this node will \
         create a new one"
    )]
    PeersDamaged {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        fault: PeersFault,
    },
    /// The peers file belongs to a different data directory, which was lost or replaced.
    #[error(
        "{file} belongs to another data directory: the files beside it were lost or replaced, and \
         may have held acknowledged writes; restore that directory, or let this node rejoin with \
         an empty one"
    )]
    PeersOfAnother {
        /// The file.
        file: PathBuf,
    },
}

/// Returns why an address cannot be bound, and the remedy.
fn explain_listen_error(source: &io::Error) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => {
            "the address is in use by another process; stop it or choose another port".to_owned()
        }
        io::ErrorKind::AddrNotAvailable => {
            "this machine does not have that address; choose a local one".to_owned()
        }
        io::ErrorKind::PermissionDenied => "permission denied; choose a port above 1023".to_owned(),
        _ => format!("{source}; choose another address"),
    }
}
