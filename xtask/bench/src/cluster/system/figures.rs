//! The results of one run: the load generator's output, and the resources that the nodes used.

use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::{io, thread};

use serde_json::{Value, json};
use xtask::failure::{Context, Failure};

use super::cpu::{self, Cost, Sample};
use super::stalls::Stalls;
use super::timeline::Timeline;
use crate::cluster::numbers::{median, to_f64};
use crate::cluster::usage;

#[derive(Clone, Debug, Default)]
pub(crate) struct Figures {
    pub(crate) ops_per_s: f64,
    /// Lowest number of requests in a whole second.
    pub(crate) slowest_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) max_us: f64,
    /// CPU time of all nodes together, per request.
    pub(crate) cpu_us_per_op: f64,
    /// CPU time of each node per request, the busiest node first.
    pub(crate) nodes: Vec<Cost>,
    /// CPU time of the load generator, per request.
    pub(crate) load_cpu_us_per_op: f64,
    /// Memory of the largest node at the end, in millions of bytes.
    pub(crate) largest_mb: f64,
    /// Figures of the load alone, if the workload has a second measurement.
    pub(crate) before: Option<Box<Self>>,
    /// Highest latency during each snapshot. For the load alone: in each interval of the same
    /// length.
    pub(crate) slowest_us: Vec<u64>,
    /// Stalls, if the workload looks for them.
    pub(crate) stalls: Option<Stalls>,
    /// Highest latencies in the course of the run.
    pub(crate) timeline: Timeline,
}

impl Figures {
    /// Runs a load generator that prints JSON against the nodes with these process IDs.
    pub(crate) fn measure(load: &mut Command, pids: &[u32]) -> Result<Self, Failure> {
        let program = load.get_program().to_string_lossy().into_owned();
        let (output, samples) =
            run_and_sample(load, pids).context(|| format!("cannot run {program}"))?;
        if !output.status.success() {
            return Err(Failure::new(format!("{program} ended with {}", output.status)));
        }

        let mut largest_kib = 0;
        for pid in pids {
            largest_kib = largest_kib.max(usage::of(*pid)?.memory_kib);
        }

        let printed = serde_json::from_slice(&output.stdout)
            .context(|| "the load generator printed no JSON".into())?;
        Self::new(&printed, &samples, to_f64(largest_kib * 1024) / 1e6)
    }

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
    pub(crate) fn slowest_in_medians(&self) -> f64 {
        let baseline = self.before.as_deref().unwrap_or(self);
        self.max_us / baseline.p50_us.max(1.0)
    }

    /// Returns each of [`Self::slowest_us`] in multiples of the median latency of `baseline`.
    pub(crate) fn slowest_each_in_medians(&self, baseline: &Self) -> impl Iterator<Item = f64> {
        let median = baseline.p50_us.max(1.0);
        self.slowest_us.iter().map(move |slowest| to_f64(*slowest) / median)
    }

    /// Returns the median of each figure. Figures for single snapshots are kept from all rounds.
    pub(crate) fn median<'a>(rounds: impl Iterator<Item = &'a Self>) -> Self {
        let rounds: Vec<&Self> = rounds.collect();
        let median = |figure: fn(&Self) -> f64| median(rounds.iter().copied().map(figure));

        // The leader differs between rounds, so nodes are matched by their rank in CPU time.
        let node_count = rounds.iter().map(|round| round.nodes.len()).max().unwrap_or(0);
        let mut nodes = Vec::new();
        for rank in 0..node_count {
            let costs: Vec<&Cost> =
                rounds.iter().filter_map(|round| round.nodes.get(rank)).collect();
            nodes.push(Cost::median(&costs));
        }

        let stalls: Vec<&Stalls> =
            rounds.iter().filter_map(|round| round.stalls.as_ref()).collect();
        let before: Vec<&Self> =
            rounds.iter().filter_map(|round| round.before.as_deref()).collect();

        Self {
            ops_per_s: median(|round| round.ops_per_s),
            slowest_second: median(|round| round.slowest_second),
            p50_us: median(|round| round.p50_us),
            p99_us: median(|round| round.p99_us),
            max_us: median(|round| round.max_us),
            cpu_us_per_op: median(|round| round.cpu_us_per_op),
            nodes,
            load_cpu_us_per_op: median(|round| round.load_cpu_us_per_op),
            largest_mb: median(|round| round.largest_mb),
            before: (!before.is_empty()).then(|| Box::new(Self::median(before.into_iter()))),
            slowest_us: rounds.iter().flat_map(|round| round.slowest_us.iter().copied()).collect(),
            stalls: (!stalls.is_empty()).then(|| Stalls::merged(stalls.into_iter())),
            timeline: Timeline::default(),
        }
    }

    pub(crate) fn to_json(&self) -> Value {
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

    /// Formats the CPU time per request of every process: `9.1+4.2+4.0, load 2.3`.
    pub(crate) fn by_process(&self) -> String {
        let nodes = self.nodes.iter().map(|node| format!("{:.1}", node.micros));
        let nodes = nodes.collect::<Vec<_>>().join("+");
        format!("{nodes}, load {:.1}", self.load_cpu_us_per_op)
    }

    /// Formats the CPU time of each node's threads, without those below 1 % of the node's time:
    /// `gateway 5.1, apply 2.0`.
    pub(crate) fn by_thread(&self) -> impl Iterator<Item = String> {
        self.nodes.iter().map(|node| {
            let mut threads: Vec<_> = node.by_thread.iter().collect();
            threads.retain(|(_, micros)| **micros >= node.micros / 100.0);
            threads.sort_by(|(_, a), (_, b)| b.total_cmp(a));
            let threads = threads.iter().map(|(name, micros)| format!("{name} {micros:.1}"));
            threads.collect::<Vec<_>>().join(", ")
        })
    }
}

/// Runs the load generator. Until it exits, samples the nodes and then the generator itself.
fn run_and_sample(load: &mut Command, node_pids: &[u32]) -> io::Result<(Output, Vec<Sample>)> {
    let child = load.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
    let pids = [node_pids, &[child.id()]].concat();

    let (sender, exited) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output()));

    let mut samples = Vec::new();
    loop {
        match exited.recv_timeout(cpu::INTERVAL) {
            Ok(output) => return Ok((output?, samples)),
            Err(mpsc::RecvTimeoutError::Timeout) => samples.push(Sample::take(&pids)),
            Err(error) => return Err(io::Error::other(error)),
        }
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
                Cost { micros, by_thread: threads.map(|(name, cpu)| (name.to_owned(), cpu)).into() }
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
