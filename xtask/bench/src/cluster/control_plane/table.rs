//! The figures of `control-plane`, with a column for each system.

use crate::cluster::numbers::to_f64;
use crate::cluster::report::ratio;
use crate::cluster::site::Step;

pub(super) struct Run {
    pub(super) step: Step,
    /// What the disk has received from all processes, including the file system's journal.
    pub(super) device_bytes: Option<u64>,
}

pub(super) struct Column {
    name: &'static str,
    pub(super) is_sustained: bool,
    figures: Vec<Figure>,
}

struct Figure {
    label: &'static str,
    unit: &'static str,
    value: f64,
}

impl Column {
    pub(super) fn new(name: &'static str, Run { step, device_bytes }: &Run) -> Self {
        let Step { cost, outcome, .. } = step;
        let writes = outcome.delays("write");
        let events = outcome.delays("event");
        let per_write = |total| to_f64(total) / to_f64(writes.count.max(1));

        let mut rows = vec![
            ("Offered rate", "writes/s", to_f64(writes.count) / step.elapsed.as_secs_f64()),
            ("CPU time per write", "µs", per_write(cost.cpu_micros)),
            ("Context switches per write", "", per_write(cost.context_switches)),
            ("Anonymous memory, median", "MB", cost.median_memory_mb()),
            ("Anonymous memory, peak", "MB", cost.peak_memory_mb()),
            ("Dirtied bytes per write", "KB", per_write(cost.written_bytes) / 1e3),
        ];
        rows.extend(
            device_bytes.map(|bytes| ("Disk bytes per write", "KB", per_write(bytes) / 1e3)),
        );
        rows.extend([
            ("Write delay, median", "ms", writes.p50_ms),
            ("Write delay, p99", "ms", writes.p99_ms),
            ("Write delay, maximum", "ms", writes.max_ms),
            ("Watch event delay, median", "ms", events.p50_ms),
            ("Watch event delay, p99", "ms", events.p99_ms),
            ("Watch event delay, maximum", "ms", events.max_ms),
            ("Consistent read, p99", "ms", outcome.delays("consistent read").p99_ms),
            ("List of a namespace, p99", "ms", outcome.delays("list").p99_ms),
            ("Generator: CPU time per write", "µs", per_write(step.generator_cpu_micros)),
            ("Generator: dispatch delay, p99", "ms", outcome.delays("dispatch").p99_ms),
        ]);

        let figures = rows.into_iter().map(|(label, unit, value)| Figure { label, unit, value });
        Self { name, is_sustained: outcome.violations().is_empty(), figures: figures.collect() }
    }

    pub(super) fn add_highest_rate(&mut self, rate: u32) {
        self.figures.push(Figure {
            label: "Highest sustained rate",
            unit: "writes/s",
            value: rate.into(),
        });
    }
}

impl Figure {
    fn text(&self) -> String {
        let decimals = usize::from(self.value < 100.0);
        format!("{:.decimals$} {}", self.value, self.unit).trim_end().to_owned()
    }
}

/// Returns one figure of each column, if all have it.
fn row<'a>(columns: &'a [Column], label: &str) -> Option<Vec<&'a Figure>> {
    let find = |column: &'a Column| column.figures.iter().find(|figure| figure.label == label);
    columns.iter().map(find).collect()
}

/// Prints the figures, and the ratios between the first column and each other one.
pub(super) fn print(columns: &[Column]) {
    println!("\ncosts of all members together; memory of the largest");
    let names = columns.iter().map(|column| column.name.to_owned());
    print_line("", names.chain(columns[1..].iter().map(|other| format!("/{}", other.name))));

    for ours in &columns[0].figures {
        let Some(figures) = row(columns, ours.label) else { continue };
        let ratios = figures[1..].iter().map(|other| ratio(ours.value, other.value));
        print_line(ours.label, figures.iter().map(|figure| figure.text()).chain(ratios));
    }
    println!();
}

fn print_line(label: &str, cells: impl Iterator<Item = String>) {
    print!("{label:<30}");
    for cell in cells {
        print!(" {cell:>14}");
    }
    println!();
}
