//! [`Campaign`]: many seeds, on as many threads as there are cores.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::coverage::Coverage;
use crate::driver_mutations::Mistake;
use crate::run::run;
use crate::scenario::{Overrides, Scenario};
use crate::violation::Violation;

#[derive(Clone, Debug)]
pub struct Campaign {
    pub from: u64,
    pub seeds: u64,
    /// The time after which no new run begins.
    pub time: Duration,
    /// The number of threads. Zero counts as one.
    pub jobs: usize,
    /// Applied to the scenario of every seed.
    pub overrides: Overrides,
}

#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub runs: u64,
    pub steps: u64,
    pub coverage: Coverage,
    /// The lowest seed that broke a rule. No more runs are begun once there is one.
    pub failure: Option<(u64, Violation)>,
    pub elapsed: Duration,
}

impl Campaign {
    /// Runs until a rule is broken, the seeds are used up or the time is over. `on_run` is called
    /// after each run, on its thread, with how many there were.
    pub fn run(&self, on_run: impl Fn(u64) + Sync) -> Summary {
        let begin = Instant::now();
        let seeds = self.from..self.from.saturating_add(self.seeds);
        let summary = Mutex::new(Summary::default());

        for_each_seed(seeds, self.time, self.jobs, |seed| {
            let report = run(&Scenario::draw(seed, &self.overrides), false);

            let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
            summary.runs += 1;
            summary.steps += report.steps;
            summary.coverage.add(&report.coverage);
            let passes = report.result.is_ok();
            if let Err(violation) = report.result {
                summary.fail(seed, violation);
            }
            let runs = summary.runs;
            drop(summary);

            on_run(runs);
            passes
        });

        let summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
        Summary { elapsed: begin.elapsed(), ..summary }
    }

    /// Returns this campaign with an injected bug, which it is expected to find.
    #[must_use]
    pub fn hunting(&self, mistake: Mistake) -> Self {
        let overrides = self.overrides.clone();
        let medium = overrides.medium.or(mistake.medium());
        Self { overrides: Overrides { medium, mistake: Some(mistake), ..overrides }, ..*self }
    }
}

/// Calls `passes` for each seed on `jobs` threads, until a seed fails or the time is over. Runs in
/// progress are completed.
pub(crate) fn for_each_seed(
    seeds: Range<u64>,
    time: Duration,
    jobs: usize,
    passes: impl Fn(u64) -> bool + Sync,
) {
    let begin = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let work = || {
        while begin.elapsed() < time {
            // Not `fetch_add`: without a limit, the end is the last number, and it would wrap.
            let take = |seed| (seed < seeds.end).then(|| seed + 1);
            let Ok(seed) = next.try_update(Ordering::Relaxed, Ordering::Relaxed, take) else {
                break;
            };
            if !passes(seed) {
                next.store(seeds.end, Ordering::Relaxed);
            }
        }
    };

    thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(work);
        }
    });
}

impl Summary {
    fn fail(&mut self, seed: u64, violation: Violation) {
        if self.failure.as_ref().is_none_or(|(lowest, _)| seed < *lowest) {
            self.failure = Some((seed, violation));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_ends_a_campaign_without_a_limit() {
        for_each_seed(100..u64::MAX, Duration::MAX, 2, |seed| {
            assert!(seed >= 100, "it has begun again");
            seed != 105
        });
    }
}
