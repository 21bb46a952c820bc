//! [`TimesThread`]: saves the times of the revisions in the data directory.
//!
//! Nothing is synced: a node that loses the end of the file only lacks some times.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, bounded};
use kv_node::apply::SavedTimes;
use log::debug;

const FILE: &str = "change-times";

/// There is one a second.
const MAX_QUEUED: usize = 64;

/// Dropping this saves the last times, and waits for the thread to end.
#[derive(Debug)]
pub(super) struct TimesThread(Option<(Sender<SavedTimes>, JoinHandle<()>)>);

/// Returns what earlier runs have saved.
pub(super) fn read(data_dir: &Path) -> Vec<u8> {
    fs::read(data_dir.join(FILE)).unwrap_or_default()
}

impl TimesThread {
    pub(super) fn start(data_dir: &Path) -> io::Result<Self> {
        let (path, (sender, queue)) = (data_dir.join(FILE), bounded(MAX_QUEUED));
        let run = move || run(&path, &queue);
        Ok(Self(Some((sender, thread::Builder::new().name("times".into()).spawn(run)?))))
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
    // After a failure, the file is rewritten: a hole in it would date revisions too late.
    let (mut content, mut file) = (Vec::new(), None::<File>);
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
        let failed = |why: &io::Error| debug!("cannot write {}: {why}", path.display());
        file = appended.or_else(|| replace(path, &content).inspect_err(failed).ok());
    }
}

fn replace(path: &Path, content: &[u8]) -> io::Result<File> {
    let partial = path.with_extension("tmp");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    // On a full disk, the log needs the space more.
    file.write_all(content).inspect_err(|_| drop(fs::remove_file(&partial)))?;
    fs::rename(partial, path).map(|()| file)
}
