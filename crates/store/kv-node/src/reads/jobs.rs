//! [`ReadJob`]: the part of a read that waits for the disk.
//!
//! The apply thread fixes the result of each read at its turn, because the keys are in memory. If
//! values are on disk, or must be sorted, a job completes the response on another thread. So
//! neither writes nor reads with all values in memory wait for the disk.
//!
//! Invariants:
//! 1. The apply thread never waits for a job.
//! 2. Every read gets exactly one response, also when the node stops.
//! 3. A response counts as in transit as soon as its result is fixed, with the size of its missing
//!    values. This bounds the queues of the jobs.
//!
//! Writes have no jobs: a command that needs an old value reads it while it is being applied.

use std::fmt::Debug;

use crossbeam_channel::Sender;
use kv_proto::RpcError;
use kv_store::StoreError;

use super::PendingRead;
use super::long::Running;
use crate::clock::Clock;
use crate::memory::InTransit;
use crate::replica::{Deadline, read_error};
use crate::reply::{Reply, ReplySink};

/// The work that a slice of a long read counts as.
const SLICE_WORK: usize = 1024;

/// Runs jobs beside the apply thread, in any order.
pub trait Readers: Debug + Send {
    fn submit(&self, job: ReadJob);

    /// Returns when all jobs have run. None is submitted after this.
    fn finish(&mut self);
}

#[derive(Debug)]
pub struct ReadJob(pub(super) Job);

#[derive(Debug)]
pub(super) enum Job {
    /// Complete these reads and respond to them.
    Complete(Vec<(PendingRead, Deadline)>, InTransit),
    /// Load a slice of a long read, and send the read back.
    Load(Box<Running>, Sender<Running>),
}

impl ReadJob {
    /// Estimates its cost: the number of values to read, plus one for each response.
    pub fn work(&self) -> usize {
        match &self.0 {
            Job::Complete(reads, _) => reads.iter().map(|(read, _)| read.found.missing() + 1).sum(),
            Job::Load(..) => SLICE_WORK,
        }
    }

    /// Runs the job. `halt` must stop the node, which must not respond from a failed store.
    pub fn run(self, clock: &dyn Clock, replies: &dyn ReplySink, halt: &dyn Fn(&StoreError)) {
        match self.0 {
            Job::Load(mut running, back) => {
                let (_, read) = &mut *running;
                if let Err(error) = read.scan.load() {
                    halt(&error);
                    read.error = Some(RpcError::ShuttingDown);
                }
                // The apply thread keeps the receiver until all jobs have run.
                let _ = back.send(*running);
            }
            Job::Complete(reads, _reserved) => {
                let complete = |(read, deadline): (PendingRead, Deadline)| {
                    let request_id = read.request_id;
                    if let Err(why) = deadline.check(clock.now()) {
                        return Reply::failed(request_id, read_error(&why));
                    }
                    read.complete().unwrap_or_else(|error| {
                        halt(&error);
                        Reply::failed(request_id, RpcError::ShuttingDown)
                    })
                };
                replies.send(reads.into_iter().map(complete).collect());
            }
        }
    }
}
