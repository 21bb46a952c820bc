//! Writers that never stop retrying, and record the result of every write.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kv_client::kv_proto::Outcome;
use kv_client::{Client, Options};
use xtask::failure::{Context, Failure};

use super::ledger::{Ledger, WriteResult};

/// Time limit of one write, including redirects and pauses. It also limits how long
/// [`Writers::stop`] takes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause after a failed write, so that the writers do not flood a cluster without a leader.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(2);

/// A writer thread for each ledger.
#[derive(Debug)]
pub(super) struct Writers {
    monitor: Arc<Monitor>,
    threads: Vec<JoinHandle<Ledger>>,
}

/// Lets the test observe the writer threads, and stop them.
#[derive(Debug, Default)]
struct Monitor {
    should_stop: AtomicBool,
    progress: Mutex<Progress>,
    has_progressed: Condvar,
}

/// Progress of the writers, shared while they run.
#[derive(Debug, Default)]
struct Progress {
    acknowledged: u64,
    /// The start of the observation by [`Writers::next_write`].
    watched: Option<Instant>,
    /// Time of the first acknowledgement of a write that began after `watched`.
    first_since_watched: Option<Instant>,
    failure: Option<String>,
}

impl Writers {
    /// Starts a writer for each ledger, with the cluster at these client addresses.
    pub(super) fn start(addresses: &[String], ledgers: Vec<Ledger>) -> Result<Self, Failure> {
        let monitor = Arc::new(Monitor::default());
        let mut threads = Vec::new();
        for ledger in ledgers {
            let client = client(addresses, WRITE_TIMEOUT)?;
            let monitor = Arc::clone(&monitor);
            threads.push(thread::spawn(move || write_until_stopped(client, ledger, &monitor)));
        }
        Ok(Self { monitor, threads })
    }

    pub(super) fn wait_for_more(&self, count: u64, timeout: Duration) -> Result<(), Failure> {
        let goal = self.monitor.progress().acknowledged + count;
        let doing = || format!("{count} acknowledged writes");
        self.wait(timeout, doing, |progress| (progress.acknowledged >= goal).then_some(()))
    }

    /// Waits for the first acknowledgement of a write that began after `since`, and returns its
    /// time.
    ///
    /// A write that was already running at `since` does not count, because its acknowledgement may
    /// have been on its way.
    pub(super) fn next_write(&self, since: Instant, timeout: Duration) -> Result<Instant, Failure> {
        {
            let mut progress = self.monitor.progress();
            progress.watched = Some(since);
            progress.first_since_watched = None;
        }
        self.wait(timeout, || "the next write".into(), |progress| progress.first_since_watched)
    }

    /// Lets every writer finish its current write, and returns the ledgers. Every write in them has
    /// a result.
    pub(super) fn stop(self) -> Result<Vec<Ledger>, Failure> {
        self.monitor.should_stop.store(true, Ordering::Relaxed);
        let ledgers = self.threads.into_iter().map(|thread| {
            let panicked = |_| Failure::new("a writer panicked, as shown above");
            thread.join().map_err(panicked)
        });
        ledgers.collect()
    }

    fn wait<T>(
        &self,
        timeout: Duration,
        doing: impl Fn() -> String,
        poll: impl Fn(&Progress) -> Option<T>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + timeout;
        let mut progress = self.monitor.progress();

        loop {
            if let Some(value) = poll(&progress) {
                return Ok(value);
            }

            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                let failure = progress.failure.as_deref().unwrap_or("none failed");
                return Err(Failure::new(format!(
                    "waited {timeout:?} for {} in vain; the last failure of a write: {failure}",
                    doing()
                )));
            }
            let waited = self.monitor.has_progressed.wait_timeout(progress, left);
            progress = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl Monitor {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Progress {
    fn acknowledged(&mut self, begun: Instant) {
        self.acknowledged += 1;
        if self.watched.is_some_and(|watched| begun >= watched) {
            self.first_since_watched.get_or_insert_with(Instant::now);
        }
    }
}

fn client(addresses: &[String], timeout: Duration) -> Result<Client, Failure> {
    let options = Options { timeout };
    Client::new(addresses, options).context(|| "cannot make a client".into())
}

fn write_until_stopped(mut client: Client, mut ledger: Ledger, monitor: &Monitor) -> Ledger {
    while !monitor.should_stop.load(Ordering::Relaxed) {
        let (key, value) = ledger.next_write();
        let begun = Instant::now();
        match client.put(key.as_bytes(), value.as_bytes()) {
            Ok(_) => {
                ledger.record(WriteResult::Acknowledged);
                monitor.progress().acknowledged(begun);
                monitor.has_progressed.notify_all();
            }
            Err(error) => {
                ledger.record(match error.outcome() {
                    Outcome::NotApplied => WriteResult::NotApplied,
                    Outcome::Unknown => WriteResult::Unknown,
                });
                monitor.progress().failure = Some(error.to_string());
                thread::sleep(PAUSE_AFTER_FAILURE);
            }
        }
    }
    ledger
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::torture::ledger::Tally;

    #[test]
    fn only_a_write_begun_after_the_moment_counts_and_the_first_one_does() {
        let mut progress = Progress::default();
        let before = Instant::now();
        progress.acknowledged(before);
        assert_eq!(progress.first_since_watched, None);

        progress.watched = Some(before + Duration::from_secs(1));
        progress.acknowledged(before);
        assert_eq!(progress.first_since_watched, None);

        progress.acknowledged(before + Duration::from_secs(1));
        let first = progress.first_since_watched;
        assert!(first.is_some());

        progress.acknowledged(before + Duration::from_secs(2));
        assert_eq!((progress.first_since_watched, progress.acknowledged), (first, 4));
    }

    #[test]
    fn writers_without_a_cluster_say_what_happened_and_stop() {
        // The port refuses connections once the listener is dropped.
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address").to_string();
        drop(listener);

        let client = client(&[address], Duration::from_millis(20)).expect("an address");
        let monitor = Arc::new(Monitor::default());
        let writing = Arc::clone(&monitor);
        let thread = thread::spawn(move || write_until_stopped(client, Ledger::new(0), &writing));
        while monitor.progress().failure.is_none() {
            thread::sleep(PAUSE_AFTER_FAILURE);
        }

        let writers = Writers { monitor, threads: vec![thread] };
        let failure = writers.wait_for_more(1, Duration::ZERO).expect_err("nobody is there");
        let failure = failure.to_string();
        assert!(failure.contains("1 acknowledged writes in vain") && failure.contains("127.0.0.1"));

        let ledgers = writers.stop().expect("no writer panics");
        let mut tally = Tally::default();
        ledgers[0].count(&mut tally);
        assert!(tally.not_applied > 0 && tally.acknowledged + tally.unknown == 0, "{tally:?}");
    }
}
