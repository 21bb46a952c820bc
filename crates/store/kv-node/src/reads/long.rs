//! [`LongReads`]: the reads that visit their keys in slices, between all other work of the apply
//! thread.
//!
//! They take turns, one slice at a time. A read that needs the disk for a slice goes to a reader
//! thread, and comes back. Each holds a pin, and the candidates for about two responses. So only a
//! few run concurrently, and the others begin later.

use std::collections::VecDeque;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};
use kv_proto::{Header, RpcError};
use kv_store::{Pin, Scan, ScanStep, Store};
use raft_core::Time;

use super::ReadRequest;
use super::jobs::{Job, ReadJob, Readers};
use crate::replica::{Deadline, read_error};

#[derive(Debug)]
pub(super) struct LongRead {
    pub(super) scan: Box<Scan>,
    /// The header of the state in which the read began.
    pub(super) header: Header,
    pub(super) pin: Arc<Pin>,
    pub(super) error: Option<RpcError>,
    _permit: Arc<()>,
}

pub(super) type Running = (ReadRequest, Box<LongRead>);

#[derive(Debug)]
pub(super) struct LongReads {
    /// The reads that are due for a slice, in their order.
    due: VecDeque<Running>,
    /// The channel on which reads return from the reader threads.
    loaded_sender: Sender<Running>,
    loaded: Receiver<Running>,
    /// The number of reads that have not returned yet.
    loading: usize,
    /// Each long read has a clone, also while its response waits for memory.
    permits: Arc<()>,
    max_running: usize,
}

impl LongReads {
    pub(super) fn new(max_running: usize) -> Self {
        let (loaded_sender, loaded) = unbounded();
        Self {
            due: VecDeque::new(),
            loaded_sender,
            loaded,
            loading: 0,
            permits: Arc::default(),
            max_running,
        }
    }

    /// Returns whether another long read may begin.
    pub(super) fn has_space(&self) -> bool {
        Arc::strong_count(&self.permits) <= self.max_running
    }

    /// Takes a scan that has begun in the state with this header, which `pin` keeps.
    pub(super) fn add(
        &mut self,
        request: ReadRequest,
        scan: Box<Scan>,
        header: Header,
        pin: Arc<Pin>,
    ) {
        let read = LongRead { scan, header, pin, error: None, _permit: Arc::clone(&self.permits) };
        self.due.push_back((request, Box::new(read)));
    }

    /// Returns whether [`advance`](Self::advance) has work now.
    pub(super) fn are_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Returns whether reads will come back from the reader threads.
    pub(super) fn are_loading(&self) -> bool {
        self.loading > 0
    }

    /// Lets the next read visit one slice. Returns it if it needs no more, or has failed.
    pub(super) fn advance(
        &mut self,
        store: &Store,
        readers: &dyn Readers,
        now: Time,
    ) -> Option<ReadRequest> {
        while self.loading > 0
            && let Ok(running) = self.loaded.try_recv()
        {
            self.loading -= 1;
            self.due.push_back(running);
        }

        let (mut request, mut read) = self.due.pop_front()?;
        if read.error.is_none() && read.scan.next_step() == ScanStep::Advance {
            let in_time = request.deadline.check(now).map_err(|why| read_error(&why));
            read.error = in_time.and_then(|()| store.advance(&mut read.scan)).err();
        }

        match read.scan.next_step() {
            ScanStep::Advance if read.error.is_none() => {
                let Deadline { asked_at, expires_at } = request.deadline;
                // With strict turns, many reads would all run out of time together. So a read
                // keeps its turn once it has used a quarter of its timeout.
                if now.since(asked_at) >= expires_at.since(asked_at) / 4 {
                    self.due.push_front((request, read));
                } else {
                    self.due.push_back((request, read));
                }
            }
            ScanStep::Load if read.error.is_none() => {
                self.loading += 1;
                let back = self.loaded_sender.clone();
                readers.submit(ReadJob(Job::Load(Box::new((request, read)), back)));
            }
            _ => {
                request.long = Some(read);
                return Some(request);
            }
        }
        None
    }

    /// Removes all requests. The readers must have finished.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = ReadRequest> {
        self.loading = 0;
        self.due.drain(..).chain(self.loaded.try_iter()).map(|(request, _)| request)
    }
}
