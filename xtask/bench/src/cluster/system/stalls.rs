//! Finds requests that waited too long, and whether the machine stood still meanwhile.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::{Value, json};

use super::monitor::{Part, Standstill};
use super::timeline::Timeline;

/// Longer waits are stalls.
const LIMIT_US: u64 = 50_000;

/// Tenths of a second with a stall. For each of them, the longest wait in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stalls {
    /// Number of tenths examined.
    tenths: usize,
    /// Stalls while the machine was running.
    ours_us: Vec<u64>,
    /// Stalls that a standstill of the machine explains.
    explained_us: Vec<u64>,
    /// Standstills of the machine, with their duration.
    machine_us: Vec<(Part, u64)>,
}

impl Stalls {
    /// Finds the stalls under half of the maximum load.
    pub(super) fn at_half(timeline: &Timeline, standstills: &[Standstill]) -> Self {
        let mut stalls = Self::default();
        for (tenth, slowest) in timeline.tenths() {
            stalls.tenths += 1;
            if slowest <= LIMIT_US {
                continue;
            }

            // The slowest request may have begun this early.
            let waited = tenth.start.saturating_sub(slowest)..tenth.end;
            if slowest.saturating_sub(stood_still_us(standstills, &waited)) <= LIMIT_US {
                stalls.explained_us.push(slowest);
            } else {
                stalls.ours_us.push(slowest);
            }
        }

        stalls.machine_us = standstills
            .iter()
            .map(|standstill| (standstill.part, standstill.duration_us()))
            .collect();
        stalls
    }

    pub(super) fn merged<'a>(rounds: impl Iterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        for round in rounds {
            all.tenths += round.tenths;
            all.ours_us.extend(&round.ours_us);
            all.explained_us.extend(&round.explained_us);
            all.machine_us.extend(&round.machine_us);
        }
        all
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "tenths": self.tenths, "ours_us": self.ours_us, "explained_us": self.explained_us,
            "processor_us": self.processors_us(), "disk_us": self.disk_us(),
        })
    }

    fn processors_us(&self) -> Vec<u64> {
        let processors = self.machine_us.iter().filter(|(part, _)| *part != Part::Disk);
        processors.map(|(_, micros)| *micros).collect()
    }

    fn disk_us(&self) -> Vec<u64> {
        let disk = self.machine_us.iter().filter(|(part, _)| *part == Part::Disk);
        disk.map(|(_, micros)| *micros).collect()
    }

    pub(crate) fn lines(&self) -> [String; 2] {
        let processors = self.processors_us();
        let disk = self.disk_us();
        let longest_ms = |micros: &[u64]| micros.iter().max().copied().unwrap_or_default() / 1000;

        [
            format!(
                "{} of {} tenths of a second had a request that waited longer than {} ms: {} of \
                 them while the machine ran",
                self.ours_us.len() + self.explained_us.len(),
                self.tenths,
                LIMIT_US / 1000,
                self.ours_us.len()
            ),
            format!(
                "the machine: a processor stood still {} times, at most for {} ms; the disk {} \
                 times, at most for {} ms",
                processors.len(),
                longest_ms(&processors),
                disk.len(),
                longest_ms(&disk)
            ),
        ]
    }
}

/// Returns for how long the machine stood still during the wait. Counts the part of the machine
/// with the longest standstill.
fn stood_still_us(standstills: &[Standstill], waited: &Range<u64>) -> u64 {
    let mut by_part: BTreeMap<Part, u64> = BTreeMap::new();
    for standstill in standstills {
        // At half of the maximum load, working off the backlog takes as long again.
        let until = standstill.span.end + standstill.duration_us();
        if standstill.span.start < waited.end && waited.start < until {
            *by_part.entry(standstill.part).or_default() += standstill.duration_us();
        }
    }
    by_part.into_values().max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a timeline that starts one second after 1970, from the highest latency of each
    /// tenth.
    fn timeline(slowest_ms: &[u64]) -> Timeline {
        let slowest: Vec<u64> = slowest_ms.iter().map(|ms| ms * 1000).collect();
        Timeline::new(
            &json!({ "measured_from_unix_us": 1_000_000, "slowest_us_each_tenth": slowest }),
        )
    }

    /// Returns a standstill, in milliseconds after the start of the timeline.
    fn standstill(from: u64, until: u64) -> Standstill {
        Standstill { span: 1_000_000 + from * 1000..1_000_000 + until * 1000, part: Part::Disk }
    }

    fn counts(slowest_ms: &[u64], standstills: &[Standstill]) -> (usize, usize) {
        let stalls = Stalls::at_half(&timeline(slowest_ms), standstills);
        assert_eq!(stalls.tenths, slowest_ms.len());
        (stalls.ours_us.len() + stalls.explained_us.len(), stalls.explained_us.len())
    }

    #[test]
    fn what_waits_for_up_to_fifty_milliseconds_is_no_stall() {
        assert_eq!(counts(&[50, 7, 50], &[standstill(0, 300)]), (0, 0));
        assert_eq!(counts(&[50, 51, 50], &[]), (1, 0));
    }

    #[test]
    fn a_standstill_explains_what_waited_in_it_and_as_long_behind_it() {
        let slow = [10, 10, 130, 10];
        assert_eq!(counts(&slow, &[standstill(120, 220)]), (1, 1));
        assert_eq!(counts(&slow, &[standstill(150, 190)]), (1, 0), "90 ms are left");
        assert_eq!(counts(&slow, &[standstill(301, 400)]), (1, 0), "it came later");
        // A wait of 130 ms that ends at 200 ms or before began at 70 ms at the earliest.
        assert_eq!(counts(&slow, &[standstill(0, 80)]), (1, 1));
        assert_eq!(counts(&[10, 10, 10, 60], &[standstill(0, 100)]), (1, 0), "it was over");
        assert_eq!(counts(&[10, 10, 10, 60], &[standstill(20, 141)]), (1, 1), "it caught up");
    }

    #[test]
    fn standstills_of_one_part_add_up_and_those_of_two_do_not() {
        let part = |part: Part, from, until| Standstill { part, ..standstill(from, until) };
        let slow = [10, 10, 70, 10];
        let one = part(Part::Processor(0), 210, 222);
        let next = part(Part::Processor(0), 240, 248);
        let other = part(Part::Processor(1), 240, 248);
        assert_eq!(counts(&slow, &[one.clone(), next]), (1, 1));
        assert_eq!(counts(&slow, &[one, other]), (1, 0), "perhaps at the same time");
    }

    #[test]
    fn rounds_are_counted_together() {
        let one = Stalls::at_half(&timeline(&[60, 10]), &[standstill(0, 40)]);
        let other = Stalls::at_half(&timeline(&[70]), &[]);
        let all = Stalls::merged([&one, &other].into_iter());
        let [slow, machine] = all.lines();
        assert!(slow.starts_with("2 of 3 tenths"), "{slow}");
        assert!(slow.ends_with(": 1 of them while the machine ran"), "{slow}");
        assert!(machine.ends_with("the disk 1 times, at most for 40 ms"), "{machine}");
        assert_eq!(all.to_json()["disk_us"], json!([40_000]));
    }
}
