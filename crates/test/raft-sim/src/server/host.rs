//! The environment of `kv-node`: a clock that the simulation sets, and queues that it drains.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kv_node::apply::{Host, Task};
use kv_node::auth::Passwords;
use kv_node::clock::Clock;
use kv_node::memory::{InTransit, ResponseMemory};
use kv_node::reads::{ReadJob, Readers};
use kv_node::reply::{Reply, ReplySink, reply_bytes};
use kv_proto::RpcError;
use kv_proto::auth::Secret;
use raft_core::Time;

use crate::rng::Rng;

#[derive(Debug)]
pub(super) struct SimClock(pub(super) Mutex<Time>);

impl Clock for SimClock {
    fn now(&self) -> Time {
        *lock(&self.0)
    }

    fn unix_millis(&self) -> u64 {
        const START: u64 = 1_700_000_000_000;
        START + u64::try_from(self.now().since(Time::ZERO).as_millis()).unwrap_or_default()
    }
}

/// What the apply thread of one process hands to other threads.
#[derive(Debug)]
pub(super) struct Queues {
    pub(super) clock: Arc<SimClock>,
    pub(super) memory: ResponseMemory,
    pub(super) replies: Mutex<Vec<(Reply, InTransit)>>,
    pub(super) reads: Mutex<Vec<ReadJob>>,
}

impl Queues {
    pub(super) fn run(&self, job: ReadJob) {
        // Errors can be ignored here: the store fails too, and reports that at its next check.
        job.run(&*self.clock, self, &|_| {});
    }
}

impl ReplySink for Queues {
    fn send(&self, replies: Vec<Reply>) {
        for reply in replies {
            let reserved = self.memory.reserve(reply_bytes(&reply.result));
            lock(&self.replies).push((reply, reserved));
        }
    }
}

#[derive(Debug)]
pub(super) struct SimReaders(pub(super) Arc<Queues>);

impl Readers for SimReaders {
    fn submit(&self, job: ReadJob) {
        lock(&self.0.reads).push(job);
    }

    fn finish(&mut self) {
        let jobs = std::mem::take(&mut *lock(&self.0.reads));
        for job in jobs {
            self.0.run(job);
        }
    }
}

#[derive(Debug)]
pub(super) struct SimHost {
    pub(super) rng: Rng,
    pub(super) passwords: Passwords,
    /// Outlives the process, as a file in its directory would.
    pub(super) is_catching_up: Arc<AtomicBool>,
}

impl Host for SimHost {
    fn spawn(&mut self, task: Task) -> Result<(), RpcError> {
        let Task::Password(job) = task else { unreachable!("no client asks for {task:?}") };
        self.passwords.push(job).map_or(Ok(()), |rejected| rejected.result.map(drop))
    }

    fn random_key(&mut self) -> io::Result<Secret> {
        Ok(self.rng.next().to_string().into())
    }

    fn caught_up(&mut self) {
        self.is_catching_up.store(false, Ordering::Relaxed);
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
