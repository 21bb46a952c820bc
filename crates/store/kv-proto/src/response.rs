//! Responses: the frames that a server sends after the handshake, one per request, in any order.

use std::borrow::Cow;
use std::vec;

use serde::{Deserialize, Serialize};
use wire::codec::{self, CodecError};
use wire::frame::{write_frame, write_frame_of};

use crate::admin::AdminReply;
use crate::error::RpcError;
use crate::ids::{LeaseId, Revision};
use crate::lease::{self, LeaseReply};
use crate::log_feed::LogReply;
use crate::reply::{
    BackupPiece, CompactReply, DeleteReply, DigestsReply, DiskState, Header, KeyValue, PutReply,
    RangeReply, RpcReply, Sending, StatusReply,
};
use crate::transaction::{MAX_DEPTH, OperationReply, TransactionReply};
use crate::watch::{Event, EventKind, WatchEnd, WatchReply};
use crate::write_id::WriteOutcome;

/// The result of a request.
pub type RpcResult = Result<(Header, RpcReply), RpcError>;

/// One frame from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum RpcResponse {
    /// Request `id` succeeded. A watch gets many of these.
    Done { id: u64, header: Header, reply: RpcReply },
    /// Request `id` failed. [`RpcError::outcome`] tells whether it may have taken effect.
    Failed { id: u64, error: RpcError },
    /// The server is closing the connection, and requests in flight get no response. If the reason
    /// is [`RpcError::ShuttingDown`], it has not accepted them, so they are safe to retry.
    Closing { error: RpcError },
}

/// Metadata before the raw bytes. The order of the variants and fields is the wire format.
#[derive(Serialize, Deserialize)]
enum Meta<'a> {
    Done {
        id: u64,
        header: Header,
        body: Body<'a>,
    },
    Failed {
        id: u64,
        error: Cow<'a, RpcError>,
    },
    Closing {
        error: Cow<'a, RpcError>,
    },
    /// The replies form a flat list, in which a nested transaction is followed by its operations.
    /// So the codec does not recurse, and needs little stack.
    Transaction {
        id: u64,
        header: Header,
        replies: Vec<Body<'a>>,
    },
    Lease {
        id: u64,
        header: Header,
        body: lease::Body,
    },
    Watch {
        id: u64,
        header: Header,
        body: WatchBody,
    },
    Outcome {
        id: u64,
        header: Header,
        outcome: WriteOutcome,
    },
    Time {
        id: u64,
        header: Header,
        millis: Option<u64>,
    },
    Admin {
        id: u64,
        header: Header,
        reply: Box<AdminReply>,
    },
    /// The raw bytes are the entries.
    Log {
        id: u64,
        header: Header,
        reply: Box<Cow<'a, LogReply>>,
    },
}

/// Metadata of a reply to a watch. The raw bytes are the pairs of the events.
#[derive(Serialize, Deserialize)]
enum WatchBody {
    Created,
    Events { events: Vec<EventBody>, continues: bool },
    Progress,
    Ended(WatchEnd),
}

/// Metadata of an event. The raw bytes are its pair, then the previous one.
#[derive(Serialize, Deserialize)]
struct EventBody {
    kind: EventKind,
    pair: Pair,
    prev: Option<Pair>,
}

/// The first variant of [`Meta`] alone. Puts and gets are encoded and dropped with fewer
/// instructions this way.
#[derive(Serialize)]
enum PlainMeta<'a> {
    Done { id: u64, header: Header, body: Body<'a> },
}

