//! [`AuditThread`]: writes the buffered records to the files, and serves searches.

use std::io;
use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, at, bounded, never, select};
use kv_proto::RpcError;
use kv_proto::audit::{AuditPage, AuditQuery};
use log::{info, warn};

use super::files::Files;
use super::search::search;
use super::{AuditLog, line};

/// How long records gather before they are written. A killed process loses at most these.
const WRITE_DELAY: Duration = Duration::from_millis(20);

/// The maximum number of waiting searches. Further ones are rejected as busy.
const MAX_SEARCHES: usize = 64;

/// An authorised request for a page, and the function that responds to it.
type Search = (AuditQuery, Box<dyn FnOnce(Result<AuditPage, RpcError>) + Send>);

/// A handle to the thread. Dropping it writes the last records, and waits for the thread to end.
#[derive(Debug)]
pub(crate) struct AuditThread {
    searches: Option<Sender<Search>>,
    thread: Option<JoinHandle<()>>,
}

impl AuditThread {
    /// Finds out where the files of `log` end, and starts the thread.
    pub(crate) fn start(log: AuditLog, data_dir: &Path, node: u64) -> io::Result<Self> {
        let files = Files::new(data_dir.join("audit"));
        let last = files.last_recorded();
        let taken_index = last.map_or(0, |(_, index)| index);
        log.with_buffer(|buffer| {
            (buffer.node, buffer.recorded_index) = (node, taken_index);
            buffer.timeline = last.map(|(timeline, _)| timeline);
        });
        let worker = Worker { log, files, spare: Vec::new(), taken_index, lost_since: None };
        let (searches, arrivals) = bounded(MAX_SEARCHES);
        let thread = thread::Builder::new().name("audit".into());
        let thread = thread.spawn(move || worker.run(&arrivals))?;
        Ok(Self { searches: Some(searches), thread: Some(thread) })
    }

    /// Queues a search. `respond` is called exactly once.
    pub(crate) fn search(
        &self,
        query: AuditQuery,
        respond: impl FnOnce(Result<AuditPage, RpcError>) + Send + 'static,
    ) {
        let Some(searches) = &self.searches else { return respond(Err(RpcError::ShuttingDown)) };
        if let Err(rejected) = searches.try_send((query, Box::new(respond))) {
            rejected.into_inner().1(Err(RpcError::Busy));
        }
    }
}

impl Drop for AuditThread {
    fn drop(&mut self) {
        self.searches = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Worker {
    log: AuditLog,
    files: Files,
    /// Takes turns with the buffer, so that neither is allocated again.
    spare: Vec<u8>,
    /// The index that was recorded when the buffer was last taken.
    taken_index: u64,
    /// The first entry whose lines could not be written, until a write succeeds.
    lost_since: Option<u64>,
}

impl Worker {
    fn run(mut self, searches: &Receiver<Search>) {
        let mut write_at = None;
        loop {
            let due = write_at.into_iter().chain(self.log.lock().budgets.ends_at()).min();
            select! {
                recv(self.log.wake.1) -> _ => write_at = Some(Instant::now() + WRITE_DELAY),
                recv(due.map_or_else(never, at)) -> _ => {
                    write_at = None;
                    self.write();
                }
                recv(searches) -> search => {
                    let Ok((query, respond)) = search else { break };
                    respond(self.page(&query));
                }
            }
        }
        // This line tells the next start that the entries since the last record are not missing.
        self.log.with_buffer(|buffer| {
            buffer.end_period();
            if buffer.has_room() {
                buffer.push(&buffer.local_record("stop"));
            }
        });
        self.write();
    }

    /// Moves the buffer to the files. Returns the timeline, and the index that is recorded.
    fn write(&mut self) -> (Option<u64>, u64) {
        let mut buffer = self.log.lock();
        if buffer.budgets.ends_at().is_some_and(|at| at <= Instant::now()) {
            buffer.end_period();
        }
        self.spare.clear();
        std::mem::swap(&mut self.spare, &mut buffer.lines);
        let (node, timeline, index) = (buffer.node, buffer.timeline, buffer.recorded_index);
        let max_bytes = buffer.max_file_bytes;
        drop(buffer);
        let has_work = !self.spare.is_empty() || self.lost_since.is_some();
        let Some(id) = timeline.filter(|_| has_work) else { return (timeline, index) };
        let before = std::mem::replace(&mut self.taken_index, index);
        if let Some(first) = self.lost_since {
            let mut gap = Vec::new();
            // If only local events are lost, the gap consists of the entry that they followed.
            line::write(&line::gap(node, first.min(before)..=before), &mut gap);
            self.spare.splice(..0, gap);
        }
        // The record of the command that stops the recording must not delete the files.
        let max_bytes = if max_bytes == 0 { u64::MAX } else { max_bytes };
        match self.files.append(id, &self.spare, max_bytes) {
            Ok(()) if self.lost_since.take().is_some() => info!("the audit log is written again"),
            Err(why) if self.lost_since.is_none() => {
                warn!("cannot write the audit log, which will have a gap: {why}");
                self.lost_since = Some(before + 1);
            }
            _ => {}
        }
        (timeline, index)
    }

    fn page(&mut self, query: &AuditQuery) -> Result<AuditPage, RpcError> {
        let (timeline, recorded_index) = self.write();
        let slice = timeline.map_or(Ok(None), |id| self.files.read_before(id, query.after));
        let slice = slice.map_err(|why| RpcError::Internal {
            reason: format!("cannot read the audit log: {why}"),
        })?;
        let mut page = slice.map(|slice| search(query, &slice)).unwrap_or_default();
        page.recorded_index = recorded_index;
        Ok(page)
    }
}
