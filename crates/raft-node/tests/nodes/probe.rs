//! [`Probe`]: a state that holds handles, with which a test delays it or lets it fail.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};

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
}

/// Counts its commands, and returns the count and the index of each.
#[derive(Default)]
pub(crate) struct Probe {
    pub(crate) count: u64,
    controls: Arc<Controls>,
}

impl StateStore for Probe {
    type Output = (u64, Index);

    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<(u64, Index)>> {
        let apply = |(index, command): (Index, &[u8])| {
            self.controls.apply.pass();
            assert_ne!(command, b"panic");
            self.count += 1;
            (self.count, index)
        };
        Ok(batch.commands().map(apply).collect())
    }

    fn view(&self) -> io::Result<View<'_>> {
        let (count, controls) = (self.count, Arc::clone(&self.controls));
        let write = move |file: &mut dyn io::Write| {
            controls.save.pass();
            file.write_all(&count.to_le_bytes())
        };
        let is_background = self.controls.saves_in_background.load(Ordering::Relaxed);
        Ok(if is_background { View::background(write) } else { View::blocking(write) })
    }

    fn load(&mut self, snapshot: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        // Not at the start, where the state is still empty.
        if self.count > 0 && self.controls.fails_next_load.swap(false, Ordering::Relaxed) {
            return Err(io::Error::other("it fails once"));
        }
        let mut bytes = [0; 8];
        snapshot.read_exact(&mut bytes)?;
        self.count = u64::from_le_bytes(bytes);
        Ok(())
    }
}

/// Starts a cluster of probes. Node `id` has the controls at `id - 1`, also after a restart.
pub(crate) fn probes(
    size: u64,
    change: impl Fn(&mut raft_node::Settings),
) -> (Cluster<Probe>, Vec<Arc<Controls>>) {
    let controls: Vec<Arc<Controls>> = (0..size).map(|_| Arc::default()).collect();
    let shared = controls.clone();
    let empty = move |settings: &raft_node::Settings| {
        let at = usize::try_from(settings.id.get() - 1).unwrap();
        Probe { count: 0, controls: Arc::clone(&shared[at]) }
    };
    (Cluster::of(size, empty, change), controls)
}
