//! Runs workers that each send their next request after the response to the last one.
//!
//! A request counts if it ends within the measured time, so that slow requests at either end of a
//! short run distort nothing. The first error ends the run.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::{Flags, Result};

const WARM_UP: Duration = Duration::from_secs(1);

/// The number of concurrent requests that prepare a run.
const PREPARERS: usize = 64;

/// How long a run may go without any response.
const SILENCE: Duration = Duration::from_secs(30);

/// One of the requests that are always in flight.
pub trait Worker: 'static {
    /// Executes the next request, and checks its response.
    async fn step(&mut self) -> Result<()>;
}

/// The limits and the results of a run, which all workers share.
struct Tally {
    starts: Instant,
    /// `None` if the number of requests ends the run.
    ends: Option<Instant>,
    /// The number of requests that may still begin.
    left: u64,
    latencies: Histogram<u64>,
    /// The number of requests that were completed in each second.
    each_second: Vec<u64>,
}

/// Runs the workers, and returns the figures.
pub async fn measure(flags: &Flags, workers: Vec<impl Worker>) -> Result<Value> {
    let warm_up = if flags.total.is_some() { Duration::ZERO } else { WARM_UP };
    let starts = Instant::now() + warm_up;
    let from = SystemTime::now() + warm_up;
    let ends = flags.total.is_none().then(|| starts + Duration::from_secs(flags.seconds));
    let tally = Rc::new(RefCell::new(Tally {
        starts,
        ends,
        left: flags.total.unwrap_or(u64::MAX),
        latencies: Histogram::new_with_bounds(1, 600_000_000, 3).map_err(|it| it.to_string())?,
        each_second: Vec::new(),
    }));

    let mut running = JoinSet::new();
    for worker in workers {
        running.spawn_local(work(worker, Rc::clone(&tally)));
    }

    // The run has stalled if no request has begun between two timeouts.
    let mut left = u64::MAX;
    loop {
        match tokio::time::timeout(SILENCE, running.join_next()).await {
            Ok(Some(ended)) => ended??,
            Ok(None) => break,
            Err(_) if std::mem::replace(&mut left, tally.borrow().left) != left => {}
            Err(_) => return Err(format!("a response or an event took over {SILENCE:?}").into()),
        }
    }

    let seconds = (ends.unwrap_or_else(Instant::now) - starts).as_secs_f64();
    let Tally { latencies, each_second, .. } = &*tally.borrow();
    #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
    let ops_per_s = latencies.len() as f64 / seconds;
    // Only a run of a fixed length has a whole last second.
    let whole = each_second.iter().rev().skip(usize::from(ends.is_none()));
    let from_us = u64::try_from(from.duration_since(SystemTime::UNIX_EPOCH)?.as_micros())?;

    Ok(json!({
        "done": latencies.len(), "seconds": seconds, "ops_per_s": ops_per_s,
        "measured_from_unix_us": from_us,
        "slowest_second": whole.min().copied().unwrap_or(latencies.len()),
        "p50_us": latencies.value_at_quantile(0.5), "p99_us": latencies.value_at_quantile(0.99),
        "max_us": latencies.max(),
    }))
}

async fn work(mut worker: impl Worker, tally: Rc<RefCell<Tally>>) -> Result<()> {
    let mut began = Instant::now();
    while tally.borrow_mut().may_begin(began) {
        worker.step().await?;
        let ended = Instant::now();
        tally.borrow_mut().count(began, ended);
        began = ended;
    }
    Ok(())
}

impl Tally {
    fn may_begin(&mut self, now: Instant) -> bool {
        let may_begin = self.left > 0 && self.ends.is_none_or(|ends| now < ends);
        self.left -= u64::from(may_begin);
        may_begin
    }

    fn count(&mut self, began: Instant, ended: Instant) {
        if ended < self.starts || self.ends.is_some_and(|ends| ended >= ends) {
            return;
        }

        let micros = u64::try_from((ended - began).as_micros()).unwrap_or(u64::MAX);
        self.latencies.saturating_record(micros.max(1));

        let second = usize::try_from((ended - self.starts).as_secs()).unwrap_or(usize::MAX);
        if self.each_second.len() <= second {
            self.each_second.resize(second + 1, 0);
        }
        self.each_second[second] += 1;
    }
}

/// Calls `write` for each number below `count`, several at a time. Returns the results in order.
pub async fn prepare<T: 'static>(
    count: usize,
    write: impl AsyncFn(usize) -> Result<T> + 'static,
) -> Result<Vec<T>> {
    let write = Rc::new(write);
    let mut running = JoinSet::new();
    let mut done = Vec::new();

    // The first iterations only start writes, and the last ones only collect results.
    for number in 0..count + PREPARERS {
        if number >= PREPARERS
            && let Some(ended) = running.join_next().await
        {
            done.push(ended?);
        }
        if number < count {
            let write = Rc::clone(&write);
            running.spawn_local(async move { (number, write(number).await) });
        }
    }

    done.sort_unstable_by_key(|(number, _)| *number);
    done.into_iter().map(|(_, result)| result).collect()
}
