//! [`Caller`]: who sent a request; [`Principal`]: whose rights it runs with; and [`Origin`]: what
//! its log entry says about that.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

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

    /// Returns where a client is connected from.
    #[inline]
    pub fn source(self) -> Source {
        if let Self::Client(address, _) = self { address.into() } else { Source::default() }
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

    /// Encodes it for an [`Origin`] or a token.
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

/// The address of a client in a fixed size: an IPv6 address and a port. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Source([u8; Self::BYTES]);

impl Source {
    const BYTES: usize = 18;

    /// Returns the address, unless a node has sent the request.
    pub fn address(self) -> Option<SocketAddr> {
        let [ip @ .., low, high] = self.0;
        let ip = Ipv6Addr::from(ip).to_canonical();
        (self != Self::default()).then(|| SocketAddr::new(ip, u16::from_le_bytes([low, high])))
    }
}

impl From<SocketAddr> for Source {
    #[inline]
    fn from(address: SocketAddr) -> Self {
        let ip = match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        let mut bytes = [0; Self::BYTES];
        bytes[..16].copy_from_slice(&ip.octets());
        bytes[16..].copy_from_slice(&address.port().to_le_bytes());
        Self(bytes)
    }
}

/// Who has sent a request, from where, and when.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// Whose rights the request has.
    pub principal: Principal,
    /// The client's address.
    pub source: Source,
    /// When the leader accepted it, by its wall clock; 0 if unknown. It never affects the state.
    pub unix_millis: u64,
}

impl Origin {
    /// The size of an encoded origin.
    pub(crate) const BYTES: usize = Principal::BYTES + Source::BYTES + 8;

    /// Creates an origin.
    pub const fn new(principal: Principal, source: Source, unix_millis: u64) -> Self {
        Self { principal, source, unix_millis }
    }

    /// Encodes it for a log entry or a forwarded request.
    #[inline]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let (principal, rest) = bytes.split_at_mut(Principal::BYTES);
        let (source, time) = rest.split_at_mut(Source::BYTES);
        principal.copy_from_slice(&self.principal.to_bytes());
        source.copy_from_slice(&self.source.0);
        time.copy_from_slice(&self.unix_millis.to_le_bytes());
        bytes
    }

    /// The reverse of [`to_bytes`](Self::to_bytes). The address and the time may be missing.
    #[inline]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let (principal, rest) = bytes.split_at(bytes.len().min(Principal::BYTES));
        let source = rest.first_chunk().copied().map(Source).unwrap_or_default();
        let time = rest.get(Source::BYTES..).and_then(<[u8]>::first_chunk).copied();
        Self::new(Principal::from_bytes(principal), source, time.map_or(0, u64::from_le_bytes))
    }
}