/// Metadata of a reply. The raw bytes after it are the key and the value of each pair, then the
/// next key of a range. For a chunk of a backup, they are the bytes of that chunk.
#[derive(Serialize, Deserialize)]
enum Body<'a> {
    Put {
        prev: Option<Pair>,
    },
    Delete {
        deleted: u64,
        prev: Vec<Pair>,
    },
    Range {
        pairs: Vec<Pair>,
        count: u64,
        more: bool,
        next_key_bytes: Option<u32>,
    },
    Status(Cow<'a, StatusReply>),
    Compact(CompactReply),
    Backup {
        bytes: u32,
        is_last: bool,
        done: u64,
        total: u64,
    },
    Digests(Cow<'a, DigestsReply>),
    /// Status of a node whose disk is slow or full.
    StatusWithDisk(Cow<'a, StatusReply>, DiskState),
    /// Status of a node that sends snapshots, whatever the state of its disk.
    Sending(Box<SendingStatus<'a>>),
    /// A transaction, with the number of replies to its operations. Only part of
    /// [`Meta::Transaction`].
    Transaction {
        succeeded: bool,
        replies: u32,
    },
    Applied,
}

/// Status with the snapshots that a node sends. Boxed, because it is rare and would make the other
/// variants larger.
#[derive(Serialize, Deserialize)]
struct SendingStatus<'a> {
    status: Cow<'a, StatusReply>,
    disk: DiskState,
    sending: Cow<'a, [Sending]>,
}

/// Metadata of a pair.
#[derive(Serialize, Deserialize)]
struct Pair {
    key_bytes: u32,
    value_bytes: u32,
    create_revision: Revision,
    mod_revision: Revision,
    version: u64,
    lease: Option<LeaseId>,
}

impl RpcResponse {
    /// Creates the response to request `id`.
    pub fn new(id: u64, result: RpcResult) -> Self {
        match result {
            Ok((header, reply)) => Self::Done { id, header, reply },
            Err(error) => Self::Failed { id, error },
        }
    }

    /// Returns the ID of the request, or `None` if the connection is closing.
    pub fn id(&self) -> Option<u64> {
        match self {
            Self::Done { id, .. } | Self::Failed { id, .. } => Some(*id),
            Self::Closing { .. } => None,
        }
    }

    /// Returns the result of the request.
    ///
    /// # Errors
    ///
    /// The error of the request, or the reason why the connection is closing.
    pub fn into_result(self) -> RpcResult {
        match self {
            Self::Done { header, reply, .. } => Ok((header, reply)),
            Self::Failed { error, .. } | Self::Closing { error } => Err(error),
        }
    }

    /// Appends the frame to `out`.
    ///
    /// # Errors
    ///
    /// Fails, and leaves `out` unchanged, if the metadata exceeds the codec's limit. That cannot
    /// happen within the [`Limits`](crate::Limits).
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let mut raw = Vec::new();
        let meta = match *self {
            Self::Done { id, header, ref reply } => {
                // Puts and gets are the hot path, and take the shortcut of `PlainMeta`.
                let body = match reply {
                    RpcReply::Put(put) => put_body(put, &mut raw),
                    RpcReply::Range(range) => range_body(range, &mut raw),
                    _ => return write_frame(out, &meta(id, header, reply, &mut raw), &raw),
                };
                return write_frame(out, &PlainMeta::Done { id, header, body }, &raw);
            }
            Self::Failed { id, ref error } => Meta::Failed { id, error: Cow::Borrowed(error) },
            Self::Closing { ref error } => Meta::Closing { error: Cow::Borrowed(error) },
        };
        write_frame(out, &meta, &[])
    }

    /// Decodes a response from the body of a frame.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`].
    pub fn decode(body: &[u8]) -> Result<Self, RpcError> {
        let (meta, raw): (Meta<'static>, _) = codec::decode(body)?;
        let mut raw = Raw(raw);

        let done = |id, header, reply| Self::Done { id, header, reply };
        let response = match meta {
            Meta::Done { id, header, body } => done(id, header, raw.reply(body)?),
            Meta::Failed { id, error } => Self::Failed { id, error: error.into_owned() },
            Meta::Closing { error } => Self::Closing { error: error.into_owned() },
            Meta::Transaction { id, header, replies } => {
                let mut replies = replies.into_iter();
                match raw.operation(&mut replies, 0)? {
                    OperationReply::Transaction(reply) if replies.len() == 0 => {
                        done(id, header, RpcReply::Transaction(reply))
                    }
                    _ => return Err(misplaced()),
                }
            }
            Meta::Lease { id, header, body } => done(id, header, RpcReply::Lease(raw.lease(body)?)),
            Meta::Watch { id, header, body } => done(id, header, RpcReply::Watch(raw.watch(body)?)),
            Meta::Outcome { id, header, outcome } => done(id, header, RpcReply::Outcome(outcome)),
            Meta::Time { id, header, millis } => done(id, header, RpcReply::Time(millis)),
            Meta::Admin { id, header, reply } => done(id, header, RpcReply::Admin(reply)),
            Meta::Log { id, header, reply } => {
                let entries = std::mem::take(&mut raw.0).to_vec();
                let reply = LogReply { entries, ..(*reply).into_owned() };
                done(id, header, RpcReply::Log(Box::new(reply)))
            }
        };

        raw.check_consumed()?;
        Ok(response)
    }
}

/// Returns the metadata of a reply, and appends its keys and values to `raw`.
#[inline(never)]
fn meta<'a>(id: u64, header: Header, reply: &'a RpcReply, raw: &mut Vec<&'a [u8]>) -> Meta<'a> {
    let done = |body| Meta::Done { id, header, body };
    match reply {
        RpcReply::Put(put) => done(put_body(put, raw)),
        RpcReply::Delete(delete) => done(delete_body(delete, raw)),
        RpcReply::Range(range) => done(range_body(range, raw)),
        RpcReply::Status(status) => done(status_body(status)),
        RpcReply::Compact(compact) => done(Body::Compact(*compact)),
        RpcReply::Applied => done(Body::Applied),
        RpcReply::Backup(piece) => {
            raw.push(&piece.bytes);
            done(Body::Backup {
                bytes: length(&piece.bytes),
                is_last: piece.is_last,
                done: piece.done,
                total: piece.total,
            })
        }
        RpcReply::Digests(digests) => done(Body::Digests(Cow::Borrowed(digests))),
        RpcReply::Transaction(reply) => {
            let mut replies = Vec::new();
            transaction_bodies(reply, &mut replies, raw);
            Meta::Transaction { id, header, replies }
        }
        RpcReply::Lease(reply) => Meta::Lease { id, header, body: lease_body(reply, raw) },
        RpcReply::Watch(reply) => Meta::Watch { id, header, body: watch_body(reply, raw) },
        RpcReply::Outcome(outcome) => Meta::Outcome { id, header, outcome: *outcome },
        RpcReply::Time(millis) => Meta::Time { id, header, millis: *millis },
        RpcReply::Admin(reply) => Meta::Admin { id, header, reply: reply.clone() },
        RpcReply::Log(reply) => {
            raw.push(&reply.entries);
            Meta::Log { id, header, reply: Box::new(Cow::Borrowed(reply)) }
        }
    }
}

fn put_body<'a>(put: &'a PutReply, raw: &mut Vec<&'a [u8]>) -> Body<'a> {
    Body::Put { prev: put.prev.as_ref().map(|kv| pair(kv, raw)) }
}

fn delete_body<'a>(delete: &'a DeleteReply, raw: &mut Vec<&'a [u8]>) -> Body<'a> {
    let prev = delete.prev.iter().map(|kv| pair(kv, raw)).collect();
    Body::Delete { deleted: delete.deleted, prev }
}

fn range_body<'a>(range: &'a RangeReply, raw: &mut Vec<&'a [u8]>) -> Body<'a> {
    let pairs = range.kvs.iter().map(|kv| pair(kv, raw)).collect();
    raw.extend(range.next_key.as_deref());
    Body::Range {
        pairs,
        count: range.count,
        more: range.more,
        next_key_bytes: range.next_key.as_deref().map(length),
    }
}

/// Returns the shortest variant that can express the status. The decoder rejects the others.
fn status_body(status: &StatusReply) -> Body<'_> {
    match (&*status.node.sending, status.node.disk) {
        ([], DiskState::Fine) => Body::Status(Cow::Borrowed(status)),
        ([], disk) => Body::StatusWithDisk(Cow::Borrowed(status), disk),
        (sending, disk) => Body::Sending(Box::new(SendingStatus {
            status: Cow::Borrowed(status),
            disk,
            sending: Cow::Borrowed(sending),
        })),
    }
}

/// Appends the metadata of a transaction and of its operations.
fn transaction_bodies<'a>(
    reply: &'a TransactionReply,
    bodies: &mut Vec<Body<'a>>,
    raw: &mut Vec<&'a [u8]>,
) {
    let replies = u32::try_from(reply.replies.len()).unwrap_or(u32::MAX);
    bodies.push(Body::Transaction { succeeded: reply.succeeded, replies });

    for reply in &reply.replies {
        match reply {
            OperationReply::Put(put) => bodies.push(put_body(put, raw)),
            OperationReply::Delete(delete) => bodies.push(delete_body(delete, raw)),
            OperationReply::Range(range) => bodies.push(range_body(range, raw)),
            OperationReply::Transaction(nested) => transaction_bodies(nested, bodies, raw),
        }
    }
}

