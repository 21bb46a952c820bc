//! Adds up what the members use, from samples, so that threads and processes may come and go.

use std::collections::HashMap;
use std::mem;

use crate::cluster::numbers::{median, to_f64};
use crate::cluster::usage;

/// The totals of all members.
pub(in crate::cluster) struct Cost {
    pub(in crate::cluster) cpu_micros: u64,
    pub(in crate::cluster) context_switches: u64,
    pub(in crate::cluster) read_bytes: u64,
    pub(in crate::cluster) written_bytes: u64,
    /// The anonymous memory of the largest member in each sample.
    memory_mb: Vec<f64>,
}

impl Cost {
    pub(in crate::cluster) fn median_memory_mb(&self) -> f64 {
        median(self.memory_mb.iter().copied())
    }

    pub(in crate::cluster) fn peak_memory_mb(&self) -> f64 {
        self.memory_mb.iter().copied().fold(0.0, f64::max)
    }
}

#[derive(Default)]
pub(super) struct Meter {
    cpu_micros: Counter,
    context_switches: Counter,
    read_bytes: Counter,
    written_bytes: Counter,
    memory_mb: Vec<f64>,
}

impl Meter {
    pub(super) fn sample(&mut self, pids: &[u32]) {
        let mut largest_mb = 0;
        for &pid in pids {
            // The process may be exiting, which the site reports with its status.
            let Ok(usage) = usage::of(pid) else { continue };
            largest_mb = largest_mb.max(usage.anonymous_megabytes());
            self.cpu_micros.observe(pid, usage.cpu_micros);

            if let Some((read, written)) = usage::disk_bytes(pid) {
                self.read_bytes.observe(pid, read);
                self.written_bytes.observe(pid, written);
            }
            for (thread, count) in usage::context_switches(pid) {
                self.context_switches.observe(thread, count);
            }
        }
        self.memory_mb.push(to_f64(largest_mb));
    }

    /// Returns the cost since the previous call.
    pub(super) fn take(&mut self) -> Cost {
        Cost {
            cpu_micros: self.cpu_micros.take(),
            context_switches: self.context_switches.take(),
            read_bytes: self.read_bytes.take(),
            written_bytes: self.written_bytes.take(),
            memory_mb: mem::take(&mut self.memory_mb),
        }
    }
}

/// The sum of a counter that each process or thread starts at zero.
#[derive(Default)]
struct Counter {
    latest: HashMap<u32, u64>,
    growth: u64,
}

impl Counter {
    fn observe(&mut self, id: u32, value: u64) {
        // A lower value means that the ID was reused.
        let previous = self.latest.insert(id, value).unwrap_or(0);
        self.growth += value.checked_sub(previous).unwrap_or(value);
    }

    fn take(&mut self) -> u64 {
        mem::take(&mut self.growth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_counts_both_processes_of_a_restart_and_nothing_earlier() {
        let mut counter = Counter::default();
        counter.observe(1, 1000);
        counter.take();

        counter.observe(1, 1005);
        counter.observe(2, 20);
        counter.observe(2, 30);
        assert_eq!(counter.take(), 35);
    }
}
