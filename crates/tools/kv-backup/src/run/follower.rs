//! [`Follower`]: reads the log from any healthy member, and queues it for the uploader.
//!
//! A *round* asks a node for its current state, which is linearizable, and then fetches the entries
//! up to there. Time, revision and digest of that state are the goal of all its batches.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use kv_client::kv_proto::log_feed::{ArchiveTask, LogCall, LogEntry, LogReply, ProblemCause};
use kv_client::{Connection, Consistency};
use log::info;

use super::Retries;
use super::cluster::Cluster;
use super::history::{History, check_of, warn_of_doubt};
use super::segment::{CLOCK_TOLERANCE_MILLIS, Received};
use super::status::Status;
use crate::archive::format::{Batch, LogEnd, MAX_BLIND_MILLIS, Moment, SegmentHeader};
use crate::args::RunArgs;
use crate::failure::Failure;
use crate::signals;
use crate::time::now_millis;

/// The time between two rounds, and so the resolution of `restore --at`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a series waits for a member that does not respond, if no other can continue it.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// While the storage is down, this much waits in memory. The rest waits in the cluster's log.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// A channel that is bounded by bytes. A bound on messages would be reached within seconds.
#[derive(Debug)]
pub(super) struct Queue<T> {
    pub(super) channel: T,
    bytes: Arc<AtomicUsize>,
}

pub(super) fn queue() -> (Queue<Sender<Received>>, Queue<Receiver<Received>>) {
    let (sender, receiver) = unbounded();
    let bytes = Arc::default();
    (Queue { channel: sender, bytes: Arc::clone(&bytes) }, Queue { channel: receiver, bytes })
}

impl Queue<Receiver<Received>> {
    pub(super) fn release(&self, received: &Received) {
        self.bytes.fetch_sub(received.memory_bytes(), Ordering::Relaxed);
    }
}

/// Why the follower has finished.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    /// A signal has arrived, the uploader has finished, or the archive must be read again.
    Stopped,
    /// The series cannot be continued, for this reason.
    Closed(&'static str),
}

/// Why the follower has stopped reading from a node.
#[derive(Debug, PartialEq, Eq)]
enum Break {
    Failed(Failure),
    /// The node's log does not continue the series. Another node's log may.
    Discontinued(Discontinuity),
    /// The node cannot prove that it continues the series. Another node may.
    Unproven,
    End(End),
}

/// Why a node's log does not continue the series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Discontinuity {
    AnotherHistory,
    Compacted,
}

impl Discontinuity {
    fn reason(self) -> &'static str {
        match self {
            Self::AnotherHistory => {
                "the cluster has another history: it was started from old or copied data \
                 directories"
            }
            Self::Compacted => "the members have removed the next entry from their logs",
        }
    }
}

