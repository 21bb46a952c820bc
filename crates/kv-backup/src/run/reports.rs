//! Tells every member how far the archive reaches.
//!
//! The members then retain the entries that it lacks, so that the follower can change to any of
//! them. And they export its age, which an archiver that has died could not.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kv_client::Consistency;
use kv_client::kv_proto::log_feed::{Archived, LogCall};
use log::debug;

use super::cluster::Cluster;
use crate::signals;

const INTERVAL: Duration = Duration::from_secs(1);

/// The pause before a member that has failed is tried again. Each attempt delays the others.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// What the threads of a session tell each other.
#[derive(Debug, Default)]
pub(super) struct Status(Mutex<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The last archived index, when its state was current, and whether that can be restored.
    archived: Option<(u64, Instant, bool)>,
    wants_full: bool,
    lost_full: Option<u64>,
    is_finished: bool,
}

impl Status {
    pub(super) fn note(&self, index: u64, current_at: Instant, is_restorable: bool) {
        self.lock().archived = Some((index, current_at, is_restorable));
    }

    /// Returns `None` until this session has written a segment.
    pub(super) fn archived(&self) -> Option<Archived> {
        let (index, current_at, is_restorable) = self.lock().archived?;
        let mut report = Archived::default();
        report.index = index;
        report.age_millis = current_at.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        report.is_restorable = is_restorable;
        Some(report)
    }

    pub(super) fn request_full(&self) {
        self.lock().wants_full = true;
    }

    pub(super) fn take_full_request(&self) -> bool {
        std::mem::take(&mut self.lock().wants_full)
    }

    /// Notes that the newest moment cannot be restored from the full backups up to `number`.
    pub(super) fn lose_full(&self, number: u64) {
        self.lock().lost_full = Some(number);
    }

    pub(super) fn take_lost_full(&self) -> Option<u64> {
        self.lock().lost_full.take()
    }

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

pub(super) fn run(cluster: &Cluster, status: &Status) {
    let mut members = BTreeMap::new();
    let mut pause = Duration::ZERO;
    while status.sleep(pause) {
        pause = if status.archived().is_some() { INTERVAL } else { INTERVAL / 10 };
        let addresses = cluster.addresses();
        members.retain(|address, _| addresses.contains(address));
        for address in addresses.into_iter().take_while(|_| !status.is_finished()) {
            let Some(archived) = status.archived() else { break };
            let mut call = LogCall::default();
            call.consistency = Consistency::Stale;
            call.archived = Some(archived);
            let connection = match members.remove(&address) {
                Some(Ok(connection)) => Ok(connection),
                Some(Err(retry_at)) if Instant::now() < retry_at => {
                    members.insert(address, Err(retry_at));
                    continue;
                }
                _ => cluster.connect(&address),
            };
            let result = connection.and_then(|mut connection| {
                cluster.read(&address, &mut connection, call)?;
                cluster.learn_members(&address, &mut connection).map(|()| connection)
            });
            let result = result.inspect_err(|failure| debug!("cannot report: {failure}"));
            members.insert(address, result.map_err(|_| Instant::now() + RETRY_PAUSE));
        }
    }
}
