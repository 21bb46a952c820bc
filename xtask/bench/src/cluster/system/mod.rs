//! The measured systems. Each one can start a cluster, measure it, and stop it.

mod cpu;
mod etcd_api;
mod monitor;
mod ours;
mod saves;
mod stalls;
mod timeline;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;

use cpu::{Cost, Sample};
pub(super) use etcd_api::{EtcdApi, EtcdLoad};
pub(super) use ours::{Ours, Protection};
use serde_json::{Value, json};
use stalls::Stalls;
use timeline::Timeline;
use xtask::failure::{Context, Failure};

use crate::cluster::shape::Shape;
use crate::cluster::usage;

pub(super) trait System {
    fn name(&self) -> &'static str;

    /// Returns the version of the program, if it is not ours.
    fn version(&self) -> Result<Option<String>, Failure> {
        Ok(None)
    }

    /// Returns whether the system supports this workload.
    fn understands(&self, shape: &Shape) -> bool;

    /// Starts new nodes in `folder`, runs the workload, and stops them.
    fn run(&self, shape: &Shape, seconds: u64, folder: &Path) -> Result<Figures, Failure>;
}

#[derive(Clone, Debug, Default)]
pub(super) struct Figures {
    pub(super) ops_per_s: f64,
    /// Lowest number of requests in a whole second.
    pub(super) slowest_second: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    pub(super) max_us: f64,
    /// Processor time of all nodes together, per request.
    pub(super) cpu_us_per_op: f64,
    /// Processor time of each node per request, the busiest node first.
    pub(super) nodes: Vec<Cost>,
    /// Processor time of the load generator, per request.
    pub(super) load_cpu_us_per_op: f64,
    /// Memory of the largest node at the end, in millions of bytes.
    pub(super) largest_mb: f64,
    /// Figures of the load alone, if the workload has a second measurement.
    pub(super) before: Option<Box<Self>>,
    /// Highest latency during each snapshot. For the load alone: in each interval of the same
    /// length.
    pub(super) slowest_us: Vec<u64>,
    /// Stalls, if the workload looks for them.
    pub(super) stalls: Option<Stalls>,
    /// Highest latencies in the course of the run.
    pub(super) timeline: Timeline,
}

impl Figures {
    /// Combines the output of a load generator with the resource usage of the nodes.
    /// The last process in the samples is the load generator.
    fn new(printed: &Value, samples: &[Sample], largest_mb: f64) -> Result<Self, Failure> {
        let figure = |name: &str| {
            let figure = printed[name].as_f64();
            figure.ok_or_else(|| Failure::new(format!("the load printed no {name}: {printed}")))
        };
        if printed["errors"].as_u64() > Some(0) {
            return Err(Failure::new(format!("not every request was done: {printed}")));
        }
        let from_us = printed["measured_from_unix_us"].as_u64().unwrap_or_default();
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "some hours")]
        let measured_us = from_us..from_us + (figure("seconds")? * 1e6) as u64;
        let mut nodes = cpu::costs(samples, &measured_us, figure("ops_per_s")?);
        let load = nodes.pop().unwrap_or_default();
        nodes.sort_unstable_by(|a, b| b.micros.total_cmp(&a.micros));
        Ok(Self {
            ops_per_s: figure("ops_per_s")?,
            slowest_second: figure("slowest_second")?,
            p50_us: figure("p50_us")?,
            p99_us: figure("p99_us")?,
            max_us: figure("max_us")?,
            cpu_us_per_op: nodes.iter().fold(0.0, |sum, node| sum + node.micros),
            nodes,
            load_cpu_us_per_op: load.micros,
            largest_mb,
            before: None,
            slowest_us: Vec::new(),
            stalls: None,
            timeline: Timeline::new(printed),
        })
    }

    /// Returns the highest latency, in multiples of the median. The median is that of the load
    /// alone, if it was measured.
    pub(super) fn slowest_in_medians(&self) -> f64 {
        let usual = self.before.as_deref().unwrap_or(self);
        self.max_us / usual.p50_us.max(1.0)
    }

    /// Returns the same for each snapshot, or for each interval of the same length.
    pub(super) fn slowest_each_in_medians(&self, usual: &Self) -> impl Iterator<Item = f64> {
        let median = usual.p50_us.max(1.0);
        self.slowest_us.iter().map(move |slowest| figure(*slowest) / median)
    }

    /// Returns the median of each figure. Figures for single snapshots are kept from all rounds.
    pub(super) fn median<'a>(rounds: impl Iterator<Item = &'a Self>) -> Self {
        let rounds: Vec<&Self> = rounds.collect();
        let median =
            |figure: fn(&Self) -> f64| median(rounds.iter().copied().map(figure).collect());
        let nodes = rounds.iter().map(|it| it.nodes.len()).max().unwrap_or(0);
        let of_node = |nth: usize| {
            let all = || rounds.iter().filter_map(|it| it.nodes.get(nth));
            let names: BTreeSet<&String> = all().flat_map(|it| it.by_thread.keys()).collect();
            let of_thread = |name: &String| {
                let micros = all().filter_map(|it| it.by_thread.get(name).copied());
                (name.clone(), self::median(micros.collect()))
            };
            let micros = self::median(all().map(|it| it.micros).collect());
            Cost { micros, by_thread: names.into_iter().map(of_thread).collect() }
        };
        let stalls: Vec<&Stalls> = rounds.iter().filter_map(|it| it.stalls.as_ref()).collect();
        let before: Vec<&Self> = rounds.iter().filter_map(|it| it.before.as_deref()).collect();
        Self {
            ops_per_s: median(|it| it.ops_per_s),
            slowest_second: median(|it| it.slowest_second),
            p50_us: median(|it| it.p50_us),
            p99_us: median(|it| it.p99_us),
            max_us: median(|it| it.max_us),
            cpu_us_per_op: median(|it| it.cpu_us_per_op),
            nodes: (0..nodes).map(of_node).collect(),
            load_cpu_us_per_op: median(|it| it.load_cpu_us_per_op),
            largest_mb: median(|it| it.largest_mb),
            before: (!before.is_empty()).then(|| Box::new(Self::median(before.into_iter()))),
            slowest_us: rounds.iter().flat_map(|it| it.slowest_us.iter().copied()).collect(),
            stalls: (!stalls.is_empty()).then(|| Stalls::of_all(stalls.into_iter())),
            timeline: Timeline::default(),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let (by_node, by_thread): (Vec<_>, Vec<_>) =
            self.nodes.iter().map(|node| (node.micros, &node.by_thread)).unzip();
        json!({
            "ops_per_s": self.ops_per_s, "slowest_second": self.slowest_second,
            "p50_us": self.p50_us, "p99_us": self.p99_us, "max_us": self.max_us,
            "cpu_us_per_op": self.cpu_us_per_op, "largest_mb": self.largest_mb,
            "cpu_us_per_op_by_node": by_node, "cpu_us_per_op_by_thread": by_thread,
            "load_cpu_us_per_op": self.load_cpu_us_per_op, "slowest_us_each": self.slowest_us,
            "stalls": self.stalls.as_ref().map(Stalls::to_json),
            "before": self.before.as_deref().map(Self::to_json),
        })
    }

    /// Formats the processor time per request of every process: `9.1+4.2+4.0, load 2.3`.
    pub(super) fn by_process(&self) -> String {
        let nodes = self.nodes.iter().map(|node| format!("{:.1}", node.micros));
        let nodes = nodes.collect::<Vec<_>>().join("+");
        format!("{nodes}, load {:.1}", self.load_cpu_us_per_op)
    }

    /// Formats the same for the threads of each node, without those below 1 % of its time:
    /// `gateway 5.1, apply 2.0`.
    pub(super) fn by_thread(&self) -> impl Iterator<Item = String> {
        self.nodes.iter().map(|node| {
            let mut threads: Vec<_> = node.by_thread.iter().collect();
            threads.retain(|(_, micros)| **micros >= node.micros / 100.0);
            threads.sort_by(|(_, a), (_, b)| b.total_cmp(a));
            let threads = threads.iter().map(|(name, micros)| format!("{name} {micros:.1}"));
            threads.collect::<Vec<_>>().join(", ")
        })
    }
}

