//! Load through etcd's API, from `xtask/peers/etcd`: the same client for etcd and for our nodes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use super::{Figures, System, figures};
use crate::bench::cluster::nodes::Nodes;
use crate::bench::cluster::shape::{Shape, Workload};
use crate::failure::{Context, Failure};
use crate::workspace::{self, succeed};

/// Manifest of the load generator, relative to the root.
const MANIFEST: &str = "xtask/peers/etcd/Cargo.toml";

/// Its target folder.
const TARGET_FOLDER: &str = "peers-etcd";

/// Time limit for the election of the first leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The load generator. It has the output format of `kv-cli bench`.
pub(crate) struct EtcdLoad {
    program: PathBuf,
    with_tonic: bool,
}

impl EtcdLoad {
    /// Builds the program.
    pub(crate) fn build(with_tonic: bool) -> Result<Self, Failure> {
        let target = workspace::metadata()?.target_directory.into_std_path_buf();
        let target = target.join(TARGET_FOLDER);
        let mut build = workspace::cargo(&["build", "--release", "--manifest-path"]);
        succeed(build.arg(MANIFEST).arg("--target-dir").arg(&target))?;
        Ok(Self { program: target.join("release/peers-etcd"), with_tonic })
    }

    pub(super) fn understands(shape: &Shape) -> bool {
        shape.idle == 0 && shape.sequel.is_none()
    }

    /// Runs a workload on the nodes with these client addresses and process ids.
    pub(super) fn run(
        &self,
        shape: &Shape,
        seconds: u64,
        endpoints: &str,
        pids: &[u32],
    ) -> Result<Figures, Failure> {
        self.wait_for_a_leader(endpoints)?;
        let mut load = self.load(endpoints, shape.workload);
        let numbers = [
            ("--connections", u64::from(shape.connections)),
            ("--in-flight", u64::from(shape.in_flight)),
            ("--value-size", shape.value_size as u64),
            ("--keys", shape.keys),
        ];
        for (flag, number) in numbers {
            load.arg(flag).arg(number.to_string());
        }
        match shape.total {
            Some(total) => load.arg("--total").arg(total.to_string()).arg("--warm-up-seconds=0"),
            None => load.arg("--seconds").arg(seconds.to_string()),
        };
        figures(&mut load, pids)
    }

    fn load(&self, endpoints: &str, workload: Workload) -> Command {
        let mut load = Command::new(&self.program);
        load.args(self.with_tonic.then_some("--tonic"));
        load.args(["--endpoints", endpoints, "--workload", workload.name()]);
        load
    }

    fn wait_for_a_leader(&self, endpoints: &str) -> Result<(), Failure> {
        let began = Instant::now();
        while began.elapsed() < START_TIMEOUT {
            let mut probe = self.load(endpoints, Workload::Put);
            probe.args(["--connections=1", "--in-flight=1", "--total=1", "--warm-up-seconds=0"]);
            let output = probe.output();
            let output = output.context(|| format!("cannot run {}", self.program.display()))?;
            let is_done = String::from_utf8_lossy(&output.stdout).contains("\"done\":1");
            if output.status.success() && is_done {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(100));
        }
        Err(Failure::new(format!("no member led within {START_TIMEOUT:?}")))
    }
}

/// Our own nodes, as a client of etcd sees them.
pub(crate) struct Gateway {
    pub(crate) server: PathBuf,
    pub(crate) load: EtcdLoad,
}

impl System for Gateway {
    fn name(&self) -> &'static str {
        "ours"
    }

    fn understands(&self, shape: &Shape) -> bool {
        EtcdLoad::understands(shape)
    }

    fn run(&self, shape: &Shape, seconds: u64, folder: &Path) -> Result<Figures, Failure> {
        let nodes = Nodes::start(&self.server, shape.nodes, folder)?;
        // Before that, the gateway would save the cost of identities.
        nodes.wait_for_features()?;
        self.load.run(shape, seconds, &nodes.endpoints.join(","), &nodes.pids())
    }
}
