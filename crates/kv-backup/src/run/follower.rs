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
use log::{info, warn};

use super::Retries;
use super::cluster::Cluster;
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

const ANOTHER_HISTORY: &str =
    "the cluster has another history: it was started from old or copied data directories";

/// A channel that is bounded by bytes. A bound on messages would be reached within seconds.
#[derive(Debug)]
pub(super) struct Queue<T> {
    pub(super) channel: T,
    bytes: Arc<AtomicUsize>,
}

pub(super) fn queue() -> (Queue<Sender<Received>>, Queue<Receiver<Received>>) {
    let ((sender, receiver), bytes) = (unbounded(), Arc::default());
    (Queue { channel: sender, bytes: Arc::clone(&bytes) }, Queue { channel: receiver, bytes })
}

impl Queue<Receiver<Received>> {
    pub(super) fn release(&self, received: &Received) {
        self.bytes.fetch_sub(received.memory_bytes(), Ordering::Relaxed);
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    /// A signal has arrived, the uploader has finished, or the archive must be read again.
    Stopped,
    /// The series cannot be continued, for this reason.
    Closed(&'static str),
}

/// Why a node was given up.
#[derive(Debug, PartialEq, Eq)]
enum Break {
    Failed(Failure),
    /// Its log does not continue the series, for this reason. That of another node may.
    Discontinued(&'static str),
    /// It cannot prove that it continues the series. Another node may.
    Unproven,
    End(End),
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
        let (end, newest) = (tip.map(|it| it.end), tip.unwrap_or_default().newest);
        let poll_interval = POLL_INTERVAL.min(args.interval);
        Self { cluster, queue, status, poll_interval, end, newest, rounds: 0, accepts_doubt: false }
    }

    pub(super) fn run(mut self) -> End {
        let (mut retries, mut discontinued_at) = (Retries::new(), None);
        loop {
            let (rounds, mut failures, mut discontinued) = (self.rounds, Vec::new(), None);
            let mut has_doubt = false;
            for address in self.cluster.addresses() {
                let before = self.rounds;
                match self.follow(&address, retries.has_failed) {
                    Break::End(end) => return end,
                    Break::Discontinued(_) if discontinued == Some(ANOTHER_HISTORY) => {}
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
            if self.rounds > rounds {
                discontinued_at = None;
                continue;
            }
            self.accepts_doubt = has_doubt && discontinued != Some(ANOTHER_HISTORY);
            if self.accepts_doubt {
                continue;
            }
            if let Some(why) = discontinued {
                // A member that is restarting may have what the others lack.
                let waited = discontinued_at.get_or_insert_with(Instant::now).elapsed();
                if failures.is_empty() || waited > MEMBER_TIMEOUT {
                    // Another archiver may have continued the series meanwhile.
                    return if self.rounds == 0 { End::Closed(why) } else { End::Stopped };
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
    fn follow(&mut self, address: &str, has_failed: bool) -> Break {
        let mut connection = match self.cluster.connect(address) {
            Ok(connection) => connection,
            Err(failure) => return failure.into(),
        };
        let first = self.rounds;
        loop {
            // One more round after a signal, so that every write before it is archived.
            let (is_last, start) = (self.is_stopping(), Instant::now());
            if let Err(why) = self.round(address, &mut connection, self.rounds == first) {
                return why;
            }
            if (has_failed || first > 0) && self.rounds == first {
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

    fn round(
        &mut self,
        address: &str,
        connection: &mut Connection,
        is_first: bool,
    ) -> Result<(), Break> {
        let mut call = LogCall::default();
        call.after = self.end.map(|end| end.index);
        call.last = u64::MAX;

        let asked_millis = now_millis();
        let mut response = self.cluster.read(address, connection, call)?;
        // A response may have waited in the socket while this process was paused. Recording that
        // old state as current would hide the gap. One retry cannot starve a slow connection.
        if now_millis() > asked_millis + MAX_BLIND_MILLIS {
            response = self.cluster.read(address, connection, call)?;
        }
        let (header, mut reply) = response;

        let (now, at) = (now_millis(), Instant::now());
        if now + CLOCK_TOLERANCE_MILLIS < self.newest.millis {
            return Err(Break::End(End::Closed("the clock was set back")));
        }
        let (applied, term) = (reply.applied, reply.applied_term);
        let goal_end = LogEnd { index: applied.index, term, check: Some(check_of(applied.digest)) };
        let mut end = self.end.unwrap_or(goal_end);
        let revision = header.revision.get();
        let compare = |end| history_of((end, self.newest.revision), (&reply, revision));
        let history = self.end.map_or(History::Same, compare);
        if history == History::Different {
            return Err(Break::Discontinued(ANOTHER_HISTORY));
        }
        // On one connection, the history cannot change.
        let mut is_unproven = history == History::Unknown && is_first;
        if is_unproven && !self.accepts_doubt {
            return Err(Break::Unproven);
        }
        let goal = Moment { millis: self.newest.millis.max(now), revision, index: applied.index };
        loop {
            let after = end.index;
            end = advance(end, &reply)?;
            if end.index == goal.index {
                end = goal_end;
            } else if end.index == after || end.index > goal.index {
                return Err(
                    Failure::unavailable(format!("{address} sent the wrong entries")).into()
                );
            }
            let batch = Batch { goal, digest: applied.digest, after, entries: reply.entries };
            if is_unproven {
                warn_of_doubt();
            }
            self.send(Received { batch, end, at, is_unproven: mem::take(&mut is_unproven) })?;
            (self.end, self.accepts_doubt) = (Some(end), false);
            self.newest.millis = goal.millis;
            if end == goal_end {
                self.newest = goal;
                return Ok(());
            }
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

/// Whether the history of a node includes the end of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    Same,
    Different,
    /// The node has forgotten its digest there, as it does at a restart.
    Unknown,
}

/// Asks the members whether their history includes that up to `tip`, until one of them knows.
pub(super) fn compare(cluster: &Cluster, tip: &SegmentHeader) -> Result<History, Failure> {
    let mut call = LogCall::default();
    call.after = Some(tip.end.index);
    let mut has_response = false;
    let known = cluster.first(|address| {
        let (header, reply) = cluster.read(address, &mut cluster.connect(address)?, call)?;
        has_response = true;
        let known =
            Some(history_of((tip.end, tip.newest.revision), (&reply, header.revision.get())))
                .filter(|it| *it != History::Unknown);
        known.ok_or_else(|| Failure::unavailable("it has forgotten that digest"))
    });
    if known.is_err() && has_response {
        return Ok(History::Unknown);
    }
    known
}

pub(super) fn warn_of_doubt() {
    warn!(
        "the members cannot prove that they have the archived history, so a full backup follows; \
         this is harmless unless the cluster was started from old or copied data directories"
    );
}

fn check_of(digest: u64) -> u32 {
    crc32c::crc32c(&digest.to_le_bytes())
}

/// Only a digest is a proof. A cluster that runs from copies of its disks has the same timeline,
/// and often the same term. Both arguments come with their revisions.
fn history_of((end, archived): (LogEnd, u64), (reply, revision): (&LogReply, u64)) -> History {
    if reply.applied.index < end.index || reply.applied_term < end.term || revision < archived {
        return History::Different;
    }
    match end.check.zip(reply.digest_before.map(check_of)) {
        Some((own, other)) if own == other => History::Same,
        Some(_) => History::Different,
        None => History::Unknown,
    }
}

/// Returns the end of the log after the entries of a reply.
fn advance(mut end: LogEnd, reply: &LogReply) -> Result<LogEnd, Break> {
    if reply.is_compacted {
        return Err(Break::Discontinued("the members have removed the next entry from their logs"));
    }
    for entry in LogEntry::decode_all(&reply.entries) {
        let term = entry.map_err(|why| Failure::unavailable(why.to_string()))?.term;
        end = LogEnd { index: end.index + 1, term, check: None };
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_continued_by_its_digest_and_doubted_without_one() {
        let end = LogEnd { index: 10, term: 2, check: Some(check_of(77)) };
        let verdict = |index, term, digest_before| {
            let mut reply = LogReply::default();
            (reply.applied.index, reply.applied_term) = (index, term);
            reply.digest_before = digest_before;
            history_of((end, 5), (&reply, 5))
        };
        assert_eq!(verdict(20, 3, Some(77)), History::Same);
        assert_eq!(verdict(20, 2, None), History::Unknown);
        assert_eq!(verdict(20, 3, None), History::Unknown);
        for (index, term, digest) in [(20, 2, Some(78)), (9, 3, None), (20, 1, None)] {
            assert_eq!(verdict(index, term, digest), History::Different);
        }
    }
}
