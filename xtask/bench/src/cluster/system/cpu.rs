//! CPU time per request, of each process and of each thread.
//!
//! A load generator also writes keys, warms up and verifies. So the processes are sampled while it
//! runs, and only the samples within the time that it has measured count.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::time::Duration;

use super::timeline::now_us;
use crate::cluster::numbers::{median, to_f64};
use crate::cluster::usage;

/// The time between two samples, each of which takes a few milliseconds.
pub(super) const INTERVAL: Duration = Duration::from_millis(200);

/// The CPU time of some processes so far.
pub(super) struct Sample {
    /// In microseconds since 1970.
    at_us: u64,
    processes: Vec<Process>,
}

#[derive(Default)]
struct Process {
    /// CPU time, including that of threads that have exited.
    micros: u64,
    /// The running threads, by ID.
    threads: BTreeMap<String, Thread>,
}

struct Thread {
    name: String,
    nanos: u64,
}

/// The CPU time of a process per request, in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) micros: f64,
    /// The threads of a pool count together, under their name without its number.
    pub(crate) by_thread: BTreeMap<String, f64>,
}

impl Cost {
    pub(super) fn median(costs: &[&Self]) -> Self {
        let names: BTreeSet<&String> =
            costs.iter().flat_map(|cost| cost.by_thread.keys()).collect();

        let mut by_thread = BTreeMap::new();
        for name in names {
            let micros = costs.iter().filter_map(|cost| cost.by_thread.get(name).copied());
            by_thread.insert(name.clone(), median(micros));
        }
        Self { micros: median(costs.iter().map(|cost| cost.micros)), by_thread }
    }
}

impl Sample {
    /// Samples processes. A process that has exited counts as idle.
    pub(super) fn take(pids: &[u32]) -> Self {
        let at_us = now_us();
        let processes = pids.iter().map(|pid| Process::read(*pid).unwrap_or_default()).collect();
        Self { at_us, processes }
    }
}

impl Thread {
    /// Reads an entry of `/proc/PID/task`, and returns the thread with its ID.
    fn read(task: &fs::DirEntry) -> Option<(String, Self)> {
        let schedstat = fs::read_to_string(task.path().join("schedstat")).ok()?;
        let nanos = schedstat.split(' ').next()?.parse().ok()?;

        let id = task.file_name().into_string().ok()?;
        let name = fs::read_to_string(task.path().join("comm")).ok()?;
        Some((id, Self { name, nanos }))
    }
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
        let threads = tasks.flatten().filter_map(|task| Thread::read(&task)).collect();
        Some(Self { micros: usage::of(pid).ok()?.cpu_micros, threads })
    }

    fn cost_since(&self, before: &Self, requests: f64) -> Cost {
        let mut by_thread = BTreeMap::new();
        for (id, thread) in &self.threads {
            let nanos_before = before.threads.get(id).map_or(0, |thread| thread.nanos);
            let nanos = thread.nanos.saturating_sub(nanos_before);
            let pool = thread.name.trim_end_matches(|c: char| !c.is_alphabetic()).to_owned();
            *by_thread.entry(pool).or_default() += to_f64(nanos) / 1000.0 / requests;
        }

        Cost { micros: to_f64(self.micros.saturating_sub(before.micros)) / requests, by_thread }
    }
}

/// Returns the cost of each process, at this rate of requests during `measured_us`. Returns none if
/// that time was too short for two samples.
pub(super) fn costs(samples: &[Sample], measured_us: &Range<u64>, ops_per_s: f64) -> Vec<Cost> {
    let mut within = samples.iter().filter(|sample| measured_us.contains(&sample.at_us));
    let Some(first) = within.next() else { return Vec::new() };
    let Some(last) = within.next_back() else { return Vec::new() };

    let requests = ops_per_s * to_f64(last.at_us.saturating_sub(first.at_us)) / 1e6;
    let both = first.processes.iter().zip(&last.processes);
    both.map(|(first, last)| last.cost_since(first, requests)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_measured_time_counts_and_a_pool_counts_together() {
        let sample = |second: u64, millis: u64| {
            let thread = |name: &str| {
                (name.to_owned(), Thread { name: format!("{name}\n"), nanos: millis * 1_000_000 })
            };
            let threads = ["apply", "gateway-0", "gateway-11"].map(thread).into();
            let processes = vec![Process { micros: 3000 * millis, threads }];
            Sample { at_us: second * 1_000_000, processes }
        };
        let samples = [sample(0, 0), sample(1, 900), sample(3, 910), sample(4, 2000)];

        let [cost] = &costs(&samples, &(900_000..3_100_000), 1000.0)[..] else { panic!("one") };
        assert_eq!(cost.micros.to_string(), "15");
        assert_eq!(format!("{:?}", cost.by_thread), r#"{"apply": 5.0, "gateway": 10.0}"#);
        assert!(costs(&samples, &(900_000..1_100_000), 1000.0).is_empty());
    }

    #[test]
    fn the_threads_of_this_process_are_found() {
        assert!(!Sample::take(&[std::process::id()]).processes[0].threads.is_empty());
    }
}
