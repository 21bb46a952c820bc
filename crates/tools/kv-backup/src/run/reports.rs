//! Tells every member how far the archive reaches, and what fails.
//!
//! The members then retain the entries that the archive lacks, so that the follower can switch to
//! any of them. They also export the archive's age, which a dead archiver could not.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use log::debug;

use super::cluster::Cluster;
use super::health::Health;
use crate::failure::Failure;
use crate::signals;

const INTERVAL: Duration = Duration::from_secs(1);

/// Sends reports for as long as `work` runs.
pub(super) fn during<T>(cluster: &Cluster, health: &Health, work: impl FnOnce() -> T) -> T {
    let reporter = Reporter { cluster, health, is_finished: AtomicBool::new(false) };
    thread::scope(|scope| {
        let _finish = FinishOnDrop(&reporter.is_finished);
        scope.spawn(|| reporter.run());
        work()
    })
}

/// Sends one report, so that the members know why the archiver has exited.
pub(super) fn send_last(cluster: &Cluster, health: &Health) {
    let Some(call) = health.report() else { return };
    for address in cluster.addresses() {
        let sent =
            cluster.connect(&address).and_then(|mut it| cluster.read(&address, &mut it, call));
        if let Err(failure) = sent {
            debug!("cannot report: {failure}");
        }
    }
}

struct Reporter<'a> {
    cluster: &'a Cluster,
    health: &'a Health,
    is_finished: AtomicBool,
}

/// Without this guard, the reports would keep a process alive whose work has panicked.
struct FinishOnDrop<'a>(&'a AtomicBool);

impl Drop for FinishOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Reporter<'_> {
    /// Each member has a thread, so that one that hangs delays no other.
    fn run(&self) {
        thread::scope(|scope| {
            let mut threads = BTreeMap::new();
            while self.sleep(INTERVAL / 10) {
                // An archiver that stands by has nothing to report.
                let addresses = self.health.report().map(|_| self.cluster.addresses());
                for address in addresses.unwrap_or_default() {
                    threads.entry(address.clone()).or_insert_with(|| {
                        scope.spawn(move || {
                            if let Err(failure) = self.report_to(&address) {
                                debug!("cannot report: {failure}");
                                self.sleep(INTERVAL);
                            }
                        })
                    });
                }
                threads.retain(|_, thread| !thread.is_finished());
            }
        });
    }

    fn report_to(&self, address: &str) -> Result<(), Failure> {
        let cluster = self.cluster;
        let mut connection = cluster.connect(address)?;

        while let Some(call) = self.health.report()
            && cluster.includes(address, &connection)
        {
            cluster.read(address, &mut connection, call)?;
            cluster.learn_members(address, &mut connection)?;
            cluster.renew_login(address, &mut connection);
            if !self.sleep(INTERVAL) {
                break;
            }
        }
        Ok(())
    }

    fn sleep(&self, duration: Duration) -> bool {
        signals::sleep_unless(duration, || self.is_finished.load(Ordering::Relaxed))
    }
}
