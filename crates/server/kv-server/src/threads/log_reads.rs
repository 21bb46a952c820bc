//! The thread that reads the log for archivers, and waits for the log's own thread in their place.

use std::{io, thread};

use crossbeam_channel::{Sender, bounded};
use kv_node::apply::LogTask;
use kv_node::clock::SharedClock;
use kv_node::reply::{Replies, Reply};
use kv_proto::{RpcError, RpcReply};
use log::warn;
use raft_driver::LogReader;
use raft_storage::ReadError;

/// The size of the entries in one reply. Writes wait for the few milliseconds that they take.
const MAX_READ_BYTES: usize = 3 << 20;

const MAX_WAITING: usize = 4;

/// The thread starts with the first read, because most nodes never get one. It exits when this is
/// dropped.
#[derive(Debug)]
pub(super) struct LogReads {
    clock: SharedClock,
    replies: Replies,
    log: Option<LogReader>,
    queue: Option<Sender<LogTask>>,
}

impl LogReads {
    pub(super) fn new(clock: SharedClock, replies: Replies) -> Self {
        Self { clock, replies, log: None, queue: None }
    }

    pub(super) fn attach(&mut self, log: LogReader) {
        self.log = Some(log);
    }

    /// Returns false if the read must be tried again later.
    pub(super) fn submit(&mut self, task: LogTask) -> bool {
        if self.queue.is_none() {
            self.queue = self.start().ok();
        }
        self.queue.as_ref().is_some_and(|queue| queue.try_send(task).is_ok())
    }

    fn start(&self) -> io::Result<Sender<LogTask>> {
        let log = self.log.clone().ok_or(io::ErrorKind::NotConnected)?;
        let clock = self.clock.clone();
        let replies = self.replies.clone();

        let (queue, tasks) = bounded::<LogTask>(MAX_WAITING);
        thread::Builder::new().name("log-reads".into()).spawn(move || {
            for task in tasks {
                let LogTask { request_id, header, .. } = task;
                let result = read(&log, &clock, task).map(|reply| (header, reply));
                replies.send(vec![Reply { request_id, result }]);
            }
        })?;
        Ok(queue)
    }
}

fn read(log: &LogReader, clock: &SharedClock, task: LogTask) -> Result<RpcReply, RpcError> {
    let timeout = task.deadline.expires_at.since(clock.now());
    match log.read(task.first, task.last, MAX_READ_BYTES, timeout).ok_or(RpcError::Busy)? {
        Ok(entries) => task.reply(Some(&entries)),
        Err(ReadError::NotInLog { .. }) => task.reply(None),
        // This node has applied the entry, so it does not need it. Another node may have it.
        Err(error) => {
            warn!("cannot read the log for a backup: {error}");
            task.reply(None)
        }
    }
}
