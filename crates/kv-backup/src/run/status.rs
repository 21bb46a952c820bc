//! [`Status`]: what the threads of a session tell each other.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kv_client::kv_proto::log_feed::Archived;

use crate::archive::format::Manifest;
use crate::signals;

#[derive(Debug, Default)]
pub(super) struct Status(Mutex<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The last archived index, and when its state was current.
    archived: Option<(u64, Instant)>,
    /// The full backup from which that can be restored.
    base: Option<Manifest>,
    is_finished: bool,
}

impl Status {
    pub(super) fn note(&self, index: u64, current_at: Instant, base: Option<Manifest>) {
        let mut shared = self.lock();
        (shared.archived, shared.base) = (Some((index, current_at)), base);
    }

    /// Returns `None` until this session has written a segment.
    pub(super) fn archived(&self) -> Option<Archived> {
        let shared = self.lock();
        let (index, current_at) = shared.archived?;
        let mut report = Archived::default();
        report.index = index;
        report.age_millis = current_at.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        report.is_restorable = shared.base.is_some();
        Some(report)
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

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