/// Returns the metadata of a lease reply, and appends its keys to `raw`.
fn lease_body<'a>(reply: &'a LeaseReply, raw: &mut Vec<&'a [u8]>) -> lease::Body {
    match *reply {
        LeaseReply::Granted { id, ttl_millis } => lease::Body::Granted { id, ttl_millis },
        LeaseReply::Exists { id } => lease::Body::Exists { id },
        LeaseReply::Renewed { ref ttl_millis } => {
            lease::Body::Renewed { ttl_millis: ttl_millis.clone() }
        }
        LeaseReply::Revoked { deleted } => lease::Body::Revoked { deleted },
        LeaseReply::Remaining { granted_millis, remaining_millis, ref keys, more } => {
            raw.extend(keys.iter().map(|key| &**key));
            let key_bytes = keys.iter().map(|key| length(key)).collect();
            lease::Body::Remaining { granted_millis, remaining_millis, key_bytes, more }
        }
        LeaseReply::Unknown => lease::Body::Unknown,
        LeaseReply::Leases { ref ids, more } => lease::Body::Leases { ids: ids.clone(), more },
        LeaseReply::Expiries { ref leases, more } => {
            lease::Body::Expiries { leases: leases.clone(), more }
        }
    }
}

/// Returns the metadata of a watch reply, and appends its keys and values to `raw`.
fn watch_body<'a>(reply: &'a WatchReply, raw: &mut Vec<&'a [u8]>) -> WatchBody {
    match reply {
        WatchReply::Created => WatchBody::Created,
        WatchReply::Events { events, continues } => {
            let events = events.iter().map(|event| event_body(event, raw)).collect();
            WatchBody::Events { events, continues: *continues }
        }
        WatchReply::Progress => WatchBody::Progress,
        WatchReply::Ended(why) => WatchBody::Ended(why.clone()),
    }
}

