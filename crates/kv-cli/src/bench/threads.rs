//! Threads of a run.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use kv_client::Connection;
use kv_client::kv_proto::ExitCode;
use mio::Waker;

use crate::bench::driver::{Driver, ReconnectChannels};
use crate::bench::pace::Schedule;
use crate::bench::plan::Plan;
use crate::bench::progress::{Counter, Progress};
use crate::bench::reconnect::{DriverHandle, Reconnector};
use crate::bench::tally::{Tally, broken};
use crate::failure::Failure;
use crate::output::Format;

/// Minimum interval between two alarms of an open loop.
const SHORTEST_TICK: Duration = Duration::from_micros(100);

/// Runs a driver thread for each share of the connections, and a thread that replaces lost
/// connections. The calling thread shows the progress. Returns the reason if the run ended early
/// for lack of a connection.
pub(crate) fn drive(
    plan: &Plan,
    schedule: &Schedule,
    shares: Vec<Vec<Connection>>,
    format: Format,
) -> Result<(Tally, Option<String>), Failure> {
    let counter = Counter::default();
    let (lost, lost_connections) = mpsc::channel();
    let (mut drivers, mut senders) = (Vec::new(), Vec::new());
    for (thread, share) in (0..).zip(shares) {
        let (found, arriving) = mpsc::channel();
        let reconnect = ReconnectChannels { lost: lost.clone(), found: arriving };
        drivers.push(Driver::new(plan, schedule, &counter, share, thread, reconnect)?);
        senders.push(found);
    }
    // Only the drivers hold a sender now, so the reconnector ends when they do.
    drop(lost);
    let alarms: Vec<Waker> = drivers.iter().map(Driver::alarm).collect::<Result<_, _>>()?;
    let handles =
        senders.into_iter().zip(&alarms).map(|(found, alarm)| DriverHandle { found, alarm });
    let reconnector = Reconnector::new(plan, lost_connections, handles.collect())?;
    let progress = Progress::new(plan, &counter, format);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut running = Vec::new();
        for driver in drivers {
            running.push(spawn(scope, move || driver.run())?);
        }
        let reconnecting = spawn(scope, move || reconnector.run())?;
        if let Some(rate) = plan.rate {
            let (is_over, alarms) = (&is_over, &alarms);
            spawn(scope, move || ring(alarms, rate, is_over))?;
        }
        while running.iter().any(|thread| !thread.is_finished()) {
            progress.show_and_wait();
        }
        progress.clear();
        is_over.store(true, Ordering::Relaxed);
        let mut tallies =
            running.into_iter().map(|thread| thread.join().unwrap_or_else(|_| Err(broken())));
        let mut tally = tallies.next().unwrap_or_else(|| Err(broken()))?;
        tallies.try_for_each(|other| tally.add(other?))?;
        Ok((tally, reconnecting.join().map_err(|_| broken())?))
    })
}

fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    body: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, Failure> {
    thread::Builder::new().spawn_scoped(scope, body).map_err(|error| no_thread(&error))
}

/// Wakes the drivers of an open loop when a request is due. Their own poll has a resolution of only
/// a millisecond.
fn ring(alarms: &[Waker], rate: u32, is_over: &AtomicBool) {
    let tick = (Duration::from_secs(1) / rate).max(SHORTEST_TICK);
    let mut next = Instant::now();
    while !is_over.load(Ordering::Relaxed) {
        for alarm in alarms {
            // A driver that cannot be woken still checks regularly, only less often.
            let _ = alarm.wake();
        }
        next += tick;
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
}

fn no_thread(error: &io::Error) -> Failure {
    let sentence = format!("cannot start a thread ({error}): use fewer --threads");
    Failure::Bench(sentence, ExitCode::Unavailable)
}
