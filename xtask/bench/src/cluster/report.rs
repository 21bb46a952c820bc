//! Collects the runs of `cargo xtask bench`, prints their table, and writes the JSON file.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use xtask::failure::{Context, Failure};

use crate::cluster::numbers::{quartiles, to_f64};
use crate::cluster::shape::{Shape, Workload};
use crate::cluster::system::{Figures, System};

pub(super) struct BenchOutput {
    rounds: u32,
    systems: Vec<&'static str>,
    /// Versions of the other systems.
    versions: Vec<String>,
    /// The rounds of each workload on each system.
    runs: BTreeMap<(&'static str, &'static str), Vec<Run>>,
    has_header: bool,
}

struct Run {
    /// Duration of a disk sync just before the round.
    sync_micros: u64,
    figures: Figures,
}

impl Run {
    /// Returns the median latency, in multiples of a disk sync.
    fn syncs(&self) -> f64 {
        self.figures.p50_us / to_f64(self.sync_micros.max(1))
    }
}

impl BenchOutput {
    pub(super) fn new(rounds: u32, systems: &[Box<dyn System>]) -> Result<Self, Failure> {
        let mut versions = Vec::new();
        for system in systems {
            versions.extend(system.version()?);
        }

        Ok(Self {
            rounds,
            systems: systems.iter().map(|system| system.name()).collect(),
            versions,
            runs: BTreeMap::new(),
            has_header: false,
        })
    }

    /// Adds a round, and the duration of a disk sync just before it.
    pub(super) fn add(
        &mut self,
        system: &'static str,
        shape: &Shape,
        sync_micros: u64,
        figures: Figures,
    ) {
        let rounds = self.runs.entry((shape.name, system)).or_default();
        rounds.push(Run { sync_micros, figures });
    }

    /// Prints a line for each system that ran this workload, and the ratios between ours and the
    /// others.
    pub(super) fn print(&mut self, shape: &Shape) {
        self.print_header();

        let mut rows = Vec::new();
        for &system in &self.systems {
            let Some(rounds) = self.runs.get(&(shape.name, system)) else { continue };
            let median = Figures::median(rounds.iter().map(|run| &run.figures));
            print_figures(shape, system, &median);
            rows.push((system, rounds, median));
        }

        let Some(((first, _, ours), others)) = rows.split_first() else { return };
        for (system, _, other) in others {
            print_ratios(ours, system, other);
        }

        for line in ours.by_thread() {
            println!("{:<16} {first:<6} threads of a node: {line}", "");
        }
        for (system, rounds, median) in &rows {
            print_notes(shape, system, rounds, median);
        }
    }

    fn print_header(&mut self) {
        if std::mem::replace(&mut self.has_header, true) {
            return;
        }

        for version in &self.versions {
            println!("beside {version}");
        }
        println!(
            "medians of {} rounds; processor time in us per operation: of all nodes, then of each \
             process",
            self.rounds
        );
        println!(
            "{:<16} {:<6} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>8}  each",
            "shape", "", "ops/s", "slowest", "p50 us", "p99 us", "max us", "cpu/op", "MB"
        );
    }

    /// Prints the speed of the disk itself.
    pub(super) fn print_machine(&self) {
        let mut micros: Vec<u64> =
            self.runs.values().flatten().map(|run| run.sync_micros).collect();
        micros.sort_unstable();

        if let (Some(best), Some(worst)) = (micros.first(), micros.last()) {
            let median = micros[micros.len() / 2];
            println!("\n4 KiB and fdatasync before each run, median, best and worst in us:");
            println!("{median} {best} {worst}");
        }
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        let mut runs: Vec<Value> = Vec::new();
        for ((shape, system), rounds) in &self.runs {
            for round in rounds {
                let mut run = round.figures.to_json();
                run["shape"] = json!(shape);
                run["system"] = json!(system);
                run["sync_us"] = json!(round.sync_micros);
                runs.push(run);
            }
        }

        let all = json!({ "beside": self.versions, "runs": runs });
        let text = format!("{all:#}\n");
        fs::write(path, text).context(|| format!("cannot write {}", path.display()))
    }
}

fn print_figures(shape: &Shape, system: &str, figures: &Figures) {
    println!(
        "{:<16} {system:<6} {:>9.1} {:>9.0} {:>9.0} {:>9.0} {:>9.0} {:>9.1} {:>8.1}  {}",
        shape.name,
        figures.ops_per_s,
        figures.slowest_second,
        figures.p50_us,
        figures.p99_us,
        figures.max_us,
        figures.cpu_us_per_op,
        figures.largest_mb,
        figures.by_process()
    );
}

fn print_ratios(ours: &Figures, system: &str, other: &Figures) {
    println!(
        "{:<16} {:<6} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>8}",
        "",
        format!("/{system}"),
        ratio(ours.ops_per_s, other.ops_per_s),
        ratio(ours.slowest_second, other.slowest_second),
        ratio(ours.p50_us, other.p50_us),
        ratio(ours.p99_us, other.p99_us),
        ratio(ours.max_us, other.max_us),
        ratio(ours.cpu_us_per_op, other.cpu_us_per_op),
        ratio(ours.largest_mb, other.largest_mb)
    );
}

