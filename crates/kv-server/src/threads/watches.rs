//! [`WatchThread`]: runs the hub of the watches, and its history readers.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kv_node::shared::SharedState;
use kv_node::watches::{Searcher, WatchOptions, WatchRunner, Watches};
use kv_proto::Header;
use kv_store::Store;
use log::error;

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
        let options =
            WatchOptions { identity, is_complete, settings, searcher, history_readers, activity };

        let clock = Arc::clone(&shared.clock);
        let (mut runner, reader) = WatchRunner::new(store, options, clock.now())
            .ok_or_else(|| io::Error::other("the store has no file"))?;
        if let Some(interval) = stream_progress_interval {
            runner.set_stream_progress_interval(interval, clock.now());
        }

        // If a thread cannot be started, dropping this value stops the earlier ones.
        let mut started = Self { watches: runner.watches().clone(), threads: Vec::new() };
        let run = move || loop {
            runner.wait(clock.now());
            match runner.step(clock.now()) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => halt.store_failed(&error),
            }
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
