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

use crate::error::Error;
use crate::limits::Limits;

/// The newest protocol version that this crate supports.
///
/// | version | adds |
/// | --- | --- |
/// | 1 | puts, deletes, ranges and the status |
/// | 2 | backups, digests, compaction, and the disk state in the status |
/// | 3 | snapshot transfers in the status |
/// | 4 | transactions |
/// | 5 | write IDs, leases, watches, imports, filters and administrative requests |
/// | 6 | typed errors, forwarding, health, expiries, users, and the timeline in the handshake |
/// | 7 | listing and revoking certificates, reads of the log, and reports of activity and trends |
/// | 8 | frames above the limits of the handshake, and the problems of an archiver |
/// | 9 | the state, the commands and the errors of a standby |
/// | 10 | a node's listeners, the notes of a mirror, and quotas by prefix |
///
/// A client never receives a response that its version does not define.
pub const PROTOCOL_VERSION: u16 = 10;

/// The oldest protocol version that this crate supports.
pub const OLDEST_PROTOCOL_VERSION: u16 = 1;

/// The first protocol version in which a server reports its timeline.
pub const TIMELINE_SINCE_VERSION: u16 = 6;

/// The first protocol version with typed errors and [`RpcReply::Applied`](crate::RpcReply).
pub const TYPED_ERRORS_SINCE_VERSION: u16 = 6;

/// The first protocol version with reports of [activity](crate::admin::ReportTopic::Activity) and
/// [trends](crate::admin::ReportTopic::Trends).
pub const ACTIVITY_SINCE_VERSION: u16 = 7;

/// The first protocol version with [standbys](crate::standby).
pub const STANDBY_SINCE_VERSION: u16 = 9;

/// The first protocol version with [quotas by prefix](crate::quota).
pub const QUOTAS_SINCE_VERSION: u16 = 10;

/// The first protocol version in which the sizes of frames do not depend on the handshake.
const LARGE_FRAMES_SINCE_VERSION: u16 = 8;

/// The largest response is an event with two values of 10 MiB, behind a batch of other events.
const LARGE_RESPONSE_BYTES: usize = 24 << 20;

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
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        Ok(write_frame(out, self, &[])?)
    }

    /// Decodes a hello from the body of a frame.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`]. The server then sends [`ServerHello::Refused`] and disconnects.
    pub fn decode(body: &[u8]) -> Result<Self, Error> {
        let hello: Self = codec::decode_all(body)?;
        if hello.magic != MAGIC {
            return Err(Error::malformed("it does not begin with kv-proto"));
        }
        Ok(hello)
    }

    /// Returns the newest version that both sides support.
    ///
    /// # Errors
    ///
    /// [`Error::UnsupportedVersion`] if there is none.
    pub fn negotiate(&self) -> Result<u16, Error> {
        let newest = self.max_version.min(PROTOCOL_VERSION);
        let oldest = self.min_version.max(OLDEST_PROTOCOL_VERSION);
        if newest >= oldest {
            return Ok(newest);
        }

        Err(Error::UnsupportedVersion {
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
    Refused(Error),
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

impl Welcome {
    /// Returns the largest frame body that a client may send on this connection, in bytes. The
    /// server still rejects a request above its current limit.
    pub fn max_request_frame_bytes(&self) -> usize {
        let has_large_frames = self.version >= LARGE_FRAMES_SINCE_VERSION;
        let limits = if has_large_frames { Limits::highest() } else { self.limits };
        limits.max_request_bytes as usize
    }

    /// Returns the largest frame body that the server sends on this connection, in bytes. A client
    /// limits its frame reader to this size.
    pub fn max_response_frame_bytes(&self) -> usize {
        if self.version >= LARGE_FRAMES_SINCE_VERSION {
            return LARGE_RESPONSE_BYTES;
        }
        self.limits.max_response_frame_bytes()
    }
}

impl ServerHello {
    /// Appends the frame to `out`.
    ///
    /// # Errors
    ///
    /// Fails, and leaves `out` unchanged, if a string exceeds the codec's limit.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        self.write_with_timeline(None, out)
    }

    /// Like [`write`](Self::write), but includes the cluster's timeline if the protocol version
    /// supports it. The timeline distinguishes two clusters with the same ID.
    ///
    /// # Errors
    ///
    /// Same as [`write`](Self::write).
    pub fn write_with_timeline(
        &self,
        timeline: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        match timeline.filter(|_| self.may_have_timeline()) {
            Some(timeline) => Ok(write_frame(out, &(self, timeline), &[])?),
            None => Ok(write_frame(out, self, &[])?),
        }
    }

    /// Decodes a welcome from the body of a frame.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] if the body is not a welcome.
    pub fn decode(body: &[u8]) -> Result<Self, Error> {
        Self::decode_with_timeline(body).map(|(hello, _)| hello)
    }

    /// Like [`decode`](Self::decode), but also returns the timeline if the server sent one.
    ///
    /// # Errors
    ///
    /// Same as [`decode`](Self::decode).
    pub fn decode_with_timeline(body: &[u8]) -> Result<(Self, Option<u64>), Error> {
        match codec::decode::<Self>(body)? {
            (hello, []) => Ok((hello, None)),
            (hello, rest) if hello.may_have_timeline() => {
                Ok((hello, Some(codec::decode_all(rest)?)))
            }
            _ => Err(Error::malformed("trailing bytes after a handshake")),
        }
    }

    /// Appends the response of a node that has not started: a rejection with [`Error::NoLeader`],
    /// which sends a client of any version to another node, and a second frame with the reason.
    ///
    /// # Errors
    ///
    /// Same as [`write`](Self::write).
    pub fn write_waiting(reason: &str, out: &mut Vec<u8>) -> Result<(), Error> {
        let mut frames = Vec::new();
        Self::Refused(Error::NoLeader).write(&mut frames)?;
        write_frame(&mut frames, &reason, &[])?;
        out.append(&mut frames);
        Ok(())
    }

    /// Decodes the reason of [`write_waiting`](Self::write_waiting) from the second frame.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] if the body is not a string.
    pub fn decode_waiting(body: &[u8]) -> Result<String, Error> {
        Ok(codec::decode_all(body)?)
    }

    fn may_have_timeline(&self) -> bool {
        matches!(self, Self::Welcome(welcome) if welcome.version >= TIMELINE_SINCE_VERSION)
    }
}
