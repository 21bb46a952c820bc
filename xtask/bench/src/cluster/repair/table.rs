//! The output of `repair`: a line for each step, and the medians of all systems side by side.

use super::operation::Operation;
use crate::cluster::numbers::{median, to_f64};
use crate::cluster::report::ratio;
use crate::cluster::site::Step;

/// The results of one system.
pub(super) struct Column {
    name: &'static str,
    pub(super) steps: Vec<(Operation, Step)>,
    pub(super) has_failed: bool,
}

impl Column {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, steps: Vec::new(), has_failed: false }
    }

    /// Returns the median over the rounds of `operation`, or of etcd's equivalent. Zero is none.
    fn median(&self, operation: Operation, figure: impl Fn(&Step) -> f64) -> f64 {
        let has_run = self.steps.iter().any(|(run, _)| *run == operation);
        let operation = if has_run { operation } else { operation.with_etcd() };

        let rounds = self.steps.iter().filter(|(run, _)| *run == operation);
        median(rounds.map(|(_, step)| figure(step)))
    }
}

pub(super) fn print_step_header() {
    println!("CPU and disk of all members together; anonymous memory and files of the largest");
    println!(
        "step             seconds   CPU s  peak MB  small write ms: p99  longest  event p99 ms  \
         read GB  written GB  files GB"
    );
}

pub(super) fn print_step(name: &str, step: &Step, file_bytes: u64) {
    let writes = step.outcome.delays("small write");
    println!(
        "{name:<15} {:>8.1} {:>7.1} {:>8.0} {:>20} {:>8} {:>13} {:>8.2} {:>11.2} {:>9.2}",
        step.elapsed.as_secs_f64(),
        to_f64(step.cost.cpu_micros) / 1e6,
        step.cost.peak_memory_mb(),
        millis(writes.p99_ms),
        millis(writes.max_ms),
        millis(step.outcome.delays("event").p99_ms),
        to_f64(step.cost.read_bytes) / 1e9,
        to_f64(step.cost.written_bytes) / 1e9,
        to_f64(file_bytes) / 1e9,
    );
}

pub(super) fn print_medians(operations: &[Operation], columns: &[Column]) {
    println!(
        "\nmedians: duration (p99 of a small write meanwhile), and the ratios of the durations"
    );
    println!("for the native steps, etcd's column has its own backup and restore");
    let names = columns.iter().map(|column| column.name.to_owned());
    print_line("", names.chain(columns[1..].iter().map(|other| format!("/{}", other.name))));

    for &operation in operations {
        let seconds = |column: &Column| column.median(operation, |it| it.elapsed.as_secs_f64());
        // A small cluster skips some steps.
        if seconds(&columns[0]) == 0.0 {
            continue;
        }

        let cell = |column: &Column| {
            let p99_ms = column.median(operation, |it| it.outcome.delays("small write").p99_ms);
            let delay = if p99_ms > 0.0 { format!(" ({p99_ms:.0} ms)") } else { String::new() };
            format!("{:.1} s{delay}", seconds(column))
        };

        let ratios = columns[1..].iter().map(|other| ratio(seconds(&columns[0]), seconds(other)));
        print_line(&operation.name(), columns.iter().map(cell).chain(ratios));
    }
}

fn print_line(label: &str, cells: impl Iterator<Item = String>) {
    print!("{label:<15}");
    for cell in cells {
        print!(" {cell:>18}");
    }
    println!();
}

/// A step without traffic has no delays.
fn millis(value: f64) -> String {
    if value > 0.0 { format!("{value:.0}") } else { "-".into() }
}
