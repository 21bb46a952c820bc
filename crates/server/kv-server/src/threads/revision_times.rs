//! [`TimesThread`]: saves the times of the revisions in the data directory.
//!
//! Nothing is synced: a node that loses the end of the file only lacks some times.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, bounded};
use durable_fs::AtomicWrite;
use kv_data_dir::{names, optional};
use kv_node::apply::SavedTimes;
use log::debug;

/// The apply thread submits one batch of times a second.
const MAX_QUEUED: usize = 64;

/// Dropping this saves the last times, and waits for the thread to end.
#[derive(Debug)]
pub(super) struct TimesThread(Option<(Sender<SavedTimes>, JoinHandle<()>)>);

/// Returns what earlier runs have saved.
pub(super) fn read(data_dir: &Path) -> Vec<u8> {
    optional::read(&data_dir.join(names::CHANGE_TIMES)).unwrap_or_default()
}

impl TimesThread {
    pub(super) fn start(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(names::CHANGE_TIMES);
        let (sender, queue) = bounded(MAX_QUEUED);
        let run = move || run(&path, &queue);
        let thread = thread::Builder::new().name("times".into()).spawn(run)?;
        Ok(Self(Some((sender, thread))))
    }

    /// Returns false if the queue is full.
    pub(super) fn submit(&self, times: SavedTimes) -> bool {
        self.0.as_ref().is_some_and(|(queue, _)| queue.try_send(times).is_ok())
    }
}

impl Drop for TimesThread {
    fn drop(&mut self) {
        if let Some((queue, thread)) = self.0.take() {
            drop(queue);
            let _ = thread.join();
        }
    }
}

fn run(path: &Path, queue: &Receiver<SavedTimes>) {
    let mut content = Vec::new();
    let mut file: Option<File> = None;

    for times in queue {
        let appended = match times {
            SavedTimes::Whole(bytes) => {
                content = bytes;
                None
            }
            SavedTimes::More(bytes) => {
                content.extend_from_slice(&bytes);
                file.take().and_then(|mut file| file.write_all(&bytes).ok().map(|()| file))
            }
        };

        // After a failed append, the file is rewritten: a hole would date revisions too late.
        file = appended.or_else(|| {
            let replaced = AtomicWrite::new(path, 0o600).unsynced().write(&content);
            replaced.inspect_err(|why| debug!("{why}")).ok()
        });
    }
}
