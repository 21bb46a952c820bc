//! [`Watch`]: the changes of all keys of a source.
//!
//! A watch that is not read falls behind in the source, and a compaction then ends it. So while its
//! owner is busy, a watch [stores](Watch::store) what arrives on disk, and returns that first.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use etcd_messages::{
    KeyValue, RangeResponse, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion,
    WatchResponse,
};
use prost::Message;

use super::spool::Spool;
use crate::error::{Error, Result};
use crate::etcd::Etcd;
use crate::grpc::{self, Status, Stream};
use crate::source::Pair;

/// How long a watch that owes changes may be silent.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one call may keep storing changes.
const MAX_STORE_TIME: Duration = Duration::from_millis(100);

/// Beyond this size, further changes wait in the source.
const MAX_STORED_BYTES: u64 = 8 << 30;

/// A stream that fails sooner than this is not resumed, because the next would fail too.
const MIN_STREAM_AGE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Watch {
    stream: Stream,
    opened_at: Instant,
    pub(super) first_revision: u64,
    pub(super) connection_number: usize,
    /// The next changes. Those of the spool follow, and then those of the stream.
    changes: VecDeque<Pair>,
    spool: Spool,
    last_received: Option<KeyValue>,
    /// A resumed stream has yet to repeat the last change of its predecessor.
    is_repeating: bool,
    /// Since when the watch has owed changes, and delivered nothing.
    stalled_at: Option<Instant>,
}

/// Whether a watch can supply the next revisions.
pub(super) enum History {
    Available,
    Lost,
}

impl Watch {
    pub(super) fn open(source: &mut Etcd, first_revision: u64) -> Result<Self> {
        Ok(Self {
            stream: open_stream(source, first_revision.cast_signed())?,
            opened_at: Instant::now(),
            first_revision,
            connection_number: source.connection_number(),
            changes: VecDeque::new(),
            spool: Spool::default(),
            last_received: None,
            is_repeating: false,
            stalled_at: None,
        })
    }

    /// Returns the revision of the next change. Returns `None` at the deadline, but only between
    /// two revisions. A compaction is reported as [`Status::OUT_OF_RANGE`].
    pub(super) fn peek(&mut self, deadline: Instant) -> Result<Option<u64>, Status> {
        if self.changes.is_empty() {
            let changes = match self.spool.pop().map_err(Status::broken)? {
                Some(stored) => RangeResponse::decode(&*stored).map_err(Status::broken)?.kvs,
                None => self.receive(deadline)?,
            };
            self.changes.extend(changes.into_iter().map(Pair::from));
        }
        Ok(self.changes.front().map(|change| change.modified))
    }

    pub(super) fn pop(&mut self) -> Option<Pair> {
        self.changes.pop_front()
    }

    pub(super) fn has_stored_changes(&self) -> bool {
        !self.spool.is_empty()
    }

    /// Moves the changes that have arrived to the disk.
    pub(super) fn store(&mut self, source: &mut Etcd) -> Result<History> {
        let started = Instant::now();
        while started.elapsed() < MAX_STORE_TIME && self.spool.disk_bytes() < MAX_STORED_BYTES {
            let kvs = match self.receive(started) {
                Ok(kvs) if kvs.is_empty() => break,
                Ok(kvs) => kvs,
                Err(status) => return Ok(self.resume(source, &status)),
            };

            let changes = RangeResponse { kvs, ..RangeResponse::default() };
            self.spool.push(&changes.encode_to_vec()).map_err(Error::temporary_file)?;
        }
        Ok(History::Available)
    }

    /// Replaces a broken stream, so that a long copy outlasts a member's restart, or a proxy that
    /// closes idle connections.
    fn resume(&mut self, source: &mut Etcd, failure: &Status) -> History {
        if failure.code != Status::UNAVAILABLE || self.opened_at.elapsed() < MIN_STREAM_AGE {
            return History::Lost;
        }

        // The read replaces a broken connection, and renews an expired login.
        let last_revision = self.last_received.as_ref().map(|change| change.mod_revision);
        let revision = last_revision.unwrap_or(self.first_revision.cast_signed());
        let Ok(stream) = source.header().and_then(|_| open_stream(source, revision)) else {
            return History::Lost;
        };

        self.stream = stream;
        self.opened_at = Instant::now();
        self.is_repeating = last_revision.is_some();
        History::Available
    }