impl From<Failure> for Break {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

pub(super) struct Follower<'a> {
    cluster: &'a Cluster,
    queue: Queue<Sender<Received>>,
    status: &'a Status,
    poll_interval: Duration,
    /// `None` in a new series, which begins at the current state.
    end: Option<LogEnd>,
    /// The state of the last round.
    newest: Moment,
    rounds: u64,
    /// Every member has been asked for a proof in vain.
    accepts_doubt: bool,
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        tip: Option<SegmentHeader>,
        queue: Queue<Sender<Received>>,
        status: &'a Status,
        args: &RunArgs,
    ) -> Self {
        let end = tip.map(|it| it.end);
        let newest = tip.unwrap_or_default().newest;
        let poll_interval = POLL_INTERVAL.min(args.interval);
        Self { cluster, queue, status, poll_interval, end, newest, rounds: 0, accepts_doubt: false }
    }

    pub(super) fn run(mut self) -> End {
        let mut retries = Retries::new();
        let mut discontinued_at = None;

        loop {
            // One pass follows each member in turn, for as long as that member works.
            let rounds_before_pass = self.rounds;
            let mut failures = Vec::new();
            let mut discontinued = None;
            let mut has_doubt = false;
            for address in self.cluster.addresses() {
                let before = self.rounds;
                match self.follow(&address, &retries) {
                    Break::End(end) => return end,
                    // A different history outweighs any other reason.
                    Break::Discontinued(_)
                        if discontinued == Some(Discontinuity::AnotherHistory) => {}
                    Break::Discontinued(why) => discontinued = Some(why),
                    Break::Unproven => has_doubt = true,
                    Break::Failed(failure) if self.rounds > before => info!("{failure}"),
                    Break::Failed(failure) => failures.push(failure.text),
                }

                if self.rounds > before {
                    retries = Retries::new();
                }
                if self.is_stopping() {
                    return End::Stopped;
                }
            }

            // Only a pass without progress shows that no member can help.
            if self.rounds > rounds_before_pass {
                discontinued_at = None;
                continue;
            }

            // No member has a proof. Unless one has a different history, go on without a proof.
            self.accepts_doubt = has_doubt && discontinued != Some(Discontinuity::AnotherHistory);
            if self.accepts_doubt {
                continue;
            }

            if let Some(why) = discontinued {
                // A member that is restarting may have what the others lack.
                let waited = discontinued_at.get_or_insert_with(Instant::now).elapsed();
                if failures.is_empty() || waited > MEMBER_TIMEOUT {
                    // Another archiver may have continued the series meanwhile.
                    return if self.rounds == 0 { End::Closed(why.reason()) } else { End::Stopped };
                }
            }

            if self.cluster.is_replaced() {
                return End::Closed("the endpoints now belong to another cluster");
            }

            let why = format!("cannot read the log: {}", failures.join("; "));
            self.status.health.set(ArchiveTask::Follow, Some(ProblemCause::Other));
            retries.wait_after(&Failure::unavailable(why));
        }
    }

    fn is_stopping(&self) -> bool {
        signals::is_stopping() || self.status.is_finished()
    }

    /// Reads from one node for as long as that works.
    fn follow(&mut self, address: &str, retries: &Retries) -> Break {
        let mut connection = match self.cluster.connect(address) {
            Ok(connection) => connection,
            Err(failure) => return failure.into(),
        };

        let first = self.rounds;
        loop {
            // One more round after a signal, so that every write before it is archived.
            let is_last = self.is_stopping();
            let start = Instant::now();
            let is_first = self.rounds == first;
            if let Err(why) = self.round(address, &mut connection, is_first) {
                return why;
            }

            if is_first && (retries.has_failed || first > 0) {
                info!("reading the log from {address} now");
            }
            self.rounds += 1;
            self.status.health.set(ArchiveTask::Follow, None);

            if is_last {
                return Break::End(End::Stopped);
            }
            signals::sleep(self.poll_interval.saturating_sub(start.elapsed()));
        }
    }

    /// Queues the entries up to the node's current state. `is_first` refers to the connection.
    fn round(
        &mut self,
        address: &str,
        connection: &mut Connection,
        is_first: bool,
    ) -> Result<(), Break> {
        let mut call = LogCall::default();
        call.after = self.end.map(|end| end.index);
        call.last = u64::MAX;

        let mut asked_millis = now_millis();
        let mut response = self.cluster.read(address, connection, call)?;
        // A response may have waited in the socket while this process was paused. A fresh one ends
        // the gap at a current state. One retry cannot starve a slow connection.
        if now_millis() > asked_millis + MAX_BLIND_MILLIS {
            asked_millis = now_millis();
            response = self.cluster.read(address, connection, call)?;
        }
        let (header, mut reply) = response;

        let now = now_millis();
        let at = Instant::now();
        if now + CLOCK_TOLERANCE_MILLIS < self.newest.millis {
            return Err(Break::End(End::Closed("the clock was set back")));
        }

        let revision = header.revision.get();
        let history = match self.end {
            Some(end) => History::of(end, self.newest.revision, &reply, revision),
            None => History::Same,
        };
        if history == History::Different {
            return Err(Break::Discontinued(Discontinuity::AnotherHistory));
        }

        // On one connection, the history cannot change.
        let mut is_unproven = history == History::Unknown && is_first;
        if is_unproven && !self.accepts_doubt {
            return Err(Break::Unproven);
        }

        let applied = reply.applied;
        let asked_millis = self.newest.millis.max(asked_millis);
        let goal = Moment { millis: self.newest.millis.max(now), revision, index: applied.index };
        let goal_end = LogEnd {
            index: applied.index,
            term: reply.applied_term,
            check: Some(check_of(applied.digest)),
        };

        let mut end = self.end.unwrap_or(goal_end);
        loop {
            let after = end.index;
            end = advance(end, &reply)?;
            if end.index == goal.index {
                end = goal_end;
            } else if end.index == after || end.index > goal.index {
                let text = format!("{address} sent the wrong entries");
                return Err(Failure::unavailable(text).into());
            }

            let batch = Batch { goal, digest: applied.digest, after, entries: reply.entries };
            if is_unproven {
                warn_of_doubt();
            }
            let is_unproven = mem::take(&mut is_unproven);
            self.send(Received { batch, end, at, asked_millis, is_unproven })?;

            self.end = Some(end);
            self.accepts_doubt = false;
            self.newest.millis = goal.millis;
            if end == goal_end {
                self.newest = goal;
                return Ok(());
            }

            // The node has applied the goal, so the remaining entries need no linearizable read.
            call.after = Some(end.index);
            call.last = goal.index;
            call.consistency = Consistency::Stale;
            reply = self.cluster.read(address, connection, call)?.1;
        }
    }

    fn send(&self, received: Received) -> Result<(), Break> {
        while self.queue.bytes.load(Ordering::Relaxed) > MAX_QUEUED_BYTES
            && !self.status.is_finished()
        {
            std::thread::sleep(Duration::from_millis(10));
        }

        self.queue.bytes.fetch_add(received.memory_bytes(), Ordering::Relaxed);
        self.queue.channel.send(received).map_err(|_| Break::End(End::Stopped))
    }
}

/// Returns the end of the log after the entries of a reply.
fn advance(mut end: LogEnd, reply: &LogReply) -> Result<LogEnd, Break> {
    if reply.is_compacted {
        return Err(Break::Discontinued(Discontinuity::Compacted));
    }

    for entry in LogEntry::decode_all(&reply.entries) {
        let term = entry.map_err(|why| Failure::unavailable(why.to_string()))?.term;
        end = LogEnd { index: end.index + 1, term, check: None };
    }
    Ok(end)
}
