//! [`Status`]: what the threads of a session tell each other.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::health::{Health, Reach};
use crate::archive::format::{Manifest, SegmentHeader};
use crate::signals;

#[derive(Debug)]
pub(super) struct Status {
    pub(super) health: Health,
    state: Mutex<SessionState>,
}

#[derive(Debug, Default)]
struct SessionState {
    has_written: bool,
    watched_millis: u64,
    /// The full backup from which the newest moment can be restored.
    base: Option<Manifest>,
    is_finished: bool,
}

impl Status {
    pub(super) fn new(health: Health) -> Self {
        Self { health, state: Mutex::default() }
    }

    /// Records the header of the last segment, and when its state was current.
    pub(super) fn note(&self, tip: &SegmentHeader, current_at: Instant, base: Option<Manifest>) {
        let index = tip.end.index;
        self.health.set_reach(Reach { index, current_at, has_full_backup: base.is_some() });

        let mut state = self.lock();
        state.has_written = true;
        state.watched_millis = tip.watched_millis;
        state.base = base;
    }

    /// Returns true once this session has archived a moment, and so does not stand by.
    pub(super) fn has_written(&self) -> bool {
        self.lock().has_written
    }

    pub(super) fn watched_millis(&self) -> u64 {
        self.lock().watched_millis
    }

    pub(super) fn base(&self) -> Option<Manifest> {
        self.lock().base
    }

    /// Ends the session.
    pub(super) fn finish(&self) {
        self.lock().is_finished = true;
    }

    pub(super) fn is_finished(&self) -> bool {
        self.lock().is_finished
    }

    /// Sleeps. Returns false as soon as the session is finished, or a signal has arrived.
    pub(super) fn sleep(&self, duration: Duration) -> bool {
        signals::sleep_unless(duration, || self.is_finished())
    }

    fn lock(&self) -> MutexGuard<'_, SessionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
