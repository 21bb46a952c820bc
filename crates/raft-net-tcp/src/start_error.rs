//! [`StartError`]: why a network did not start.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use raft_core::NodeId;

use crate::config::MAX_WAIT;
use crate::handshake::MAX_CLIENT_ADDRESS_BYTES;
use crate::peers_file::PeersFault;

/// Why a network did not start.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// The address cannot be bound.
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A thread could not be started.
    Thread {
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A peer is configured twice.
    PeerTwice {
        /// The peer.
        peer: NodeId,
    },
    /// A peer is this node itself.
    PeerIsSelf {
        /// The id of both.
        peer: NodeId,
    },
    /// A peer has an empty address.
    NoAddress {
        /// The peer.
        peer: NodeId,
    },
    /// The client address cannot be sent in the handshake.
    ClientAddress {
        /// The address.
        address: String,
    },
    /// A value that must be positive is zero.
    Zero {
        /// The field of [`Timing`](crate::Timing) or [`Limits`](crate::Limits).
        name: &'static str,
    },
    /// A duration is below its lower limit.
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
    TooLong {
        /// The field of [`Timing`](crate::Timing), or `network_delay`.
        name: &'static str,
        /// Its value.
        value: Duration,
    },
    /// The frame limit is too small for the smallest messages, or above 1 GiB.
    FrameLimit {
        /// The configured limit.
        value_bytes: usize,
    },
    /// The limit for snapshot pieces is above 1 GiB.
    PieceLimit {
        /// The configured limit.
        value_bytes: usize,
    },
    /// The peers file, which records the peers' data directories, cannot be read.
    PeersUnreadable {
        /// The file.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The peers file is corrupt or has a newer version.
    PeersDamaged {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        fault: PeersFault,
    },
    /// The peers file belongs to a different data directory, which was lost or replaced.
    PeersOfAnother {
        /// The file.
        file: PathBuf,
    },
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listen { address, source } => listen_sentence(*address, source, f),
            Self::Thread { source } => write!(
                f,
                "cannot start a network thread: {source}; raise the limit on threads or processes"
            ),
            Self::PeerTwice { peer } => {
                write!(f, "peer {peer} is configured twice: give each node one address")
            }
            Self::PeerIsSelf { peer } => write!(
                f,
                "{peer} is this node, but is also listed as a peer: list only the other nodes"
            ),
            Self::NoAddress { peer } => {
                write!(f, "peer {peer} has no address: specify one as host:port")
            }
            Self::ClientAddress { address } => write!(
                f,
                "invalid client address {address:?}: use at most {MAX_CLIENT_ADDRESS_BYTES} bytes \
                 without whitespace"
            ),
            Self::Zero { name } => write!(f, "{name} must be greater than zero"),
            Self::TooShort { name, value, least_name, least } => {
                write!(f, "{name} ({value:?}) must be at least {least_name} ({least:?})")
            }
            Self::TooLong { name, value } => {
                write!(f, "{name} ({value:?}) must be at most one day ({MAX_WAIT:?})")
            }
            Self::FrameLimit { value_bytes } => {
                write!(f, "max_frame_bytes is {value_bytes}, but must be between 1 KiB and 1 GiB")
            }
            Self::PieceLimit { value_bytes } => {
                write!(f, "snapshots.max_piece_bytes is {value_bytes}, but must be at most 1 GiB")
            }
            Self::PeersUnreadable { file, source } => {
                write!(
                    f,
                    "cannot read {}: {source}; grant this process read access",
                    file.display()
                )
            }
            Self::PeersDamaged { file, fault } => write!(
                f,
                "{} is damaged ({fault}), so this node cannot tell whether a peer lost its data: \
                 restore the file or, if no peer has lost its data directory, remove it and this \
                 node will create a new one",
                file.display()
            ),
            Self::PeersOfAnother { file } => write!(
                f,
                "{} belongs to another data directory: the files beside it were lost or replaced, \
                 and may have held acknowledged writes; restore that directory, or let this node \
                 rejoin with an empty one",
                file.display()
            ),
        }
    }
}

fn listen_sentence(
    address: SocketAddr,
    source: &io::Error,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    match source.kind() {
        io::ErrorKind::AddrInUse => write!(
            f,
            "cannot listen on {address}: the address is in use by another process; stop it or \
             choose another port"
        ),
        io::ErrorKind::AddrNotAvailable => write!(
            f,
            "cannot listen on {address}: this machine does not have that address; choose a local \
             one"
        ),
        io::ErrorKind::PermissionDenied => {
            write!(f, "cannot listen on {address}: permission denied; choose a port above 1023")
        }
        _ => write!(f, "cannot listen on {address}: {source}; choose another address"),
    }
}

impl std::error::Error for StartError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Listen { source, .. }
            | Self::Thread { source }
            | Self::PeersUnreadable { source, .. } => Some(source),
            _ => None,
        }
    }
}
