//! [`LogThread`]: runs a log on a dedicated thread, with one sync for all queued writes.
//!
//! Requests are executed in the order in which they were sent. With an unbounded queue, reads
//! overtake the writes that do not affect them ([`LogQueue`]). While one batch is being synced, the
//! next one fills up (group commit). So batches grow with the load, and the caller waits for the
//! disk only if the queue is full.
//!
//! On a full disk, writes wait until there is space; they are neither rejected nor acknowledged.
//! Reads and compactions continue meanwhile, although only with an unbounded queue once a whole
//! batch is waiting. A node avoids that state by accepting no new work after [`LogEvent::Room`]
//! reports low disk space.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use handoff::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use raft_core::{Entries, Index, LogRead, PersistId, ReadLog, Write};

use crate::disk::Disk;
use crate::error::{ReadError, WriteError};
use crate::log::Log;
use crate::memory::MemoryLog;
use crate::queue::LogQueue;
use crate::room::Room;
use crate::work::LogWork;

/// The interval between two checks of a full disk.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between two calls of [`Log::check_files`].
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// A request to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRequest {
    /// Make this durable; acknowledged with [`LogEvent::Persisted`].
    Write(Write),
    /// Read entries; the response is [`LogEvent::Read`].
    Read(ReadLog),
    /// Remove the entries up to this index, which are no longer needed. There is no response.
    Compact(Index),
    /// Delete the files waiting to be recycled. There is no response.
    FreeRoom,
}

/// A result or notification from the log.
#[derive(Clone, Debug)]
pub enum LogEvent {
    /// Every write up to this one is durable.
    Persisted(PersistId),
    /// The result of a read. It is empty if the log no longer has the first entry.
    Read(LogRead),
    /// The available disk space has changed. It is initially ample.
    Room(Room),
    /// The log has stopped; this is the last event. Writes that were not reported as durable may be
    /// lost. The process should exit.
    Failed(LogFailure),
}

/// Why a log has stopped.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogFailure {
    /// A write failed.
    #[error("{0}")]
    Write(WriteError),
    /// Entries could not be read back.
    #[error("{0}")]
    Read(ReadError),
}

impl LogFailure {
    /// Returns the file that was removed, moved or replaced while the log was open, if that is the
    /// reason.
    pub fn missing_file(&self) -> Option<&str> {
        let (Self::Write(WriteError::Io(error)) | Self::Read(ReadError::Io(error))) = self else {
            return None;
        };
        error.is_missing().then_some(&error.object)
    }
}

/// The log operations that a [`LogThread`] needs.
pub trait LogStore: Send + 'static {
    /// See [`Log::append`].
    ///
    /// # Errors
    ///
    /// The errors of [`Log::append`].
    fn append(&mut self, writes: &[Write]) -> Result<(), WriteError>;

    /// See [`Log::read`].
    ///
    /// # Errors
    ///
    /// The errors of [`Log::read`].
    fn read(&mut self, first: Index, last: Index, max_bytes: usize) -> Result<Entries, ReadError>;

    /// See [`Log::compact`].
    ///
    /// # Errors
    ///
    /// The errors of [`Log::compact`].
    fn compact(&mut self, upto: Index) -> Result<(), WriteError>;

    /// See [`Log::free_room`].
    ///
    /// # Errors
    ///
    /// The errors of [`Log::free_room`].
    fn free_room(&mut self) -> Result<(), WriteError> {
        Ok(())
    }

    /// See [`Log::room`].
    fn room(&self) -> Room {
        Room::Ample
    }

    /// See [`Log::look_for_room`].
    fn look_for_room(&mut self) {}

    /// See [`Log::check_files`].
    ///
    /// # Errors
    ///
    /// The errors of [`Log::check_files`].
    fn check_files(&mut self) -> Result<(), WriteError> {
        Ok(())
    }
}

impl<D: Disk> LogStore for Log<D> {
    fn append(&mut self, writes: &[Write]) -> Result<(), WriteError> {
        Log::append(self, writes)
    }

    fn read(&mut self, first: Index, last: Index, max_bytes: usize) -> Result<Entries, ReadError> {
        Log::read(self, first, last, max_bytes)
    }

    fn compact(&mut self, upto: Index) -> Result<(), WriteError> {
        Log::compact(self, upto)
    }

    fn free_room(&mut self) -> Result<(), WriteError> {
        Log::free_room(self)
    }

    fn room(&self) -> Room {
        Log::room(self)
    }

    fn look_for_room(&mut self) {
        Log::look_for_room(self);
    }

    fn check_files(&mut self) -> Result<(), WriteError> {
        Log::check_files(self)
    }
}

impl LogStore for MemoryLog {
    fn append(&mut self, writes: &[Write]) -> Result<(), WriteError> {
        MemoryLog::append(self, writes)
    }

    fn read(&mut self, first: Index, last: Index, max_bytes: usize) -> Result<Entries, ReadError> {
        MemoryLog::read(self, first, last, max_bytes)
    }

    fn compact(&mut self, upto: Index) -> Result<(), WriteError> {
        MemoryLog::compact(self, upto)
    }
}

