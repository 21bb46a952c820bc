//! [`Watch`]: the changes of all keys of a source.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use etcd_messages::{WatchCreateRequest, WatchRequest, WatchRequestRequestUnion, WatchResponse};

use crate::error::Result;
use crate::etcd::Etcd;
use crate::grpc::{self, Status, Stream};
use crate::source::Pair;

/// How long a watch that owes changes may be silent.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Watch {
    stream: Stream,
    pub(super) connection_number: usize,
    changes: VecDeque<Pair>,
    /// Since when the watch has owed changes, and delivered nothing.
    stalled_at: Option<Instant>,
}

impl Watch {
    pub(super) fn open(source: &mut Etcd, revision: u64) -> Result<Self> {
        // Without fragments, every response ends with a complete revision. They would save no
        // memory, because responses are read in parts.
        let create = WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: revision.cast_signed(),
            ..WatchCreateRequest::default()
        };
        let request_union = Some(WatchRequestRequestUnion::CreateRequest(create));

        Ok(Self {
            stream: source.open_stream("Watch/Watch", &WatchRequest { request_union })?,
            connection_number: source.connection_number(),
            changes: VecDeque::new(),
            stalled_at: None,
        })
    }

    /// Returns the revision of the next change. Returns `None` at the deadline, but only between
    /// two revisions. A compaction is reported as [`Status::OUT_OF_RANGE`].
    pub(super) fn peek(&mut self, deadline: Instant) -> Result<Option<u64>, Status> {
        let mut head = WatchResponse::default();
        while self.changes.is_empty() {
            let part = if self.stream.is_within_response() {
                Some(self.stream.poll(STALL_TIMEOUT)?.ok_or_else(|| grpc::silence(STALL_TIMEOUT))?)
            } else {
                check(&head)?;
                let wait = deadline.saturating_duration_since(Instant::now());
                self.stream.poll(wait).map_err(ended)?
            };
            let Some(WatchResponse { canceled, compact_revision, cancel_reason, events, .. }) =
                part
            else {
                return Ok(None);
            };

            head.canceled |= canceled;
            head.compact_revision = head.compact_revision.max(compact_revision);
            head.cancel_reason.push_str(&cancel_reason);

            self.stalled_at = None;
            self.changes.extend(events.into_iter().filter_map(|event| event.kv).map(Pair::from));
        }
        Ok(self.changes.front().map(|change| change.modified))
    }

    pub(super) fn pop(&mut self) -> Option<Pair> {
        self.changes.pop_front()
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

/// Rewords a failure, so that [`Etcd::failed`] does not take it for a final denial. A watch has the
/// identity of its start, so only a new connection shows whether the source rejects the mirror.
fn ended(Status { code, message }: Status) -> Status {
    Status { code, message: format!("the watch has ended ({message})") }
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
