//! [`LogReader`]: lets other threads read the log of a running node.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use raft_core::{Entries, Index};
use raft_storage::thread::LogRequest;
use raft_storage::{FileDisk, Log, ReadError};

/// The maximum number of reads that wait for the log's thread.
const MAX_WAITING: usize = 4;

/// Reads entries on the log's own thread, between two batches of writes. A failed read concerns
/// only its caller. The node does not finish its shutdown while a reader exists.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogReader {
    reads: Sender<Read>,
    log: handoff::Sender<LogRequest>,
}

#[derive(Debug)]
struct Read {
    first: Index,
    last: Index,
    max_bytes: usize,
    result: Sender<Result<Entries, ReadError>>,
}

/// The reads that wait for the log's thread.
#[derive(Clone, Debug)]
pub(crate) struct WaitingReads {
    sender: Sender<Read>,
    receiver: Receiver<Read>,
}

impl LogReader {
    /// Reads as [`Log::read`] does. Only entries that the node has applied are certain to be
    /// committed. Returns `None` if the log is busy for longer than `timeout`, or has failed.
    pub fn read(
        &self,
        first: Index,
        last: Index,
        max_bytes: usize,
        timeout: Duration,
    ) -> Option<Result<Entries, ReadError>> {
        let (result, received) = bounded(1);
        self.reads.try_send(Read { first, last, max_bytes, result }).ok()?;

        // The log's thread wakes only for a `LogRequest`. A compaction up to index 0 removes
        // nothing, but makes `TimedLog`, the thread's wrapper of the log, serve a waiting read.
        self.log.send(LogRequest::Compact(Index::ZERO)).ok()?;
        received.recv_timeout(timeout).ok()
    }
}

impl WaitingReads {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = bounded(MAX_WAITING);
        Self { sender, receiver }
    }

    pub(crate) fn reader(&self, log: handoff::Sender<LogRequest>) -> LogReader {
        LogReader { reads: self.sender.clone(), log }
    }

    /// Executes one read, if any is waiting.
    pub(crate) fn serve(&self, log: &mut Log<FileDisk>) {
        if let Ok(Read { first, last, max_bytes, result }) = self.receiver.try_recv() {
            // An error means that the caller has timed out.
            let _ = result.send(log.read(first, last, max_bytes));
        }
    }
}