fn event_body<'a>(Event { kind, kv, prev }: &'a Event, raw: &mut Vec<&'a [u8]>) -> EventBody {
    EventBody { kind: *kind, pair: pair(kv, raw), prev: prev.as_ref().map(|prev| pair(prev, raw)) }
}

/// The encoded metadata of an [`Event`], for a server that sends the event to many watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventMetadata(Vec<u8>);

impl EventMetadata {
    /// Encodes the metadata.
    pub fn new(event: &Event) -> Self {
        let mut bytes = Vec::new();
        // Encoding cannot fail: the metadata has a few fields of fixed size.
        let _ = codec::encode(&mut bytes, &event_body(event, &mut Vec::new()));
        Self(bytes)
    }
}

/// Appends the frame that [`RpcResponse::write`] does for [`WatchReply::Events`], without encoding
/// the events again.
///
/// # Errors
///
/// As [`RpcResponse::write`].
pub fn write_events<'a>(
    out: &mut Vec<u8>,
    id: u64,
    header: Header,
    events: &(impl ExactSizeIterator<Item = (&'a Event, &'a EventMetadata)> + Clone),
    continues: bool,
) -> Result<(), CodecError> {
    /// The numbers of the variants [`Meta::Watch`] and [`WatchBody::Events`].
    const WATCH: u32 = 5;
    const EVENTS: u32 = 1;

    let metadata = events.clone().map(|(_, metadata)| metadata.0.as_slice());
    let metadata_bytes: usize = metadata.clone().map(<[u8]>::len).sum();
    if metadata_bytes > codec::MAX_METADATA_BYTES - 128 {
        // The frame may exceed the codec's limit, which only the ordinary encoding checks.
        let events = events.clone().map(|(event, _)| event.clone()).collect();
        let reply = RpcReply::Watch(WatchReply::Events { events, continues });
        return RpcResponse::Done { id, header, reply }.write(out);
    }

    // The codec writes the fields up to the number of events. The remaining metadata is encoded
    // already, so it is passed as raw bytes, before the keys and values.
    let continues: &[u8] = if continues { &[1] } else { &[0] };
    let pairs = events.clone().flat_map(|(event, _)| std::iter::once(&event.kv).chain(&event.prev));
    let rest = metadata.chain([continues]).chain(pairs.flat_map(|kv| [&*kv.key, &*kv.value]));
    write_frame_of(out, &(WATCH, id, header, EVENTS, events.len() as u64), rest)
}

