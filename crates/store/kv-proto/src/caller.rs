//! [`Caller`]: who sent a request; [`Principal`]: whose rights it runs with; and [`Origin`]: what
//! its log entry says about that.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::certificates::CertificateId;

/// The sender of a request, as the server has identified it. It is never taken from the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

    /// Returns the same client after it has identified itself. Other callers are unchanged.
    #[must_use]
    pub fn identified_as(self, principal: Principal) -> Self {
        if let Self::Client(address, _) = self { Self::Client(address, principal) } else { self }
    }
}

/// Whose rights a request runs with. The order of the variants and fields is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
    /// A user who has its rights only while its proof is valid. This is never sent to a client.
    Proven {
        /// As for [`User`](Self::User).
        id: u32,
        /// As for [`User`](Self::User).
        generation: u32,
        /// What it has identified itself with.
        proof: Proof,
    },
}

/// What a user has identified itself with, as far as the cluster can revoke that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Proof {
    /// A login, which lasts as long as the key that has signed its token.
    Token {
        /// Distinguishes the signing key from earlier and later ones.
        key_id: u32,
        /// When the token expires, in milliseconds since 1970; `u64::MAX` for never. Only the
        /// node that receives a request has a clock to check it with.
        ends_at: u64,
    },
    /// A certificate that the cluster has issued.
    Certificate(CertificateId),
}

impl Proof {
    /// The size of an encoded proof.
    pub(crate) const BYTES: usize = 17;

    /// Encodes the proof. A token uses the layout of a certificate, without a series.
    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        let (kind, issuer, series, serial) = match self {
            Self::Token { key_id, ends_at } => (1, key_id, 0, ends_at),
            Self::Certificate(id) => (2, id.authority, id.series, id.serial),
        };

        let mut bytes = [kind; Self::BYTES];
        bytes[1..5].copy_from_slice(&issuer.to_le_bytes());
        bytes[5..9].copy_from_slice(&series.to_le_bytes());
        bytes[9..].copy_from_slice(&serial.to_le_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let [kind, i0, i1, i2, i3, s0, s1, s2, s3, serial @ ..] =
            *bytes.first_chunk::<{ Self::BYTES }>()?;
        let issuer = u32::from_le_bytes([i0, i1, i2, i3]);
        let series = u32::from_le_bytes([s0, s1, s2, s3]);
        let serial = u64::from_le_bytes(serial);

        match kind {
            1 => Some(Self::Token { key_id: issuer, ends_at: serial }),
            2 => Some(Self::Certificate(CertificateId { authority: issuer, series, serial })),
            _ => None,
        }
    }
}

impl Principal {
    /// The size of an encoded principal.
    pub(crate) const BYTES: usize = 9;

    /// Returns the number of the user, if this is one.
    pub fn user_id(self) -> Option<u32> {
        if let Self::User { id, .. } | Self::Proven { id, .. } = self { Some(id) } else { None }
    }

    /// Returns the certificate that proves the user, if the cluster has issued it.
    pub fn certificate(self) -> Option<CertificateId> {
        if let Some(Proof::Certificate(id)) = self.proof() { Some(id) } else { None }
    }

    /// Returns the proof on which the rights of a user depend, if there is one.
    pub fn proof(self) -> Option<Proof> {
        if let Self::Proven { proof, .. } = self { Some(proof) } else { None }
    }

    /// Returns the same user with another proof, or without one. Other principals are unchanged.
    #[must_use]
    pub fn with_proof(self, proof: Option<Proof>) -> Self {
        let (Self::User { id, generation } | Self::Proven { id, generation, .. }) = self else {
            return self;
        };
        match proof {
            Some(proof) => Self::Proven { id, generation, proof },
            None => Self::User { id, generation },
        }
    }

    /// Encodes the principal for an [`Origin`] or a token, without its proof.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let (kind, id, generation) = match self {
            Self::Anonymous => (0, 0, 0),
            Self::Invalid => (1, 0, 0),
            Self::Node => (2, 0, 0),
            Self::User { id, generation } | Self::Proven { id, generation, .. } => {
                (3, id, generation)
            }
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
    /// When the leader accepted the request, by its wall clock; 0 if unknown. The time never
    /// affects the state.
    pub unix_millis: u64,
}

impl Origin {
    /// The size of an encoded origin.
    pub(crate) const BYTES: usize = Principal::BYTES + Source::BYTES + 8;

    /// Creates an origin.
    pub const fn new(principal: Principal, source: Source, unix_millis: u64) -> Self {
        Self { principal, source, unix_millis }
    }

    /// Appends the origin to `out` for a log entry or a forwarded request. The proof comes last.
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
        if let Some(proof) = self.principal.proof() {
            out.extend_from_slice(&proof.to_bytes());
        }
    }

    /// Encodes the origin without the proof of its principal.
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

    /// The reverse of [`encode`](Self::encode). The address and the time may be missing.
    #[inline]
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let (principal, rest) = bytes.split_at(bytes.len().min(Principal::BYTES));
        let source = rest.first_chunk().copied().map_or_default(Source);
        let time = rest.get(Source::BYTES..).and_then(<[u8]>::first_chunk).copied();

        let principal = Principal::from_bytes(principal);
        let principal = match bytes.get(Self::BYTES..) {
            None | Some([]) => principal,
            Some(encoded) => match Proof::from_bytes(encoded) {
                Some(proof) => principal.with_proof(Some(proof)),
                // A proof that cannot be decoded cannot be checked, so it grants no rights.
                None => Principal::Invalid,
            },
        };
        Self::new(principal, source, time.map_or(0, u64::from_le_bytes))
    }
}
