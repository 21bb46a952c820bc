//! [`WatchThread`]: runs the hub of the watches, and its history readers.
//!
//! At an ordinary rate, waking the hub's thread would cost more than reporting the events. So the
//! apply thread and the history readers run its short steps themselves.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::{self, JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use handoff::{Parker, Task};
use kv_node::clock::SharedClock;
use kv_node::shared::SharedState;
use kv_node::watches::{Searcher, WatchOptions, WatchRunner, Watches};
use kv_proto::Header;
use kv_store::Store;
use log::error;
use raft_core::Time;

use crate::output::halt::Halt;

/// There is a history reader for each core, within these limits. With two, one slow read stops no
/// other.
const MIN_READERS: usize = 2;
const MAX_READERS: usize = 16;

/// Dropping this ends all watches, and waits for the threads.
#[derive(Debug)]
pub struct WatchThread {
    watches: Watches,
    threads: Vec<JoinHandle<()>>,
}

impl WatchThread {
    /// Starts the threads. See [`WatchOptions`] for the arguments.
    pub fn start(
        store: &Store,
        identity: Header,
        is_complete: bool,
        searcher: Searcher,
        stream_progress_interval: Option<Duration>,
        shared: &SharedState,
        halt: Halt,
    ) -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let history_readers = cores.clamp(MIN_READERS, MAX_READERS);

        let settings = shared.settings.values(&store.settings());
        let activity = shared.activity.clone();
        let memory = shared.memory.clone();
        let options = WatchOptions {
            identity,
            is_complete,
            settings,
            searcher,
            history_readers,
            activity,
            memory,
        };

        let clock = Arc::clone(&shared.clock);
        let parker = Parker::new();
        let (mut runner, reader) = WatchRunner::new(store, options, &parker, clock.now())
            .ok_or_else(|| io::Error::other("the store has no file"))?;
        if let Some(interval) = stream_progress_interval {
            runner.set_stream_progress_interval(interval, clock.now());
        }

        // If a thread cannot be started, dropping this value stops the earlier ones.
        let mut started = Self { watches: runner.watches().clone(), threads: Vec::new() };
        let run = move || {
            let owner = thread::current().id();
            let due_at = (clock.now(), Instant::now());
            parker.run(HubTask { runner, clock, halt, owner, due_at });
        };
        started.threads.push(thread::Builder::new().name("watch".into()).spawn(run)?);

        for reader in std::iter::repeat_n(reader, history_readers) {
            let thread = thread::Builder::new().name("history".into());
            started.threads.push(thread.spawn(move || reader.serve())?);
        }
        Ok(started)
    }

    pub fn watches(&self) -> Watches {
        self.watches.clone()
    }
}

impl Drop for WatchThread {
    fn drop(&mut self) {
        self.watches.end_all();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                error!("a thread of the watches panicked");
            }
        }
    }
}

struct HubTask {
    runner: WatchRunner,
    clock: SharedClock,
    halt: Halt,
    owner: ThreadId,
    /// When the next step is due, on the node's clock and on the system's.
    due_at: (Time, Instant),
}

impl Task for HubTask {
    fn step(&mut self) -> Option<Instant> {
        let is_owner = thread::current().id() == self.owner;
        if !is_owner && !self.runner.is_step_short() {
            return Some(Instant::now());
        }

        let now = self.clock.now();
        match self.runner.step(now) {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => self.halt.store_failed(&error),
        }

        // Converting the same deadline again could move it forward, which would wake the owner.
        let due_in = self.runner.due_in(now);
        if is_owner || self.due_at.0 != now + due_in {
            self.due_at = (now + due_in, Instant::now() + due_in);
        }
        Some(self.due_at.1)
    }
}
