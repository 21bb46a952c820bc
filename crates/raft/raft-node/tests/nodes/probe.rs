//! [`Probe`]: a state that holds handles, with which a test delays it or lets it fail.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use raft_node::{Batch, Index, StateStore, View};

use crate::{Cluster, TIMEOUT};

/// Blocks the threads that pass it while it is closed.
#[derive(Default)]
pub(crate) struct Gate(Mutex<bool>, Condvar);

/// Opens its gate when it is dropped, so that a failed test can stop its nodes.
pub(crate) struct Closed<'a>(&'a Gate);

impl Gate {
    pub(crate) fn close(&self) -> Closed<'_> {
        *self.0.lock().unwrap() = true;
        Closed(self)
    }

    pub(crate) fn pass(&self) {
        drop(self.1.wait_timeout_while(self.0.lock().unwrap(), 2 * TIMEOUT, |closed| *closed));
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        *self.0.0.lock().unwrap() = false;
        self.0.1.notify_all();
    }
}

#[derive(Default)]
pub(crate) struct Controls {
    pub(crate) apply: Gate,
    pub(crate) save: Gate,
    pub(crate) saves_in_background: AtomicBool,
    pub(crate) fails_next_load: AtomicBool,
    pub(crate) is_disk_full: AtomicBool,
    /// A save continues until it is cancelled, or this is cleared.
    pub(crate) prolongs_saves: AtomicBool,
    /// A load continues until its reader fails, or this is cleared.
    pub(crate) prolongs_loads: AtomicBool,
    /// A prolonged load panics if its reader fails, as after an `unwrap`.
    pub(crate) unwraps_reads: AtomicBool,
    /// Stays set if the reader of a prolonged load has failed.
    pub(crate) is_loading: AtomicBool,
    pub(crate) panics_in_views: AtomicBool,
    pub(crate) database: Mutex<Database>,
}

/// The count and the checkpoint of a durable probe.
#[derive(Default)]
pub(crate) struct Database {
    /// What survives the end of the process.
    pub(crate) written: Option<(u64, Vec<u8>)>,
    /// What survives a power failure.
    pub(crate) synced: Option<(u64, Vec<u8>)>,
}

/// Counts its commands, and returns the count and the index of each.
pub(crate) struct Probe<const IS_DURABLE: bool = false> {
    pub(crate) count: u64,
    controls: Arc<Controls>,
}

impl<const IS_DURABLE: bool> Probe<IS_DURABLE> {
    /// Returns a probe that no node has used yet.
    pub(crate) fn with_count(count: u64) -> Self {
        Self { count, controls: Arc::default() }
    }
}

impl<const IS_DURABLE: bool> StateStore for Probe<IS_DURABLE> {
    type Output = (u64, Index);
    const IS_DURABLE: bool = IS_DURABLE;

    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<(u64, Index)>> {
        let apply = |(index, command): (Index, &[u8])| {
            self.controls.apply.pass();
            assert_ne!(command, b"panic");
            self.count += 1;
            (self.count, index)
        };
        let outputs = batch.commands().map(apply).collect();
        self.controls.database.lock().unwrap().written =
            Some((self.count, batch.checkpoint().to_vec()));
        Ok(outputs)
    }

    fn view(&self) -> io::Result<View<'_>> {
        let count = self.count;
        let controls = Arc::clone(&self.controls);
        let write = move |file: &mut dyn io::Write| {
            controls.save.pass();
            assert!(!controls.panics_in_views.load(Ordering::SeqCst), "a mistake in a view");
            if controls.is_disk_full.load(Ordering::SeqCst) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            // The limit lets a failed test stop its nodes.
            let begun = Instant::now();
            while controls.prolongs_saves.load(Ordering::SeqCst) && begun.elapsed() < 2 * TIMEOUT {
                std::thread::sleep(Duration::from_millis(10));
                _ = file.write(&[])?;
            }
            file.write_all(&count.to_le_bytes())
        };
        let is_background = self.controls.saves_in_background.load(Ordering::Relaxed);
        Ok(if is_background { View::background(write) } else { View::blocking(write) })
    }

    fn load(&mut self, snapshot: &mut dyn Read, checkpoint: &[u8]) -> io::Result<()> {
        // Not at the start, where the state is still empty.
        if self.count > 0 && self.controls.fails_next_load.swap(false, Ordering::Relaxed) {
            return Err(io::Error::other("it fails once"));
        }
        // Not at the start either. The limit lets a failed test stop its nodes.
        let begun = Instant::now();
        let is_prolonged = || self.count > 0 && self.controls.prolongs_loads.load(Ordering::SeqCst);
        while is_prolonged() && begun.elapsed() < 2 * TIMEOUT {
            self.controls.is_loading.store(true, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(10));
            let read = snapshot.read(&mut []);
            assert!(read.is_ok() || !self.controls.unwraps_reads.load(Ordering::SeqCst));
            read?;
        }
        self.controls.is_loading.store(false, Ordering::SeqCst);

        let mut bytes = [0; 8];
        snapshot.read_exact(&mut bytes)?;
        self.count = u64::from_le_bytes(bytes);
        self.controls.database.lock().unwrap().written = Some((self.count, checkpoint.to_vec()));
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let Database { written, synced } = &mut *self.controls.database.lock().unwrap();
        synced.clone_from(written);
        Ok(())
    }

    fn stored_checkpoint(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.controls.database.lock().unwrap().written.clone().map(|(_, checkpoint)| checkpoint))
    }
}

/// Starts a cluster of probes. Node `id` has the controls at `id - 1`, also after a restart.
pub(crate) fn probes(
    size: u64,
    change: impl Fn(&mut raft_node::Settings),
) -> (Cluster<Probe>, Vec<Arc<Controls>>) {
    probes_of(size, change)
}

/// Like [`probes`], but they may be durable.
pub(crate) fn probes_of<const IS_DURABLE: bool>(
    size: u64,
    change: impl Fn(&mut raft_node::Settings),
) -> (Cluster<Probe<IS_DURABLE>>, Vec<Arc<Controls>>) {
    let controls: Vec<Arc<Controls>> = (0..size).map(|_| Arc::default()).collect();
    let shared = controls.clone();
    let empty = move |settings: &raft_node::Settings| {
        let at = usize::try_from(settings.id.get() - 1).unwrap();
        let written = shared[at].database.lock().unwrap().written.clone();
        let count = written.filter(|_| IS_DURABLE).map_or(0, |(count, _)| count);
        Probe { count, controls: Arc::clone(&shared[at]) }
    };
    (Cluster::of(size, empty, change), controls)
}