/// A log running on a dedicated thread.
#[derive(Debug)]
pub struct LogThread<S> {
    requests: Sender<LogRequest>,
    thread: JoinHandle<S>,
}

impl<S: LogStore> LogThread<S> {
    /// Starts the thread. Its queue holds `queue_requests`, or is unbounded. `on_event` is called
    /// on the log thread, and must not send to a bounded queue: that could deadlock.
    ///
    /// # Errors
    ///
    /// If the operating system cannot start a thread.
    pub fn spawn(
        log: S,
        queue_requests: Option<usize>,
        on_event: impl FnMut(LogEvent) + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, queue) = queue_requests.map_or_else(unbounded, bounded);
        let work = LogWork::new(log);
        let now = Instant::now();
        let queue = Queue {
            sent: queue,
            is_bounded: queue_requests.is_some(),
            waiting: LogQueue::default(),
        };
        let worker = Worker { work, queue, on_event, space_checked_at: now, files_checked_at: now };

        let thread = thread::Builder::new().name("log".into()).spawn(move || worker.run())?;
        Ok(Self { requests, thread })
    }

    /// Returns the queue. `send` waits while it is full, and `try_send` returns an error. Both fail
    /// once the log has stopped.
    pub fn requests(&self) -> &Sender<LogRequest> {
        &self.requests
    }

    /// Executes the queued requests, then returns the log; `None` if the thread panicked. Waits
    /// until all clones of the sender are dropped.
    pub fn finish(self) -> Option<S> {
        drop(self.requests);
        self.thread.join().ok()
    }
}

/// The requests that were sent to the thread.
struct Queue {
    sent: Receiver<LogRequest>,
    /// Whether the queue has a limit. Waiting writes must not bypass it.
    is_bounded: bool,
    /// Requests taken from a queue without a limit, so that reads can overtake.
    waiting: LogQueue,
}

impl Queue {
    /// Returns the next request, if there is one.
    fn try_next(&mut self) -> Option<LogRequest> {
        // Moving requests to `waiting` would let the senders add more, and so defeat the limit.
        if self.is_bounded {
            return self.sent.try_recv().ok();
        }

        while let Ok(request) = self.sent.try_recv() {
            self.waiting.push(request);
        }
        self.waiting.pop()
    }

    /// Waits for the next request, but no longer than `timeout`.
    fn next_within(&mut self, timeout: Duration) -> Result<LogRequest, RecvTimeoutError> {
        self.try_next().map_or_else(|| self.sent.recv_timeout(timeout), Ok)
    }
}

/// The state of the log thread: it adds a queue and timers to [`LogWork`].
struct Worker<S, F> {
    work: LogWork<S>,
    queue: Queue,
    on_event: F,
    /// The time of the last check of a full disk.
    space_checked_at: Instant,
    /// The time of the last check of the files.
    files_checked_at: Instant,
}

impl<S: LogStore, F: FnMut(LogEvent)> Worker<S, F> {
    fn run(mut self) -> S {
        loop {
            let served = match self.next_request() {
                Ok(first) => self.work.serve(first, || self.queue.try_next(), &mut self.on_event),
                Err(RecvTimeoutError::Timeout) => Ok(()),
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let served =
                served.and_then(|()| self.retry_full_disk()).and_then(|()| self.check_files());

            if let Err(failure) = served {
                (self.on_event)(LogEvent::Failed(failure));
                break;
            }
            self.work.report_room(&mut self.on_event);
        }
        self.work.into_log()
    }

    /// Waits for the next request. On a full disk, waits no longer than until the next check of the
    /// disk.
    fn next_request(&mut self) -> Result<LogRequest, RecvTimeoutError> {
        if self.work.reported_room() == Room::Ample {
            return self.queue.next_within(FILE_CHECK_INTERVAL);
        }

        // In a queue with a limit, no more than a batch ever waits here. So the thread takes
        // nothing more, and the senders block.
        if self.work.is_batch_full() && self.queue.is_bounded {
            thread::sleep(SPACE_CHECK_INTERVAL);
            return Err(RecvTimeoutError::Timeout);
        }

        let until = Instant::now() + SPACE_CHECK_INTERVAL;
        while let Some(rest) = until.checked_duration_since(Instant::now()) {
            match self.queue.next_within(rest)? {
                // A compaction may be queued behind these writes, and may free the space that they
                // wait for.
                LogRequest::Write(write) if self.work.is_batch_full() => self.work.join(write),
                request => return Ok(request),
            }
        }
        Err(RecvTimeoutError::Timeout)
    }

    /// Checks the files, if the interval has passed.
    fn check_files(&mut self) -> Result<(), LogFailure> {
        if self.files_checked_at.elapsed() < FILE_CHECK_INTERVAL {
            return Ok(());
        }

        self.files_checked_at = Instant::now();
        self.work.check_files()
    }

    /// Checks whether a full disk has space again, if the interval has passed.
    fn retry_full_disk(&mut self) -> Result<(), LogFailure> {
        if self.work.reported_room() == Room::Ample
            || self.space_checked_at.elapsed() < SPACE_CHECK_INTERVAL
        {
            return Ok(());
        }

        self.space_checked_at = Instant::now();
        self.work.look_for_room(&mut self.on_event)
    }
}