fn misplaced() -> RpcError {
    RpcError::malformed("a response whose parts do not match their counts")
}

fn pair<'a>(kv: &'a KeyValue, raw: &mut Vec<&'a [u8]>) -> Pair {
    raw.extend([&*kv.key, &*kv.value]);
    Pair {
        key_bytes: length(&kv.key),
        value_bytes: length(&kv.value),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

/// Returns the length, capped at `u32::MAX`. A length above 32 bits makes the body too large as
/// well, and writing the frame reports that.
fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

/// The raw bytes that are not yet consumed.
struct Raw<'a>(&'a [u8]);

impl<'a> Raw<'a> {
    fn reply(&mut self, body: Body<'_>) -> Result<RpcReply, RpcError> {
        Ok(match body {
            Body::Put { prev } => RpcReply::Put(PutReply {
                prev: prev.map(|pair| self.key_value(&pair)).transpose()?,
            }),
            Body::Delete { deleted, prev } => {
                RpcReply::Delete(DeleteReply { deleted, prev: self.key_values(&prev)? })
            }
            Body::Range { pairs, count, more, next_key_bytes } => RpcReply::Range(RangeReply {
                kvs: self.key_values(&pairs)?,
                count,
                more,
                next_key: match next_key_bytes {
                    Some(bytes) => Some(self.take(bytes)?.into()),
                    None => None,
                },
            }),
            Body::Status(status) => RpcReply::Status(status.into_owned()),
            Body::StatusWithDisk(_, DiskState::Fine) => {
                return Err(RpcError::malformed("a disk warning for a healthy disk"));
            }
            Body::StatusWithDisk(status, disk) => {
                let mut status = status.into_owned();
                status.node.disk = disk;
                RpcReply::Status(status)
            }
            Body::Sending(status) if status.sending.is_empty() => {
                return Err(RpcError::malformed("an empty list of snapshot transfers"));
            }
            Body::Sending(status) => {
                let SendingStatus { status, disk, sending } = *status;
                let mut status = status.into_owned();
                status.node.disk = disk;
                status.node.sending = sending.into_owned();
                RpcReply::Status(status)
            }
            Body::Compact(compact) => RpcReply::Compact(compact),
            Body::Backup { bytes, is_last, done, total } => {
                let bytes = self.take(bytes)?.into();
                RpcReply::Backup(BackupPiece { bytes, is_last, done, total })
            }
            Body::Digests(digests) => RpcReply::Digests(digests.into_owned()),
            Body::Applied => RpcReply::Applied,
            Body::Transaction { .. } => return Err(misplaced()),
        })
    }