/// Returns the median, or zero if there are no figures.
pub(super) fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_unstable_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or_default()
}

/// Runs a load generator that prints JSON, and returns its figures.
fn figures(load: &mut Command, pids: &[u32]) -> Result<Figures, Failure> {
    let program = load.get_program().to_string_lossy().into_owned();
    let cannot_run = || format!("cannot run {program}");
    let child = load.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context(cannot_run)?;
    let (all_pids, mut samples) = ([pids, &[child.id()]].concat(), Vec::new());
    let (sender, ended) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output()));
    let output = loop {
        match ended.recv_timeout(cpu::INTERVAL) {
            Err(mpsc::RecvTimeoutError::Timeout) => samples.push(Sample::take(&all_pids)),
            output => break output.context(cannot_run)?.context(cannot_run)?,
        }
    };
    if !output.status.success() {
        return Err(Failure::new(format!("{program} ended with {}", output.status)));
    }
    let mut largest_kib = 0;
    for pid in pids {
        largest_kib = largest_kib.max(usage::of(*pid)?.memory_kib);
    }
    let printed = serde_json::from_slice(&output.stdout);
    let printed = printed.context(|| "the load generator printed no JSON".into())?;
    Figures::new(&printed, &samples, figure(largest_kib * 1024) / 1e6)
}

#[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
pub(super) fn figure(count: u64) -> f64 {
    count as f64
}

/// A process in the background, stopped on drop.
pub(crate) struct Background(Child);

impl Background {
    /// Starts the server, with its output in `log`.
    pub(super) fn start(command: &mut Command, log: &Path) -> Result<Self, Failure> {
        let program = command.get_program().to_string_lossy().into_owned();
        let file = std::fs::File::create(log);
        let file = file.context(|| format!("cannot write {}", log.display()))?;
        let twin = file.try_clone().context(|| format!("cannot write {}", log.display()))?;
        let child = command.stdin(Stdio::null()).stdout(file).stderr(twin).spawn();
        Ok(Self(child.context(|| format!("cannot run {program}"))?))
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Killing fails only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_told_for_each_process_and_thread() {
        let run = |leader: f64| {
            let node = |micros: f64| {
                let threads = [("apply", 1.0), ("gateway", micros - 1.0), ("signals", 0.01)];
                Cost { micros, by_thread: threads.map(|(name, it)| (name.to_owned(), it)).into() }
            };
            let nodes = [leader, 4.2, 4.0].map(node).into();
            Figures { nodes, load_cpu_us_per_op: 2.3, ..Figures::default() }
        };
        let median = Figures::median([run(9.1), run(80.0), run(6.0)].iter());
        assert_eq!(median.by_process(), "9.1+4.2+4.0, load 2.3");
        assert_eq!(median.by_thread().next().as_deref(), Some("gateway 8.1, apply 1.0"));
        assert_eq!(median.to_json()["cpu_us_per_op_by_node"], json!([9.1, 4.2, 4.0]));
    }
}
