//! [`Caller`]: who sent a request, and [`Principal`]: whose rights it runs with.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The sender of a request, as the server has identified it. It is never taken from the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Caller {
    /// A client of any protocol, connected to the client port from this address.
    Client(SocketAddr, Principal),
    /// The member with this ID, connected to the Raft port.
    Member(u64),
    /// A node that is connected to the Raft port, and wants to become a member.
    Joining,
    /// The node itself: its maintenance tasks, and its own steps in serving a client.
    Local,
}

impl Caller {
    /// Returns whose rights the caller has.
    pub fn principal(self) -> Principal {
        match self {
            Self::Client(_, principal) => principal,
            Self::Member(_) | Self::Joining | Self::Local => Principal::Node,
        }
    }

    /// Returns the same client after it has identified itself. Nodes stay what they are.
    #[must_use]
    pub fn identified_as(self, principal: Principal) -> Self {
        if let Self::Client(address, _) = self { Self::Client(address, principal) } else { self }
    }
}

/// Whose rights a request runs with. The order of the variants and fields is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub enum Principal {
    /// A client without credentials.
    #[default]
    Anonymous,
    /// A client with a token that is forged or has expired.
    Invalid,
    /// A node of the cluster.
    Node,
    /// A user.
    User {
        /// Its number, which is never reused.
        id: u32,
        /// How often its password had changed when it logged in.
        generation: u32,
    },
}

impl Principal {
    /// The size of an encoded principal.
    pub(crate) const BYTES: usize = 9;

    /// Returns the number of the user, if this is one.
    pub fn user_id(self) -> Option<u32> {
        if let Self::User { id, .. } = self { Some(id) } else { None }
    }

    /// Encodes it for a log entry, a forwarded request or a token.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let (kind, id, generation) = match self {
            Self::Anonymous => (0, 0, 0),
            Self::Invalid => (1, 0, 0),
            Self::Node => (2, 0, 0),
            Self::User { id, generation } => (3, id, generation),
        };
        let mut bytes = [kind; Self::BYTES];
        bytes[1..5].copy_from_slice(&id.to_le_bytes());
        bytes[5..].copy_from_slice(&generation.to_le_bytes());
        bytes
    }

    /// The reverse of [`to_bytes`](Self::to_bytes). Anything unknown has no rights.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        match *bytes {
            [] | [0, ..] => Self::Anonymous,
            [2, 0, 0, 0, 0, 0, 0, 0, 0] => Self::Node,
            [3, i0, i1, i2, i3, g0, g1, g2, g3] => Self::User {
                id: u32::from_le_bytes([i0, i1, i2, i3]),
                generation: u32::from_le_bytes([g0, g1, g2, g3]),
            },
            _ => Self::Invalid,
        }
    }
}
