//! Executes a plan: starts its threads, waits for them, and merges their results.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant, SystemTime};

use kv_client::Connection;
use mio::Waker;

use crate::bench::driver::{Driver, ReconnectChannels};
use crate::bench::failures::{internal_error, unavailable};
use crate::bench::plan::Plan;
use crate::bench::progress::{Counters, Progress};
use crate::bench::reconnect::{DriverHandle, Reconnector};
use crate::bench::schedule::Schedule;
use crate::bench::tally::Tally;
use crate::failure::Failure;
use crate::output::Format;

/// Minimum interval between two wake-ups of the drivers in an open loop.
const SHORTEST_TICK: Duration = Duration::from_micros(100);

/// The result of a run.
pub(crate) struct Outcome {
    pub(crate) tally: Tally,
    /// Duration without the warm-up.
    pub(crate) elapsed: Duration,
    /// Wall-clock time at the end of the warm-up.
    pub(crate) measured_from: SystemTime,
    /// The reason if the run ended early, after too long without a connection.
    pub(crate) gave_up: Option<String>,
}

/// Sends the plan's requests, with one thread for each share of the connections.
pub(crate) fn run(
    plan: &Plan,
    shares: Vec<Vec<Connection>>,
    format: Format,
) -> Result<Outcome, Failure> {
    let schedule = Schedule::new(Instant::now(), plan.warm_up, plan.length, plan.rate);
    let (mut tally, gave_up) = drive(plan, &schedule, shares, format)?;

    let unsent = schedule.remaining();
    if unsent > 0 {
        tally.count_errors("not sent: all connections were lost".into(), unsent);
    }

    // In a run of a fixed duration, time without responses at the end counts too.
    let start = schedule.measured_from();
    let end = tally.last_response_at.unwrap_or_else(Instant::now);
    let minimum = schedule.duration().min(start.elapsed());
    let elapsed = end.saturating_duration_since(start).max(minimum);

    let measured_from =
        SystemTime::now().checked_sub(start.elapsed()).unwrap_or(SystemTime::UNIX_EPOCH);
    Ok(Outcome { tally, elapsed, measured_from, gave_up })
}

/// Runs a driver thread for each share of the connections, and a thread that replaces lost
/// connections. The calling thread shows the progress. Returns the reason if the run ended early
/// for lack of a connection.
fn drive(
    plan: &Plan,
    schedule: &Schedule,
    shares: Vec<Vec<Connection>>,
    format: Format,
) -> Result<(Tally, Option<String>), Failure> {
    let counters = Counters::default();
    let (lost, lost_connections) = mpsc::channel();
    let mut drivers = Vec::new();
    let mut senders = Vec::new();
    for (thread, share) in (0..).zip(shares) {
        let (found, arriving) = mpsc::channel();
        let reconnect = ReconnectChannels { lost: lost.clone(), found: arriving };
        drivers.push(Driver::new(plan, schedule, &counters, share, thread, reconnect)?);
        senders.push(found);
    }

    // Only the drivers hold a sender now, so the reconnector ends when they do.
    drop(lost);

    let wakers: Vec<Waker> = drivers.iter().map(Driver::waker).collect::<Result<_, _>>()?;
    let handles =
        senders.into_iter().zip(&wakers).map(|(found, waker)| DriverHandle { found, waker });
    let reconnector = Reconnector::new(plan, lost_connections, handles.collect())?;

    let mut progress = Progress::new(plan, &counters, format);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut running = Vec::new();
        for driver in drivers {
            running.push(spawn(scope, move || driver.run())?);
        }
        let reconnecting = spawn(scope, move || reconnector.run())?;
        if let Some(rate) = plan.rate {
            let is_over = &is_over;
            let wakers = &wakers;
            spawn(scope, move || wake_at_rate(wakers, rate, is_over))?;
        }

        while running.iter().any(|thread| !thread.is_finished()) {
            progress.wait_and_show();
        }
        progress.clear();
        is_over.store(true, Ordering::Relaxed);

        let tally = merge_tallies(running)?;
        let gave_up = reconnecting.join().map_err(|_| internal_error())?;
        Ok((tally, gave_up))
    })
}

fn merge_tallies(
    drivers: Vec<ScopedJoinHandle<'_, Result<Tally, Failure>>>,
) -> Result<Tally, Failure> {
    let mut total: Option<Tally> = None;
    for driver in drivers {
        let tally = driver.join().map_err(|_| internal_error())??;
        match &mut total {
            Some(total) => total.merge(tally)?,
            None => total = Some(tally),
        }
    }
    total.ok_or_else(internal_error)
}

fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    body: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, Failure> {
    thread::Builder::new().spawn_scoped(scope, body).map_err(|error| {
        unavailable(format!("cannot start a thread ({error}): use fewer --threads"))
    })
}

/// Wakes the drivers of an open loop when a request is due. Their own poll has a resolution of only
/// a millisecond.
fn wake_at_rate(wakers: &[Waker], rate: u32, is_over: &AtomicBool) {
    let tick = (Duration::from_secs(1) / rate).max(SHORTEST_TICK);
    let mut next = Instant::now();

    while !is_over.load(Ordering::Relaxed) {
        for waker in wakers {
            // A driver that cannot be woken still checks regularly, only less often.
            let _ = waker.wake();
        }

        next += tick;
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
}
