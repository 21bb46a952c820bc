//! [`Campaign`]: many seeds of servers, on as many threads as there are cores.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::{DriverMutation, Mistake, Plan, Tally, run};
use crate::campaign::for_each_seed;
use crate::violation::Violation;

/// The number of seeds that reach all [`PATHS`].
pub const ENOUGH_SEEDS: u64 = 150;

/// The code paths that a campaign must reach. Its checks say nothing about a path that it misses.
pub const PATHS: [&str; 81] = [
    "alarms cleared",
    "alarms raised",
    "answers not waited for",
    "answers with events",
    "answers with progress",
    "applied writes repeated after ten minutes",
    "applied writes repeated after their time",
    "applied writes repeated in time",
    "authorities replaced",
    "changes of members accepted",
    "commands proposed without room",
    "compactions by age",
    "compactions by number",
    "compactions for space",
    "damage found while serving",
    "damage that no client could read",
    "disks filled",
    "disks slowed",
    "elections won",
    "entries applied during a sweep",
    "entries kept behind a fetched state",
    "feature levels raised",
    "guards failed",
    "guards held",
    "hand-overs for room",
    "keys expired",
    "leaders suspected to have died",
    "leaders whose disk stalled",
    "leases ended",
    "leases renewed",
    "leases renewed during a freeze",
    "linearizable reads",
    "links cut",
    "log read back",
    "logins",
    "logins failed",
    "logs cut",
    "logs with hardly any room",
    "logs with little room",
    "logs with room again",
    "long reads that waited for their turn",
    "long silences",
    "members removed",
    "nodes with room again",
    "nodes without room",
    "old revisions read",
    "pages read behind a compaction",
    "power losses",
    "processes killed",
    "processes paused",
    "reads during a sweep",
    "reads in slices",
    "reads that waited for memory",
    "reads that waited for the disk",
    "requests forwarded",
    "requests not permitted",
    "searches for watches",
    "servers stopped",
    "settings changed",
    "slow disks noticed",
    "snapshots installed",
    "snapshots sent",
    "snapshots without room",
    "stale reads",
    "starts with a repaired log",
    "state files without room",
    "states fetched from a member",
    "tokens rejected",
    "watches compacted",
    "watches ended by a revocation",
    "watches resumed",
    "what can be done with full disks was done",
    "writes acknowledged",
    "writes denied when they were applied",
    "writes overwritten",
    "writes refused for room",
    "writes rejected by an alarm",
    "writes with a revoked certificate in the log",
    "writes settled unapplied",
    "writes too late",
    "writes unknown: leadership lost",
];

/// One run for each of `seeds` consecutive seeds, beginning with `from`.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    pub from: u64,
    pub seeds: u64,
    /// The time after which no new run begins.
    pub time: Duration,
    /// The number of threads. Zero counts as one.
    pub jobs: usize,
    /// A bug that is injected into every run.
    pub mistake: Option<Mistake>,
}

/// The totals of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub runs: u64,
    pub steps: u64,
    pub requests: u64,
    pub tally: Tally,
    /// The lowest seed that broke a rule. No more runs are begun once there is one.
    pub failure: Option<(u64, Violation)>,
    pub elapsed: Duration,
}

impl Summary {
    /// Returns the [`PATHS`] that no run has reached.
    pub fn unreached(&self) -> Vec<&'static str> {
        PATHS.into_iter().filter(|path| self.tally.count(path) == 0).collect()
    }
}

impl Campaign {
    /// Runs until a rule is broken, the seeds are used up or the time is over.
    pub fn run(&self) -> Summary {
        let begin = Instant::now();
        let seeds = self.from..self.from.saturating_add(self.seeds);
        let summary = Mutex::new(Summary::default());

        for_each_seed(seeds, self.time, self.jobs, |seed| {
            let mut plan = Plan { mistake: self.mistake, ..Plan::draw(seed) };
            // The hunt would otherwise run a thousand seeds before the first with quotas.
            plan.has_quotas |= plan.has(DriverMutation::FullPrefixHeardLate);
            let report = run(&plan, false);

            let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
            summary.runs += 1;
            summary.steps += report.steps;
            summary.requests += report.requests as u64;
            summary.tally.add(&report.tally);

            let is_right = report.result.is_ok();
            if let Err(violation) = report.result
                && summary.failure.as_ref().is_none_or(|(lowest, _)| seed < *lowest)
            {
                summary.failure = Some((seed, violation));
            }
            is_right
        });

        let summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
        Summary { elapsed: begin.elapsed(), ..summary }
    }
}