    /// Returns the next changes of the stream. Returns none at the deadline, but only between two
    /// revisions.
    fn receive(&mut self, deadline: Instant) -> Result<Vec<KeyValue>, Status> {
        let mut head = WatchResponse::default();
        loop {
            // The predecessor of a resumed stream may have broken within a revision.
            let part = if self.stream.is_within_response() {
                Some(self.stream.poll(STALL_TIMEOUT)?.ok_or_else(|| grpc::silence(STALL_TIMEOUT))?)
            } else if self.is_repeating {
                check(&head)?;
                let part = self.stream.poll(STALL_TIMEOUT).map_err(ended)?;
                Some(part.ok_or_else(other_history)?)
            } else {
                check(&head)?;
                let wait = deadline.saturating_duration_since(Instant::now());
                self.stream.poll(wait).map_err(ended)?
            };
            let Some(WatchResponse { canceled, compact_revision, cancel_reason, events, .. }) =
                part
            else {
                return Ok(Vec::new());
            };

            head.canceled |= canceled;
            head.compact_revision = head.compact_revision.max(compact_revision);
            head.cancel_reason.push_str(&cancel_reason);
            self.stalled_at = None;

            let mut changes: Vec<_> = events.into_iter().filter_map(|event| event.kv).collect();
            self.skip_repeated(&mut changes)?;
            if let Some(last) = changes.last() {
                self.last_received = Some(last.clone());
                return Ok(changes);
            }
        }
    }

    fn skip_repeated(&mut self, changes: &mut Vec<KeyValue>) -> Result<(), Status> {
        let Some(last) = self.last_received.as_ref().filter(|_| self.is_repeating) else {
            return Ok(());
        };

        if let Some(index) = changes.iter().position(|change| change == last) {
            changes.drain(..=index);
            self.is_repeating = false;
        } else if changes.drain(..).any(|change| change.mod_revision > last.mod_revision) {
            return Err(other_history());
        }
        Ok(())
    }

    /// Fails if the source has had further changes for a while, and the watch has brought none.
    pub(super) fn check_alive(&mut self, is_behind: bool) -> Result<(), Status> {
        if !is_behind {
            self.stalled_at = None;
        } else if self.stalled_at.get_or_insert_with(Instant::now).elapsed() > STALL_TIMEOUT {
            return Err(grpc::silence(STALL_TIMEOUT));
        }
        Ok(())
    }
}

fn open_stream(source: &mut Etcd, start_revision: i64) -> Result<Stream> {
    // Without fragments, every response ends with a complete revision. They would save no memory,
    // because responses are read in parts.
    let create = WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(WatchRequestRequestUnion::CreateRequest(create));
    source.open_stream("Watch/Watch", &WatchRequest { request_union })
}

/// Rewords a failure, so that [`Etcd::failed`] does not take it for a final denial. A watch has the
/// identity of its start, so only a new connection shows whether the source rejects the mirror.
fn ended(Status { code, message }: Status) -> Status {
    Status { code, message: format!("the watch has ended ({message})") }
}

/// Counts as a compaction, because the copy after it finds out whether the source has gone back.
fn other_history() -> Status {
    Status { code: Status::OUT_OF_RANGE, message: "the watch cannot be resumed".into() }
}

fn check(response: &WatchResponse) -> Result<(), Status> {
    if response.compact_revision != 0 {
        return Err(Status { code: Status::OUT_OF_RANGE, message: "compacted".into() });
    }
    if response.canceled {
        return Err(Status::broken(format!("the watch was cancelled: {}", response.cancel_reason)));
    }
    Ok(())
}
