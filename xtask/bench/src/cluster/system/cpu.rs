//! CPU time per request, of each process and of each thread.
//!
//! A load generator also writes keys, warms up and verifies. So the processes are sampled while it
//! runs, and only the samples within the time that it has measured count.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::time::{Duration, SystemTime};

use super::figure;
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
    /// Includes threads that have ended.
    micros: u64,
    /// The name and the nanoseconds of each thread, by its id.
    threads: BTreeMap<String, (String, u64)>,
}

/// The CPU time of a process per request, in microseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) micros: f64,
    /// The threads of a pool count together, under their name without its number.
    pub(crate) by_thread: BTreeMap<String, f64>,
}

impl Sample {
    /// Samples processes. One that has ended counts as idle.
    pub(super) fn take(pids: &[u32]) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let processes = pids.iter().map(|pid| Process::read(*pid).unwrap_or_default()).collect();
        Self { at_us: now.as_micros().try_into().unwrap_or(u64::MAX), processes }
    }
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let thread = |task: fs::DirEntry| {
            let read = |file| fs::read_to_string(task.path().join(file)).ok();
            let nanos = read("schedstat")?.split(' ').next()?.parse().ok()?;
            Some((task.file_name().into_string().ok()?, (read("comm")?, nanos)))
        };
        let tasks = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
        let threads = tasks.flatten().filter_map(thread).collect();
        Some(Self { micros: usage::of(pid).ok()?.cpu_micros, threads })
    }

    fn cost_since(&self, before: &Self, requests: f64) -> Cost {
        let mut by_thread = BTreeMap::new();
        for (id, (name, nanos)) in &self.threads {
            let nanos = nanos.saturating_sub(before.threads.get(id).map_or(0, |(_, it)| *it));
            let pool = name.trim_end_matches(|it: char| !it.is_alphabetic()).to_owned();
            *by_thread.entry(pool).or_default() += figure(nanos) / 1000.0 / requests;
        }
        Cost { micros: figure(self.micros.saturating_sub(before.micros)) / requests, by_thread }
    }
}

/// Returns the cost of each process, at this rate of requests during `measured_us`. Returns none if
/// that time was too short for two samples.
pub(super) fn costs(samples: &[Sample], measured_us: &Range<u64>, ops_per_s: f64) -> Vec<Cost> {
    let mut within = samples.iter().filter(|sample| measured_us.contains(&sample.at_us));
    let (Some(first), Some(last)) = (within.next(), within.next_back()) else { return Vec::new() };
    let requests = ops_per_s * figure(last.at_us.saturating_sub(first.at_us)) / 1e6;
    let both = first.processes.iter().zip(&last.processes);
    both.map(|(first, last)| last.cost_since(first, requests)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_measured_time_counts_and_a_pool_counts_together() {
        let sample = |second: u64, millis: u64| {
            let thread = |name: &str| (name.to_owned(), (format!("{name}\n"), millis * 1_000_000));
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