    /// Decodes the reply to an operation at this depth of nested transactions.
    fn operation(
        &mut self,
        bodies: &mut vec::IntoIter<Body<'static>>,
        depth: usize,
    ) -> Result<OperationReply, RpcError> {
        match bodies.next().ok_or_else(misplaced)? {
            Body::Transaction { succeeded, replies } if depth < MAX_DEPTH => {
                let replies = (0..replies).map(|_| self.operation(bodies, depth + 1));
                let replies = replies.collect::<Result<_, _>>()?;
                Ok(OperationReply::Transaction(TransactionReply { succeeded, replies }))
            }
            body => match self.reply(body)? {
                RpcReply::Put(put) => Ok(OperationReply::Put(put)),
                RpcReply::Delete(delete) => Ok(OperationReply::Delete(delete)),
                RpcReply::Range(range) => Ok(OperationReply::Range(range)),
                _ => Err(misplaced()),
            },
        }
    }

    fn lease(&mut self, body: lease::Body) -> Result<LeaseReply, RpcError> {
        Ok(match body {
            lease::Body::Granted { id, ttl_millis } => LeaseReply::Granted { id, ttl_millis },
            lease::Body::Exists { id } => LeaseReply::Exists { id },
            lease::Body::Renewed { ttl_millis } => LeaseReply::Renewed { ttl_millis },
            lease::Body::Revoked { deleted } => LeaseReply::Revoked { deleted },
            lease::Body::Remaining { granted_millis, remaining_millis, key_bytes, more } => {
                let keys = key_bytes.into_iter().map(|bytes| Ok(self.take(bytes)?.into()));
                let keys = keys.collect::<Result<_, RpcError>>()?;
                LeaseReply::Remaining { granted_millis, remaining_millis, keys, more }
            }
            lease::Body::Unknown => LeaseReply::Unknown,
            lease::Body::Leases { ids, more } => LeaseReply::Leases { ids, more },
            lease::Body::Expiries { leases, more } => LeaseReply::Expiries { leases, more },
        })
    }

    fn watch(&mut self, body: WatchBody) -> Result<WatchReply, RpcError> {
        Ok(match body {
            WatchBody::Created => WatchReply::Created,
            WatchBody::Events { events, continues } => {
                let events = events
                    .into_iter()
                    .map(|body| self.event(body))
                    .collect::<Result<_, RpcError>>()?;
                WatchReply::Events { events, continues }
            }
            WatchBody::Progress => WatchReply::Progress,
            WatchBody::Ended(why) => WatchReply::Ended(why),
        })
    }

    fn event(&mut self, EventBody { kind, pair, prev }: EventBody) -> Result<Event, RpcError> {
        let kv = self.key_value(&pair)?;
        let prev = prev.map(|pair| self.key_value(&pair)).transpose()?;
        Ok(Event { kind, kv, prev })
    }

    fn check_consumed(&self) -> Result<(), RpcError> {
        match self.0 {
            [] => Ok(()),
            rest => {
                Err(RpcError::malformed(format!("{} trailing bytes after a response", rest.len())))
            }
        }
    }

    fn key_values(&mut self, pairs: &[Pair]) -> Result<Vec<KeyValue>, RpcError> {
        pairs.iter().map(|pair| self.key_value(pair)).collect()
    }

    fn key_value(&mut self, pair: &Pair) -> Result<KeyValue, RpcError> {
        Ok(KeyValue {
            key: self.take(pair.key_bytes)?.into(),
            value: self.take(pair.value_bytes)?.into(),
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            version: pair.version,
            lease: pair.lease,
        })
    }

    fn take(&mut self, bytes: u32) -> Result<&'a [u8], RpcError> {
        let (taken, rest) = self
            .0
            .split_at_checked(bytes as usize)
            .ok_or_else(|| RpcError::malformed("a truncated response"))?;
        self.0 = rest;
        Ok(taken)
    }
}