/// Formats a ratio, or a dash if a figure is missing.
pub(super) fn ratio(ours: f64, other: f64) -> String {
    if other > 0.0 { format!("{:.2}x", ours / other) } else { "-".into() }
}

/// Prints figures for which the table has no column.
fn print_notes(shape: &Shape, system: &str, rounds: &[Run], median: &Figures) {
    let note = match shape.workload {
        Workload::Put if shape.connections * shape.in_flight == 1 => {
            let [low, middle, high] = quartiles(rounds.iter().map(Run::syncs));
            format!("p50 in syncs, by quartiles: {low:.2} {middle:.2} {high:.2}")
        }
        Workload::Put => {
            let values = median.ops_per_s * to_f64(shape.value_size as u64);
            let slowest = slowest(rounds.iter().map(|run| &run.figures));
            format!("{:.0} MB/s of values; {slowest}", values / 1e6)
        }
        _ => return,
    };

    println!("{:<16} {system:<6} {note}", "");
    for line in second_phase(rounds, median) {
        println!("{:<16} {system:<6} {line}", "");
    }
}

/// Formats the figures of the load alone, and those of the second measurement.
fn second_phase(rounds: &[Run], median: &Figures) -> Vec<String> {
    let Some(before) = &median.before else { return Vec::new() };

    let slowest = slowest(rounds.iter().filter_map(|run| run.figures.before.as_deref()));
    let before = format!(
        "before, by itself: {:.0} ops/s, p50 {:.0}, p99 {:.0}, max {:.0}; {slowest}",
        before.ops_per_s, before.p50_us, before.p99_us, before.max_us
    );

    let during = match &median.stalls {
        Some(stalls) => stalls.lines(),
        None => during_each(rounds),
    };
    std::iter::once(before).chain(during).collect()
}

/// Formats the highest latency during each snapshot, and in equally long intervals without one.
fn during_each(rounds: &[Run]) -> [String; 2] {
    let mut during = Vec::new();
    let mut without = Vec::new();
    for Run { figures, .. } in rounds {
        let Some(before) = figures.before.as_deref() else { continue };
        during.extend(figures.slowest_each_in_medians(before));
        without.extend(before.slowest_each_in_medians(before));
    }

    [
        format!("during each of {} snapshots: {}", during.len(), distribution(&during)),
        format!(
            "before, in each of {} stretches as long: {}",
            without.len(),
            distribution(&without)
        ),
    ]
}

fn distribution(slowest: &[f64]) -> String {
    let [low, middle, high] = quartiles(slowest.iter().copied());
    let worst = slowest.iter().copied().fold(0.0, f64::max);
    format!(
        "max in p50s of before, by quartiles: {low:.1} {middle:.1} {high:.1}; of all: {worst:.1}"
    )
}

/// Formats the highest latencies, in multiples of the median.
fn slowest<'a>(rounds: impl Iterator<Item = &'a Figures>) -> String {
    let [low, middle, high] = quartiles(rounds.map(Figures::slowest_in_medians));
    format!("max in p50s, by quartiles: {low:.1} {middle:.1} {high:.1}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_beside_snapshots_is_compared_with_the_median_before_them() {
        let before = Figures { p50_us: 10.0, max_us: 25.0, ..Figures::default() };
        let figures = Figures { p50_us: 20.0, max_us: 40.0, ..Figures::default() };
        assert!(slowest([&figures].into_iter()).ends_with(" 2.0 2.0 2.0"));

        let figures = Figures { before: Some(Box::new(before)), ..figures };
        assert!(slowest([&figures].into_iter()).ends_with(" 4.0 4.0 4.0"));

        let median = Figures::median([&figures].into_iter());
        let before = median.before.expect("there was one");
        assert!(slowest([&*before].into_iter()).ends_with(" 2.5 2.5 2.5"));
    }

    /// The highest latency over a dozen snapshots says little about the effect of a single one.
    #[test]
    fn every_snapshot_counts_by_itself_beside_the_median_of_its_own_round() {
        let round = |p50_us: f64, slowest_us: Vec<u64>| {
            let before = Figures { p50_us, slowest_us: vec![30], ..Figures::default() };
            let before = Some(Box::new(before));
            Run { sync_micros: 60, figures: Figures { before, slowest_us, ..Figures::default() } }
        };
        let rounds = [round(10.0, vec![20, 25, 90]), round(20.0, vec![80])];

        let [during, without] = during_each(&rounds);

        assert!(during.starts_with("during each of 4 snapshots: "), "{during}");
        assert!(during.ends_with(" 2.5 4.0 9.0; of all: 9.0"), "{during}");
        assert!(without.starts_with("before, in each of 2 stretches as long: "), "{without}");
        assert!(without.ends_with(" 1.5 3.0 3.0; of all: 3.0"), "{without}");
    }

    #[test]
    fn a_run_is_compared_with_the_sync_before_it() {
        let figures = Figures { p50_us: 150.0, ..Figures::default() };
        let run = Run { sync_micros: 60, figures };
        assert!((run.syncs() - 2.5).abs() < 1e-9);
    }
}
