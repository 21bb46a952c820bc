//! The handshake: one frame in each direction, before any request.
//!
//! Its layout is the same in every protocol version, so that peers without a common version can
//! still report the mismatch. Only a welcome may have trailing, version-specific fields. A node
//! that has not started adds a frame to its rejection: see [`ServerHello::write_waiting`].
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.

use serde::{Deserialize, Serialize};
use wire::codec;
use wire::frame::write_frame;

use crate::error::RpcError;
use crate::limits::Limits;

/// The newest protocol version that this crate supports. A client must never receive a response
/// that the version of its connection does not define.
pub const PROTOCOL_VERSION: u16 = 11;

/// The oldest protocol version that this crate supports.
pub const OLDEST_PROTOCOL_VERSION: u16 = 10;

/// The maximum body size of a handshake frame, in bytes. Both peers' frame readers enforce it.
pub const MAX_HELLO_BYTES: usize = 4 << 10;

/// First bytes of a client's first frame.
const MAGIC: [u8; 8] = *b"kv-proto";

/// First bytes of the frame that permits a waiting node to bootstrap its cluster.
const BOOTSTRAP_MAGIC: [u8; 8] = *b"kv-found";

/// The client's first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientHello {
    magic: [u8; 8],
    /// The oldest version that the client supports.
    pub min_version: u16,
    /// The newest version that the client supports.
    pub max_version: u16,
}

impl Default for ClientHello {
    /// Announces all versions that this crate supports.
    fn default() -> Self {
        Self { magic: MAGIC, min_version: OLDEST_PROTOCOL_VERSION, max_version: PROTOCOL_VERSION }
    }
}

impl ClientHello {
    /// Returns the hello that permits a waiting node to bootstrap its cluster. The node responds
    /// that it [waits](ServerHello::write_waiting), or with a denial. A node that runs takes the
    /// frame for malformed.
    pub fn permitting_bootstrap() -> Self {
        Self { magic: BOOTSTRAP_MAGIC, ..Self::default() }
    }

    /// Returns true if the body of a frame is [that hello](Self::permitting_bootstrap).
    pub fn permits_bootstrap(body: &[u8]) -> bool {
        codec::decode_all(body).is_ok_and(|hello: Self| hello.magic == BOOTSTRAP_MAGIC)
    }

    /// Appends the frame to `out`.
    ///
    /// # Errors
    ///
    /// Never in practice: the hello is a few bytes long.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        Ok(write_frame(out, self, &[])?)
    }

    /// Decodes a hello from the body of a frame.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`]. The server then sends [`ServerHello::Refused`] and disconnects.
    pub fn decode(body: &[u8]) -> Result<Self, RpcError> {
        let hello: Self = codec::decode_all(body)?;
        if hello.magic != MAGIC {
            return Err(RpcError::malformed("it does not begin with kv-proto"));
        }
        Ok(hello)
    }

    /// Returns the newest version that both sides support.
    ///
    /// # Errors
    ///
    /// [`RpcError::UnsupportedVersion`] if there is none.
    pub fn negotiate(&self) -> Result<u16, RpcError> {
        let newest = self.max_version.min(PROTOCOL_VERSION);
        let oldest = self.min_version.max(OLDEST_PROTOCOL_VERSION);
        if newest >= oldest {
            return Ok(newest);
        }

        Err(RpcError::UnsupportedVersion {
            server_min: OLDEST_PROTOCOL_VERSION,
            server_max: PROTOCOL_VERSION,
        })
    }
}

/// The server's response to a [`ClientHello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerHello {
    /// The server accepts the client.
    Welcome(Welcome),
    /// The server closes the connection for this reason.
    Refused(#[serde(with = "crate::old_data::untyped_field")] RpcError),
}

/// Properties of a server, announced in the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The protocol version of this connection.
    pub version: u16,
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of the node.
    pub node_id: u64,
    /// The limits that the settings of the cluster ask for, at the time of the handshake.
    pub limits: Limits,
    /// The software version of the server.
    pub server: String,
}

impl ServerHello {
    /// Appends the frame to `out`.
    ///
    /// # Errors
    ///
    /// Fails, and leaves `out` unchanged, if a string exceeds the codec's limit.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        self.write_with_timeline(None, out)
    }

    /// Like [`write`](Self::write), but ends a welcome with the cluster's timeline, which
    /// distinguishes two clusters with the same ID.
    ///
    /// # Errors
    ///
    /// Same as [`write`](Self::write).
    pub fn write_with_timeline(
        &self,
        timeline: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Result<(), RpcError> {
        match timeline.filter(|_| self.may_have_timeline()) {
            Some(timeline) => Ok(write_frame(out, &(self, timeline), &[])?),
            None => Ok(write_frame(out, self, &[])?),
        }
    }

    /// Decodes a welcome from the body of a frame.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`] if the body is not a welcome.
    pub fn decode(body: &[u8]) -> Result<Self, RpcError> {
        Self::decode_with_timeline(body).map(|(hello, _)| hello)
    }

    /// Like [`decode`](Self::decode), but also returns the timeline if the server sent one.
    ///
    /// # Errors
    ///
    /// Same as [`decode`](Self::decode).
    pub fn decode_with_timeline(body: &[u8]) -> Result<(Self, Option<u64>), RpcError> {
        match codec::decode::<Self>(body)? {
            (hello, []) => Ok((hello, None)),
            (hello, rest) if hello.may_have_timeline() => {
                Ok((hello, Some(codec::decode_all(rest)?)))
            }
            _ => Err(RpcError::malformed("trailing bytes after a handshake")),
        }
    }

    /// Appends the response of a node that has not started: a rejection with
    /// [`RpcError::NoLeader`], and a second frame with the reason.
    ///
    /// # Errors
    ///
    /// Same as [`write`](Self::write).
    pub fn write_waiting(reason: &str, out: &mut Vec<u8>) -> Result<(), RpcError> {
        let mut frames = Vec::new();
        Self::Refused(RpcError::NoLeader).write(&mut frames)?;
        write_frame(&mut frames, &reason, &[])?;
        out.append(&mut frames);
        Ok(())
    }

    /// Decodes the reason of [`write_waiting`](Self::write_waiting) from the second frame.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`] if the body is not a string.
    pub fn decode_waiting(body: &[u8]) -> Result<String, RpcError> {
        Ok(codec::decode_all(body)?)
    }

    fn may_have_timeline(&self) -> bool {
        matches!(self, Self::Welcome(_))
    }
}
